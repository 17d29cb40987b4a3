//! The table that drops packets to unused addresses of the Service CIDRs, in every mode but `iptables`.
//!
//! It hooks into postrouting. That is after DNAT, whether skiff's or another proxy's, and before the
//! kernel keeps a new conntrack entry. So the client's next packet is looked up again.

use skiff_kit::cidr::Cidr;

use super::exec;
use super::ruleset::Chain;
use crate::kernel::monitor::Announcement;
use crate::model::service_cidrs::UNUSED;
use crate::model::settings::Family;

pub const TABLE: &str = "skiff-service-cidrs";

/// The node's own addresses are exempt: the DNS server's, and those of the `ipvs` and `userspace` modes.
pub fn chain(family: Family, cidrs: &[Cidr]) -> Chain {
    let cidrs = cidrs.iter().filter(|cidr| family.holds(cidr.base()));
    let rule = |cidr| format!("{} daddr {cidr} fib daddr type != local drop", family.nft());
    let hook = Some("type filter hook postrouting priority filter".to_owned());
    Chain { name: UNUSED.to_owned(), hook, rules: cidrs.map(rule).collect() }
}

pub fn concerns(announced: &Announcement) -> bool {
    exec::is_about(announced, TABLE)
}
