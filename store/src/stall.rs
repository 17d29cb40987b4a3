//! Notices a disk write that does not complete.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

const LIMIT: Duration = Duration::from_secs(2);

/// Times the writes of one task.
#[derive(Default)]
pub struct StallDetector {
    /// Set while a write is in progress.
    deadline: Mutex<Option<Instant>>,
    stalled: Notify,
}

impl StallDetector {
    /// Starts no timer for a write that completes on its first poll.
    pub async fn observe<T>(&self, write: impl Future<Output = T>) -> T {
        let (deadline, mut write) = (Instant::now() + LIMIT, pin!(write));
        *self.deadline.lock() = Some(deadline);
        let result = match timeout_at(deadline, &mut write).await {
            Ok(result) => result,
            Err(_) => {
                tracing::warn!("a write to the store's disk has not completed in {LIMIT:?}");
                self.stalled.notify_one();
                write.await
            }
        };
        *self.deadline.lock() = None;
        result
    }

    /// Also true while the write blocks its thread.
    pub fn is_stalled(&self) -> bool {
        self.deadline.lock().is_some_and(|deadline| deadline <= Instant::now())
    }

    /// Returns when a write has stalled. For one waiter.
    pub async fn stalled(&self) {
        self.stalled.notified().await;
    }
}
