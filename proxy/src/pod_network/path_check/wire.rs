//! Probes and their replies as IP packets. Pure.
//!
//! A probe has its path's tag and its own size in the 8 bytes that an ICMP error quotes. Its TTL is
//! 1, so the peer never forwards it to a pod.

use std::net::IpAddr;

use super::plan::{Kind, Probe};

pub const ICMP: u8 = 1;
pub const TCP: u8 = 6;
pub const IPV6_FRAGMENT: u8 = 44;
pub const ICMPV6: u8 = 58;
/// The port of the discard service, which is usually closed.
pub const TCP_PORT: u16 = 9;
const TTL: u8 = 1;
const DONT_FRAGMENT: u8 = 0x40;
const MORE_FRAGMENTS: u8 = 0x20;
const SYN: u8 = 0x02;

/// Both addresses must be of one family.
pub fn encode(source: IpAddr, destination: IpAddr, tag: u16, probe: Probe) -> Vec<u8> {
    let octets = |address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let addresses = [octets(source), octets(destination)].concat();
    let (tag, size) = (tag.to_be_bytes(), probe.size.to_be_bytes());
    let (protocol, checksum_at, mut body) = match probe.kind {
        Kind::Echo if source.is_ipv4() => (ICMP, 2, [[8, 0], [0, 0], tag, size].concat()),
        Kind::Echo => (ICMPV6, 2, [[128, 0], [0, 0], tag, size].concat()),
        Kind::Syn | Kind::Expire => {
            let (port, zero) = (TCP_PORT.to_be_bytes(), [0, 0]);
            (TCP, 16, [size, port, tag, zero, zero, zero, [5 << 4, SYN]].concat())
        }
    };
    let length = probe.size - if source.is_ipv4() { 20 } else { 40 };
    body.resize(length.into(), 0);
    let length = length.to_be_bytes();
    let pseudo_header = match protocol {
        ICMP => Vec::new(),
        _ => [addresses.as_slice(), &[0, protocol], &length].concat(),
    };
    let sum = checksum(&[pseudo_header.as_slice(), &body].concat());
    body[checksum_at..][..2].copy_from_slice(&sum);
    // The kernel fills in the ID and the checksum of an IPv4 header.
    let header = match source {
        IpAddr::V4(_) => {
            [[0x45, 0], size, [0, 0], [DONT_FRAGMENT, 0], [TTL, protocol], [0, 0]].concat()
        }
        IpAddr::V6(_) => [[0x60, 0], [0, 0], length, [protocol, TTL]].concat(),
    };
    [header, addresses, body].concat()
}

fn checksum(bytes: &[u8]) -> [u8; 2] {
    let word = |pair: &[u8]| u32::from(u16::from_be_bytes([pair[0], *pair.get(1).unwrap_or(&0)]));
    let mut sum: u32 = bytes.chunks(2).map(word).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    (!(sum as u16)).to_be_bytes()
}

/// The tag and the probe whose arrival a packet proves. The packet may be truncated.
///
/// An error that quotes a TCP probe counts as `Expire`, because the kernel limits the rate of both.
pub fn decode(packet: &[u8]) -> Option<(u16, Probe)> {
    let found = |kind, body: &[u8], tag_at, size_at| {
        Some((word(body, tag_at)?, Probe { kind, size: word(body, size_at)? }))
    };
    let (protocol, body) = payload(packet)?;
    match (protocol, *body.first()?, *body.get(1)?) {
        // The acknowledgment number has the tag in its upper half.
        (TCP, ..) if word(body, 0)? == TCP_PORT => found(Kind::Syn, body, 8, 2),
        (ICMP, 0, _) | (ICMPV6, 129, _) => found(Kind::Echo, body, 4, 6),
        // Fragmentation needed.
        (ICMP, 3, 4) => None,
        // Destination unreachable, or time exceeded.
        (ICMP, 3 | 11, _) | (ICMPV6, 1 | 3, _) => match payload(body.get(8..)?)? {
            (ICMP | ICMPV6, quoted) => found(Kind::Echo, quoted, 4, 6),
            (TCP, quoted) => found(Kind::Expire, quoted, 4, 0),
            _ => None,
        },
        _ => None,
    }
}

/// True if a packet that `decode` accepts is only the first fragment.
pub fn is_fragment(packet: &[u8]) -> bool {
    match packet {
        [first, _, _, _, _, _, flags, ..] if first >> 4 == 4 => flags & MORE_FRAGMENTS != 0,
        _ => packet.get(6) == Some(&IPV6_FRAGMENT),
    }
}

fn word(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The protocol and the payload of a whole packet, or of its first fragment.
fn payload(packet: &[u8]) -> Option<(u8, &[u8])> {
    let first = *packet.first()?;
    match (first >> 4, *packet.get(6)?) {
        (4, _) if word(packet, 6)? & 0x1fff == 0 => {
            Some((*packet.get(9)?, packet.get(usize::from(first & 0xf) * 4..)?))
        }
        (6, IPV6_FRAGMENT) if word(packet, 42)? >> 3 == 0 => Some((packet[40], packet.get(48..)?)),
        (6, protocol) => Some((protocol, packet.get(40..)?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(address: &str, kind: Kind, size: u16) -> Vec<u8> {
        let address = address.parse().unwrap();
        encode(address, address, 7, Probe { kind, size })
    }

    #[test]
    fn an_error_proves_arrival_unless_the_probe_was_too_large() {
        for (address, header, expired, too_large) in
            [("10.42.0.0", 20, [11, 0], [3, 4]), ("fd42::", 40, [3, 0], [2, 0])]
        {
            for kind in [Kind::Echo, Kind::Expire] {
                let sent = probe(address, kind, 1401);
                assert_eq!((sent.len(), decode(&sent)), (1401, None));
                let error = |code: [u8; 2]| {
                    let outer = probe(address, Kind::Echo, 64);
                    [&outer[..header], &code, &[0; 6], &sent[..header + 8]].concat()
                };
                assert_eq!(decode(&error(too_large)), None);
                let error = error(expired);
                assert_eq!(decode(&error), Some((7, Probe { kind, size: 1401 })));
                for length in 0..error.len() - 2 {
                    assert_eq!(decode(&error[..length]), None);
                }
            }
        }
    }

    #[test]
    fn the_first_fragment_of_an_echo_reply_counts() {
        let mut reply = probe("fd42::", Kind::Echo, 1400);
        (reply[6], reply[40]) = (IPV6_FRAGMENT, 129);
        reply.splice(40..40, [ICMPV6, 0, 0, 1, 0, 0, 0, 0]);
        assert_eq!(decode(&reply), Some((7, Probe { kind: Kind::Echo, size: 1400 })));
        reply[42] = 5;
        assert_eq!(decode(&reply), None);
    }
}
