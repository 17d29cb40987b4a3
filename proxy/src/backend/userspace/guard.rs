//! The rules that keep other programs from answering for a Service. Pure.
//!
//! The Services' addresses are local, so a socket that listens on all addresses, such as the ingress's, gets their
//! packets whenever the relay does not listen. The rules stay in the kernel while skiff is not running.

use super::At;
use super::plan::Plan;
use crate::backend::nftables::ruleset::Chain;
use crate::model::settings::Family;

pub const TABLE: &str = "skiff-relay";

/// A client of a port that `is_relayed` waits for the next relay. The others are refused.
pub fn chain(family: Family, plan: &Plan, is_relayed: impl Fn(&At) -> bool) -> Chain {
    let rule = |(waits, verdict)| {
        let ports =
            plan.ports.iter().filter(|at| family.holds(at.1.ip()) && is_relayed(at) == waits);
        let element =
            |(protocol, at): &At| format!("{} . {} . {}", at.ip(), protocol.number(), at.port());
        let (ip, ports) = (family.nft(), ports.map(element).collect::<Vec<_>>().join(", "));
        let rule = format!(
            "{ip} daddr . meta l4proto . th dport {{ {ports} }} socket wildcard 1 {verdict}"
        );
        (!ports.is_empty()).then_some(rule)
    };
    let verdicts =
        [(true, "drop"), (false, "meta l4proto tcp reject with tcp reset"), (false, "reject")];
    // After the DNS server's rules have changed the port of its queries.
    let hook = Some("type filter hook input priority 1100".to_owned());
    Chain { name: "input".to_owned(), hook, rules: verdicts.into_iter().filter_map(rule).collect() }
}
