//! Reads tables and rules from nf_tables, where today's iptables keeps its rules too. The kernel answers in the time
//! that it takes to begin a program. Everything applies to the calling thread's network namespace.

use std::io;

use skiff_host::netfilter::Connection;
use skiff_host::netlink::attribute;
use skiff_host::nftables::{self, GET_CHAIN, GET_RULE};

/// In the messages of tables, chains and rules.
const TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const RULE_CHAIN: u16 = 2;
const RULE_HANDLE: u16 = 3;

/// Whether a rule of the built-in chain `base` has all these texts: its comment, say, and the chain it jumps to.
/// False as well where iptables keeps its rules elsewhere.
pub fn has_rule(ipv4: bool, base: &str, texts: &[&str]) -> io::Result<bool> {
    Ok(!handles(ipv4, &[(TABLE, "nat"), (RULE_CHAIN, base)], texts)?.is_empty())
}

/// The handles of the rules in the built-in chain `base` that jump to `chain`.
pub fn jumps(ipv4: bool, base: &str, chain: &str) -> io::Result<Vec<u64>> {
    handles(ipv4, &[(TABLE, "nat"), (RULE_CHAIN, base)], &[chain])
}

/// The number of a table's rules that have all these texts.
pub fn count_rules(ipv4: bool, table: &str, texts: &[&str]) -> io::Result<usize> {
    Ok(handles(ipv4, &[(TABLE, table)], texts)?.len())
}

pub fn has_table(ipv4: bool, table: &str) -> bool {
    nftables::has_table(family(ipv4), table)
}

/// True if the `nat` table has the chain.
pub fn has_chain(ipv4: bool, chain: &str) -> bool {
    let names = encode(&[(TABLE, "nat"), (CHAIN_NAME, chain)]);
    Connection::open()
        .and_then(|mut connection| connection.ask(GET_CHAIN, family(ipv4), &names, |_| ()))
        .is_ok()
}

fn handles(ipv4: bool, names: &[(u16, &str)], texts: &[&str]) -> io::Result<Vec<u64>> {
    let mut found = Vec::new();
    Connection::open()?.dump_of(GET_RULE, family(ipv4), &encode(names), |rule| {
        if texts.iter().all(|text| holds(rule, text)) {
            let handle = attribute(rule, RULE_HANDLE);
            found.extend(handle.and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes));
        }
    })?;
    Ok(found)
}

fn family(ipv4: bool) -> u8 {
    (if ipv4 { libc::AF_INET } else { libc::AF_INET6 }) as u8
}

fn encode(names: &[(u16, &str)]) -> Vec<u8> {
    names.iter().flat_map(|(kind, name)| nftables::text(*kind, name)).collect()
}

/// Whether this very text is in a message, where each text ends with a zero.
fn holds(message: &[u8], text: &str) -> bool {
    let wanted = [text.as_bytes(), &[0]].concat();
    message.windows(wanted.len()).any(|part| part == wanted)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    mod as_root {
        use super::*;

        #[test]
        fn a_rule_of_iptables_is_found() {
            skiff_test_support::netns::within_new(|| {
                let iptables = |words: &str| {
                    let mut program = Command::new("iptables");
                    let ran = program.args(["-t", "nat"]).args(words.split(' ')).status();
                    assert!(ran.expect("iptables").success(), "{words}");
                };
                let look = |comment: &str, chain: &str| {
                    has_rule(true, "POSTROUTING", &[comment, chain]).expect("the kernel answers")
                };
                assert!(!look("ours", "MASQ"));
                iptables("-N MASQ");
                iptables("-A POSTROUTING -m comment --comment other -j MASQ");
                iptables("-A POSTROUTING -m comment --comment ours -j MASQ");
                assert!(look("ours", "MASQ"));
                assert!(!look("our", "MASQ") && !look("ours", "MAS") && !look("ours", "OTHER"));
                iptables("-F POSTROUTING");
                assert!(!look("ours", "MASQ"));
            });
        }
    }
}
