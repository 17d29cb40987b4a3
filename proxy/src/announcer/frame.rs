//! What neighbours on a link say about addresses: ARP (RFC 826, RFC 5227) for IPv4, neighbour discovery (RFC 4861) for
//! IPv6. Without the link's own header, which the kernel reads and writes. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub type Mac = [u8; 6];
pub const EVERYBODY: Mac = [0xff; 6];

const ARP_BYTES: usize = 28;
/// Ethernet, IPv4, and the lengths of their addresses.
const ARP_HEAD: [u8; 6] = [0, 1, 8, 0, 6, 4];
const REQUEST: u8 = 1;
const REPLY: u8 = 2;

const IPV6_HEAD: usize = 40;
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// Nobody beyond the link may speak of neighbours.
const HOP_LIMIT: u8 = 255;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;

/// What one frame says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heard {
    /// Its sender has this address.
    pub claimed: Option<IpAddr>,
    /// Its sender asks who has this address.
    pub asked: Option<IpAddr>,
}

/// What is to be sent, and to whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub to: Mac,
    pub bytes: Vec<u8>,
}

pub fn read(bytes: &[u8], ipv4: bool) -> Option<Heard> {
    if ipv4 { read_arp(bytes) } else { read_icmpv6(bytes) }
}

fn read_arp(bytes: &[u8]) -> Option<Heard> {
    let bytes: &[u8; ARP_BYTES] = bytes.first_chunk()?;
    let address = |at: usize| {
        let octets = [bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]];
        Some(Ipv4Addr::from(octets)).filter(|address| !address.is_unspecified()).map(IpAddr::V4)
    };
    let (sender, target) = (address(14), address(24));
    match (bytes[..6] == ARP_HEAD[..], u16::from_be_bytes([bytes[6], bytes[7]])) {
        (true, 1) => Some(Heard { claimed: sender, asked: target.filter(|_| sender != target) }),
        (true, 2) => Some(Heard { claimed: sender, asked: None }),
        _ => None,
    }
}

fn read_icmpv6(bytes: &[u8]) -> Option<Heard> {
    let (head, message) = bytes.split_first_chunk::<IPV6_HEAD>()?;
    let address = |bytes: Option<&[u8]>| {
        let octets: [u8; 16] = bytes?.try_into().ok()?;
        Some(Ipv6Addr::from(octets)).filter(|address| !address.is_unspecified()).map(IpAddr::V6)
    };
    let (source, target) = (address(head.get(8..24)), address(message.get(8..24)));
    match (head[6], head[7], message.first()?) {
        (ICMPV6, HOP_LIMIT, &SOLICITATION) => Some(Heard { claimed: source, asked: target }),
        (ICMPV6, HOP_LIMIT, &ADVERTISEMENT) => Some(Heard { claimed: target, asked: None }),
        _ => None,
    }
}

/// `mac` has `address`, as an answer to one who asked, or unasked to everybody.
pub fn claims(address: IpAddr, mac: Mac, asker: Option<(Mac, IpAddr)>) -> Vec<Frame> {
    match (address, asker) {
        (IpAddr::V4(address), Some((to, IpAddr::V4(asker)))) => {
            vec![arp(REPLY, (mac, address), (to, asker), to)]
        }
        // Some hosts learn from the one form, some from the other.
        (IpAddr::V4(address), _) => vec![
            arp(REQUEST, (mac, address), ([0; 6], address), EVERYBODY),
            arp(REPLY, (mac, address), (mac, address), EVERYBODY),
        ],
        (IpAddr::V6(address), Some((to, IpAddr::V6(asker)))) if !asker.is_unspecified() => {
            vec![Frame { to, bytes: advertisement(address, mac, asker, SOLICITED | OVERRIDE) }]
        }
        (IpAddr::V6(address), _) => {
            let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
            let to = [0x33, 0x33, 0, 0, 0, 1];
            vec![Frame { to, bytes: advertisement(address, mac, all_nodes, OVERRIDE) }]
        }
    }
}

fn arp(operation: u8, sender: (Mac, Ipv4Addr), target: (Mac, Ipv4Addr), to: Mac) -> Frame {
    let (sender_ip, target_ip) = (sender.1.octets(), target.1.octets());
    let bytes =
        [&ARP_HEAD[..], &[0, operation], &sender.0, &sender_ip, &target.0, &target_ip].concat();
    Frame { to, bytes }
}

