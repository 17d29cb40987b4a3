//! The conversation between a retired process and its successor. Every release must understand the earlier ones.
//!
//! A retired process listens on a `SOCK_SEQPACKET` socket in the run directory. It sends each client a `sockets`
//! message for each port and then `end`. The client may later send an [`Order`]. Messages are JSON.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read};
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::path::Path;
use std::time::Duration;

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use serde::{Deserialize, Serialize};
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::sync::mpsc;

use crate::ports::{Ending, Handover, Port};

/// In the run directory. It has one socket for each retired process.
const DIRECTORY: &str = "handover";
/// The kernel allows 253.
const SOCKETS_PER_MESSAGE: usize = 200;
const MESSAGE_MAX_BYTES: usize = 4096;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A process that is told to stop finishes its requests first.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Message {
    /// Carries the descriptors.
    Sockets(Port),
    End {
        components: BTreeSet<String>,
    },
    #[serde(other)]
    Unknown,
}

/// What a retired process is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Order {
    /// The successor serves.
    Drain,
    Stop,
}

/// The directory is named by its descriptor, because a socket's path may have only 107 bytes.
fn address(directory: &File, name: &str) -> io::Result<SockAddr> {
    SockAddr::unix(format!("/proc/self/fd/{}/{name}", directory.as_raw_fd()))
}

fn send(socket: &Socket, message: &impl Serialize, sockets: &[Socket]) -> io::Result<()> {
    let descriptors: Vec<RawFd> = sockets.iter().map(AsRawFd::as_raw_fd).collect();
    let (text, rights) = (serde_json::to_vec(message)?, [ControlMessage::ScmRights(&descriptors)]);
    sendmsg::<()>(
        socket.as_raw_fd(),
        &[IoSlice::new(&text)],
        &rights,
        MsgFlags::MSG_NOSIGNAL,
        None,
    )?;
    Ok(())
}

fn receive<T: for<'a> Deserialize<'a>>(socket: &Socket) -> io::Result<(T, Vec<Socket>)> {
    let mut text = [0; MESSAGE_MAX_BYTES];
    let mut control = nix::cmsg_space!([RawFd; SOCKETS_PER_MESSAGE]);
    let (mut buffers, mut sockets) = ([IoSliceMut::new(&mut text)], Vec::new());
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let received = recvmsg::<()>(socket.as_raw_fd(), &mut buffers, Some(&mut control), flags)?;
    for message in received.cmsgs()? {
        if let ControlMessageOwned::ScmRights(descriptors) = message {
            // SAFETY: the kernel has just made these descriptors for this process.
            sockets.extend(descriptors.into_iter().map(|fd| unsafe { Socket::from_raw_fd(fd) }));
        }
    }
    let length = received.bytes;
    Ok((serde_json::from_slice(&text[..length])?, sockets))
}

/// Offers this process's sockets until it exits, and returns the orders that it gets. `components` are those that serve.
pub fn offer(
    run_dir: &Path,
    handover: Handover,
    components: BTreeSet<String>,
) -> io::Result<mpsc::UnboundedReceiver<Order>> {
    let path = run_dir.join(DIRECTORY);
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    // A dead process with the same ID may have left its socket.
    let name = format!("{}.sock", std::process::id());
    let _ = std::fs::remove_file(path.join(&name));
    let listener = Socket::new(Domain::UNIX, Type::SEQPACKET, None)?;
    listener.bind(&address(&File::open(path)?, &name)?)?;
    listener.listen(16)?;
    let (orders, received) = mpsc::unbounded_channel();
    std::thread::Builder::new().name("handover".into()).spawn(move || {
        loop {
            let (handover, components, orders) =
                (handover.clone(), components.clone(), orders.clone());
            let accepted = listener.accept().and_then(|(client, _)| {
                std::thread::Builder::new()
                    .spawn(move || serve(&client, &handover, components, &orders))
            });
            if let Err(error) = accepted {
                tracing::warn!(%error, "cannot accept the next skiff process");
                std::thread::sleep(Duration::from_secs(1));
            }
        }
    })?;
    Ok(received)
}

