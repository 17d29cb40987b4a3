//! Connection tracking and nftables over netlink.
//!
//! Source: linux/netfilter/nfnetlink.h. The family header is the nfgenmsg: address family, version, resource id. nftables
//! takes changes as a batch: messages between a begin and an end, all or none.

use std::io;

use nix::sys::socket::{setsockopt, sockopt};

use crate::netlink::{self, NLM_F_ACK, NLMSG_ERROR, message, messages, protocols};

const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
/// What every socket may send at once.
const SMALL_BATCH_BYTES: usize = 64 << 10;

/// A connection to netfilter's subsystems.
pub struct Connection(netlink::Connection);

impl Connection {
    pub fn open() -> io::Result<Connection> {
        netlink::Connection::open(protocols::NETLINK_NETFILTER).map(Connection)
    }

    /// The netlink port by which announcements name this connection.
    pub fn port(&self) -> u32 {
        self.0.port
    }

    /// Asks for everything of a kind and hands each message's attributes to `each`.
    pub fn dump(&mut self, kind: u16, family: u8, each: impl FnMut(&[u8])) -> io::Result<()> {
        self.dump_of(kind, family, &[], each)
    }

    /// The same, of what `attributes` name.
    pub fn dump_of(
        &mut self,
        kind: u16,
        family: u8,
        attributes: &[u8],
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let header = [family, 0, 0, 0];
        self.0.dump(kind, &header, attributes, |body| each(body.get(4..).unwrap_or_default()))
    }

    /// Asks for one thing and hands its attributes to `each`.
    pub fn ask(
        &mut self,
        kind: u16,
        family: u8,
        attributes: &[u8],
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let header = [family, 0, 0, 0];
        self.0.ask(kind, &header, attributes, |body| each(body.get(4..).unwrap_or_default()))
    }

    /// Sends one request and waits for its acknowledgement.
    pub fn command(&mut self, kind: u16, family: u8, attributes: &[u8]) -> io::Result<()> {
        self.0.command(kind, 0, &[family, 0, 0, 0], attributes)
    }

    /// Has a subsystem take all messages, each a kind with its flags and attributes, or none of them.
    pub fn transact(
        &mut self,
        subsystem: u8,
        family: u8,
        changes: &[(u8, u16, Vec<u8>)],
    ) -> io::Result<()> {
        let size: usize = changes.iter().map(|(.., attributes)| attributes.len() + 24).sum();
        if size > SMALL_BATCH_BYTES {
            setsockopt(&self.0.socket, sockopt::SndBufForce, &(2 * size))
                .or_else(|_| setsockopt(&self.0.socket, sockopt::SndBuf, &(2 * size)))?;
        }
        let mut batch = Vec::with_capacity(size + 64);
        let first = self.0.sequence + 1;
        let frame = [0, 0, 0, subsystem];
        message(&mut batch, (BATCH_BEGIN, 0), first, &frame, &[]);
        self.0.sequence = first;
        for (index, (kind, flags, attributes)) in changes.iter().enumerate() {
            self.0.sequence += 1;
            // Only the last one's success is told; a failure always is.
            let ack = if index + 1 == changes.len() { NLM_F_ACK } else { 0 };
            let kind = u16::from_be_bytes([subsystem, *kind]);
            let header = [family, 0, 0, 0];
            message(&mut batch, (kind, flags | ack), self.0.sequence, &header, attributes);
        }
        let last = self.0.sequence;
        self.0.sequence += 1;
        message(&mut batch, (BATCH_END, 0), self.0.sequence, &frame, &[]);
        self.0.socket.send(&batch, 0)?;
        let mut outcome = Ok(());
        loop {
            let (datagram, _) = self.0.socket.recv_from_full()?;
            for message in messages(&datagram).filter(|message| message.kind == NLMSG_ERROR) {
                if !(first..=last).contains(&message.sequence) {
                    continue;
                }
                let told = message.result();
                // What is told of the beginning is about the batch, and nothing need follow it.
                let is_end =
                    message.sequence == last || (message.sequence == first && told.is_err());
                if outcome.is_ok() {
                    outcome = told;
                }
                if is_end {
                    return outcome;
                }
            }
        }
    }
}
