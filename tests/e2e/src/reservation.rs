//! Numbers that are unique among all tests on this machine, for addresses, ports and link names.

use std::io::ErrorKind;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Holds its number until it is dropped or the process ends.
pub struct Reservation {
    pub number: u16,
    /// An abstract socket: binding is atomic, and a killed test leaves no file behind.
    _socket: UnixDatagram,
}

impl Reservation {
    /// Reserves the first available number of a pool. `is_free` excludes numbers that are in use
    /// without a reservation, for example by what a killed test has left.
    pub fn new(pool: &str, numbers: Range<u16>, is_free: impl Fn(u16) -> bool) -> Self {
        for number in numbers {
            let name = SocketAddr::from_abstract_name(format!("skiff-e2e/{pool}/{number}"));
            match UnixDatagram::bind_addr(&name.expect("a short name")) {
                Ok(socket) if is_free(number) => return Self { number, _socket: socket },
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) => panic!("cannot reserve {pool} {number}: {error}"),
            }
        }
        panic!("no {pool} is available");
    }
}
