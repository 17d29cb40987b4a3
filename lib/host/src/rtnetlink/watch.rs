//! The kernel's notifications about links, addresses, routes, routing rules and neighbours.
//!
//! Source: linux/rtnetlink.h. Only a few fields are read, because busy hosts send many notifications.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, RawFd};

use nix::libc;

use crate::netlink::{Message, Socket, attribute, messages, protocols, subscribe};

/// The kernel's RTNLGRP_ groups.
const LINK: u32 = 1;
const NEIGHBOUR: u32 = 3;
const IPV4_ADDRESS: u32 = 5;
const IPV4_ROUTE: u32 = 7;
const IPV4_RULE: u32 = 8;
const IPV6_ADDRESS: u32 = 9;
const IPV6_ROUTE: u32 = 11;
const IPV6_RULE: u32 = 19;
/// Larger than any datagram the kernel sends here.
const DATAGRAM_BYTES: usize = 64 << 10;
/// The sizes of `ifinfomsg`, `ifaddrmsg` and `rtmsg`.
const LINK_HEADER_BYTES: usize = 16;
const ADDRESS_HEADER_BYTES: usize = 8;
const ROUTE_HEADER_BYTES: usize = 12;

/// What was added, changed or removed. `link` is an interface index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notification {
    Link {
        name: String,
        alias: String,
        controller: Option<u32>,
    },
    Address {
        link: u32,
        address: IpAddr,
        removed: bool,
    },
    Route {
        destination: IpAddr,
    },
    /// A routing rule, or a route in a table that only such a rule selects.
    PolicyRouting,
    /// Also an entry of a forwarding table.
    Neighbour {
        link: u32,
    },
    /// The socket's buffer overflowed, so anything may have changed.
    Lost,
}

/// A subscription in the network namespace of the thread that opened it. Its descriptor is readable
/// when there is something to [`Changes::read`].
pub struct Changes {
    socket: Socket,
    buffer: Vec<u8>,
}

impl Changes {
    /// Subscribes to links, addresses, routes and rules. Each new link gets IPv6 routes, so IPv6 is optional.
    pub fn open(has_ipv6: bool) -> io::Result<Changes> {
        let ipv6 = [IPV6_ADDRESS, IPV6_ROUTE, IPV6_RULE].into_iter().filter(|_| has_ipv6);
        Self::of_groups([LINK, IPV4_ADDRESS, IPV4_ROUTE, IPV4_RULE].into_iter().chain(ipv6))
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
        Ok(Changes { socket, buffer: vec![0; DATAGRAM_BYTES] })
    }

    /// Starts or stops the notifications about neighbours, which even an idle host sends.
    pub fn include_neighbours(&self, include: bool) -> io::Result<()> {
        match include {
            true => self.socket.add_membership(NEIGHBOUR),
            false => self.socket.drop_membership(NEIGHBOUR),
        }
    }

    /// Reads one datagram. Fails with `WouldBlock` if there is none.
    pub fn read(&mut self) -> io::Result<Vec<Notification>> {
        match self.socket.recv(&mut self.buffer, 0) {
            Ok(length) => {
                Ok(messages(&self.buffer[..length]).filter_map(|message| parse(&message)).collect())
            }
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                Ok(vec![Notification::Lost])
            }
            Err(error) => Err(error),
        }
    }
}

impl AsRawFd for Changes {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

fn parse(message: &Message) -> Option<Notification> {
    let find = |header: usize, kind: u16| attribute(message.body.get(header..)?, kind);
    let number = |bytes: &[u8]| bytes.try_into().ok().map(u32::from_ne_bytes);
    let link = number(message.body.get(4..8)?)?;
    Some(match message.kind {
        libc::RTM_NEWLINK | libc::RTM_DELLINK => {
            let text = |kind| {
                let bytes = find(LINK_HEADER_BYTES, kind).unwrap_or_default();
                String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned()
            };
            Notification::Link {
                name: text(libc::IFLA_IFNAME),
                alias: text(libc::IFLA_IFALIAS),
                controller: find(LINK_HEADER_BYTES, libc::IFLA_MASTER).and_then(number),
            }
        }
        libc::RTM_NEWADDR | libc::RTM_DELADDR => {
            // On a point-to-point link, IFA_ADDRESS is the peer's.
            let local = find(ADDRESS_HEADER_BYTES, libc::IFA_LOCAL);
            let address = ip(local.or(find(ADDRESS_HEADER_BYTES, libc::IFA_ADDRESS))?)?;
            Notification::Address { link, address, removed: message.kind == libc::RTM_DELADDR }
        }
        libc::RTM_NEWRULE | libc::RTM_DELRULE => Notification::PolicyRouting,
        libc::RTM_NEWROUTE | libc::RTM_DELROUTE => {
            if ![libc::RT_TABLE_MAIN, libc::RT_TABLE_LOCAL].contains(message.body.get(4)?) {
                return Some(Notification::PolicyRouting);
            }
            Notification::Route { destination: ip(find(ROUTE_HEADER_BYTES, libc::RTA_DST)?)? }
        }
        libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH => Notification::Neighbour { link },
        _ => return None,
    })
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from);
    ipv4.or(<[u8; 16]>::try_from(bytes).ok().map(IpAddr::from))
}