fn advertisement(address: Ipv6Addr, mac: Mac, to: Ipv6Addr, flags: u8) -> Vec<u8> {
    let target_link_address = [2, 1];
    let head = [ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0];
    let mut message = [&head[..], &address.octets(), &target_link_address, &mac].concat();
    let length = message.len() as u16;
    let pseudo =
        [&address.octets()[..], &to.octets(), &[0, 0], &length.to_be_bytes(), &[0, 0, 0, ICMPV6]];
    let sum = checksum(&[pseudo.concat(), message.clone()].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let head = [&[0x60, 0, 0, 0][..], &length.to_be_bytes(), &[ICMPV6, HOP_LIMIT]].concat();
    [&head[..], &address.octets(), &to.octets(), &message].concat()
}

/// RFC 1071, of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter().map(|pair| u32::from(u16::from_be_bytes(*pair)));
    let sum: u32 = words.sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    !((folded & 0xffff) + (folded >> 16)) as u16
}

/// The group that is asked for an address: all that end like it.
pub fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | (high & 0xff), low)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: Mac = [2, 0, 0, 0, 0, 9];
    const ASKER: Mac = [2, 0, 0, 0, 0, 1];

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn what_is_sent_is_read_back() {
        for (address, asker) in [("192.0.2.9", "192.0.2.1"), ("fd00::9", "fd00::1")] {
            let (address, asker) = (ip(address), ip(asker));
            let claim = Some(Heard { claimed: Some(address), asked: None });
            for frame in claims(address, MAC, None) {
                assert_eq!(read(&frame.bytes, address.is_ipv4()), claim, "{frame:?}");
                assert!(frame.to == EVERYBODY || frame.to == [0x33, 0x33, 0, 0, 0, 1]);
            }
            let answer = claims(address, MAC, Some((ASKER, asker)));
            assert_eq!((answer.len(), answer[0].to), (1, ASKER));
            assert_eq!(read(&answer[0].bytes, address.is_ipv4()), claim);
        }
    }

    #[test]
    fn questions_are_read_and_what_is_none_is_not() {
        let question = arp(
            REQUEST,
            (ASKER, Ipv4Addr::new(192, 0, 2, 1)),
            ([0; 6], Ipv4Addr::new(192, 0, 2, 9)),
            EVERYBODY,
        );
        let heard = Heard { claimed: Some(ip("192.0.2.1")), asked: Some(ip("192.0.2.9")) };
        assert_eq!(read(&question.bytes, true), Some(heard));
        let probe = arp(
            REQUEST,
            (ASKER, Ipv4Addr::UNSPECIFIED),
            ([0; 6], Ipv4Addr::new(192, 0, 2, 9)),
            EVERYBODY,
        );
        assert_eq!(read(&probe.bytes, true), Some(Heard { claimed: None, ..heard }));
        let mut solicitation =
            advertisement("fd00::9".parse().unwrap(), MAC, "fd00::1".parse().unwrap(), 0);
        solicitation[IPV6_HEAD] = SOLICITATION;
        let asked = Some(ip("fd00::9"));
        assert_eq!(read(&solicitation, false), Some(Heard { claimed: asked, asked }));
        solicitation[7] = 64;
        assert_eq!(read(&solicitation, false), None, "from beyond the link");
        for length in 0..ARP_BYTES {
            assert_eq!(read(&question.bytes[..length], true), None);
        }
    }

    /// The sum over a message with its checksum, and the pseudo header, is zero.
    #[test]
    fn advertisements_have_the_right_checksum() {
        let bytes =
            advertisement("fd00::9".parse().unwrap(), MAC, "fd00::1".parse().unwrap(), OVERRIDE);
        let length = [0, 0, 0, (bytes.len() - IPV6_HEAD) as u8, 0, 0, 0, ICMPV6];
        assert_eq!(checksum(&[&bytes[8..], &length].concat()), 0);
        assert_eq!(
            solicited_node("fd00::12:3456".parse().unwrap()).to_string(),
            "ff02::1:ff12:3456"
        );
    }
}
