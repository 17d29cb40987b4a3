//! ADD: connects a container to the network and says how.

use std::path::PathBuf;

use crate::addr::Cidr;
use crate::conf::BridgeConf;
use crate::conf::dns::{self, Dns};
use crate::error::{CniError, kernel};
use crate::exec::{World, delete_pair};
use crate::hostport::{HostPorts, Mapped};
use crate::ipam::RouteConf;
use crate::ipam::lease::{Holder, Lease, LeaseStore};
use crate::plan::{self, Attachment, Space};
use crate::reply::{AddResult, ResultParts, build_result};
use crate::request::Request;
use crate::version::before_0_3;
use crate::{names, source_check};

pub fn add(request: &Request) -> Result<AddResult, CniError> {
    let conf = BridgeConf::read(&request.document, &request.args)?;
    if before_0_3(&request.version) && conf.ipam.is_none() {
        let fault = "cniVersion: a result before 0.3.0 needs an address, and there is no ipam";
        return Err(CniError::BadConfig(vec![fault.to_owned()]));
    }
    // Read before anything is touched: it is the host's file, and may be missing.
    let dns = find_dns(&conf)?;
    let who = Attachment { container: request.container.clone(), ifname: request.ifname.clone() };
    let netns = request.netns.clone().unwrap_or_default();
    let mut world = World::open(&netns)?;
    let links = world.observe(&conf, &who)?;
    plan::conflicts(&conf, &who, &links)?;
    let leases = allocate(&conf, &who)?;
    let sandbox = netns.display().to_string();
    let done = plan::plan(&conf, &who, &leases, &links)
        .and_then(|operations| world.execute(&operations, &masquerade_lock(&conf)))
        .and_then(|()| {
            result(&conf, &who, &leases, &mut world, &sandbox, dns)
                .and_then(|result| map_ports(&conf, &who, &leases).map(|()| result))
                .map_err(|error| take_link_back(&conf, &who, &mut world, error))
        });
    done.map_err(|error| undo(&conf, &who, error))
}

fn find_dns(conf: &BridgeConf) -> Result<Dns, CniError> {
    let file = conf.ipam.as_ref().and_then(|ipam| ipam.resolv_conf.as_ref());
    let of_file = file.map(|path| dns::resolv_conf(path)).transpose()?;
    Ok(conf.dns.clone().or(of_file).unwrap_or_default())
}

fn map_ports(conf: &BridgeConf, who: &Attachment, leases: &[Lease]) -> Result<(), CniError> {
    // Without an address there is nothing that a port could lead to.
    if conf.port_mappings.is_empty() || leases.is_empty() {
        return Ok(());
    }
    let mapped = Mapped {
        addresses: leases.iter().map(|lease| lease.address).collect(),
        ports: conf.port_mappings.clone(),
    };
    let ports = HostPorts::open(&conf.data_dir(), &conf.name)?;
    let done = ports.map(&holder(who), &mapped, &conf.subnets());
    done.map_err(|error| match ports.unmap(&holder(who), &conf.subnets()) {
        Ok(()) => error,
        Err(second) => CniError::Several(vec![error, second]),
    })
}

/// Beside the leases, so that a network is one folder.
pub fn masquerade_lock(conf: &BridgeConf) -> PathBuf {
    conf.data_dir().join(&conf.name).join("masquerade.lock")
}

fn holder(who: &Attachment) -> Holder {
    Holder { container: who.container.clone(), ifname: who.ifname.clone() }
}

fn allocate(conf: &BridgeConf, who: &Attachment) -> Result<Vec<Lease>, CniError> {
    match &conf.ipam {
        Some(ipam) => LeaseStore::open(&ipam.data_dir, &conf.name)?.allocate(ipam, &holder(who)),
        None => Ok(Vec::new()),
    }
}

/// Undoes what a whole plan made for this container alone.
fn take_link_back(
    conf: &BridgeConf,
    who: &Attachment,
    world: &mut World,
    error: CniError,
) -> CniError {
    let veth = names::host_veth(&conf.name, &who.container, &who.ifname);
    let undone = delete_pair(&mut world.host, &veth).map_err(kernel("undo: delete link", &veth));
    let mut errors = vec![error];
    errors.extend(undone.err());
    if conf.mac_spoof_check {
        errors.extend(source_check::remove(&veth).err());
    }
    if errors.len() == 1 { errors.remove(0) } else { CniError::Several(errors) }
}

/// The links are taken back already; here the addresses go back too.
fn undo(conf: &BridgeConf, who: &Attachment, error: CniError) -> CniError {
    let Some(ipam) = &conf.ipam else { return error };
    let released =
        LeaseStore::open(&ipam.data_dir, &conf.name).and_then(|store| store.release(&holder(who)));
    match released {
        Ok(_) => error,
        Err(second) => CniError::Several(vec![error, second]),
    }
}

/// Interfaces in upstream's order: bridge, host end, container end, and the gateway of a VLAN; every address belongs
/// to the container's end.
fn result(
    conf: &BridgeConf,
    who: &Attachment,
    leases: &[Lease],
    world: &mut World,
    sandbox: &str,
    dns: Dns,
) -> Result<AddResult, CniError> {
    let veth = names::host_veth(&conf.name, &who.container, &who.ifname);
    let gateway = plan::gateway_link(conf);
    let mut wanted = vec![
        (Space::Host, conf.bridge.as_str(), ""),
        (Space::Host, &veth, ""),
        (Space::Container, &who.ifname, sandbox),
    ];
    if conf.vlans.id.is_some() && conf.is_gateway && !leases.is_empty() {
        wanted.push((Space::Host, &gateway, ""));
    }
    let mut interfaces = Vec::new();
    for (space, name, sandbox) in wanted {
        let link = world.find(space, name)?.ok_or_else(|| {
            CniError::Conflict(format!("link {name} was removed by another process during ADD"))
        })?;
        interfaces.push((link.name, link.mac.try_into().ok(), sandbox.to_owned()));
    }
    let address = |lease: &Lease| Cidr::new(lease.address, lease.range.subnet.prefix_len());
    let ip = |lease: &Lease| (address(lease), Some(lease.range.gateway), Some(2));
    let routes: Vec<RouteConf> = plan::routes(conf, leases);
    build_result(ResultParts { interfaces, ips: leases.iter().map(ip).collect(), routes, dns })
}
