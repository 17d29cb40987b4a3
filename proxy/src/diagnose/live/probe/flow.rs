//! What connection tracking knows of one connection. Source: linux/netfilter/nfnetlink_conntrack.h.

use std::net::{IpAddr, SocketAddr};
use std::{fmt, io};

use skiff_host::netfilter::Connection;
use skiff_host::netlink::{attribute, nested, plain};

use crate::backend::nftables::wire::{put_address, read_address};
use crate::kernel::conntrack::{DELETE, GET, TUPLE_ORIGINAL, TUPLE_REPLY};
use crate::model::Protocol;
use crate::model::settings::Family;

const STATUS: u16 = 3;
const PROTOCOL_STATE: u16 = 4;
const OF_TCP: u16 = 1;
const SEEN_REPLY: u32 = 1 << 1;
const TCP_STATES: [&str; 9] = [
    "NONE",
    "SYN_SENT",
    "SYN_RECV",
    "ESTABLISHED",
    "FIN_WAIT",
    "CLOSE_WAIT",
    "LAST_ACK",
    "TIME_WAIT",
    "CLOSE",
];

/// An entry, as seen from the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flow {
    pub from: SocketAddr,
    pub to: SocketAddr,
    /// Who answers, once the destination is translated.
    pub answers: SocketAddr,
    /// Whom it answers.
    pub client: SocketAddr,
    pub state: &'static str,
    pub is_answered: bool,
}

impl fmt::Display for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Flow { from, to, answers, client, .. } = self;
        write!(f, "{from} -> {to}, translated to {client} -> {answers}")?;
        if !self.state.is_empty() {
            write!(f, ", {}", self.state)?;
        }
        if self.is_answered { Ok(()) } else { f.write_str(", no reply seen") }
    }
}

pub fn find(protocol: Protocol, from: SocketAddr, to: SocketAddr) -> io::Result<Option<Flow>> {
    let mut found = None;
    let asked = Connection::open()?.ask(GET, family(to), &key(protocol, from, to), |entry| {
        found = read(entry, from, to);
    });
    match asked {
        Err(why) if why.raw_os_error() == Some(libc::ENOENT) => Ok(None),
        asked => asked.map(|()| found),
    }
}

/// Removes the entry, if it is still there.
pub fn forget(protocol: Protocol, from: SocketAddr, to: SocketAddr) -> io::Result<()> {
    match Connection::open()?.command(DELETE, family(to), &key(protocol, from, to)) {
        Err(why) if why.raw_os_error() == Some(libc::ENOENT) => Ok(()),
        done => done,
    }
}

fn family(address: SocketAddr) -> u8 {
    if address.is_ipv4() { Family::Ipv4.number() } else { Family::Ipv6.number() }
}

/// The connection's original direction, by which the kernel finds its entry.
fn key(protocol: Protocol, from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let kinds = if to.is_ipv4() { [1, 2] } else { [3, 4] };
    let address = |kind: u16, address: IpAddr| {
        let mut bytes = Vec::new();
        put_address(&mut bytes, &address);
        plain(kind, &bytes)
    };
    let addresses = [address(kinds[0], from.ip()), address(kinds[1], to.ip())].concat();
    let ports = [
        plain(1, &[protocol.number()]),
        plain(2, &from.port().to_be_bytes()),
        plain(3, &to.port().to_be_bytes()),
    ];
    nested(TUPLE_ORIGINAL, &[nested(1, &addresses), nested(2, &ports.concat())].concat())
}

fn read(entry: &[u8], from: SocketAddr, to: SocketAddr) -> Option<Flow> {
    let reply = attribute(entry, TUPLE_REPLY)?;
    let (addresses, ports) = (attribute(reply, 1)?, attribute(reply, 2)?);
    let kinds = if to.is_ipv4() { [1, 2] } else { [3, 4] };
    let end = |address: u16, port: u16| {
        let address = read_address(attribute(addresses, address)?)?;
        let port: [u8; 2] = attribute(ports, port)?.try_into().ok()?;
        Some(SocketAddr::new(address, u16::from_be_bytes(port)))
    };
    let state = attribute(entry, PROTOCOL_STATE)
        .and_then(|state| attribute(state, OF_TCP))
        .and_then(|tcp| attribute(tcp, 1)?.first().copied())
        .and_then(|state| TCP_STATES.get(usize::from(state)).copied());
    let status = attribute(entry, STATUS).and_then(|status| status.try_into().ok());
    Some(Flow {
        from,
        to,
        answers: end(kinds[0], 2)?,
        client: end(kinds[1], 3)?,
        state: state.unwrap_or_default(),
        is_answered: status.is_some_and(|status| u32::from_be_bytes(status) & SEEN_REPLY != 0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_in_words() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let (from, to) = (at("10.42.0.7:41234"), at("10.43.0.10:80"));
        // The reply's tuple has the form of the original one, under another number.
        let reply = key(Protocol::Tcp, at("10.42.0.5:8080"), from);
        let reply = nested(TUPLE_REPLY, attribute(&reply, TUPLE_ORIGINAL).unwrap());
        let state = nested(PROTOCOL_STATE, &nested(OF_TCP, &plain(1, &[3])));
        let entry = [reply, state, plain(STATUS, &SEEN_REPLY.to_be_bytes())].concat();
        let flow = read(&entry, from, to).unwrap();
        assert_eq!(
            flow.to_string(),
            "10.42.0.7:41234 -> 10.43.0.10:80, translated to 10.42.0.7:41234 -> 10.42.0.5:8080, ESTABLISHED"
        );
        assert_eq!(read(&[], from, to), None);
    }
}
