//! The Service CIDRs whose unused addresses a node drops. Pure.
//!
//! A packet to such an address would otherwise leave by the default route. Its conntrack entry would
//! then keep the connection's later packets from the rule of a Service that gets the address.

use skiff_kit::cidr::Cidr;

/// The name of the chain, or the comment of the rule, that drops them.
pub const UNUSED: &str = "unused-service-ips";

/// Splits `cidrs` into those to drop, and those that overlap one of the node's `networks`. Dropping
/// the latter could cut the node off from the API server, and so from the fix.
pub fn partition(cidrs: &[Cidr], networks: &[Cidr]) -> (Vec<Cidr>, Vec<Cidr>) {
    cidrs.iter().partition(|cidr| !networks.iter().any(|network| network.overlaps(cidr)))
}
