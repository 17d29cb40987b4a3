//! Many datagrams in one call to the kernel: recvmmsg(2) and sendmmsg(2).

use std::io;
use std::mem::{self, MaybeUninit};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::ptr;

pub const BATCH: usize = 32;
/// A longer question is none.
const QUERY_BYTES: usize = 1500;

/// Datagrams as they came, with their senders.
pub struct Batch {
    bytes: Vec<[u8; QUERY_BYTES]>,
    lengths: [usize; BATCH],
    senders: [libc::sockaddr_storage; BATCH],
}

impl Batch {
    pub fn new() -> Self {
        // SAFETY: an address of zeros is one of no family.
        let senders = unsafe { MaybeUninit::zeroed().assume_init() };
        Self { bytes: vec![[0; QUERY_BYTES]; BATCH], lengths: [0; BATCH], senders }
    }

    /// Takes the datagrams that have arrived, without waiting, and returns their number.
    pub fn receive(&mut self, socket: &UdpSocket) -> io::Result<usize> {
        let mut parts: [libc::iovec; BATCH] = std::array::from_fn(|at| libc::iovec {
            iov_base: self.bytes[at].as_mut_ptr().cast(),
            iov_len: QUERY_BYTES,
        });
        // `header` then makes room for an address of either family.
        self.senders.iter_mut().for_each(|sender| sender.ss_family = 0);
        let mut headers: [libc::mmsghdr; BATCH] =
            std::array::from_fn(|at| header(&mut parts[at], &mut self.senders[at]));
        // SAFETY: each header leads to memory of this value and of this frame, with its length.
        let received = unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                headers.as_mut_ptr(),
                BATCH as u32,
                libc::MSG_DONTWAIT,
                ptr::null_mut(),
            )
        };
        let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
        for (length, header) in self.lengths.iter_mut().zip(&headers).take(received) {
            let cut = header.msg_hdr.msg_flags & libc::MSG_TRUNC != 0;
            *length = if cut { 0 } else { header.msg_len as usize };
        }
        Ok(received)
    }

    /// Empty if it was too long to be a question.
    pub fn message(&self, at: usize) -> &[u8] {
        &self.bytes[at][..self.lengths[at]]
    }

    pub fn sender(&self, at: usize) -> Option<SocketAddr> {
        let storage = ptr::from_ref(&self.senders[at]);
        match i32::from(self.senders[at].ss_family) {
            libc::AF_INET => {
                // SAFETY: of this family it is such an address, and there is room for any.
                let v4 = unsafe { &*storage.cast::<libc::sockaddr_in>() };
                let ip = Ipv4Addr::from(u32::from_be(v4.sin_addr.s_addr));
                Some((ip, u16::from_be(v4.sin_port)).into())
            }
            libc::AF_INET6 => {
                // SAFETY: as above.
                let v6 = unsafe { &*storage.cast::<libc::sockaddr_in6>() };
                let ip = Ipv6Addr::from(v6.sin6_addr.s6_addr);
                Some((ip, u16::from_be(v6.sin6_port)).into())
            }
            _ => None,
        }
    }

    /// Sends answers, each to the sender of the datagram whose number stands beside it. One that
    /// cannot be sent is left out: its client asks again.
    pub fn send(&mut self, socket: &UdpSocket, answers: &[(usize, Vec<u8>)]) {
        let count = answers.len().min(BATCH);
        // SAFETY: headers and parts of zeros lead nowhere; only those set below are used.
        let mut parts: [libc::iovec; BATCH] = unsafe { mem::zeroed() };
        // SAFETY: as above.
        let mut headers: [libc::mmsghdr; BATCH] = unsafe { mem::zeroed() };
        for (slot, (to, answer)) in answers.iter().take(count).enumerate() {
            // The kernel only reads what is sent.
            parts[slot].iov_base = answer.as_ptr().cast_mut().cast();
            parts[slot].iov_len = answer.len();
            headers[slot] = header(&mut parts[slot], &mut self.senders[*to]);
        }
        let mut sent = 0;
        while sent < count {
            // SAFETY: each header leads to an answer and an address that outlive the call.
            let more = unsafe {
                libc::sendmmsg(
                    socket.as_raw_fd(),
                    headers[sent..].as_mut_ptr(),
                    (count - sent) as u32,
                    0,
                )
            };
            match usize::try_from(more) {
                Ok(more) => sent += more.max(1),
                Err(_) if io::Error::last_os_error().kind() == io::ErrorKind::Interrupted => {}
                Err(_) => sent += 1,
            }
        }
    }
}

fn header(part: &mut libc::iovec, peer: &mut libc::sockaddr_storage) -> libc::mmsghdr {
    // SAFETY: a header of zeros has neither parts nor a peer nor control data.
    let mut header: libc::mmsghdr = unsafe { mem::zeroed() };
    header.msg_hdr.msg_name = ptr::from_mut(peer).cast();
    header.msg_hdr.msg_namelen = match i32::from(peer.ss_family) {
        libc::AF_INET => size_of::<libc::sockaddr_in>() as u32,
        _ => size_of::<libc::sockaddr_storage>() as u32,
    };
    header.msg_hdr.msg_iov = part;
    header.msg_hdr.msg_iovlen = 1;
    header
}
