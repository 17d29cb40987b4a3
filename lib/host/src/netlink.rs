//! Netlink: messages, attributes, and a connection that asks and waits. Netfilter, rtnetlink and IPVS share it.
//!
//! Source: linux/netlink.h. A message is the netlink header (16 bytes, host order), a header of its family, then
//! attributes.

use std::io;

pub use netlink_packet_core::NLM_F_ACK;
use netlink_packet_core::{NLA_F_NESTED, NLM_F_DUMP, NLM_F_REQUEST, NlaBuffer};
pub use netlink_sys::Socket;
use netlink_sys::SocketAddr;

pub mod protocols {
    pub use libc::{NETLINK_GENERIC, NETLINK_NETFILTER, NETLINK_ROUTE};
}

const HEADER_BYTES: usize = 16;
/// Netfilter and generic netlink both have a header of this size before the attributes.
const FAMILY_HEADER_BYTES: usize = 4;
pub const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;

/// One message, borrowed from a datagram.
pub struct Message<'a> {
    /// Subsystem in the high byte, message of it in the low one.
    pub kind: u16,
    pub sequence: u32,
    /// Netlink port of who caused it: as a rule the process id.
    pub port: u32,
    /// What follows the netlink header.
    pub body: &'a [u8],
}

impl<'a> Message<'a> {
    /// An error message starts with a negative errno; zero acknowledges.
    pub fn result(&self) -> io::Result<()> {
        let code = self.body.get(..4).and_then(|code| code.try_into().ok());
        match code.map(i32::from_ne_bytes) {
            Some(0) => Ok(()),
            Some(code) => Err(io::Error::from_raw_os_error(-code)),
            None => Err(io::Error::from(io::ErrorKind::InvalidData)),
        }
    }

    /// The attributes, as bytes.
    pub fn payload(&self) -> &'a [u8] {
        self.body.get(FAMILY_HEADER_BYTES..).unwrap_or(&[])
    }
}

/// The messages of a datagram; what is cut short ends it.
pub fn messages(datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    let mut rest = datagram;
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(rest.get(..4)?.try_into().ok()?) as usize;
        let message = rest.get(..length).filter(|message| message.len() >= HEADER_BYTES)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or(&[]);
        let word = |at: usize| message.get(at..at + 4)?.try_into().ok().map(u32::from_ne_bytes);
        Some(Message {
            kind: u16::from_ne_bytes(message.get(4..6)?.try_into().ok()?),
            sequence: word(8)?,
            port: word(12)?,
            body: &message[HEADER_BYTES..],
        })
    })
}

/// The attributes in some bytes: kind without its flags, and value.
pub fn attributes(bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let attribute = NlaBuffer::new(rest).ok()?;
        rest = rest.get(usize::from(attribute.length()).next_multiple_of(4)..).unwrap_or(&[]);
        Some((attribute.kind_bare(), attribute.value()))
    })
}

