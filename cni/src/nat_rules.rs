//! Looks for a rule of the nat table in nf_tables, where today's iptables keeps its rules. The kernel answers
//! in the time that it takes to begin a program.

use std::io;

use netlink_sys::{Socket, SocketAddr};

/// `linux/netlink.h`.
const NETLINK_NETFILTER: isize = 12;
const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_DUMP: u16 = 0x300;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const HEADER_BYTES: usize = 16;
/// `linux/netfilter/nf_tables.h`: subsystem 10.
const GET_RULE: u16 = 10 << 8 | 7;
const NEW_RULE: u16 = 10 << 8 | 6;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;

/// Whether a rule of the built-in chain `base` has all these texts: its comment, say, and the chain it jumps to.
/// False as well where iptables keeps its rules elsewhere. In the calling thread's network namespace.
pub fn has_rule(ipv4: bool, base: &str, texts: &[&str]) -> io::Result<bool> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.send(&request(ipv4, base), 0)?;
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        if let Some(answer) = read(&datagram, texts) {
            return Ok(answer);
        }
    }
}

/// All rules of one chain of the nat table.
fn request(ipv4: bool, chain: &str) -> Vec<u8> {
    let family = if ipv4 { libc::AF_INET } else { libc::AF_INET6 };
    let mut message = vec![0; HEADER_BYTES];
    message[4..6].copy_from_slice(&GET_RULE.to_ne_bytes());
    message[6..8].copy_from_slice(&(NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes());
    message.extend([family as u8, 0, 0, 0]);
    for (kind, text) in [(RULE_TABLE, "nat"), (RULE_CHAIN, chain)] {
        // With its own header and the zero at the end of the text.
        let length = text.len() + 5;
        message.extend((length as u16).to_ne_bytes());
        message.extend(kind.to_ne_bytes());
        message.extend(text.as_bytes());
        message.resize((message.len() + 1).next_multiple_of(4), 0);
    }
    let length = message.len() as u32;
    message[..4].copy_from_slice(&length.to_ne_bytes());
    message
}

/// `None`: more comes.
fn read(datagram: &[u8], texts: &[&str]) -> Option<bool> {
    let mut rest = datagram;
    while let Some(header) = rest.get(..HEADER_BYTES) {
        let length = u32::from_ne_bytes(header[..4].try_into().ok()?) as usize;
        let kind = u16::from_ne_bytes(header[4..6].try_into().ok()?);
        let message = rest.get(HEADER_BYTES..length)?;
        match kind {
            NLMSG_DONE | NLMSG_ERROR => return Some(false),
            NEW_RULE if texts.iter().all(|text| holds(message, text)) => return Some(true),
            _ => rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default(),
        }
    }
    None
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
