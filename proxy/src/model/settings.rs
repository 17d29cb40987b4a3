//! What every mode needs to know besides the table of services.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::model::range::Range;
use crate::model::reserved::Reserved;

/// The bit of the packet mark that means "masquerade". A mark is shared by all who write rules on a host, so it is one
/// bit, only that bit is ever set, taken back or asked for, and it is one that no other network program has for its
/// own by default:
///
/// | bits | whose |
/// |---|---|
/// | 0 to 11 | Istio (0x539, 0xfff), Antrea (0x40), AWS VPC CNI (0x80), Cilium (0xf00, 0xe00) |
/// | 13 | the CNI plugin portmap (0x2000) |
/// | 14, 15 | kube-proxy's masquerade and drop (0x4000, 0x8000) |
/// | 16 to 31 | Calico (0xffff0000), Tailscale (0xff0000), kube-router, Cilium's identities |
///
/// Bit 12 is left. Cilium with IPsec takes 12 to 15 for the number of its key, kube-proxy's bits included, and
/// replaces the proxy on such nodes. Doing without a mark was looked at: what was DNATed could be asked of connection
/// tracking where it is masqueraded. But that cannot tell our DNAT from portmap's or Docker's.
pub const MASQUERADE_MARK: &str = "0x1000";
/// All bits of a mark but this one.
pub const OTHER_MARKS: &str = "0xffffefff";

/// Each address family has rules of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    pub fn holds(self, address: IpAddr) -> bool {
        address.is_ipv4() == (self == Family::Ipv4)
    }

    pub fn loopback(self) -> &'static str {
        match self {
            Family::Ipv4 => "127.0.0.0/8",
            Family::Ipv6 => "::1/128",
        }
    }

    /// AF_INET or AF_INET6, which netfilter uses too.
    pub fn number(self) -> u8 {
        match self {
            Family::Ipv4 => libc::AF_INET as u8,
            Family::Ipv6 => libc::AF_INET6 as u8,
        }
    }
}

/// What rendering needs besides the table, for one family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub family: Family,
    pub cluster_cidr: String,
    /// Empty: every address of the node.
    pub node_port_cidrs: Vec<String>,
    pub localhost_node_ports: bool,
    pub reserved: Reserved,
}

impl Settings {
    /// Only the addresses change while the proxy runs; true when they did.
    pub fn node_has(&mut self, addresses: &BTreeSet<IpAddr>) -> bool {
        let changed = self.reserved.node_addresses != *addresses;
        if changed {
            self.reserved.node_addresses.clone_from(addresses);
        }
        changed
    }

    /// Whether node ports are at this address of the node.
    pub fn serves_node_ports(&self, address: IpAddr) -> bool {
        if self.node_port_cidrs.is_empty() {
            return self.localhost_node_ports || !address.is_loopback();
        }
        let mut ranges = self.node_port_cidrs.iter().filter_map(|cidr| Range::of_prefix(cidr));
        ranges.any(|range| range.has(address))
    }

    /// Whether the text is a valid CIDR of this family, and so safe to write into a rule.
    pub fn holds_prefix(&self, prefix: &str) -> bool {
        Range::of_prefix(prefix).is_some_and(|range| self.family.holds(range.first))
    }
}
