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
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::process::{Command, Stdio};

use crate::error::DnsError;

const TABLE: &str = "inet skiff-dns";
const PORT: u16 = 53;

/// Puts the addresses on this host. Blocking, in the calling thread's network namespace.
pub fn prepare(addresses: &[IpAddr]) -> Result<(), DnsError> {
    for address in addresses {
        ip("replace", *address)?;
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
        let removed = match ip("del", *address) {
            // Of IPv4, of newer kernels, and of IPv6.
            Err(DnsError::Host { detail, .. })
                if ["Cannot assign", "Address not found", "address not found"]
                    .iter()
                    .any(|no| detail.contains(no)) =>
            {
                Ok(())
            }
            removed => removed,
        };
        outcome = outcome.and(removed);
    }
    // Declared first, so that it can be deleted whether it was there or not.
    outcome.and(match nft(&format!("table {TABLE}\ndelete table {TABLE}\n")) {
        Err(Missing::Program(_)) => Ok(()),
        Err(error) => {
            Err(DnsError::Host { operation: "remove its rules".into(), detail: error.to_string() })
        }
        Ok(()) => Ok(()),
    })
}

/// The same for whatever addresses a server before had. Says whether it had any.
pub fn remove_left() -> Result<bool, DnsError> {
    let listed = Command::new("nft").arg("list").arg("table").args(TABLE.split(' ')).output();
    // Without nft nobody has made rules, and without rules nobody knows whose an address is.
    let left = listed
        .map_or_else(|_| Vec::new(), |listed| named(&String::from_utf8_lossy(&listed.stdout)));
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

fn ip(verb: &str, address: IpAddr) -> Result<(), DnsError> {
    let bits = if address.is_ipv4() { 32 } else { 128 };
    let cidr = format!("{address}/{bits}");
    let failed = |detail: String| DnsError::Host {
        operation: format!("{verb} its address {address} on lo"),
        detail,
    };
    // The host must not call others from an address that each node has. For IPv4 the scope says so, for IPv6 the time
    // for which it is preferred.
    let never: &[&str] = match (verb, address) {
        ("replace", IpAddr::V6(_)) => &["valid_lft", "forever", "preferred_lft", "0"],
        _ => &[],
    };
    let done = Command::new("ip")
        .args(["address", verb, &cidr, "dev", "lo", "scope", "host"])
        .args(never)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| failed(format!("cannot run ip ({error}): install iproute2")))?;
    match done.status.success() {
        true => Ok(()),
        false => Err(failed(String::from_utf8_lossy(&done.stderr).trim().to_owned())),
    }
}

#[derive(Debug, thiserror::Error)]
enum Missing {
    #[error("cannot run nft ({0}): install nftables")]
    Program(io::Error),
    #[error("nft rejected the rules: {0}")]
    Refused(String),
}

fn nft(text: &str) -> Result<(), Missing> {
    let mut child = Command::new("nft")
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(Missing::Program)?;
    // It may end early over a bad line; what it says about that is worth more than a broken pipe.
    let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(text.as_bytes()));
    let output = child.wait_with_output().map_err(Missing::Program)?;
    if !output.status.success() {
        return Err(Missing::Refused(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    written.map_err(Missing::Program)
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