/// Keeps the connection open as long as the client does, so that the client can tell when this process exits.
fn serve(
    client: &Socket,
    handover: &Handover,
    mut components: BTreeSet<String>,
    orders: &mpsc::UnboundedSender<Order>,
) -> io::Result<()> {
    if handover.ending() == Ending::Stop {
        for (port, sockets) in handover.sockets()? {
            for sockets in sockets.chunks(SOCKETS_PER_MESSAGE) {
                send(client, &Message::Sockets(port), sockets)?;
            }
        }
    } else {
        components.clear();
    }
    send(client, &Message::End { components }, &[])?;
    loop {
        let _ = orders.send(receive(client)?.0);
    }
}

/// Connects to each retired process, and removes the sockets of those that have exited.
fn connect_all(run_dir: &Path) -> Vec<io::Result<Socket>> {
    let path = run_dir.join(DIRECTORY);
    let connect = |name: &str| {
        let socket = Socket::new(Domain::UNIX, Type::SEQPACKET, None)?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        socket.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        socket.connect(&address(&File::open(&path)?, name)?).map(|()| socket)
    };
    let entries = path.read_dir().into_iter().flatten().flatten();
    // Connecting to any other file is refused too.
    let entries = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_socket()));
    let sockets = entries.filter_map(|entry| match connect(entry.file_name().to_str()?) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            let _ = std::fs::remove_file(entry.path());
            None
        }
        connected => Some(connected),
    });
    sockets.collect()
}

/// Reads an offer into `handover`, and returns its components.
fn read_offer(peer: &Socket, handover: &Handover) -> io::Result<BTreeSet<String>> {
    loop {
        match receive(peer)? {
            (Message::Sockets(port), sockets) => {
                handover.inherit(port.protocol, port.address, sockets);
            }
            (Message::End { components }, _) => return Ok(components),
            (Message::Unknown, _) => {}
        }
    }
}

/// The retired processes that serve this node's ports. There is normally one or none.
#[derive(Debug, Default)]
pub struct Predecessors(Vec<(Socket, BTreeSet<String>)>);

impl Predecessors {
    /// Puts their sockets into `handover`. Blocking. The caller must hold the run directory's lock.
    pub fn connect(run_dir: &Path, handover: &Handover) -> Self {
        let mut serving = Vec::new();
        for peer in connect_all(run_dir) {
            match peer.and_then(|peer| Ok((read_offer(&peer, handover)?, peer))) {
                Ok((components, _)) if components.is_empty() => {}
                Ok((components, peer)) => serving.push((peer, components)),
                Err(error) => {
                    tracing::warn!(%error, "cannot take over the ports of the previous skiff process");
                }
            }
        }
        Self(serving)
    }

    /// The components of those that still run.
    pub fn components(&self) -> BTreeSet<&str> {
        let is_alive = |peer: &Socket| {
            let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_PEEK;
            nix::sys::socket::recv(peer.as_raw_fd(), &mut [0], flags)
                == Err(nix::errno::Errno::EAGAIN)
        };
        let alive = self.0.iter().filter(|(peer, _)| is_alive(peer));
        alive.flat_map(|(_, components)| components).map(String::as_str).collect()
    }

    /// Tells them to drain.
    pub fn release(&mut self) {
        for (peer, _) in self.0.drain(..) {
            // It fails only if the process has exited.
            let _ = send(&peer, &Order::Drain, &[]);
        }
    }
}

/// Ends the retired processes of a run directory, and waits until they have exited. Returns how many there were.
pub fn stop_all(run_dir: &Path) -> io::Result<usize> {
    let mut stopping = Vec::new();
    for peer in connect_all(run_dir) {
        let peer = peer?;
        match read_offer(&peer, &Handover::default()).and_then(|_| send(&peer, &Order::Stop, &[])) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(not_exiting()),
            // Any other error means that it has just exited.
            _ => stopping.push(peer),
        }
    }
    for mut peer in &stopping {
        peer.set_read_timeout(Some(EXIT_TIMEOUT))?;
        if peer.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            return Err(not_exiting());
        }
    }
    Ok(stopping.len())
}

fn not_exiting() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "an earlier skiff process does not exit; kill it")
}
