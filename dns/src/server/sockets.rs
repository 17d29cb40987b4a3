//! The listening sockets, which a predecessor or a successor may share.

use std::io;
use std::net::SocketAddr;

use skiff_handover::{Handover, Protocol, Registration};
use socket2::{Domain, Socket, Type};

use crate::config::Config;
use crate::error::DnsError;
use crate::host::{DIRECT_PORT, Redirect};

/// Queries wait here while a thread gets no CPU, and while the server starts.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;
const TCP_BACKLOG: i32 = 1024;

/// Sockets that are bound and not served yet. Those for UDP block, and those for TCP do not.
#[derive(Default)]
pub struct Sockets {
    pub(super) udp: Vec<Socket>,
    pub(super) tcp: Vec<Socket>,
    pub(super) registrations: Vec<Registration>,
    /// True if a predecessor still serves them.
    pub(crate) is_inherited: bool,
}

impl Sockets {
    /// Listens on the addresses of `config`, without a redirect.
    pub fn bind(config: &Config) -> Result<Self, DnsError> {
        let mut sockets = Self::default();
        for address in &config.listen {
            sockets.add(&config.handover, *address, config.threads)?;
        }
        Ok(sockets)
    }

    /// Listens on the ports to which the host's rules send queries.
    pub(crate) fn behind(redirect: Redirect, config: &Config) -> Result<Self, DnsError> {
        let mut sockets = Self::default();
        for ip in config.listen.iter().map(SocketAddr::ip) {
            sockets.add(&config.handover, (ip, redirect.port()).into(), config.threads)?;
            if redirect.port() != DIRECT_PORT {
                sockets.add(&config.handover, (ip, DIRECT_PORT).into(), 1)?;
            }
        }
        Ok(sockets)
    }

    /// With the ports that the kernel has chosen.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.tcp.iter().filter_map(local_address).collect()
    }

    fn add(&mut self, handover: &Handover, at: SocketAddr, threads: usize) -> Result<(), DnsError> {
        let failed = |source| DnsError::Listen { at, source };
        let udp = handover.listen(Protocol::Udp, at, || bind_udp(at, threads)).map_err(failed)?;
        let at = udp.sockets.first().and_then(local_address).unwrap_or(at);
        let tcp = handover.listen(Protocol::Tcp, at, || bind_tcp(at)).map_err(failed)?;
        self.is_inherited |= udp.is_inherited;
        self.udp.extend(udp.sockets);
        self.tcp.extend(tcp.sockets);
        self.registrations.extend([udp.registration, tcp.registration]);
        Ok(())
    }
}

fn local_address(socket: &Socket) -> Option<SocketAddr> {
    socket.local_addr().ok()?.as_socket()
}

/// One socket for each thread. The kernel spreads the clients over them.
fn bind_udp(mut at: SocketAddr, threads: usize) -> io::Result<Vec<Socket>> {
    let bind = |_| {
        let socket = Socket::new(Domain::for_address(at), Type::DGRAM, None)?;
        socket.set_reuse_port(true)?;
        socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
        socket.bind(&at.into())?;
        // If the port was 0, the others take the one that the first got.
        at = local_address(&socket).unwrap_or(at);
        Ok(socket)
    };
    (0..threads).map(bind).collect()
}

fn bind_tcp(at: SocketAddr) -> io::Result<Vec<Socket>> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&at.into())?;
    socket.listen(TCP_BACKLOG)?;
    Ok(vec![socket])
}
