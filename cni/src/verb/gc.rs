//! GC: frees what containers hold that the runtime no longer knows (a node that crashed between ADD and DEL).
//!
//! What there is shows itself in four places: the aliases of host links, leases, host ports, source checks. A network
//! without addresses has only some of them.

use std::collections::BTreeSet;

use skiff_host::rtnetlink::Netlink;

use crate::addr::Cidr;
use crate::conf::{BridgeConf, lease_data_dir};
use crate::error::{CniError, kernel};
use crate::exec::delete_pair;
use crate::hostport::HostPorts;
use crate::ipam::lease::{Holder, LeaseStore};
use crate::request::{Request, ValidAttachment, valid_attachments};
use crate::{names, source_check};

pub fn gc(request: &Request) -> Result<(), CniError> {
    let valid = valid_attachments(&request.document)?;
    let network = &request.name;
    let data_dir = lease_data_dir(&request.document);
    let mut netlink = Netlink::open().map_err(kernel("open", "a netlink socket"))?;
    let mut errors = Vec::new();
    let mut stuck = BTreeSet::new();
    let mut stale = holders_of_links(&mut netlink, network)?;
    let leases = LeaseStore::open_existing(&data_dir, network)?;
    if let Some(store) = &leases {
        stale.extend(store.leases()?.into_iter().map(|(_, holder)| holder));
    }
    stale.retain(|holder| !is_valid(holder, &valid));
    for holder in &stale {
        let veth = names::host_veth(network, &holder.container, &holder.ifname);
        if let Err(error) = delete_pair(&mut netlink, &veth).map_err(kernel("delete link", &veth)) {
            errors.push(error);
            stuck.insert(holder.clone());
        }
    }
    for holder in stale.iter().filter(|holder| !stuck.contains(holder)) {
        errors.extend(leases.as_ref().and_then(|store| store.release(holder).err()));
    }
    drop(leases);
    errors.extend(source_check::remove_orphans(&mut netlink).err());
    if let Some(ports) = HostPorts::open_existing(&data_dir, network)? {
        let subnets = subnets(request);
        for holder in ports.holders()?.iter().filter(|holder| !is_valid(holder, &valid)) {
            errors.extend(ports.unmap(holder, &subnets).err());
        }
    }
    CniError::gather(errors)
}

fn subnets(request: &Request) -> Vec<Cidr> {
    BridgeConf::read(&request.document, &[]).map(|conf| conf.subnets()).unwrap_or_default()
}

/// Whose host links of this network there are.
pub fn holders_of_links(
    netlink: &mut Netlink,
    network: &str,
) -> Result<BTreeSet<Holder>, CniError> {
    let aliases = netlink.aliases().map_err(kernel("list", "links"))?;
    let holders = aliases.iter().filter_map(|(name, alias)| {
        let (container, ifname) = names::alias_owner(network, alias)?;
        // The name must follow from the owner, or the link is somebody's who copied an alias.
        let veth = names::host_veth(network, container, ifname);
        let ours = *name == veth || *name == names::ifb(&veth);
        ours.then(|| Holder { container: container.to_owned(), ifname: ifname.to_owned() })
    });
    Ok(holders.collect())
}

/// A lease without an interface is an older plugin's, and counts for the whole container. One without a container
/// cannot be read, and is left for somebody to look at.
fn is_valid(holder: &Holder, valid: &[ValidAttachment]) -> bool {
    let same = |a: &ValidAttachment| {
        a.container == holder.container && (a.ifname == holder.ifname || holder.ifname.is_empty())
    };
    holder.container.is_empty() || valid.iter().any(same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_spared() {
        let valid = [ValidAttachment { container: "c1".to_owned(), ifname: "eth0".to_owned() }];
        let check = |container: &str, ifname: &str| {
            let holder = Holder { container: container.to_owned(), ifname: ifname.to_owned() };
            is_valid(&holder, &valid)
        };
        assert!(check("c1", "eth0") && check("c1", "") && check("", ""));
        assert!(!check("c1", "eth1") && !check("c2", "eth0") && !check("c2", ""));
    }
}
