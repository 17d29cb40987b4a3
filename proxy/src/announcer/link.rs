//! The node's links, and sockets below IP on them. Sources: packet(7), if_packet.h.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrLike, SockaddrStorage, bind, recvfrom, sendto};
use skiff_kit::address::is_special;
use skiff_kit::cidr::Cidr;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::filter::program;
use super::frame::{Frame, Heard, Mac, read, solicited_node};

/// More than any frame that is let through.
const FRAME_BYTES: usize = 1500;
/// An error is told once; one that stays must not keep the process busy.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// What this host has sent itself.
const OUTGOING: u8 = libc::PACKET_OUTGOING;
const NO_NEIGHBOURS: InterfaceFlags = InterfaceFlags::IFF_LOOPBACK
    .union(InterfaceFlags::IFF_NOARP)
    .union(InterfaceFlags::IFF_POINTOPOINT);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub name: String,
    pub index: u32,
    pub mac: Mac,
    /// Up, and with a carrier.
    pub is_running: bool,
}

impl Link {
    /// The link on which an address would be a neighbour; else the one that has the node's own.
    pub fn of(address: IpAddr, node: IpAddr) -> io::Result<Link> {
        let all: Vec<_> =
            getifaddrs()?.filter(|entry| !entry.flags.intersects(NO_NEIGHBOURS)).collect();
        let has = |wanted: IpAddr, exactly: bool| {
            all.iter().find(|entry| {
                let (own, mask) = (ip(entry.address.as_ref()), ip(entry.netmask.as_ref()));
                own.zip(mask).is_some_and(|(own, mask)| match exactly {
                    true => own == wanted,
                    false => bits(own, mask) == bits(wanted, mask) && bits(mask, mask) != Some(0),
                })
            })
        };
        let missing = || {
            let words = format!(
                "no interface of this node that uses ARP or neighbor discovery is on the subnet of {address} or has the address {node}"
            );
            io::Error::new(io::ErrorKind::NotFound, words)
        };
        let found = has(address, false).or_else(|| has(node, true)).ok_or_else(missing)?;
        let (name, is_running) =
            (&found.interface_name, found.flags.contains(InterfaceFlags::IFF_RUNNING));
        let hardware = |entry: &&nix::ifaddrs::InterfaceAddress| &entry.interface_name == name;
        let mut hardware = all
            .iter()
            .filter(hardware)
            .filter_map(|entry| entry.address.as_ref()?.as_link_addr()?.addr());
        let mac = hardware.next().ok_or_else(missing)?;
        Ok(Link { name: name.clone(), index: if_nametoindex(name.as_str())?, mac, is_running })
    }

    /// The connected link whose network has `address` as a host address, and this host's own address there.
    pub fn with_neighbour(address: IpAddr) -> io::Result<Option<(Link, IpAddr)>> {
        let connected = getifaddrs()?.filter(|entry| {
            entry.flags.contains(InterfaceFlags::IFF_RUNNING)
                && !entry.flags.intersects(NO_NEIGHBOURS)
        });
        let mut networks = connected
            .filter_map(|entry| ip(entry.address.as_ref()).zip(ip(entry.netmask.as_ref())));
        let own = networks.find(|(own, mask)| is_host_in(address, *own, *mask));
        own.map(|(own, _)| Ok((Link::of(address, own)?, own))).transpose()
    }

    /// Where the addresses of services are on another link of the node, the kernel must neither answer for them here
    /// nor name them as its own.
    pub fn set_strict(&self) {
        for (key, wanted) in [("arp_ignore", 1), ("arp_announce", 2)] {
            let path = Path::new("/proc/sys/net/ipv4/conf").join(&self.name).join(key);
            let current = std::fs::read_to_string(&path).ok();
            let current = current.and_then(|text| text.trim().parse::<u32>().ok());
            if current.is_none_or(|current| current < wanted)
                && let Err(error) = std::fs::write(&path, wanted.to_string())
            {
                tracing::warn!(%error, "cannot set {} to {wanted}; set it by hand", path.display());
            }
        }
    }
}

/// The networks in which this host can answer its neighbors, each with the index of its interface.
pub fn networks() -> io::Result<BTreeSet<(Cidr, u32)>> {
    let network = |entry: nix::ifaddrs::InterfaceAddress| {
        let (own, mask) = ip(entry.address.as_ref()).zip(ip(entry.netmask.as_ref()))?;
        let cidr = Cidr::containing(own, bits(mask, mask)?.count_ones() as u8)?;
        let has_neighbors = entry.flags.contains(InterfaceFlags::IFF_RUNNING)
            && !entry.flags.intersects(NO_NEIGHBOURS)
            && (1..cidr.width()).contains(&cidr.prefix());
        if !has_neighbors || is_special(own) {
            return None;
        }
        Some((cidr, if_nametoindex(entry.interface_name.as_str()).ok()?))
    };
    Ok(getifaddrs()?.filter_map(network).collect())
}

