//! Addresses of services on a link of the node, for modes that have to hear what is sent to them.
//!
//! Source: linux/if_addr.h, linux/if_link.h. The kernel notes with each address who gave it; so those of the proxy are told from all
//! others, also after a restart. Blocking.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_sys::protocols::NETLINK_ROUTE;

use crate::error::ProxyError;
use crate::netlink::{Connection, attribute, nest, put};

const NEW_LINK: u16 = 16;
const DELETE_LINK: u16 = 17;
const IFLA_IFNAME: u16 = 3;
const IFLA_LINKINFO: u16 = 18;
const INFO_KIND: u16 = 1;
const IFF_UP: u32 = 1;
const NEW_ADDRESS: u16 = 20;
const DELETE_ADDRESS: u16 = 21;
const GET_ADDRESS: u16 = 22;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_PROTO: u16 = 11;
const IFA_F_NODAD: u8 = 0x02;
const IFA_F_PERMANENT: u8 = 0x80;
/// The index of `lo`.
const LOOPBACK: u32 = 1;
const NLM_F_CREATE: u16 = 0x400;
/// Who gave an address: the kernel has 1 to 3, and 's' is nobody's.
const GIVEN_BY_PROXY: u8 = b's';

/// The proxy's addresses on one link.
pub struct ServiceAddresses {
    connection: Connection,
    link: u32,
}

fn kernel(operation: &'static str) -> impl Fn(io::Error) -> ProxyError {
    move |source| ProxyError::Kernel { operation, source }
}

/// Whether there is a link of this name.
pub fn has_link(name: &str) -> bool {
    nix::net::if_::if_nametoindex(name).is_ok()
}

/// Removes a link with its addresses.
pub fn remove_link(name: &str) -> Result<(), ProxyError> {
    let mut connection = connect()?;
    let removed = connection.command(DELETE_LINK, 0, &[0; 16], &link_name(name));
    removed.map_err(kernel("remove the interface for Service addresses"))
}

fn link_name(name: &str) -> Vec<u8> {
    let mut attributes = Vec::new();
    put(&mut attributes, IFLA_IFNAME, &[name.as_bytes(), &[0]].concat());
    attributes
}

fn connect() -> Result<Connection, ProxyError> {
    Connection::open(NETLINK_ROUTE).map_err(kernel("open a netlink socket"))
}

/// The node's own addresses, on all links. Those of services are not among them, whichever mode gave them to it.
pub fn of_node() -> Result<BTreeSet<IpAddr>, ProxyError> {
    let mut own = BTreeSet::new();
    each(&mut connect()?, |address| {
        if !address.is_given && !address.expires {
            own.insert(address.ip);
        }
    })
    .map_err(kernel("list the node's addresses"))?;
    Ok(own)
}

struct Address {
    link: u32,
    ip: IpAddr,
    /// By the proxy, for a service.
    is_given: bool,
    /// See [`expiring`].
    expires: bool,
}

fn each(connection: &mut Connection, mut take: impl FnMut(Address)) -> io::Result<()> {
    connection.dump(GET_ADDRESS, &header(None, 0), &[], |message| {
        let link = message.get(4..8).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok());
        let attributes = message.get(8..).unwrap_or_default();
        let bytes = attribute(attributes, IFA_LOCAL).or(attribute(attributes, IFA_ADDRESS));
        if let (Some(link), Some(ip)) = (link, bytes.and_then(read)) {
            let is_given = attribute(attributes, IFA_PROTO) == Some(&[GIVEN_BY_PROXY][..]);
            let link = u32::from_ne_bytes(link);
            let is_single = message[1] == if ip.is_ipv4() { 32 } else { 128 };
            let expires = link == LOOPBACK && is_single && message[2] & IFA_F_PERMANENT == 0;
            take(Address { link, ip, is_given, expires });
        }
    })
}

impl ServiceAddresses {
    /// On a link that is there.
    pub fn open(link: &str) -> Result<ServiceAddresses, ProxyError> {
        let connection = connect()?;
        let index = nix::net::if_::if_nametoindex(link);
        let link = index
            .map_err(|error| kernel("find the interface for Service addresses")(error.into()))?;
        Ok(ServiceAddresses { connection, link })
    }

    /// On a link of the kind `dummy`, made if it is not there.
    pub fn of_own_link(name: &str) -> Result<ServiceAddresses, ProxyError> {
        if !has_link(name) {
            let mut attributes = link_name(name);
            nest(&mut attributes, IFLA_LINKINFO, |bytes| put(bytes, INFO_KIND, b"dummy"));
            // Family, type, index; then flags and which of them are meant: up.
            let mut header = vec![0; 8];
            header.extend([IFF_UP.to_ne_bytes(), IFF_UP.to_ne_bytes()].concat());
            let made = connect()?.command(NEW_LINK, NLM_F_CREATE, &header, &attributes);
            made.map_err(kernel("create the interface for Service addresses (modprobe dummy)"))?;
        }
        ServiceAddresses::open(name)
    }

