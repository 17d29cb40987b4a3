//! Addresses that a server can release and bind again while other tests run.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

/// Below the ephemeral range, so the kernel never gives it to another socket.
const PORT: u16 = 23790;

/// A loopback address that belongs to this process until it exits. The address is derived from a
/// UDP port that stays bound, so the kernel guarantees that no other test gets the same one.
pub fn reserve() -> SocketAddr {
    let reservation = UdpSocket::bind("127.0.0.1:0").unwrap();
    let [high, low] = reservation.local_addr().unwrap().port().to_be_bytes();
    std::mem::forget(reservation);
    (Ipv4Addr::new(127, 79, high, low), PORT).into()
}
