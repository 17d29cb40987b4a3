//! Decides when listeners close after the shutdown signal, and how long a worker waits for its clients.
//!
//! With `Ending::Drain`, another process serves the sockets. The listeners close at once, and every
//! connection may finish. With `Ending::Stop`, new clients get no service until this process has
//! exited. So the listeners stay open while earlier requests finish, and little is awaited after that.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use skiff_handover::{Ending, HANDSHAKE_TIME, Handover, ignore_new_clients};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// How long a connection may be idle while draining. Closing it at once would race with the
/// client's next request.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long requests may take after the listeners have closed, with `Ending::Stop`.
pub const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that all workers and listeners share.
#[derive(Clone)]
pub struct Closing {
    pub shutdown: CancellationToken,
    handover: Handover,
    ending: Arc<OnceLock<Ending>>,
    /// Has a token for each worker that may still have requests from before the shutdown.
    busy_workers: TaskTracker,
}

impl Closing {
    pub fn new(handover: Handover) -> Self {
        let busy_workers = TaskTracker::new();
        busy_workers.close();
        Self { shutdown: CancellationToken::new(), handover, ending: Arc::default(), busy_workers }
    }

    /// Each request reads the token, so workers that shared one would slow each other down.
    pub fn on(&self, shutdown: &CancellationToken) -> Self {
        Self { shutdown: shutdown.child_token(), ..self.clone() }
    }

    /// Keeps all listeners open during a stop, until the token is dropped.
    pub fn busy_worker(&self) -> TaskTrackerToken {
        self.busy_workers.token()
    }

    /// Only valid after the shutdown signal.
    pub fn ending(&self) -> Ending {
        *self.ending.get_or_init(|| self.handover.ending())
    }

    /// Returns when a socket must be closed. `listener` is `None` for UDP.
    pub async fn wait(&self, listener: Option<BorrowedFd<'_>>) {
        self.shutdown.cancelled().await;
        if self.ending() == Ending::Stop {
            self.busy_workers.wait().await;
            if let Some(Err(error)) = listener.map(|listener| ignore_new_clients(&listener)) {
                tracing::warn!(%error, "cannot pause a listener; clients may be reset as it closes");
            }
            tokio::time::sleep(HANDSHAKE_TIME).await;
        }
    }
}

/// The work in progress on one worker.
pub struct Drain {
    pub closing: Closing,
    pub listeners: TaskTracker,
    pub connections: TaskTracker,
    is_started: Cell<bool>,
    /// The requests that began before the drain, and those that began during it.
    requests: [Cell<usize>; 2],
    /// When each `Grace` expires, from the oldest to the newest.
    graces: RefCell<BTreeMap<u64, Instant>>,
    changed: Notify,
}

/// A request in progress.
pub struct Active {
    drain: Rc<Drain>,
    is_late: bool,
}

/// Makes a stop wait for a client that is probably about to send or receive something, such as its
/// first request. It expires, so that a silent client does not delay the stop.
pub struct Grace {
    drain: Rc<Drain>,
    id: u64,
}

impl Drain {
    pub fn new(closing: Closing) -> Rc<Self> {
        Rc::new(Self {
            closing,
            listeners: TaskTracker::new(),
            connections: TaskTracker::new(),
            is_started: Cell::new(false),
            requests: Default::default(),
            graces: RefCell::default(),
            changed: Notify::new(),
        })
    }

