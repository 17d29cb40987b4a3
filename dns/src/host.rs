//! The cluster DNS address on this host, and the rules that keep its packets out of connection
//! tracking.
//!
//! The address stands on `lo`, so that pods and programs of the host alike reach the server here,
//! whatever the mode of the service proxy. Untracked packets cannot be translated either: no rule
//! for a Service takes them elsewhere. And they cannot be lost in the race that two questions from
//! one socket are in for one entry.
//!
//! Both stay when the server stops, so that clients hear at once that nobody answers. `remove`
//! takes them away.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io;
use std::net::IpAddr;

use skiff_host::program::{Program, ProgramError};
use skiff_host::rtnetlink::{Address, LOOPBACK, Netlink};

use crate::error::DnsError;

const TABLE: &str = "inet skiff-dns";
const PORT: u16 = 53;

/// Puts the addresses on this host. Blocking, in the calling thread's network namespace.
pub fn prepare(addresses: &[IpAddr]) -> Result<(), DnsError> {
    for address in addresses {
        let added = Netlink::open()
            .and_then(|mut netlink| netlink.replace_address(Address::host_only(*address)));
        added.map_err(failed("replace", *address))?;
    }
    // Without these rules everything works, but for the race.
    if let Err(error) = nft(&rules(addresses)) {
        tracing::warn!(
            "cannot exempt DNS queries from connection tracking, so some may be dropped: {error}"
        );
    }
    Ok(())
}

/// Takes addresses and rules away. Nothing there is success.
pub fn remove(addresses: &[IpAddr]) -> Result<(), DnsError> {
    let mut outcome = Ok(());
    for address in addresses {
        let removed = Netlink::open()
            .and_then(|mut netlink| netlink.remove_address(LOOPBACK, (*address).into()));
        outcome = outcome.and(removed.map_err(failed("del", *address)));
    }
    // Declared first, so that it can be deleted whether it was there or not.
    outcome.and(match nft(&format!("table {TABLE}\ndelete table {TABLE}\n")) {
        Ok(()) | Err(ProgramError::Run { .. }) => Ok(()),
        Err(error) => {
            Err(DnsError::Host { operation: "remove its rules".into(), detail: error.to_string() })
        }
    })
}

/// The same for whatever addresses a server before had. Says whether it had any.
pub fn remove_left() -> Result<bool, DnsError> {
    let listed = Program::new("nft", format!("list table {TABLE}").split(' ')).run();
    // Without nft nobody has made rules, and without rules nobody knows whose an address is.
    let left = named(&listed.unwrap_or_default());
    if left.is_empty() {
        return Ok(false);
    }
    remove(&left).map(|()| true)
}

/// The addresses that rules are about.
fn named(rules: &str) -> Vec<IpAddr> {
    let words: Vec<&str> = rules.split_whitespace().collect();
    let named = words.windows(2).filter(|pair| pair[0] == "daddr");
    let named: BTreeSet<IpAddr> = named.filter_map(|pair| pair[1].parse().ok()).collect();
    named.into_iter().collect()
}

/// One transaction, whatever was there before. Both ways of both hooks: what this host asks itself
/// comes in by `lo` again.
fn rules(addresses: &[IpAddr]) -> String {
    let mut text = format!("table {TABLE}\ndelete table {TABLE}\ntable {TABLE} {{\n");
    for hook in ["prerouting", "output"] {
        let _ = writeln!(text, "  chain {hook} {{");
        let _ = writeln!(text, "    type filter hook {hook} priority raw; policy accept;");
        for address in addresses {
            let family = if address.is_ipv4() { "ip" } else { "ip6" };
            for (side, port) in [("daddr", "dport"), ("saddr", "sport")] {
                let _ = writeln!(
                    text,
                    "    {family} {side} {address} meta l4proto {{ tcp, udp }} th {port} {PORT} notrack"
                );
            }
        }
        text.push_str("  }\n");
    }
    text.push_str("}\n");
    text
}

fn failed(verb: &str, address: IpAddr) -> impl FnOnce(io::Error) -> DnsError {
    let operation = format!("{verb} its address {address} on lo");
    move |error| DnsError::Host { operation, detail: error.to_string() }
}

fn nft(script: &str) -> Result<(), ProgramError> {
    Program::new("nft", ["-f", "-"]).input(script).run().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_rules() {
        let text = rules(&[[10, 43, 0, 10].into()]);
        let chain = |hook: &str| {
            format!(
                "  chain {hook} {{\n    type filter hook {hook} priority raw; policy accept;\n    \
                 ip daddr 10.43.0.10 meta l4proto {{ tcp, udp }} th dport 53 notrack\n    \
                 ip saddr 10.43.0.10 meta l4proto {{ tcp, udp }} th sport 53 notrack\n  }}\n"
            )
        };
        let table = "table inet skiff-dns\ndelete table inet skiff-dns\ntable inet skiff-dns {\n";
        assert_eq!(text, format!("{table}{}{}}}\n", chain("prerouting"), chain("output")));
        assert_eq!(named(&text), [IpAddr::from([10, 43, 0, 10])]);
    }
}
