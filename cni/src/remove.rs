//! Takes a whole network off the host: what uninstalling leaves to do after every container is gone, or when some
//! were lost. Gathers its errors and goes on, so that one stuck thing does not keep the others.

use std::path::Path;

use skiff_host::rtnetlink::Netlink;

use crate::error::{CniError, kernel};
use crate::exec::delete_pair;
use crate::ipam::lease::{self, LeaseStore};
use crate::plan::LinkKind;
use crate::verb::gc::holders_of_links;
use crate::{hostport, masquerade, names, source_check};

/// What was found and removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    pub bridge: bool,
    pub masquerade: bool,
    pub host_ports: bool,
    /// Host ends of pairs that were still there.
    pub host_links: Vec<String>,
    /// Addresses that were still leased.
    pub leases: usize,
}

/// Removes the bridge, the rules of masquerade and host ports, the leases and the pairs of their holders. Idempotent.
pub fn remove_network(network: &str, bridge: &str, data_dir: &Path) -> Result<Removed, CniError> {
    let mut removed = Removed::default();
    let mut errors = Vec::new();
    errors.extend(remove_links(network, bridge, data_dir, &mut removed).err());
    match masquerade::remove(network) {
        Ok(found) => removed.masquerade = found,
        Err(error) => errors.push(error),
    }
    match hostport::remove(network) {
        Ok(found) => removed.host_ports = found,
        Err(error) => errors.push(error),
    }
    CniError::gather(errors).map(|()| removed)
}

fn remove_links(
    network: &str,
    bridge: &str,
    data_dir: &Path,
    removed: &mut Removed,
) -> Result<(), CniError> {
    let mut netlink = Netlink::open().map_err(kernel("open", "a netlink socket"))?;
    let mut holders = holders_of_links(&mut netlink, network)?;
    let store = LeaseStore::open_existing(data_dir, network)?;
    if let Some(store) = &store {
        let leases = store.leases()?;
        removed.leases = leases.len();
        holders.extend(leases.into_iter().map(|(_, holder)| holder));
    }
    for holder in &holders {
        let veth = names::host_veth(network, &holder.container, &holder.ifname);
        if delete_pair(&mut netlink, &veth).map_err(kernel("delete link", &veth))? {
            removed.host_links.push(veth);
        }
    }
    source_check::remove_orphans(&mut netlink)?;
    match store {
        Some(store) => store.destroy()?,
        // A network without addresses has a folder all the same, with the locks of its rules.
        None => lease::destroy(data_dir, network)?,
    }
    remove_vlan_gateways(&mut netlink, bridge)?;
    let found = netlink.link(bridge).map_err(kernel("look up link", bridge))?;
    if found.is_some_and(|link| link.kind == LinkKind::Bridge) {
        removed.bridge = netlink.delete_link(bridge).map_err(kernel("delete bridge", bridge))?;
    }
    Ok(())
}

/// The pairs that held the gateways of a bridge's VLANs.
fn remove_vlan_gateways(netlink: &mut Netlink, bridge: &str) -> Result<(), CniError> {
    let alias = names::vlan_alias(bridge);
    let links = netlink.aliases().map_err(kernel("list", "links"))?;
    for (link, _) in links.iter().filter(|(_, theirs)| *theirs == alias) {
        netlink.delete_link(link).map_err(kernel("delete link", link))?;
    }
    Ok(())
}
