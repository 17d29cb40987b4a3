//! Hears when somebody else removes our rules.
//!
//! The kernel announces every change of nftables, and iptables 1.8 is nftables beneath. kube-proxy looks at a canary
//! chain every 30 seconds instead. An announcement names who caused it, so that our own transactions pass unheard.
//! Which announcements concern a mode, the mode says.

use std::collections::VecDeque;
use std::io;

use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
pub use skiff_host::netlink::Message as Announcement;
use skiff_host::netlink::{Socket, messages, protocols, subscribe};
use tokio::io::unix::AsyncFd;

/// NFNLGRP_NFTABLES.
const GROUP: u32 = 7;

/// Netlink ports remembered as our own. A transaction is one process or one socket, and its announcements come while
/// it runs or soon after.
const REMEMBERED_PORTS: usize = 64;

static OWN_PORTS: Mutex<VecDeque<u32>> = Mutex::new(VecDeque::new());

/// What this netlink port changes is no news. A program that is run has its process id there.
pub fn remember_own(port: u32) {
    let mut own = OWN_PORTS.lock();
    // One that is used again is remembered as long as a new one.
    own.retain(|known| *known != port);
    if own.len() == REMEMBERED_PORTS {
        own.pop_front();
    }
    own.push_back(port);
}

fn is_own(port: u32) -> bool {
    OWN_PORTS.lock().contains(&port)
}

/// A transaction of ours over thousands of services is announced rule by rule, some 200 bytes each; they wait here
/// while the monitor reads. What does not fit costs one look at the rules, nothing more.
const RECEIVE_BUFFER_BYTES: usize = 8 << 20;
/// Larger than any datagram the kernel sends here.
const DATAGRAM_BYTES: usize = 64 << 10;
/// More than fit into the receive buffer.
const DATAGRAMS_AT_ONCE: usize = 100_000;

/// A subscription to the changes of nftables in the network namespace of the thread that opened it.
pub struct Monitor {
    socket: AsyncFd<Socket>,
    concerns: fn(&Announcement) -> bool,
    buffer: Vec<u8>,
}

impl Monitor {
    /// Subscribes to the changes that `concerns` tells. Needs a tokio runtime.
    pub fn open(concerns: fn(&Announcement) -> bool) -> io::Result<Monitor> {
        Monitor::of(subscribe(protocols::NETLINK_NETFILTER, [GROUP])?, concerns)
    }

    /// The same for any subscription.
    pub fn of(socket: Socket, concerns: fn(&Announcement) -> bool) -> io::Result<Monitor> {
        // In a user namespace, the buffer cannot exceed the system's limit.
        setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES)
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER_BYTES))?;
        // SAFETY: the socket owns its descriptor, and nobody replaces or closes it while the AsyncFd has it.
        let socket = unsafe { AsyncFd::register(socket)? };
        Ok(Monitor { socket, concerns, buffer: vec![0; DATAGRAM_BYTES] })
    }

    /// Passes over what has been announced up to now.
    pub fn catch_up(&mut self) {
        for _ in 0..DATAGRAMS_AT_ONCE {
            match self.socket.get_ref().recv(&mut self.buffer, 0) {
                Ok(_) => {}
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
                Err(_) => return,
            }
        }
    }

    /// Returns when somebody else has changed what concerns us, or may have.
    pub async fn disturbed(&mut self) -> io::Result<()> {
        loop {
            let mut ready = self.socket.readable().await?;
            let buffer = &mut self.buffer;
            match ready.try_io(|socket| socket.get_ref().recv(buffer, 0)) {
                Ok(Ok(length))
                    if messages(&self.buffer[..length])
                        .any(|message| !is_own(message.port) && (self.concerns)(&message)) =>
                {
                    return Ok(());
                }
                Ok(Ok(_)) | Err(_) => {}
                // Announcements were lost: one of them may have been meant for us.
                Ok(Err(error)) if error.raw_os_error() == Some(libc::ENOBUFS) => return Ok(()),
                Ok(Err(error)) => return Err(error),
            }
        }
    }
}