    pub fn list(&mut self) -> Result<BTreeSet<IpAddr>, ProxyError> {
        let (mut found, link) = (BTreeSet::new(), self.link);
        let listed = each(&mut self.connection, |address| {
            if address.is_given && address.link == link {
                found.insert(address.ip);
            }
        });
        listed.map_err(kernel("list Service addresses"))?;
        Ok(found)
    }

    /// One that is there already is fine.
    pub fn add(&mut self, address: IpAddr) -> Result<(), ProxyError> {
        match self.change(NEW_ADDRESS, NLM_F_CREATE, address) {
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(()),
            done => done.map_err(kernel("add a Service address to the node")),
        }
    }

    /// One that is gone already is fine.
    pub fn remove(&mut self, address: IpAddr) -> Result<(), ProxyError> {
        match self.change(DELETE_ADDRESS, 0, address) {
            Err(error) if error.raw_os_error() == Some(libc::EADDRNOTAVAIL) => Ok(()),
            done => done.map_err(kernel("remove a Service address from the node")),
        }
    }

    fn change(&mut self, kind: u16, flags: u16, address: IpAddr) -> io::Result<()> {
        let mut attributes = address_attributes(address);
        put(&mut attributes, IFA_PROTO, &[GIVEN_BY_PROXY]);
        self.connection.command(kind, flags, &header(Some(address), self.link), &attributes)
    }
}

fn address_attributes(address: IpAddr) -> Vec<u8> {
    let bytes = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let mut attributes = Vec::new();
    put(&mut attributes, IFA_LOCAL, &bytes);
    put(&mut attributes, IFA_ADDRESS, &bytes);
    attributes
}

/// Family, length of the prefix, flags, scope, link.
fn header(address: Option<IpAddr>, link: u32) -> Vec<u8> {
    let (family, length) = match address {
        None => (libc::AF_UNSPEC, 0),
        Some(IpAddr::V4(_)) => (libc::AF_INET, 32),
        Some(IpAddr::V6(_)) => (libc::AF_INET6, 128),
    };
    // An IPv6 address is not usable while the kernel looks for another host that has it.
    let mut header = vec![family as u8, length, IFA_F_NODAD, 0];
    header.extend(link.to_ne_bytes());
    header
}

fn read(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Single addresses on `lo` that the kernel removes unless they are renewed. They are never the node's own.
pub mod expiring {
    use std::time::Duration;

    use super::*;

    const IFA_CACHEINFO: u16 = 6;
    const IFA_FLAGS: u16 = 8;
    const IFA_F_NOPREFIXROUTE: u32 = 0x200;
    const NLM_F_REPLACE: u16 = 0x100;

    /// The virtual IPs that this host has now. Empty if the addresses cannot be read.
    pub fn list() -> Vec<IpAddr> {
        let mut found = Vec::new();
        let listed = Connection::open(NETLINK_ROUTE).and_then(|mut connection| {
            each(&mut connection, |address| found.extend(address.expires.then_some(address.ip)))
        });
        listed.map_or_else(|_| Vec::new(), |()| found)
    }

    pub fn renew(address: IpAddr, lifetime: Duration) -> io::Result<()> {
        let valid = lifetime.as_secs() as u32 + 1;
        // Connections to other hosts must not use it as their source. For IPv4 the scope prevents
        // that, and for IPv6 a preferred lifetime of zero.
        let preferred = if address.is_ipv4() { valid } else { 0 };
        let mut header = header(Some(address), LOOPBACK);
        header[3] = libc::RT_SCOPE_HOST;
        let mut attributes = address_attributes(address);
        put(
            &mut attributes,
            IFA_CACHEINFO,
            &[preferred, valid, 0, 0].map(u32::to_ne_bytes).concat(),
        );
        let flags = u32::from(IFA_F_NODAD) | IFA_F_NOPREFIXROUTE;
        put(&mut attributes, IFA_FLAGS, &flags.to_ne_bytes());
        let mut connection = Connection::open(NETLINK_ROUTE)?;
        connection.command(NEW_ADDRESS, NLM_F_CREATE | NLM_F_REPLACE, &header, &attributes)
    }

    /// Removes a virtual IP from this host. One that is gone already is fine.
    pub fn remove(address: IpAddr) -> io::Result<()> {
        let (header, attributes) = (header(Some(address), LOOPBACK), address_attributes(address));
        match Connection::open(NETLINK_ROUTE)?.command(DELETE_ADDRESS, 0, &header, &attributes) {
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::ENXIO)) =>
            {
                Ok(())
            }
            done => done,
        }
    }
}
