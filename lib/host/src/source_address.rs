//! The addresses by which other machines can know this host.
//!
//! A temporary IPv6 address (RFC 8981) is not one of them, because it expires within days.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::libc;

/// From linux/in6.h.
const IPV6_PREFER_SRC_PUBLIC: libc::c_int = 2;

/// The stable source address of the route to `destination`. Nothing is sent.
pub fn towards(destination: SocketAddr) -> io::Result<IpAddr> {
    let socket = if destination.is_ipv4() {
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?
    } else {
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
        prefer_stable_source(&socket)?;
        socket
    };
    socket.connect(destination)?;
    Ok(socket.local_addr()?.ip())
}

fn prefer_stable_source(socket: &UdpSocket) -> io::Result<()> {
    let preference = IPV6_PREFER_SRC_PUBLIC;
    // SAFETY: the pointer and the length are those of `preference`, which outlives the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_IPV6,
            libc::IPV6_ADDR_PREFERENCES,
            (&raw const preference).cast(),
            size_of_val(&preference) as libc::socklen_t,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The host's temporary IPv6 addresses. There are none if it has no IPv6.
pub fn temporary() -> Vec<IpAddr> {
    let table = std::fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap_or_default();
    table.lines().filter_map(parse_temporary).collect()
}

/// A line has the address, the link, the prefix length, the scope and the flags, in hexadecimal.
fn parse_temporary(line: &str) -> Option<IpAddr> {
    let mut fields = line.split_whitespace();
    let address = u128::from_str_radix(fields.next()?, 16).ok()?;
    let flags = u32::from_str_radix(fields.nth(3)?, 16).ok()?;
    (flags & libc::IFA_F_TEMPORARY != 0).then(|| Ipv6Addr::from_bits(address).into())
}
