//! The connections of a component, divided so that no number of watches, lists or downloads can
//! delay a heartbeat or a status write.
//!
//! HTTP/2 limits the streams of a connection, and a call beyond the limit waits without an error.
//! So the pool never reaches the limit:
//!
//! - The first connection carries all short calls. Each [`Purpose`] has its own part of the streams.
//! - It also carries the first watches, so a small node has only this connection. Further watches
//!   open further connections, which close with their last watch.
//! - Each image download has its own connection, so it fills no buffer that other calls use.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use skiff_proto::Status;
use skiff_proto::resource::{LEASES, NODES};
use skiff_proto::status::{Cause, Details};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::api::Target;
use crate::dial::Dialer;
use crate::grpc::{self, Channel};

/// The reason of the cause in a `Status` that was made from a [`StreamTimeout`].
pub const STREAM_TIMEOUT_CAUSE: &str = "StreamTimeout";

/// With the limits of the purposes, this stays below the 1,000 streams that every release of the
/// server allows. Unread watches can fill only half of the connection's flow-control window.
const WATCHES_ON_FIRST_CONNECTION: usize = 128;
const WATCHES_PER_FURTHER_CONNECTION: usize = 500;
/// A new connection may make a watcher drop its watch and list again (`Api::history_id`). Its next
/// watch must find that connection still open, or this would repeat without end.
const MIN_CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
const STREAM_TIMEOUT: Duration = Duration::from_secs(30);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What a call is for. A call waits only for calls with the same purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// Reads or writes one Lease or Node.
    Heartbeat,
    /// Writes the status of another object.
    Status,
    /// Lists, or starts a watch or another stream.
    List,
    /// Downloads an image.
    Download,
    Other,
}

impl Purpose {
    const ALL: [Self; 5] = [Self::Heartbeat, Self::Status, Self::List, Self::Download, Self::Other];

    /// The purpose of a call about one object.
    pub(crate) fn of(target: &Target) -> Self {
        if target.resource == LEASES || target.resource == NODES {
            Self::Heartbeat
        } else if target.subresource == "status" {
            Self::Status
        } else {
            Self::Other
        }
    }

    /// The server runs 128 requests of a user in one priority level, and queues the others. Lists
    /// and downloads together stay below that, so a status write never queues behind them.
    fn max_calls(self) -> usize {
        match self {
            Self::Heartbeat => 64,
            Self::Status => 128,
            Self::List => 64,
            Self::Download => 16,
            Self::Other => 256,
        }
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Heartbeat => "requests for Leases and Nodes",
            Self::Status => "status writes",
            Self::List => "lists and starting watches",
            Self::Download => "image downloads",
            Self::Other => "ordinary requests",
        })
    }
}

/// A call was not sent, because earlier calls with the same purpose have not finished.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "timed out after {} s waiting for a stream to the API server: all {} streams for {purpose} are \
     in use. Check the load and the log of the server",
    STREAM_TIMEOUT.as_secs(),
    purpose.max_calls()
)]
#[non_exhaustive]
pub struct StreamTimeout {
    pub purpose: Purpose,
}

impl From<StreamTimeout> for Status {
    fn from(error: StreamTimeout) -> Self {
        let cause = Cause {
            reason: STREAM_TIMEOUT_CAUSE.to_owned(),
            message: error.purpose.to_string(),
            ..Cause::default()
        };
        let details = Details { causes: vec![cause], ..Details::default() };
        Status { details: Some(Box::new(details)), ..Status::unavailable(error.to_string()) }
    }
}

/// Makes the further connections of a [`Pool`].
pub trait Connector: Send + Sync + 'static {
    fn for_download(&self) -> Channel;

    /// `closed` is cancelled when the pool has stopped using the channel.
    fn for_watches(&self, closed: CancellationToken) -> Channel;
}

impl Connector for Arc<Dialer> {
    fn for_download(&self) -> Channel {
        grpc::channel(self.fork())
    }

    fn for_watches(&self, _closed: CancellationToken) -> Channel {
        grpc::channel(self.fork())
    }
}

pub(crate) struct Pool {
    connector: Box<dyn Connector>,
    first: Arc<Connection>,
    further: Mutex<Vec<Weak<Connection>>>,
    /// In the order of `Purpose`.
    calls: [Arc<Semaphore>; Purpose::ALL.len()],
    warned_at: Mutex<Option<Instant>>,
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").finish_non_exhaustive()
    }
}

struct Connection {
    channel: Channel,
    watches: Arc<Semaphore>,
    _closed: Option<DropGuard>,
}

/// The place of one watch, or of another long stream, on a connection.
pub(crate) struct WatchSlot {
    connection: Arc<Connection>,
    _permit: OwnedSemaphorePermit,
}

impl WatchSlot {
    fn on(connection: Arc<Connection>) -> Option<Self> {
        let permit = connection.watches.clone().try_acquire_owned().ok()?;
        Some(Self { connection, _permit: permit })
    }

    pub fn channel(&self) -> &Channel {
        &self.connection.channel
    }
}

impl Pool {
    pub fn new(first: Channel, connector: Box<dyn Connector>) -> Self {
        let watches = Arc::new(Semaphore::new(WATCHES_ON_FIRST_CONNECTION));
        Self {
            connector,
            first: Arc::new(Connection { channel: first, watches, _closed: None }),
            further: Mutex::default(),
            calls: Purpose::ALL.map(|purpose| Arc::new(Semaphore::new(purpose.max_calls()))),
            warned_at: Mutex::default(),
        }
    }

