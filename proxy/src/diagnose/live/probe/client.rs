//! A client outside the cluster, for as long as a probe takes: a network namespace without a name, and a pair of links
//! that joins it to the node. The kernel removes both with the last socket in there, however this process ends.
//!
//! Addresses: those for examples (RFC 5737, RFC 3849).

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::{Mutex, MutexGuard};

use nix::sched::{CloneFlags, unshare};
use skiff_host::netns::on_new_thread;
use skiff_host::rtnetlink::{Address, Cidr, Netlink, PairEnd, Route};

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
    node: Netlink,
    _only: MutexGuard<'static, ()>,
}

impl Drop for Client {
    fn drop(&mut self) {
        // Without this it would go a moment later, by itself.
        let _ = self.node.delete_link(NODE_LINK);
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
    let mut outer = Netlink::open()?;
    let home = File::open("/proc/thread-self/ns/net")?;
    let done = on_new_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let mut inner = Netlink::open()?;
        let end = |name| PairEnd { name, mac: None };
        inner.create_pair(end(CLIENT_LINK), end(NODE_LINK), Some(home.as_raw_fd()), 0)?;
        set_up(&mut outer, NODE_LINK, Cidr::new(node, length))?;
        let own = set_up(&mut inner, CLIENT_LINK, Cidr::new(client, length))?;
        inner.add_route(own, &Route::new(Cidr::default_route(node), Some(node)))?;
        // The node's end was up first, and sends only once the kernel has noticed the other one. It does so before it
        // answers a question about the link (Linux 6.8); by itself it may take longer than a probe waits.
        outer.index(NODE_LINK)?;
        work()
    })?;
    Ok((Client { node: outer, _only: only }, done))
}

/// Brings a link up with an address, and returns its index.
fn set_up(netlink: &mut Netlink, name: &str, cidr: Cidr) -> io::Result<u32> {
    let link = netlink.index(name)?;
    netlink.set_up(link)?;
    netlink.add_address(Address { skip_dad: true, ..Address::new(link, cidr) })?;
    Ok(link)
}
