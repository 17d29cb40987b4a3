//! What the requests of one command to a bucket share: a connection, and how long they keep trying.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use skiff_kit::backoff::Backoff;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::report::Line;

/// For a server that has responded. The time starts again with each request.
const OUTAGE_BUDGET: Duration = Duration::from_secs(300);
/// For any other, so that a wrong endpoint is reported at once.
const FIRST_CONTACT_BUDGET: Duration = Duration::from_secs(5);
const MIN_SILENCE: Duration = Duration::from_secs(60);
const FIRST_RETRY: Duration = Duration::from_millis(250);
const LAST_RETRY: Duration = Duration::from_secs(10);
/// For each request that cleans up after an interrupt, or after another has given up.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Clones share it.
#[derive(Clone, Default)]
pub struct Session {
    pub(super) connection: Arc<OnceLock<Arc<super::bucket::Connection>>>,
    pub(super) retries: Arc<Retries>,
}

impl PartialEq for Session {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Session {}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Session")
    }
}

/// The interrupt of a command, and the function that prints its warnings.
type Observer = (CancellationToken, fn(&str));

#[derive(Debug, Default)]
pub struct Retries {
    has_responded: AtomicBool,
    has_given_up: watch::Sender<bool>,
    is_reported: AtomicBool,
    pub observer: OnceLock<Observer>,
}

/// The failures of one request.
pub struct Attempts {
    first_failure: Option<Instant>,
    backoff: Backoff,
}

impl Default for Attempts {
    fn default() -> Self {
        Self { first_failure: None, backoff: Backoff::new(FIRST_RETRY, LAST_RETRY) }
    }
}

impl Retries {
    pub const MAX_WAIT: Duration = OUTAGE_BUDGET.saturating_add(LAST_RETRY);

    pub fn responded(&self) {
        self.has_responded.store(true, Ordering::Relaxed);
        self.has_given_up.send_replace(false);
        self.is_reported.store(false, Ordering::Relaxed);
    }

    /// How long to wait for the server, given the time limit of a request. A connection that is silent although
    /// it has nothing to upload is replaced sooner.
    pub fn timeout(&self, limit: Duration, is_upload: bool) -> Duration {
        match *self.has_given_up.borrow() {
            true => limit.min(CLEANUP_TIMEOUT),
            false if is_upload => limit,
            false => limit.min(MIN_SILENCE.max(limit / 5)),
        }
    }

    pub fn warn(&self, warning: &str) {
        match self.observer.get() {
            Some((_, report)) => report(&Line::Warning(warning).to_string()),
            None => tracing::warn!("{warning}"),
        }
    }

    fn interrupt(&self) -> CancellationToken {
        self.observer.get().map(|(interrupt, _)| interrupt.clone()).unwrap_or_default()
    }

    /// Ends when a request should stop waiting, because the command was interrupted or another request has given up.
    pub async fn abandoned(&self) {
        let (interrupt, mut has_given_up) = (self.interrupt(), self.has_given_up.subscribe());
        loop {
            let gives_up =
                async { drop(has_given_up.wait_for(|has_given_up| *has_given_up).await) };
            interrupt.run_until_cancelled(gives_up).await;
            tokio::time::sleep(CLEANUP_TIMEOUT + Duration::from_secs(1)).await;
            if interrupt.is_cancelled() || *self.has_given_up.borrow() {
                return;
            }
        }
    }

    /// Waits before the next attempt. False if there is to be none.
    pub async fn wait(&self, attempts: &mut Attempts, problem: &str) -> bool {
        let is_outage = self.has_responded.load(Ordering::Relaxed);
        let budget = if is_outage { OUTAGE_BUDGET } else { FIRST_CONTACT_BUDGET };
        let is_over = attempts.first_failure.get_or_insert_with(Instant::now).elapsed() >= budget;
        if is_over || *self.has_given_up.borrow() {
            self.has_given_up.send_replace(true);
            return false;
        }
        if is_outage && !self.is_reported.swap(true, Ordering::Relaxed) {
            self.warn(&format!("a request to the S3 server failed, and is retried: {problem}"));
        }
        let pause = tokio::time::sleep(attempts.backoff.next());
        self.interrupt().run_until_cancelled(pause).await.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_that_gives_up_ends_the_others() {
        let (retries, hour) = (Retries::default(), Duration::from_secs(3600));
        let is_abandoned = async || tokio::time::timeout(hour, retries.abandoned()).await.is_ok();
        assert!(!is_abandoned().await);
        let first_failure = Instant::now().checked_sub(FIRST_CONTACT_BUDGET);
        assert!(
            !retries.wait(&mut Attempts { first_failure, ..Attempts::default() }, "down").await
        );
        assert!(is_abandoned().await);
        retries.responded();
        assert!(!is_abandoned().await);
    }
}
