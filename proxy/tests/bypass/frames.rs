//! Builds Ethernet frames, and sends and captures them on a pod's interface.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, bind, recv, send, setsockopt,
    socket, sockopt,
};

use crate::lab::Space;

pub type Mac = [u8; 6];

const MARKER: &[u8; 12] = b"skiff-frame-";

/// Sixteen bytes by which a capture recognizes a frame.
pub fn marker(number: u32) -> Vec<u8> {
    [&MARKER[..], &number.to_be_bytes()].concat()
}

/// A packet socket. It can send whatever a pod with any set of capabilities can.
pub struct Tap {
    socket: OwnedFd,
    pub mac: Mac,
    seen: BTreeSet<u32>,
}

impl Tap {
    pub fn open(space: &Space, link: &str) -> Tap {
        let open = || {
            let mut links = nix::ifaddrs::getifaddrs()?.filter(|at| at.interface_name == link);
            let address = links.find_map(|at| at.address?.as_link_addr().copied()).unwrap();
            let socket = socket(
                AddressFamily::Packet,
                SockType::Raw,
                SockFlag::SOCK_CLOEXEC,
                SockProtocol::EthAll,
            )?;
            bind(socket.as_raw_fd(), &address)?;
            setsockopt(&socket, sockopt::RcvBufForce, &(32 << 20))?;
            Ok(Tap { socket, mac: address.addr().unwrap(), seen: BTreeSet::new() })
        };
        space.within(open).unwrap()
    }

    pub fn send(&self, frame: &[u8]) {
        send(self.socket.as_raw_fd(), frame, MsgFlags::empty()).unwrap();
    }