fn ip(address: Option<&SockaddrStorage>) -> Option<IpAddr> {
    let address = address?;
    let v4 = address.as_sockaddr_in().map(|v4| v4.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
}

/// What a mask leaves of an address of its own family.
fn bits(address: IpAddr, mask: IpAddr) -> Option<u128> {
    match (address, mask) {
        (IpAddr::V4(address), IpAddr::V4(mask)) => {
            Some((address.to_bits() & mask.to_bits()).into())
        }
        (IpAddr::V6(address), IpAddr::V6(mask)) => Some(address.to_bits() & mask.to_bits()),
        _ => None,
    }
}

/// True if `address` is in the network of `own`, and is neither its base nor its broadcast address.
fn is_host_in(address: IpAddr, own: IpAddr, mask: IpAddr) -> bool {
    let (Some(base), Some(mask_bits), Some(number)) =
        (bits(own, mask), bits(mask, mask), bits(address, address))
    else {
        return false;
    };
    let is_broadcast = address.is_ipv4() && number | mask_bits == u128::from(u32::MAX);
    mask_bits != 0 && bits(address, mask) == Some(base) && number != base && !is_broadcast
}

/// A frame of somebody else.
#[derive(Debug)]
pub struct Said {
    pub link: u32,
    pub from: Mac,
    pub heard: Heard,
}

impl Said {
    /// The sender of a request for `address`.
    pub fn asker(&self, address: IpAddr) -> (Mac, IpAddr) {
        let unspecified = if address.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
        (self.from, self.heard.claimed.unwrap_or(unspecified))
    }
}

/// Hears and speaks on one link about addresses of one family. Must be made within a tokio runtime.
pub struct Ear {
    pub link: Link,
    ipv4: bool,
    socket: Arc<AsyncFd<Socket>>,
    reader: JoinHandle<()>,
    /// Keeps the link in the groups that are asked for the addresses.
    groups: Option<UdpSocket>,
}

impl Drop for Ear {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Ear {
    pub fn open(link: Link, ipv4: bool, to: mpsc::Sender<Said>) -> io::Result<Ear> {
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, Some(Protocol::from(0)))?;
        socket.set_nonblocking(true)?;
        // Nothing passes before it is known what is to be heard.
        socket.attach_filter(&program(&[], ipv4))?;
        bind(socket.as_raw_fd(), &address(&link, ipv4, [0; 6])?)?;
        // SAFETY: the socket owns its descriptor, and nobody replaces or closes it while the AsyncFd has it.
        let socket = Arc::new(unsafe { AsyncFd::register(socket) }.map_err(io::Error::from)?);
        let reader = skiff_kit::spawn(hear(socket.clone(), link.index, ipv4, to));
        Ok(Ear { link, ipv4, socket, reader, groups: None })
    }

    /// Hears of these addresses from now on.
    pub fn listen(&mut self, addresses: &[IpAddr]) -> io::Result<()> {
        self.socket.get_ref().attach_filter(&program(addresses, self.ipv4))?;
        if self.ipv4 {
            return Ok(());
        }
        let groups = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
        for address in addresses {
            if let IpAddr::V6(address) = address {
                match groups.join_multicast_v6(&solicited_node(*address), self.link.index) {
                    // Two addresses may share a group.
                    Err(error) if error.raw_os_error() == Some(libc::EADDRINUSE) => {}
                    joined => joined?,
                }
            }
        }
        self.groups = Some(groups);
        Ok(())
    }

    pub fn say(&self, frame: &Frame) {
        let sent = address(&self.link, self.ipv4, frame.to).and_then(|to| {
            let socket = self.socket.get_ref().as_raw_fd();
            Ok(sendto(socket, &frame.bytes, &to, MsgFlags::empty())?)
        });
        if let Err(error) = sent {
            // It is said again, or asked for again.
            tracing::debug!(link = self.link.name, %error, "failed to send an ARP or NDP frame");
        }
    }
}

async fn hear(socket: Arc<AsyncFd<Socket>>, link: u32, ipv4: bool, to: mpsc::Sender<Said>) {
    let mut buffer = [0; FRAME_BYTES];
    loop {
        let Ok(mut ready) = socket.readable().await else { return };
        let received = ready
            .try_io(|socket| Ok(recvfrom::<LinkAddr>(socket.get_ref().as_raw_fd(), &mut buffer)?));
        let (length, sender) = match received {
            Ok(Ok(received)) => received,
            // The link is down; what comes when it is up again is heard.
            Ok(Err(_)) => {
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
            Err(_) => continue,
        };
        let Some(sender) = sender.filter(|sender| sender.pkttype() != OUTGOING) else { continue };
        if let Some(from) = sender.addr()
            && let Some(heard) = read(&buffer[..length], ipv4)
            && to.send(Said { link, from, heard }).await.is_err()
        {
            return;
        }
    }
}

/// A neighbour on the link; for binding, the link itself.
fn address(link: &Link, ipv4: bool, mac: Mac) -> io::Result<LinkAddr> {
    let protocol = if ipv4 { libc::ETH_P_ARP } else { libc::ETH_P_IPV6 };
    let mut bytes = [0; 8];
    bytes[..6].copy_from_slice(&mac);
    let raw = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (protocol as u16).to_be(),
        sll_ifindex: i32::try_from(link.index).map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: bytes,
    };
    let length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
    // SAFETY: it points to a whole sockaddr_ll of this length, which lives until it has been copied.
    let address = unsafe { LinkAddr::from_raw((&raw const raw).cast(), Some(length)) };
    address.ok_or_else(|| io::Error::other("invalid link-layer address"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_host_addresses_of_the_network_are_neighbours() {
        for (address, own, mask, expected) in [
            ("192.0.2.9", "192.0.2.1", "255.255.255.0", true),
            ("192.0.3.9", "192.0.2.1", "255.255.255.0", false),
            ("192.0.2.0", "192.0.2.1", "255.255.255.0", false),
            ("192.0.2.255", "192.0.2.1", "255.255.255.0", false),
            ("192.0.2.9", "192.0.2.1", "0.0.0.0", false),
            ("fd01::9", "fd01::1", "ffff:ffff:ffff:ffff::", true),
            ("fd01::9", "192.0.2.1", "255.255.255.0", false),
        ] {
            let found =
                is_host_in(address.parse().unwrap(), own.parse().unwrap(), mask.parse().unwrap());
            assert_eq!(found, expected, "{address} in {own}/{mask}");
        }
    }
}
