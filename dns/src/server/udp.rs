//! Questions by UDP: a thread and a socket a core, and the kernel shares the clients among them.

use std::io;
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use skiff_kit::panics;
use socket2::Socket;
use tokio::sync::mpsc;

use super::Job;
use super::batch::{BATCH, Batch};
use crate::resolver::{Asked, Outcome, Resolver, fail};

const RECEIVE_AGAIN: Duration = Duration::from_secs(1);

/// One thread for each socket. When this is dropped, they answer what they have read, and end.
pub struct Threads {
    stop: Arc<Stop>,
    _waker: UnixStream,
}

/// Another process may share the sockets, so shutdown(2) cannot be used to wake a thread.
struct Stop {
    is_set: AtomicBool,
    /// Becomes readable when the waker is closed.
    woken: UnixStream,
}

impl Threads {
    pub fn start(
        resolver: &Arc<Resolver>,
        sockets: Vec<Socket>,
        jobs: mpsc::Sender<Job>,
    ) -> io::Result<Self> {
        let (_waker, woken) = UnixStream::pair()?;
        let threads = Self { stop: Arc::new(Stop { is_set: false.into(), woken }), _waker };
        for socket in sockets {
            let (resolver, jobs, stop) = (resolver.clone(), jobs.clone(), threads.stop.clone());
            let thread = std::thread::Builder::new().name("dns".into()).stack_size(256 << 10);
            thread.spawn(move || serve(&resolver, &Arc::new(socket.into()), &jobs, &stop))?;
        }
        Ok(threads)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop.is_set.store(true, Ordering::Relaxed);
    }
}

/// Waits until there may be a datagram, or until the thread must end.
fn wait(socket: &UdpSocket, stop: &Stop) {
    let readable = |fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    let mut both = [socket.as_raw_fd(), stop.woken.as_raw_fd()].map(readable);
    // SAFETY: the pointer and the count are those of an array that outlives the call.
    unsafe { libc::poll(both.as_mut_ptr(), both.len() as libc::nfds_t, -1) };
}

fn serve(resolver: &Resolver, socket: &Arc<UdpSocket>, jobs: &mpsc::Sender<Job>, stop: &Stop) {
    let mut batch = Batch::new();
    let mut answers: Vec<(usize, Vec<u8>)> = vec![(0, Vec::new()); BATCH];
    let mut turn = 0u32;
    while !stop.is_set.load(Ordering::Relaxed) {
        let received = match batch.receive(socket) {
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                wait(socket, stop);
                continue;
            }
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
            let (message, Some(from)) = (batch.message(at), batch.sender(at)) else { continue };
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