    pub fn started(&self) -> WaitForCancellationFuture<'_> {
        self.closing.shutdown.cancelled()
    }

    pub fn is_started(&self) -> bool {
        self.is_started.get()
    }

    pub fn request(self: &Rc<Self>) -> Active {
        let is_late = self.is_started();
        self.requests[usize::from(is_late)].update(|count| count + 1);
        Active { drain: self.clone(), is_late }
    }

    pub fn grace(self: &Rc<Self>) -> Grace {
        let mut graces = self.graces.borrow_mut();
        let id = graces.last_key_value().map_or(0, |(id, _)| id + 1);
        graces.insert(id, Instant::now() + LAST_REQUESTS_TIMEOUT);
        Grace { drain: self.clone(), id }
    }

    fn notify(&self) {
        if self.is_started() {
            self.changed.notify_one();
        }
    }

    /// Returns when the worker may exit. The result is the number of connections or requests that
    /// did not finish in time. A stop waits for earlier requests for `stop_timeout`.
    pub async fn finish(&self, busy: TaskTrackerToken, stop_timeout: Duration) -> usize {
        self.is_started.set(true);
        self.listeners.close();
        self.connections.close();
        if let Ending::Drain(limit) = self.closing.ending() {
            self.listeners.wait().await;
            let _ = timeout(limit, self.connections.wait()).await;
            return self.connections.len();
        }
        let [earlier, later] = &self.requests;
        let _ = timeout(stop_timeout, self.until_zero(earlier)).await;
        drop(busy);
        self.listeners.wait().await;
        let last_requests = async {
            loop {
                self.until_zero(later).await;
                let expiry = self.graces.borrow().values().next_back().copied();
                let Some(expiry) = expiry.filter(|expiry| *expiry > Instant::now()) else { return };
                let _ = timeout_at(expiry, self.changed.notified()).await;
            }
        };
        let _ = timeout(LAST_REQUESTS_TIMEOUT, last_requests).await;
        earlier.get() + later.get()
    }

    async fn until_zero(&self, count: &Cell<usize>) {
        while count.get() > 0 {
            self.changed.notified().await;
        }
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.drain.requests[usize::from(self.is_late)].update(|count| count - 1);
        self.drain.notify();
    }
}

impl Drop for Grace {
    fn drop(&mut self) {
        self.drain.graces.borrow_mut().remove(&self.id);
        self.drain.notify();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Stops a worker that has a request of `earlier_ms`, and gets one of `later_ms` at once.
    /// Returns when its listener closed, when it ended, and the number of unfinished requests.
    async fn stop(earlier_ms: u64, later_ms: u64, grace_age_ms: u64) -> (u128, u128, usize) {
        let (drain, ms) = (Drain::new(Closing::new(Handover::default())), Duration::from_millis);
        let _silent_client = drain.grace();
        sleep(ms(grace_age_ms)).await;
        let (start, closed_at) = (Instant::now(), Cell::new(0));
        let (busy, earlier, listener) =
            (drain.closing.busy_worker(), drain.request(), drain.listeners.token());
        drain.closing.shutdown.cancel();
        let listening = async {
            drain.closing.wait(None).await;
            closed_at.set(start.elapsed().as_millis());
            drop(listener);
            std::future::pending::<()>().await
        };
        let serve = async |request: Active, time_ms| {
            sleep(ms(time_ms)).await;
            drop(request);
        };
        let clients = async {
            tokio::join!(listening, serve(earlier, earlier_ms), serve(drain.request(), later_ms))
        };
        tokio::select! {
            biased;
            left = drain.finish(busy, ms(10_000)) => (closed_at.get(), start.elapsed().as_millis(), left),
            _ = clients => unreachable!("the listener never returns"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_listens_during_earlier_requests_and_then_waits_briefly() {
        const NEVER: u64 = 1_000_000;
        assert_eq!(stop(0, 0, NEVER).await, (100, 100, 0));
        assert_eq!(stop(3000, 0, NEVER).await, (3100, 3100, 0));
        assert_eq!(stop(NEVER, 0, NEVER).await, (10_100, 10_100, 1));
        assert_eq!(stop(0, 700, NEVER).await, (100, 700, 0));
        assert_eq!(stop(0, NEVER, NEVER).await, (100, 2100, 1));
        assert_eq!(stop(0, 0, 1500).await, (100, 500, 0));
    }
}