    /// Waits until a call may start. The caller holds the permit until the call ends.
    pub async fn admit(&self, purpose: Purpose) -> Result<OwnedSemaphorePermit, StreamTimeout> {
        let permit = self.calls[purpose as usize].clone().acquire_owned();
        if let Ok(Ok(permit)) = tokio::time::timeout(STREAM_TIMEOUT, permit).await {
            return Ok(permit);
        }
        let error = StreamTimeout { purpose };
        // Callers retry an unavailable server without logging.
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!("{error}");
        }
        Err(error)
    }

    /// Never waits: it adds a connection if all are full.
    pub fn watch_slot(&self) -> WatchSlot {
        if let Some(slot) = WatchSlot::on(self.first.clone()) {
            return slot;
        }
        let mut further = self.further.lock();
        further.retain(|connection| connection.strong_count() > 0);
        loop {
            if let Some(slot) = further.iter().filter_map(Weak::upgrade).find_map(WatchSlot::on) {
                return slot;
            }
            let connection = self.open_for_watches();
            further.push(Arc::downgrade(&connection));
            if let Some(slot) = WatchSlot::on(connection) {
                return slot;
            }
        }
    }

    fn open_for_watches(&self) -> Arc<Connection> {
        let closed = CancellationToken::new();
        let connection = Arc::new(Connection {
            channel: self.connector.for_watches(closed.clone()),
            watches: Arc::new(Semaphore::new(WATCHES_PER_FURTHER_CONNECTION)),
            _closed: Some(closed.drop_guard()),
        });
        let held = connection.clone();
        skiff_kit::spawn(async move {
            tokio::time::sleep(MIN_CONNECTION_LIFETIME).await;
            drop(held);
        });
        connection
    }

    pub fn download_channel(&self) -> Channel {
        self.connector.for_download()
    }
}

#[cfg(test)]
mod tests {
    use skiff_proto::resource::PODS;

    use super::*;

    /// Records the connections for watches. No channel ever connects.
    #[derive(Clone, Default)]
    struct Recorder(Arc<Mutex<Vec<CancellationToken>>>);

    fn unconnected() -> Channel {
        grpc::channel_over(std::future::pending)
    }

    impl Connector for Recorder {
        fn for_download(&self) -> Channel {
            unconnected()
        }

        fn for_watches(&self, closed: CancellationToken) -> Channel {
            self.0.lock().push(closed);
            unconnected()
        }
    }

    impl Recorder {
        fn are_open(&self) -> Vec<bool> {
            self.0.lock().iter().map(|closed| !closed.is_cancelled()).collect()
        }
    }

    #[test]
    fn the_first_connection_stays_within_the_limits_of_every_server() {
        let calls: usize = Purpose::ALL.iter().map(|purpose| purpose.max_calls()).sum();
        assert!(calls + WATCHES_ON_FIRST_CONNECTION < 1000);
        assert!(Purpose::List.max_calls() + Purpose::Download.max_calls() < 128);
        let unread_streams = WATCHES_ON_FIRST_CONNECTION + Purpose::List.max_calls();
        let window_streams = grpc::CONNECTION_WINDOW_BYTES / grpc::STREAM_WINDOW_BYTES;
        assert!(unread_streams < window_streams as usize);
    }

    #[tokio::test(start_paused = true)]
    async fn further_connections_exist_only_while_watches_need_them() {
        let recorder = Recorder::default();
        let pool = Pool::new(unconnected(), Box::new(recorder.clone()));
        let take = |count| (0..count).map(|_| pool.watch_slot()).collect::<Vec<_>>();
        let _first = take(WATCHES_ON_FIRST_CONNECTION);
        assert!(recorder.are_open().is_empty());

        // A watcher that lists again finds the connection that it has caused.
        drop(take(1));
        let second = take(WATCHES_PER_FURTHER_CONNECTION);
        assert_eq!(recorder.are_open(), [true]);

        let third = take(1);
        tokio::time::sleep(2 * MIN_CONNECTION_LIFETIME).await;
        assert_eq!(recorder.are_open(), [true, true]);
        drop(second);
        assert_eq!(recorder.are_open(), [false, true]);
        drop(third);
        assert_eq!(recorder.are_open(), [false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_only_for_its_own_purpose_and_its_error_names_that() {
        let pool = Pool::new(unconnected(), Box::new(Recorder::default()));
        let mut running = Vec::new();
        for purpose in [Purpose::List, Purpose::Download, Purpose::Other] {
            for _ in 0..purpose.max_calls() {
                running.push(pool.admit(purpose).await.expect("a free stream"));
            }
        }
        let status = Status::from(pool.admit(Purpose::List).await.expect_err("all are in use"));
        assert!(status.is_unavailable());
        assert!(status.message.contains("all 64 streams for lists"), "{status}");
        assert_eq!(status.details.expect("details").causes[0].reason, STREAM_TIMEOUT_CAUSE);

        let pod = Target::one(&PODS, "shop", "web");
        assert_eq!(Purpose::of(&pod), Purpose::Other);
        let lease = Target::one(&LEASES, "kube-node-lease", "n1");
        let node = Target::one(&NODES, "", "n1");
        for target in [lease, node, pod.subresource("status")] {
            running.push(pool.admit(Purpose::of(&target)).await.expect("a free stream"));
        }
    }
}
