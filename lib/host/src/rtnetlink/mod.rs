//! Links, addresses and routes, through one blocking rtnetlink socket.
//!
//! A socket stays in the network namespace in which it was opened. To configure another namespace,
//! open it with [`crate::netns::within`].

mod address;
mod cidr;
mod link;
mod route;
mod tunnel;
mod watch;

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, ParseableParametrized,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::libc;

use crate::netlink::{Connection, ignore, protocols};
pub use address::{Address, LOOPBACK};
pub use cidr::{BadCidr, Cidr};
pub use link::{Link, LinkKind, PairEnd};
pub use route::{KernelRoute, MAIN_TABLE, NODE_ROUTE_PROTOCOL, Route};
pub use tunnel::Tunnel;
pub use watch::{Changes, Notification};

/// A connection to the kernel's routing subsystem in one namespace.
pub struct Netlink(Connection);

impl Netlink {
    /// Opens a socket in the calling thread's network namespace.
    pub fn open() -> io::Result<Netlink> {
        Connection::open(protocols::NETLINK_ROUTE).map(Netlink)
    }

    /// Creates an object. It is not an error if it exists.
    fn create(&mut self, message: RouteNetlinkMessage) -> io::Result<()> {
        ignore(&[libc::EEXIST], self.change(message, NLM_F_CREATE | NLM_F_EXCL))
    }

    fn replace(&mut self, message: RouteNetlinkMessage) -> io::Result<()> {
        self.change(message, NLM_F_CREATE | NLM_F_REPLACE)
    }

    fn change(&mut self, message: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        self.request(message, flags | NLM_F_ACK, Some).map(drop)
    }

    /// Lists all objects of a kind, and returns those that `read` accepts.
    fn dump<T>(
        &mut self,
        message: RouteNetlinkMessage,
        read: impl Fn(RouteNetlinkMessage) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        self.request(message, NLM_F_DUMP, read)
    }

    fn request<T>(
        &mut self,
        message: RouteNetlinkMessage,
        flags: u16,
        read: impl Fn(RouteNetlinkMessage) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut body = Vec::new();
        message
            .emit(&mut body)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let mut replies = Vec::new();
        self.0.exchange((message.message_type(), flags), &body, &[], |reply| {
            let parsed = RouteNetlinkMessage::parse_with_param(reply.body, reply.kind);
            replies.extend(parsed.map(&read).transpose());
        })?;
        let replies: Result<_, _> = replies.into_iter().collect();
        replies.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
    }
}

fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}
