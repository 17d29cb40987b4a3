//! Finds routing that takes packets away from this node's pods, as a VPN's rules can.

use skiff_host::rtnetlink::{MAIN_TABLE, Netlink};

use super::exec;
use crate::addr::{Cidr, previous};
use crate::error::{CniError, kernel};
use crate::names::POD_BRIDGE;
use crate::routing::{first_rule_priority, forwards_to};

/// Comes before Tailscale's rules, which have fixed priorities. wg-quick puts its rules in front of
/// those that exist when it starts.
const RULE_PRIORITY: u32 = 100;

/// The host does not send the packets for its own pods to their bridge.
#[derive(Debug)]
pub struct Diverted {
    /// The cluster CIDR of the affected family.
    cluster: Cidr,
    /// Where the packets go. `None` if a rule rejects them.
    link: Option<String>,
    /// A priority that comes before the host's rules.
    priority: u32,
}

impl Diverted {
    pub fn summary(&self) -> String {
        match &self.link {
            Some(link) => format!("the host routes the packets for its own pods to {link}"),
            None => "a routing rule of the host rejects the packets for its own pods".to_owned(),
        }
    }

    /// It has no effect on a more specific route in the main table.
    pub fn command(&self) -> String {
        let family = if self.cluster.is_ipv4() { "" } else { " -6" };
        format!("ip{family} rule add to {} lookup main priority {}", self.cluster, self.priority)
    }
}

/// Finds nothing while the node has no pods, because a VPN may leave alone what has a route.
pub fn find_diverted(cluster: &[Cidr]) -> Result<Vec<Diverted>, CniError> {
    find(&mut exec::open()?, cluster).map_err(kernel("look up the route to", POD_BRIDGE))
}

fn find(netlink: &mut Netlink, cluster: &[Cidr]) -> std::io::Result<Vec<Diverted>> {
    let links = netlink.links()?;
    let Some(bridge) = links.iter().find(|link| link.name == POD_BRIDGE) else {
        return Ok(Vec::new());
    };
    if links.iter().all(|link| link.controller != Some(bridge.index)) {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for own in netlink.routes()? {
        let is_of_bridge = own.link == bridge.index && own.table == MAIN_TABLE;
        let Some(&cluster) = cluster.iter().find(|range| is_of_bridge && range.contains(&*own.dst))
        else {
            continue;
        };
        // The last addresses are the least likely to have routes of their own.
        let pod = previous(own.dst.broadcast());
        let output = match netlink.route_to(pod) {
            Ok(route) if route.is_local => continue,
            // A rule may match only what pods send.
            Ok(route) if route.link == bridge.index => {
                forwards_to(bridge.index, previous(pod), pod).or(Some(bridge.index))
            }
            Ok(route) => Some(route.link),
            Err(_) => None,
        };
        if output == Some(bridge.index) {
            continue;
        }
        let link = links.iter().find(|link| Some(link.index) == output);
        let first = first_rule_priority(cluster.is_ipv4())?;
        let priority = first.map_or(RULE_PRIORITY, |first| RULE_PRIORITY.min(first - 1));
        found.push(Diverted { cluster, link: link.map(|link| link.name.clone()), priority });
    }
    Ok(found)
}
