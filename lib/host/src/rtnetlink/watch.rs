//! Hears when the way to other nodes may be broken: a link that goes down takes its routes with it, and the kernel
//! announces the link alone; another program may remove a route or the tunnel.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use netlink_packet_core::{NetlinkMessage, NetlinkPayload};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use nix::libc;

use super::NODE_ROUTE_PROTOCOL;
use crate::netlink::{Socket, protocols, subscribe};

/// The kernel's RTNLGRP_ groups.
const LINK: u32 = 1;
const IPV4_ADDRESS: u32 = 5;
const IPV4_ROUTE: u32 = 7;
const IPV6_ADDRESS: u32 = 9;
const IPV6_ROUTE: u32 = 11;
/// Larger than any datagram the kernel sends here.
const DATAGRAM_BYTES: usize = 64 << 10;
/// The host's ends of containers' pairs are named so. They come and go all the time, and carry nobody's route.
const PAIR: &str = "veth";

/// A subscription to links and routes, in the network namespace of the thread that opened it. Its descriptor is
/// readable when there is something to [`Changes::concern_us`].
pub struct Changes {
    socket: Socket,
    buffer: Vec<u8>,
}

impl Changes {
    /// Routes of IPv6 come and go with each link that comes up, so they are followed only where pods have it.
    pub fn open(has_ipv6: bool) -> io::Result<Changes> {
        Self::of_groups([LINK, IPV4_ROUTE].into_iter().chain(has_ipv6.then_some(IPV6_ROUTE)))
    }

    /// The addresses and routes of one family instead.
    pub fn of_addresses(is_ipv6: bool) -> io::Result<Changes> {
        Self::of_groups(if is_ipv6 {
            [IPV6_ADDRESS, IPV6_ROUTE]
        } else {
            [IPV4_ADDRESS, IPV4_ROUTE]
        })
    }

    fn of_groups(groups: impl IntoIterator<Item = u32>) -> io::Result<Changes> {
        let socket = subscribe(protocols::NETLINK_ROUTE, groups)?;
        Ok(Changes { socket, buffer: Vec::with_capacity(DATAGRAM_BYTES) })
    }

    /// Reads one announcement; whether the way to other nodes must be looked at. `WouldBlock` when there is none.
    pub fn concern_us(&mut self) -> io::Result<bool> {
        self.buffer.clear();
        match self.socket.recv(&mut self.buffer, 0) {
            Ok(_) => Ok(concerns_us(&self.buffer)),
            // Announcements were lost: one of them may have been meant for us.
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => Ok(true),
            Err(error) => Err(error),
        }
    }
}

impl AsRawFd for Changes {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

fn concerns_us(datagram: &[u8]) -> bool {
    let Ok(packet) = NetlinkMessage::<RouteNetlinkMessage>::deserialize(datagram) else {
        return false;
    };
    match packet.payload {
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelRoute(message)) => {
            u8::from(message.header.protocol) == NODE_ROUTE_PROTOCOL
        }
        NetlinkPayload::InnerMessage(
            RouteNetlinkMessage::NewLink(message) | RouteNetlinkMessage::DelLink(message),
        ) => !is_pair(&message),
        _ => false,
    }
}

fn is_pair(message: &LinkMessage) -> bool {
    message.attributes.iter().any(|attribute| match attribute {
        LinkAttribute::IfName(name) => name.starts_with(PAIR),
        _ => false,
    })
}
