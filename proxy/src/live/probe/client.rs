//! A client outside the cluster, for as long as a probe takes: a network namespace without a name, and a pair of links
//! that joins it to the node. The kernel removes both with the last socket in there, however this process ends.
//!
//! Source: linux/rtnetlink.h, linux/if_link.h, linux/if_addr.h. Addresses: those for examples (RFC 5737, RFC 3849).

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::{Mutex, MutexGuard};

use netlink_sys::protocols::NETLINK_ROUTE;
use nix::sched::{CloneFlags, unshare};

use crate::live::link::index;
use crate::netlink::{Connection, nest, put};
use crate::nftables::wire::put_address;
use crate::settings::Family;

const NEW_LINK: u16 = 16;
const DELETE_LINK: u16 = 17;
const NEW_ADDRESS: u16 = 20;
const NEW_ROUTE: u16 = 24;
const CREATE: u16 = 0x400 | 0x200;

const LINK_NAME: u16 = 3;
const LINK_KIND: u16 = 18;
const LINK_NAMESPACE: u16 = 28;
const KIND_NAME: u16 = 1;
const KIND_DATA: u16 = 2;
const VETH_PEER: u16 = 1;
const ADDRESS: u16 = 1;
const LOCAL: u16 = 2;
/// Usable at once: nobody else is on this link.
const NO_DUPLICATE_CHECK: u8 = 0x02;
const ROUTE_DEVICE: u16 = 4;
const ROUTE_GATEWAY: u16 = 5;
const MAIN_TABLE: u8 = 254;
const STATIC: u8 = 4;
const UNICAST: u8 = 1;

const CLIENT_LINK: &str = "eth0";
const NODE_LINK: &str = "skiff-probe";
/// Of client and node, and the length of their prefix.
const IPV4: ([u8; 4], [u8; 4], u8) = ([203, 0, 113, 1], [203, 0, 113, 2], 30);
const IPV6: ([u16; 8], [u16; 8], u8) =
    ([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1], [0x2001, 0xdb8, 0, 0, 0, 0, 0, 2], 126);

/// One at a time: it has one address.
static CLIENT: Mutex<()> = Mutex::new(());

/// The node's end of the link; it goes with this.
pub struct Client {
    node: Connection,
    link: u32,
    _only: MutexGuard<'static, ()>,
}

impl Drop for Client {
    fn drop(&mut self) {
        // Without this it would go a moment later, by itself.
        let _ = self.node.command(DELETE_LINK, 0, &link_header(self.link, 0), &[]);
    }
}

/// Does something as a client outside. A socket that comes back keeps the client's network.
pub fn within_client<T: Send>(
    is_ipv4: bool,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<(Client, T)> {
    let (client, node, length): (IpAddr, IpAddr, u8) = match is_ipv4 {
        true => (IPV4.0.into(), IPV4.1.into(), IPV4.2),
        false => (IPV6.0.into(), IPV6.1.into(), IPV6.2),
    };
    let busy = |_| io::Error::other("another external probe is in progress: try again");
    let only = CLIENT.try_lock().map_err(busy)?;
    // A connection stays in the network in which it was opened.
    let mut outer = Connection::open(NETLINK_ROUTE)?;
    let home = File::open("/proc/thread-self/ns/net")?;
    let (outer, link, done) = std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            let mut inner = Connection::open(NETLINK_ROUTE)?;
            inner.command(NEW_LINK, CREATE, &link_header(0, 0), &pair(&home))?;
            let link = index(&mut outer, NODE_LINK)?;
            set_up(&mut outer, link, node, length)?;
            let own = index(&mut inner, CLIENT_LINK)?;
            set_up(&mut inner, own, client, length)?;
            lead_out(&mut inner, own, node)?;
            // The node's end was up first, and sends only once the kernel has noticed the other one. It does so before it
            // answers a question about the link (Linux 6.8); by itself it may take longer than a probe waits.
            index(&mut outer, NODE_LINK)?;
            Ok((outer, link, work()?))
        });
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the client's thread panicked")))
    })?;
    Ok((Client { node: outer, link, _only: only }, done))
}

/// The client's end in the calling thread's network, the other in the node's.
fn pair(node: &File) -> Vec<u8> {
    let name = |bytes: &mut Vec<u8>, name: &str| {
        put(bytes, LINK_NAME, &[name.as_bytes(), &[0]].concat());
    };
    let mut bytes = Vec::new();
    name(&mut bytes, CLIENT_LINK);
    nest(&mut bytes, LINK_KIND, |bytes| {
        put(bytes, KIND_NAME, b"veth");
        nest(bytes, KIND_DATA, |bytes| {
            nest(bytes, VETH_PEER, |bytes| {
                bytes.extend(link_header(0, 0));
                name(bytes, NODE_LINK);
                put(bytes, LINK_NAMESPACE, &node.as_raw_fd().to_ne_bytes());
            });
        });
    });
    bytes
}

/// Family, padding, type; number; flags, and which of them are meant.
fn link_header(link: u32, flags: u32) -> [u8; 16] {
    let mut header = [0; 16];
    header[4..8].copy_from_slice(&link.to_ne_bytes());
    header[8..12].copy_from_slice(&flags.to_ne_bytes());
    header[12..].copy_from_slice(&flags.to_ne_bytes());
    header
}

fn set_up(connection: &mut Connection, link: u32, own: IpAddr, length: u8) -> io::Result<()> {
    connection.command(NEW_LINK, 0, &link_header(link, libc::IFF_UP as u32), &[])?;
    let mut header = vec![family(own), length, NO_DUPLICATE_CHECK, 0];
    header.extend(link.to_ne_bytes());
    let (mut address, mut attributes) = (Vec::new(), Vec::new());
    put_address(&mut address, &own);
    put(&mut attributes, ADDRESS, &address);
    put(&mut attributes, LOCAL, &address);
    connection.command(NEW_ADDRESS, CREATE, &header, &attributes)
}

/// Everything goes by way of the node.
fn lead_out(connection: &mut Connection, link: u32, node: IpAddr) -> io::Result<()> {
    // Family, lengths of the prefixes, type of service, table, who made it, scope, type, flags.
    let header = [family(node), 0, 0, 0, MAIN_TABLE, STATIC, 0, UNICAST, 0, 0, 0, 0];
    let (mut address, mut attributes) = (Vec::new(), Vec::new());
    put_address(&mut address, &node);
    put(&mut attributes, ROUTE_GATEWAY, &address);
    put(&mut attributes, ROUTE_DEVICE, &link.to_ne_bytes());
    connection.command(NEW_ROUTE, CREATE, &header, &attributes)
}

fn family(address: IpAddr) -> u8 {
    if address.is_ipv4() { Family::Ipv4.number() } else { Family::Ipv6.number() }
}
