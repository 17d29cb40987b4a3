//! Looks for a rule of the nat table in nf_tables, where today's iptables keeps its rules. The kernel answers
//! in the time that it takes to begin a program.

use std::io;

use skiff_host::netlink::{Connection, plain, protocols};

/// `linux/netfilter/nf_tables.h`: subsystem 10.
const GET_RULE: u16 = 10 << 8 | 7;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;

/// Whether a rule of the built-in chain `base` has all these texts: its comment, say, and the chain it jumps to.
/// False as well where iptables keeps its rules elsewhere. In the calling thread's network namespace.
pub fn has_rule(ipv4: bool, base: &str, texts: &[&str]) -> io::Result<bool> {
    let family = if ipv4 { libc::AF_INET } else { libc::AF_INET6 };
    let chain = [plain(RULE_TABLE, b"nat\0"), plain(RULE_CHAIN, &[base.as_bytes(), &[0]].concat())];
    let (mut connection, mut found) = (Connection::open(protocols::NETLINK_NETFILTER)?, false);
    connection.dump(GET_RULE, &[family as u8, 0, 0, 0], &chain.concat(), |rule| {
        found |= texts.iter().all(|text| holds(rule, text));
    })?;
    Ok(found)
}

/// Whether this very text is in a message, where each text ends with a zero.
fn holds(message: &[u8], text: &str) -> bool {
    let wanted = [text.as_bytes(), &[0]].concat();
    message.windows(wanted.len()).any(|part| part == wanted)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    mod as_root {
        use super::*;

        #[test]
        fn a_rule_of_iptables_is_found() {
            let looked = std::thread::spawn(|| {
                unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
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
            looked.join().expect("holds");
        }
    }
}
