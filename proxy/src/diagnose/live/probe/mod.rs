//! A real packet, sent to see what the kernel does with it. Bounded in time; nothing of it stays.
//!
//! ```text
//! sender      a socket in the pod's network, in the node's, or in that of a client made for it
//! kernel      which rules the packet passes on this node: the kernel tells, for this packet alone
//! flow        the entry that connection tracking has of it
//! there       which rules it passes on the endpoint's node, where that is another
//! ```
//!
//! By TCP it connects and breaks off, as a probe of the kubelet does; by UDP it sends an empty datagram, which not every
//! server answers.

mod client;
mod flow;
mod kernel;
pub mod there;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use skiff_proto::model::TracedProbe;
use socket2::{Domain, Socket, Type};

use super::own_address;
use super::pod::within;
use crate::model::Protocol;
use kernel::{Listener, MARK, Meant};

/// Less than the second after which TCP would try again: it is one packet.
const PATIENCE: Duration = Duration::from_millis(900);
/// The connection's last packet is on its way while its entry is removed.
const SETTLE: Duration = Duration::from_millis(20);

/// Who sends.
#[derive(Clone, Copy, Debug)]
pub enum Sender<'a> {
    Node,
    /// In its network namespace.
    Pod(&'a Path),
    Outside,
}

pub fn send(
    sender: Sender,
    protocol: Protocol,
    to: SocketAddr,
    unknown: &mut Vec<String>,
) -> io::Result<TracedProbe> {
    let mut probe = TracedProbe::default();
    // It goes last, once the socket in its network is closed.
    let mut _client = None;
    let opened = match sender {
        Sender::Node => open(protocol, to),
        Sender::Pod(network) => within(network, || open(protocol, to)),
        Sender::Outside => {
            client::within_client(to.is_ipv4(), || open(protocol, to)).map(|(client, opened)| {
                _client = Some(client);
                opened
            })
        }
    };
    let (socket, from) = match opened {
        Ok(opened) => opened,
        Err(why) if is_unreachable(&why) => {
            probe.answer = "unreachable".to_owned();
            return Ok(probe);
        }
        Err(why) => return Err(why),
    };
    probe.source = from.to_string();
    let mut asked = |what: &str, why: io::Error| unknown.push(format!("{what}: {why}"));
    let listener = Listener::open(protocol, Meant::Between(from, to))
        .map_err(|why| asked("cannot trace the kernel's rules", why))
        .ok();
    let began = Instant::now();
    probe.answer = ask(&socket, protocol, to)?.to_owned();
    probe.micros = began.elapsed().as_micros() as u64;
    let heard = listener.map(Listener::heard).unwrap_or_default();
    let last = heard.destination.filter(|last| *last != to);
    probe.endpoint = last.map(|last| last.to_string()).unwrap_or_default();
    probe.steps = heard.steps;
    match flow::find(protocol, from, to) {
        Ok(Some(flow)) => {
            probe.endpoint = flow.answers.to_string();
            probe.seen_as = flow.client.to_string();
            probe.flow = flow.to_string();
        }
        Ok(None) => {}
        Err(why) => asked("cannot read the conntrack entry", why),
    }
    drop(socket);
    std::thread::sleep(SETTLE);
    if let Err(why) = flow::forget(protocol, from, to) {
        asked("cannot delete the probe's conntrack entry", why);
    }
    Ok(probe)
}

/// A socket whose address is known before anything is sent, so that the kernel can be told what to watch for.
fn open(protocol: Protocol, to: SocketAddr) -> io::Result<(Socket, SocketAddr)> {
    let own = SocketAddr::new(own_address(to.ip())?, 0);
    let kind = match protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
        Protocol::Sctp => return Err(io::Error::other("SCTP probes are not supported")),
    };
    let socket = Socket::new(Domain::for_address(to), kind, None)?;
    match to.is_ipv4() {
        true => socket.set_tos_v4(MARK.into())?,
        false => socket.set_tclass_v6(MARK.into())?,
    }
    socket.bind(&own.into())?;
    let from = socket.local_addr()?.as_socket();
    Ok((socket, from.ok_or(io::ErrorKind::InvalidData)?))
}

fn ask(socket: &Socket, protocol: Protocol, to: SocketAddr) -> io::Result<&'static str> {
    let asked = match protocol {
        Protocol::Tcp => {
            // Breaks off instead of lingering: no end of it waits for the other.
            socket.set_linger(Some(Duration::ZERO))?;
            socket.connect_timeout(&to.into(), PATIENCE)
        }
        _ => {
            socket.set_read_timeout(Some(PATIENCE))?;
            socket.connect(&to.into())?;
            socket.send(&[]).and_then(|_| socket.recv(&mut [])).map(drop)
        }
    };
    Ok(match asked {
        Ok(()) if protocol == Protocol::Tcp => "connected",
        Ok(()) => "answered",
        Err(why) if why.kind() == io::ErrorKind::ConnectionRefused => "refused",
        Err(why) if is_unreachable(&why) => "unreachable",
        Err(why) if matches!(why.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) => {
            "silent"
        }
        Err(why) => return Err(why),
    })
}

fn is_unreachable(why: &io::Error) -> bool {
    matches!(why.kind(), io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable)
}