/// The value of the first attribute of a kind.
pub fn attribute(bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// An attribute that holds others.
pub fn nested(kind: u16, value: &[u8]) -> Vec<u8> {
    plain(kind | NLA_F_NESTED, value)
}

/// An attribute, padded to four bytes.
pub fn plain(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(value.len() + 8);
    put(&mut bytes, kind, value);
    bytes
}

/// Appends an attribute.
pub fn put(bytes: &mut Vec<u8>, kind: u16, value: &[u8]) {
    nest(bytes, kind, |bytes| bytes.extend(value));
}

/// Appends an attribute whose value `fill` appends. A value has less than 64 KiB.
pub fn nest(bytes: &mut Vec<u8>, kind: u16, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    bytes.extend([0; 2]);
    bytes.extend(kind.to_ne_bytes());
    fill(bytes);
    let length = (bytes.len() - start) as u16;
    bytes[start..start + 2].copy_from_slice(&length.to_ne_bytes());
    bytes.resize(start + usize::from(length).next_multiple_of(4), 0);
}

/// Appends a message: the netlink header, the header of its family, attributes.
pub fn message(
    bytes: &mut Vec<u8>,
    (kind, flags): (u16, u16),
    sequence: u32,
    header: &[u8],
    attributes: &[u8],
) {
    let length = (HEADER_BYTES + header.len() + attributes.len()) as u32;
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend((NLM_F_REQUEST | flags).to_ne_bytes());
    bytes.extend(sequence.to_ne_bytes());
    bytes.extend([0; 4]);
    bytes.extend(header);
    bytes.extend(attributes);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// Opens a non-blocking socket that receives the notifications of these groups.
pub fn subscribe(protocol: i32, groups: impl IntoIterator<Item = u32>) -> io::Result<Socket> {
    let socket = Socket::new(protocol)?;
    socket.bind(&SocketAddr::new(0, 0))?;
    groups.into_iter().try_for_each(|group| socket.add_membership(group))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Treats these error codes as success. Use it for those that mean that there is nothing to do.
pub fn ignore(codes: &[i32], result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error().is_some_and(|code| codes.contains(&code)) => Ok(()),
        result => result,
    }
}

/// A blocking connection to one of the kernel's protocols, in the calling thread's network namespace.
pub struct Connection {
    pub socket: Socket,
    /// The netlink port by which announcements name this connection.
    pub port: u32,
    pub sequence: u32,
}

impl Connection {
    pub fn open(protocol: i32) -> io::Result<Connection> {
        let socket = Socket::new(protocol)?;
        let port = socket.bind_auto()?.port_number();
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Connection { socket, port, sequence: 0 })
    }

    /// Asks for everything of a kind and hands what follows each netlink header to `each`.
    pub fn dump(
        &mut self,
        kind: u16,
        header: &[u8],
        attributes: &[u8],
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        self.exchange((kind, NLM_F_DUMP), header, attributes, |message| each(message.body))
    }

    /// Asks for one thing and hands what follows the netlink header of the answer to `each`.
    pub fn ask(
        &mut self,
        kind: u16,
        header: &[u8],
        attributes: &[u8],
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        self.exchange((kind, NLM_F_ACK), header, attributes, |message| each(message.body))
    }

    /// Sends one request and waits for its acknowledgement.
    pub fn command(
        &mut self,
        kind: u16,
        flags: u16,
        header: &[u8],
        attributes: &[u8],
    ) -> io::Result<()> {
        self.exchange((kind, flags | NLM_F_ACK), header, attributes, |_| ())
    }

    pub(crate) fn exchange(
        &mut self,
        what: (u16, u16),
        header: &[u8],
        attributes: &[u8],
        mut each: impl FnMut(Message),
    ) -> io::Result<()> {
        self.sequence += 1;
        let mut request = Vec::new();
        message(&mut request, what, self.sequence, header, attributes);
        self.socket.send(&request, 0)?;
        loop {
            let (datagram, _) = self.socket.recv_from_full()?;
            for message in messages(&datagram).filter(|message| message.sequence == self.sequence) {
                match message.kind {
                    NLMSG_DONE => return Ok(()),
                    NLMSG_ERROR => return message.result(),
                    _ => each(message),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_nest_and_are_found() {
        let inner = [plain(1, &[10, 0, 0, 1]), plain(2, b"abc")].concat();
        let outer = nested(7, &inner);
        assert_eq!(outer.len(), 4 + 8 + 8);
        let value = attribute(&outer, 7).expect("found");
        assert_eq!(attribute(value, 2), Some(&b"abc"[..]));
        assert_eq!(attribute(value, 3), None);
    }

    #[test]
    fn a_cut_datagram_ends_the_walk() {
        let mut datagram = 24u32.to_ne_bytes().to_vec();
        datagram.extend(0x0a08u16.to_ne_bytes());
        datagram.resize(24, 0);
        assert_eq!(messages(&datagram).count(), 1);
        assert_eq!(messages(&datagram[..20]).count(), 0);
        assert_eq!(messages(&[0; 16]).count(), 0);
    }
}
