//! CHECK: whether everything that ADD made is still there, against the result that the runtime kept.

use std::net::IpAddr;

use skiff_host::rtnetlink::MAIN_TABLE;

use crate::addr::Cidr;
use crate::conf::BridgeConf;
use crate::error::{CniError, kernel};
use crate::exec::World;
use crate::hostport::HostPorts;
use crate::ipam::lease::{Holder, LeaseStore};
use crate::ipam::range::Range;
use crate::masquerade::Masquerade;
use crate::plan::{Attachment, Link, LinkKind, Links, gateway_link};
use crate::reply::{AddResult, read_previous};
use crate::request::Request;
use crate::{bandwidth, names, source_check};

pub fn check(request: &Request) -> Result<(), CniError> {
    let conf = BridgeConf::read(&request.document, &request.args)?;
    let Some(previous) = read_previous(&request.document)? else {
        return Err(CniError::BadConfig(vec![
            "prevResult is missing; CHECK needs the result of ADD".to_owned(),
        ]));
    };
    let who = Attachment { container: request.container.clone(), ifname: request.ifname.clone() };
    let netns = request.netns.clone().unwrap_or_default();
    let mut world = World::open(&netns)?;
    let links = world.observe(&conf, &who)?;
    let mut faults = Vec::new();
    let sandbox = netns.display().to_string();
    check_interface(&conf, &previous, &who, &sandbox, &links, &mut faults);
    check_bridge(&conf, &previous, &who, &links, &mut faults);
    check_routes(&conf, &previous, &mut world, &links, &mut faults)?;
    check_leases(&conf, &previous, &who, &mut faults)?;
    check_bandwidth(&conf, &who, &mut world, &mut faults);
    check_masquerade(&conf, &mut faults);
    check_host_ports(&conf, &mut faults)?;
    if faults.is_empty() {
        return Ok(());
    }
    Err(CniError::CheckFailed { network: conf.name, container: who.container, faults })
}

/// The addresses in the result, read through their text: the crate's address type has no other door.
fn addresses(previous: &AddResult) -> Vec<Cidr> {
    previous.reply.ips.iter().filter_map(|ip| ip.address.to_string().parse().ok()).collect()
}

fn check_interface(
    conf: &BridgeConf,
    previous: &AddResult,
    who: &Attachment,
    sandbox: &str,
    links: &Links,
    faults: &mut Vec<String>,
) {
    let Some(expected) = previous
        .reply
        .interfaces
        .iter()
        .find(|i| i.name == who.ifname && !i.sandbox.as_os_str().is_empty())
    else {
        return faults.push(format!("prevResult names no interface {} in a sandbox", who.ifname));
    };
    if expected.sandbox.as_os_str() != sandbox {
        faults.push(format!(
            "prevResult has the sandbox {}, CNI_NETNS is {sandbox}",
            expected.sandbox.display()
        ));
    }
    let Some(link) = &links.container else {
        return faults.push(format!("interface {} is missing", who.ifname));
    };
    if !link.up && !conf.leave_interface_down {
        faults.push(format!("interface {} is down", link.name));
    }
    if let Some(mac) = expected.mac.map(|mac| mac.to_string().to_lowercase())
        && mac != names::mac_text(&link.mac)
    {
        faults.push(format!(
            "interface {} has MAC {}, not {mac}",
            link.name,
            names::mac_text(&link.mac)
        ));
    }
    for address in addresses(previous) {
        if !link.addresses.contains(&address) {
            faults.push(format!("interface {} lacks address {address}", link.name));
        }
    }
}

fn check_bridge(
    conf: &BridgeConf,
    previous: &AddResult,
    who: &Attachment,
    links: &Links,
    faults: &mut Vec<String>,
) {
    let Some(bridge) = &links.bridge else {
        return faults.push(format!("bridge {} is missing", conf.bridge));
    };
    if bridge.kind != LinkKind::Bridge || !bridge.up {
        faults.push(format!("link {} is not a bridge or is down", bridge.name));
    }
    if bridge.promiscuous != conf.promiscuous {
        let wanted = conf.promiscuous;
        faults.push(format!("bridge {} should have promiscuous mode {wanted}", bridge.name));
    }
    if conf.vlans.are_used() && !bridge.vlan_filtering {
        faults.push(format!("bridge {} has VLAN filtering disabled", bridge.name));
    }
    check_gateway(conf, previous, bridge, links, faults);
    check_port(conf, who, bridge, links, faults);
}

fn check_gateway(
    conf: &BridgeConf,
    previous: &AddResult,
    bridge: &Link,
    links: &Links,
    faults: &mut Vec<String>,
) {
    let holder = match conf.vlans.id {
        None => bridge,
        Some(_) if conf.ipam.is_none() => return,
        Some(_) => match &links.vlan_gateway {
            Some(link) => link,
            None => return faults.push(format!("link {} is missing", gateway_link(conf))),
        },
    };
    if conf.is_gateway {
        // Of a set's ranges only the one that served has its gateway here for sure.
        let sets = conf.ipam.iter().flat_map(|ipam| &ipam.sets);
        let ranges: Vec<&Range> = sets.flat_map(|set| &set.ranges).collect();
        for address in addresses(previous) {
            let Some(range) = ranges.iter().find(|range| range.contains(address.addr())) else {
                continue;
            };
            let gateway = Cidr::new(range.gateway, range.subnet.prefix_len());
            if !holder.addresses.contains(&gateway) {
                faults.push(format!("bridge {} lacks the gateway address {gateway}", holder.name));
            }
        }
    }
}

