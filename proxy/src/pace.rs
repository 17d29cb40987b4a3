//! When Service and NetworkPolicy rules are written and verified.

use std::future::pending;
use std::time::Duration;

use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use tokio::time::{Instant, sleep_until};

use crate::error::ProxyError;
use crate::kernel::monitor::{Announcement, Monitor};

/// The least time between two transactions.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// After a transaction that took long, the next one waits this many times as long: with very many services the proxy
/// takes at most a quarter of a core, however fast endpoints change.
const REST_FACTOR: u32 = 3;
/// But never longer than kube-proxy's own default.
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// A flush is announced rule by rule: this long after the first announcement it is looked at once.
pub const SETTLE: Duration = Duration::from_millis(100);
/// How often the rules are looked at when the kernel's announcements cannot be read.
const SLOW_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_LAST: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    Write,
    Verify,
}

/// When to write next.
pub struct Pace {
    pub due: Option<Instant>,
    /// When to verify without an announcement.
    pub look_again: Option<Instant>,
    not_before: Option<Instant>,
    backoff: Backoff,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            due: None,
            look_again: None,
            not_before: None,
            backoff: Backoff::new(RETRY_FIRST, RETRY_LAST),
        }
    }
}

impl Pace {
    pub fn change(&mut self) {
        let now = Instant::now();
        self.due = Some(self.not_before.map_or(now, |not_before| not_before.max(now)));
    }

    /// A write never puts off the next verification: under steady changes it would never come.
    pub fn verify_within(&mut self, job: Job, interval: Option<Duration>) {
        let planned = self.look_again.filter(|_| job == Job::Write);
        let latest = interval.map(|interval| Instant::now() + interval);
        self.look_again = latest.map(|latest| planned.map_or(latest, |at| at.min(latest)));
    }

    pub fn after(&mut self, job: Job, done: &Result<bool, ProxyError>, took: Duration) {
        let now = Instant::now();
        match (job, done) {
            (_, Err(error)) => {
                let delay = self.backoff.next();
                tracing::warn!(%error, retry_in = ?delay, "failed to write the Service rules");
                self.due = Some(now + delay);
            }
            (Job::Write, Ok(_)) => {
                self.backoff.reset();
                self.due = None;
                self.not_before =
                    Some(now + (took * REST_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL));
            }
            (Job::Verify, Ok(true)) => {}
            (Job::Verify, Ok(false)) => self.due = Some(now),
        }
    }
}

/// Wakes when somebody else may have changed our rules.
pub enum Watchdog {
    Announced(Monitor, fn(&Announcement) -> bool),
    /// Announcements cannot be read: wakes at this time, whatever is written meanwhile.
    Slow(Instant),
    /// What is written nobody else can change, or the backend looks by itself.
    Silent,
}

impl Watchdog {
    pub fn open(concerns: Option<fn(&Announcement) -> bool>) -> Result<Watchdog, ProxyError> {
        let Some(concerns) = concerns else { return Ok(Watchdog::Silent) };
        let failed =
            |source| ProxyError::Kernel { operation: "subscribe to nftables changes", source };
        let monitor = Monitor::open(concerns).map_err(failed)?;
        Ok(Watchdog::Announced(monitor, concerns))
    }

    fn slow() -> Watchdog {
        Watchdog::Slow(Instant::now() + SLOW_CHECK_INTERVAL)
    }

    /// What is looked at next tells of everything that was announced before.
    pub fn catch_up(&mut self) {
        if let Watchdog::Announced(monitor, _) = self {
            monitor.catch_up();
        }
    }

    pub async fn disturbed(&mut self) {
        match self {
            Watchdog::Announced(monitor, concerns) => {
                let concerns = *concerns;
                match panics::caught(monitor.disturbed()).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        tracing::warn!(%error, "cannot watch nftables for changes, checking periodically instead");
                        *self = Watchdog::slow();
                    }
                    // What was announced meanwhile is not known: subscribed anew, and looked at once.
                    Err(panicked) => {
                        panicked.tell("proxy", "nftables changes");
                        *self = Watchdog::open(Some(concerns)).unwrap_or_else(|_| Watchdog::slow());
                    }
                }
            }
            Watchdog::Slow(due) => {
                sleep_until(*due).await;
                *self = Watchdog::slow();
            }
            Watchdog::Silent => pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_change_is_due_at_once_and_the_next_ones_wait() {
        let mut pace = Pace::default();
        pace.change();
        assert!(pace.due.is_some_and(|due| due <= Instant::now()));
        pace.after(Job::Write, &Ok(true), Duration::from_millis(1));
        assert_eq!(pace.due, None);
        let rested = pace.not_before;
        pace.change();
        assert_eq!(pace.due, rested);
    }

    #[test]
    fn steady_changes_do_not_put_off_verification() {
        let (mut pace, minutes) = (Pace::default(), |n: u64| Some(Duration::from_secs(60 * n)));
        pace.verify_within(Job::Write, minutes(10));
        let planned = pace.look_again;
        pace.verify_within(Job::Write, minutes(20));
        assert_eq!(pace.look_again, planned);
        pace.verify_within(Job::Write, minutes(1));
        assert!(pace.look_again < planned, "an endpoint that drains brings it forward");
        pace.verify_within(Job::Verify, minutes(20));
        assert!(pace.look_again > planned);
        pace.verify_within(Job::Write, None);
        assert_eq!(pace.look_again, None);
    }

    #[test]
    fn long_transactions_rest_longer_but_not_for_ever() {
        let mut pace = Pace::default();
        let mut rest = |took| {
            let before = Instant::now();
            pace.after(Job::Write, &Ok(true), took);
            pace.not_before.unwrap().duration_since(before)
        };
        assert!(rest(Duration::from_millis(200)) >= Duration::from_millis(600));
        assert!(rest(Duration::from_secs(60)) < Duration::from_secs(2));
    }

    #[test]
    fn what_failed_and_what_was_disturbed_is_written_again() {
        let mut pace = Pace::default();
        let failed = ProxyError::Refused { program: "iptables-restore", detail: "x".into() };
        pace.after(Job::Write, &Err(failed), Duration::ZERO);
        assert!(pace.due.is_some_and(|due| due > Instant::now()));
        pace.due = None;
        pace.after(Job::Verify, &Ok(true), Duration::ZERO);
        assert_eq!(pace.due, None);
        pace.after(Job::Verify, &Ok(false), Duration::ZERO);
        assert!(pace.due.is_some());
    }
}
