//! Runs futures on one thread. A shim has few tasks, so each wake-up polls them all. That needs no
//! wakers, and a task can wait for any condition on shared state.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::sys::{self, POLLIN, POLLOUT, PollFd};

const THREAD_STACK_BYTES: usize = 256 << 10;

#[derive(Default)]
struct Round {
    spawned: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    /// What the tasks of this round wait for.
    wanted: Vec<PollFd>,
    deadline: Option<Instant>,
    /// `wanted` of the previous round, with the results.
    polled: Vec<PollFd>,
    /// A task has run, so another task's condition may have become true.
    progressed: bool,
}

thread_local!(static ROUND: RefCell<Round> = RefCell::default());

pub fn spawn(task: impl Future<Output = ()> + 'static) {
    ROUND.with_borrow_mut(|round| round.spawned.push(Box::pin(task)));
}

/// Runs the spawned tasks until `main` completes.
pub fn run<T>(main: impl Future<Output = T>) -> T {
    let (mut main, mut tasks) = (pin!(main), Vec::new());
    let mut context = Context::from_waker(Waker::noop());
    loop {
        ROUND.with_borrow_mut(|round| {
            round.progressed = !round.spawned.is_empty();
            tasks.append(&mut round.spawned);
        });
        tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
        if let Poll::Ready(result) = main.as_mut().poll(&mut context) {
            return result;
        }
        ROUND.with_borrow_mut(|round| {
            let timeout = round.deadline.take().map(|deadline| deadline - Instant::now());
            let is_busy = round.progressed || !round.spawned.is_empty();
            round.polled = std::mem::take(&mut round.wanted);
            sys::poll(&mut round.polled, is_busy.then_some(Duration::ZERO).or(timeout));
        });
    }
}

pub async fn until(mut condition: impl FnMut() -> bool) {
    poll_fn(|_| if condition() { Poll::Ready(()) } else { Poll::Pending }).await;
    ROUND.with_borrow_mut(|round| round.progressed = true);
}

/// Always lets the other tasks run first, so that a busy stream cannot starve them.
pub async fn ready(file: &impl AsRawFd, events: i16) {
    let mut index: Option<usize> = None;
    let mut check = |round: &mut Round| {
        let is_ready = index.is_some_and(|index| round.polled[index].is_ready());
        index = Some(round.wanted.len());
        round.wanted.extend((!is_ready).then(|| PollFd::new(file.as_raw_fd(), events)));
        is_ready
    };
    until(|| ROUND.with_borrow_mut(&mut check)).await;
}

/// For use in a condition, which is checked again at the deadline.
pub fn has_passed(deadline: Instant) -> bool {
    let is_pending = Instant::now() < deadline;
    if is_pending {
        ROUND.with_borrow_mut(|round| {
            round.deadline = Some(round.deadline.map_or(deadline, |other| other.min(deadline)));
        });
    }
    !is_pending
}

pub async fn sleep(duration: Duration) {
    let deadline = Instant::now() + duration;
    until(|| has_passed(deadline)).await;
}

/// Returns the result of `work`, or `None` if `cancel` completes first.
pub async fn unless<T>(cancel: impl Future, work: impl Future<Output = T>) -> Option<T> {
    let (mut cancel, mut work) = (pin!(cancel), pin!(work));
    poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending => cancel.as_mut().poll(context).map(|_| None),
    })
    .await
}

/// Appends between 1 and `limit` bytes. The end of the stream is an error.
pub async fn read<F: AsRawFd>(file: &F, buffer: &mut Vec<u8>, limit: usize) -> io::Result<()>
where
    for<'a> &'a F: Read,
{
    let before = buffer.len();
    loop {
        ready(file, POLLIN).await;
        match file.take(limit as u64).read_to_end(buffer) {
            _ if buffer.len() > before => return Ok(()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            end => return end.and(Err(ErrorKind::UnexpectedEof.into())),
        }
    }
}

pub async fn write_all<F: AsRawFd>(mut file: &F, mut bytes: &[u8]) -> io::Result<()>
where
    for<'a> &'a F: Write,
{
    while !bytes.is_empty() {
        match file.write(bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => ready(file, POLLOUT).await,
            written => bytes = &bytes[written?..],
        }
    }
    Ok(())
}

/// Work that can wait for a disk, on a thread of its own.
pub struct Thread<T> {
    handle: std::thread::JoinHandle<T>,
    socket: UnixStream,
}

impl<T: Send + 'static> Thread<T> {
    /// The socket that `work` gets becomes readable when `join` is called.
    pub fn spawn(work: impl FnOnce(&UnixStream) -> T + Send + 'static) -> io::Result<Self> {
        let (socket, peer) = UnixStream::pair()?;
        let builder = std::thread::Builder::new().stack_size(THREAD_STACK_BYTES);
        Ok(Self { handle: builder.spawn(move || work(&peer))?, socket })
    }

    pub async fn join(self) -> io::Result<T> {
        self.socket.shutdown(std::net::Shutdown::Write)?;
        ready(&self.socket, POLLIN).await;
        self.handle.join().map_err(|_| io::Error::other("the thread panicked"))
    }
}

/// Counts the tasks that are doing something. It also serves as a lock.
#[derive(Default)]
pub struct Activity(Cell<usize>);

pub struct ActivityGuard<'a>(&'a Activity);

impl Activity {
    pub fn enter(&self) -> ActivityGuard<'_> {
        self.0.update(|count| count + 1);
        ActivityGuard(self)
    }

    pub fn is_idle(&self) -> bool {
        self.0.get() == 0
    }

    pub async fn lock(&self) -> ActivityGuard<'_> {
        until(|| self.is_idle()).await;
        self.enter()
    }
}

impl Drop for ActivityGuard<'_> {
    fn drop(&mut self) {
        self.0.0.update(|count| count - 1);
    }
}