fn check_port(
    conf: &BridgeConf,
    who: &Attachment,
    bridge: &Link,
    links: &Links,
    faults: &mut Vec<String>,
) {
    let Some(port) = &links.host_veth else {
        let name = names::host_veth(&conf.name, &who.container, &who.ifname);
        return faults.push(format!("host link {name} is missing"));
    };
    if port.controller != Some(bridge.index) {
        faults.push(format!("host link {} is not a port of bridge {}", port.name, bridge.name));
    } else if port.hairpin != Some(conf.hairpin) {
        faults.push(format!("port {} should have hairpin mode {}", port.name, conf.hairpin));
    } else if port.isolated.unwrap_or_default() != conf.port_isolation {
        let wanted = conf.port_isolation;
        faults.push(format!("port {} should have isolation {wanted}", port.name));
    }
    if conf.mac_spoof_check && !source_check::is_present(&port.name) {
        faults.push(format!("the MAC spoof check on port {} is missing", port.name));
    }
    if !port.up {
        faults.push(format!("host link {} is down", port.name));
    }
    if let Some(container) = &links.container
        && port.peer != Some(container.index)
    {
        faults.push(format!("host link {} is not the other end of {}", port.name, container.name));
    }
}

fn check_routes(
    conf: &BridgeConf,
    previous: &AddResult,
    world: &mut World,
    links: &Links,
    faults: &mut Vec<String>,
) -> Result<(), CniError> {
    let Some(link) = &links.container else { return Ok(()) };
    let present = world.container.routes().map_err(kernel("list routes of", &link.name))?;
    for route in &previous.routes {
        let dst = route.dst.truncated();
        let table = route.table.unwrap_or(MAIN_TABLE);
        let gateway: Option<IpAddr> = route.gw.or_else(|| {
            previous
                .reply
                .ips
                .iter()
                .find(|ip| ip.address.is_ipv4() == dst.is_ipv4())
                .and_then(|ip| ip.gateway)
        });
        let found = present.iter().any(|known| {
            known.dst == dst
                && known.gateway == gateway
                && known.link == link.index
                && known.table == table
        });
        if !found {
            let via = gateway.map_or_else(|| "the link".to_owned(), |gateway| gateway.to_string());
            faults.push(format!(
                "network {}: the route to {dst} through {via} is missing",
                conf.name
            ));
        }
    }
    Ok(())
}

fn check_leases(
    conf: &BridgeConf,
    previous: &AddResult,
    who: &Attachment,
    faults: &mut Vec<String>,
) -> Result<(), CniError> {
    let Some(ipam) = &conf.ipam else { return Ok(()) };
    let holder = Holder { container: who.container.clone(), ifname: who.ifname.clone() };
    let Some(store) = LeaseStore::open_existing(&ipam.data_dir, &conf.name)? else {
        faults.push(format!("there are no leases in {}", ipam.data_dir.join(&conf.name).display()));
        return Ok(());
    };
    for address in addresses(previous) {
        if store.holder(address.addr())?.as_ref() != Some(&holder) {
            faults.push(format!("address {} is not leased to this container", address.addr()));
        }
    }
    Ok(())
}

fn check_bandwidth(
    conf: &BridgeConf,
    who: &Attachment,
    world: &mut World,
    faults: &mut Vec<String>,
) {
    let veth = names::host_veth(&conf.name, &who.container, &who.ifname);
    for (link, limit) in
        [(names::ifb(&veth), conf.bandwidth.egress), (veth, conf.bandwidth.ingress)]
    {
        if limit.is_some() && !bandwidth::is_limited(&mut world.host, &link) {
            faults.push(format!("the bandwidth limit on link {link} is missing"));
        }
    }
}

fn check_masquerade(conf: &BridgeConf, faults: &mut Vec<String>) {
    if !conf.ip_masq {
        return;
    }
    let subnets = conf.subnets();
    for ipv4 in [true, false] {
        if let Some(rules) = Masquerade::of(&conf.name, ipv4, &subnets, &conf.non_masquerade)
            && !rules.is_complete()
        {
            faults.push("the masquerade rules are missing".to_owned());
        }
    }
}

fn check_host_ports(conf: &BridgeConf, faults: &mut Vec<String>) -> Result<(), CniError> {
    if conf.port_mappings.is_empty() || conf.ipam.is_none() {
        return Ok(());
    }
    let ports = HostPorts::open(&conf.data_dir(), &conf.name)?;
    if !ports.are_present(&conf.subnets())? {
        faults.push("the host port rules are missing".to_owned());
    }
    Ok(())
}