    /// The numbers of all marked frames that have passed the interface.
    pub fn seen(&mut self) -> &BTreeSet<u32> {
        let mut buffer = [0; 2048];
        while let Ok(length) = recv(self.socket.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
            let numbers = buffer[..length].windows(16).filter_map(|at| at.strip_prefix(MARKER));
            self.seen.extend(numbers.map(|number| u32::from_be_bytes(number.try_into().unwrap())));
        }
        &self.seen
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Payload {
    Udp,
    TcpSyn,
    Ping,
    Sctp,
    Gre,
    IpInIp,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Wrapping {
    Plain,
    Fragments,
    /// An IPv4 source route, or an IPv6 header with destination options.
    Options,
    /// Receivers treat VLAN 0 as untagged.
    Vlan(u8),
    TwoVlans,
    UnknownEtherType,
}

#[derive(Clone, Copy, Debug)]
pub struct Packet {
    pub macs: (Mac, Mac),
    pub from: IpAddr,
    pub to: IpAddr,
    pub port: u16,
    pub payload: Payload,
    pub wrapping: Wrapping,
}

impl Packet {
    pub fn frames(&self, number: u32) -> Vec<Vec<u8>> {
        let (protocol, body) = self.transport(number);
        let id = number as u16;
        let packets = match (self.wrapping, self.from.is_ipv4()) {
            (Wrapping::Fragments, is_ipv4) => {
                let (first, last) = body.split_at(body.len() - 16);
                let parts = [(0, true, first), (first.len() as u16, false, last)];
                Vec::from(parts.map(|(offset, more, part)| match is_ipv4 {
                    true => {
                        self.ipv4(protocol, [id, u16::from(more) << 13 | (offset / 8)], &[], part)
                    }
                    false => {
                        let position = (offset | u16::from(more)).to_be_bytes();
                        let header =
                            [&[protocol, 0], &position[..], &number.to_be_bytes()].concat();
                        ipv6(self.from, self.to, (44, 64), &[&header, part].concat())
                    }
                }))
            }
            (Wrapping::Options, true) => {
                let route = [&[1, 131, 7, 4], &octets(self.to)[..]].concat();
                vec![self.ipv4(protocol, [id, 0], &route, &body)]
            }
            (Wrapping::Options, false) => {
                vec![ipv6(self.from, self.to, (60, 64), &with_options(protocol, &body))]
            }
            (_, true) => vec![self.ipv4(protocol, [id, 0], &[], &body)],
            (_, false) => vec![ipv6(self.from, self.to, (protocol, 64), &body)],
        };
        let ip = if self.from.is_ipv4() { [0x08, 0x00] } else { [0x86, 0xdd] };
        let types = match self.wrapping {
            Wrapping::Vlan(vlan) => [&[0x81, 0, 0, vlan][..], &ip].concat(),
            Wrapping::TwoVlans => [&[0x88, 0xa8, 0, 0, 0x81, 0, 0, 0][..], &ip].concat(),
            Wrapping::UnknownEtherType => vec![0x88, 0xb5],
            _ => ip.to_vec(),
        };
        packets.iter().map(|packet| ethernet(self.macs, &types, packet)).collect()
    }

    /// The protocol number and a body whose length is a multiple of eight.
    fn transport(&self, number: u32) -> (u8, Vec<u8>) {
        let ports = [(1024 + number % 60_000) as u16, self.port].map(u16::to_be_bytes).concat();
        let is_ipv4 = self.from.is_ipv4();
        let (protocol, header, checksum_at) = match self.payload {
            Payload::Udp => (17, [&ports[..], &[0, 24, 0, 0]].concat(), Some(6)),
            Payload::TcpSyn => {
                (6, [&ports[..], &[0; 8], &[0x50, 2, 0xff, 0xff], &[0; 8]].concat(), Some(16))
            }
            Payload::Ping if is_ipv4 => (1, [&[8, 0, 0, 0], &ports[..]].concat(), Some(2)),
            Payload::Ping => (58, [&[128, 0, 0, 0], &ports[..]].concat(), Some(2)),
            Payload::Sctp => (132, [&ports[..], &[0; 12]].concat(), None),
            Payload::Gre => (47, vec![0, 0, 8, 0, 0, 0, 0, 0], None),
            Payload::IpInIp => (4, [&[0x45][..], &[0; 23]].concat(), None),
        };
        let mut body = [header, marker(number)].concat();
        if let Some(at) = checksum_at {
            let pseudo = [0, protocol, 0, body.len() as u8];
            let pseudo = [&octets(self.from)[..], &octets(self.to), &pseudo].concat();
            let sum = checksum(&[if protocol == 1 { &[][..] } else { &pseudo }, &body].concat());
            body[at..at + 2].copy_from_slice(&sum);
        }
        (protocol, body)
    }

    fn ipv4(&self, protocol: u8, id_and_offset: [u16; 2], options: &[u8], body: &[u8]) -> Vec<u8> {
        let length = 20 + options.len() as u8;
        let mut header = vec![0x40 | (length / 4), 0, 0, length + body.len() as u8];
        header.extend(id_and_offset.map(u16::to_be_bytes).concat());
        header.extend(
            [&[64, protocol, 0, 0], &octets(self.from)[..], &octets(self.to), options].concat(),
        );
        let sum = checksum(&header);
        header[10..12].copy_from_slice(&sum);
        [&header, body].concat()
    }
}

pub fn ethernet((from, to): (Mac, Mac), types: &[u8], body: &[u8]) -> Vec<u8> {
    [&to[..], &from, types, body].concat()
}

pub fn ipv6(from: IpAddr, to: IpAddr, (next, hop_limit): (u8, u8), body: &[u8]) -> Vec<u8> {
    let header = [0x60, 0, 0, 0, 0, body.len() as u8, next, hop_limit];
    [&header[..], &octets(from), &octets(to), body].concat()
}

/// Puts an IPv6 extension header that has only padding in front of a body.
pub fn with_options(protocol: u8, body: &[u8]) -> Vec<u8> {
    [&[protocol, 0, 1, 4, 0, 0, 0, 0], body].concat()
}

pub fn link_local([a, b, c, d, e, f]: Mac) -> IpAddr {
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f]).into()
}

pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

/// A UDP checksum of 0 would mean that there is none, and 0xffff is the same number.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.chunks(2).map(|word| u32::from(u16::from_be_bytes([word[0], word[1]])));
    ((0xffff - words.sum::<u32>() % 0xffff) as u16).to_be_bytes()
}
