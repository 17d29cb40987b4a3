//! Questions by UDP: a thread and a socket a core, and the kernel shares the clients among them.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use skiff_kit::panics;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::sync::mpsc;

use super::Job;
use super::batch::{BATCH, Batch};
use crate::error::DnsError;
use crate::resolver::{Asked, Outcome, Resolver, fail};

/// Questions that come while a thread is not given the processor wait here.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;
const RECEIVE_AGAIN: Duration = Duration::from_secs(1);

/// As many sockets as there are threads, at one address.
pub fn bind(at: SocketAddr, threads: usize) -> Result<Vec<Arc<UdpSocket>>, DnsError> {
    let mut at = at;
    let mut sockets = Vec::new();
    for _ in 0..threads {
        let bound = open(at).map_err(|source| DnsError::Listen { at, source })?;
        // The others take the port that the first was given.
        at = bound.local_addr().map_err(|source| DnsError::Listen { at, source })?;
        sockets.push(Arc::new(bound));
    }
    Ok(sockets)
}

fn open(at: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(at), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_port(true)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    socket.bind(&at.into())?;
    Ok(socket.into())
}

/// Answers until the socket is shut down.
pub fn start(
    resolver: Arc<Resolver>,
    socket: Arc<UdpSocket>,
    jobs: mpsc::Sender<Job>,
) -> Result<JoinHandle<()>, DnsError> {
    let thread = std::thread::Builder::new().name("dns".into()).stack_size(256 << 10);
    thread.spawn(move || serve(&resolver, &socket, &jobs)).map_err(DnsError::Thread)
}

/// Wakes its thread, which ends.
pub fn stop(socket: &UdpSocket) {
    // That it has no peer is no failure here.
    let _ = SockRef::from(socket).shutdown(std::net::Shutdown::Both);
}

fn serve(resolver: &Resolver, socket: &Arc<UdpSocket>, jobs: &mpsc::Sender<Job>) {
    let mut batch = Batch::new();
    let mut answers: Vec<(usize, Vec<u8>)> = vec![(0, Vec::new()); BATCH];
    let mut turn = 0u32;
    loop {
        let received = match batch.receive(socket) {
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => {
                // For lack of memory, perhaps. A thread that ended would leave its clients without names for good.
                tracing::warn!("cluster DNS failed to receive a UDP query, retrying: {error}");
                std::thread::sleep(RECEIVE_AGAIN);
                continue;
            }
        };
        let mut ready = 0;
        for at in 0..received {
            let (message, Some(from)) = (batch.message(at), batch.sender(at)) else { return };
            resolver.metrics.udp_requests.increment();
            turn = turn.wrapping_add(1);
            let asked = Asked { client: from.ip(), tcp: false, turn };
            let (to, answer) = &mut answers[ready];
            *to = at;
            let outcome = panics::catch(|| resolver.answer(message, asked, answer));
            let outcome = outcome.unwrap_or_else(|panicked| {
                panicked.tell("dns", format_args!("a query from {from}"));
                fail(message, answer);
                Outcome::Answered { refresh: None }
            });
            let job = match outcome {
                Outcome::Silent => continue,
                Outcome::Answered { refresh } => {
                    resolver.metrics.responded(answer);
                    ready += 1;
                    refresh.map(Job::Refresh)
                }
                Outcome::Ask(_) => {
                    Some(Job::Answer { message: message.into(), from, socket: socket.clone() })
                }
            };
            // Where there is no room, the client asks again.
            job.into_iter().for_each(|job| drop(jobs.try_send(job)));
        }
        batch.send(socket, &answers[..ready]);
    }
}
