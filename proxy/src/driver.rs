//! Keeps the kernel's rules as the API says they should be.
//!
//! The first change is written at once; those that come soon after are written together, [`MIN_INTERVAL`] later. Nothing
//! is written before both caches have seen everything: a half-known table would refuse services that work.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use skiff_client::event::Recorder;
use skiff_client::{Api, Cache};
use skiff_kit::backoff::Backoff;
use skiff_kit::clock::sleep_until_or_forever;
use skiff_kit::{memory, panics};
use skiff_proto::model::{EndpointSlice, Node, Service};
use skiff_proto::{FieldSelector, resource};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::backend;
use crate::config::Config;
use crate::counters::Counters;
use crate::error::ProxyError;
use crate::health_check::HealthCheckServer;
use crate::host;
use crate::model::{NodeInfo, ServiceInfo, SliceInfo};
use crate::monitor::{Announcement, Monitor};
use crate::tracker::Tracker;
use crate::writer::{Teller, Writer};

/// The least time between two transactions.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// After a transaction that took long, the next one waits this many times as long: with very many services the proxy
/// takes at most a quarter of a core, however fast endpoints change.
const REST_FACTOR: u32 = 3;
/// But never longer than kube-proxy's own default.
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// A flush is announced rule by rule: this long after the first announcement it is looked at once.
pub const SETTLE: Duration = Duration::from_millis(100);
/// Who the proxy is in Events; upstream's name, which people look for.
const COMPONENT: &str = "kube-proxy";
/// How often the rules are looked at when the kernel's announcements cannot be read.
const SLOW_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_LAST: Duration = Duration::from_secs(30);

/// Runs the proxy until `shutdown`, calling `ready` once the first transaction is in. The rules stay when it ends:
/// traffic goes on while the process restarts.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), ProxyError>> {
    Box::pin(async move {
        let settings = config.settings()?;
        tracing::info!(node = config.node_name, address = %config.node_ip, mode = %config.mode, "starting the service proxy");
        let families = settings.iter().map(|of_family| of_family.family).collect();
        // A mode may ask programs what they know; meanwhile the caches fill.
        let (mode, scheduler) = (config.mode, config.ipvs_scheduler);
        let policies = config.policies.clone();
        let opening = spawn_blocking(move || {
            host::prepare(&settings, mode);
            backend::open(mode, scheduler, settings, policies)
        });
        let changes = Arc::new(Pending::default());
        let recorder = Recorder::new(api.clone(), COMPONENT, &config.node_name);
        let services = match follow(api, &config, &changes, &shutdown).await {
            Some(services) => services,
            None => return Ok(()),
        };
        let backend = opening.await??;
        let mut watchdog = Watchdog::open(backend.concerns())?;
        let mut health_checks = HealthCheckServer::new(recorder.clone(), services.clone());
        let teller = Teller::new(recorder, services);
        let mut writer = Some(Writer::new(&config, backend, families, teller));
        let mut pace = Pace::default();
        let mut ready = Some(ready);
        pace.due = Some(Instant::now());
        loop {
            let job = tokio::select! {
                biased;
                () = shutdown.cancelled() => return Ok(()),
                () = watchdog.disturbed() => {
                    sleep(SETTLE).await;
                    watchdog.catch_up();
                    Job::Verify
                }
                () = sleep_until_or_forever(pace.look_again) => Job::Verify,
                () = sleep_until_or_forever(pace.due) => Job::Write,
                () = changes.wake.notified(), if pace.due.is_none() => {
                    pace.change();
                    continue;
                }
                () = config.counters.asked() => {
                    let Some(at_work) = writer.take() else { return Ok(()) };
                    writer = Some(count(at_work, &config.counters).await?);
                    continue;
                }
            };
            let Some(mut at_work) = writer.take() else { return Ok(()) };
            let changes = changes.clone();
            let began = Instant::now();
            let (done, back) = spawn_blocking(move || {
                let done = panics::catch(|| match job {
                    Job::Verify => at_work.verify(),
                    Job::Write => at_work.write(changes.tracker.lock().take()),
                });
                let done = done.unwrap_or_else(|panicked| {
                    panicked.tell("proxy", "the rules");
                    at_work.start_over();
                    Err(ProxyError::Panicked(panicked))
                });
                (done, at_work)
            })
            .await?;
            pace.verify_within(job, back.look_again());
            if job == Job::Write {
                health_checks.follow(back.health_checks(), done.is_ok());
            }
            writer = Some(back);
            pace.after(job, &done, began.elapsed());
            if job == Job::Write
                && done.is_ok()
                && let Some(ready) = ready.take()
            {
                host::keep_half_closed_connections();
                ready();
                // All objects were listed, and all rules written.
                memory::give_back();
            }
        }
    })
}

/// Answers those who ask for the counters.
async fn count(mut writer: Writer, counters: &Counters) -> Result<Writer, ProxyError> {
    let (counted, writer) = spawn_blocking(move || {
        let counted = panics::catch(|| writer.count());
        (counted.unwrap_or_else(|panicked| Err(ProxyError::Panicked(panicked))), writer)
    })
    .await?;
    counters.answer(&counted.map(Arc::new).map_err(|error| error.to_string()));
    Ok(writer)
}

/// Removes everything of ours, of every mode, from the calling thread's network namespace. Says whether there was any.
pub fn cleanup() -> Result<bool, ProxyError> {
    let removed = backend::clean_up_but(None)?;
    if removed {
        host::restore();
    }
    Ok(removed)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    Write,
    Verify,
}

/// What the caches' handlers leave for the writer.
#[derive(Default)]
struct Pending {
    tracker: Mutex<Tracker>,
    wake: Notify,
}

impl Pending {
    fn wake_if(&self, changed: bool) {
        if changed {
            self.wake.notify_one();
        }
    }
}

/// Starts the caches and waits until they have seen everything; none when shut down before.
async fn follow(
    api: Arc<dyn Api>,
    config: &Config,
    changes: &Arc<Pending>,
    shutdown: &CancellationToken,
) -> Option<Arc<Cache<ServiceInfo>>> {
    let (noted, own_name) = (changes.clone(), config.node_name.clone());
    let node = Cache::projected(api.clone(), &resource::NODES, |object| {
        Ok(NodeInfo::read(&object.parse::<Node>()?))
    })
    .fields(FieldSelector::equal("metadata.name", &config.node_name))
    .on_change(move |change| {
        let [old, new] = [change.old, change.new]
            .map(|entry| entry.map(|entry| (*entry.value).clone()).unwrap_or_default());
        if old != new {
            noted.tracker.lock().node(new);
            noted.wake_if(true);
        }
    })
    .start(shutdown);
    let (noted, policies) = (changes.clone(), config.policies.clone());
    let services = Cache::projected(api.clone(), &resource::SERVICES, |object| {
        Ok(ServiceInfo::read(&object.parse::<Service>()?))
    })
    .without_objects()
    .on_change(move |change| {
        let (old, new) = (change.old.map(|e| e.value.clone()), change.new.map(|e| e.value.clone()));
        let [had, has] =
            [&old, &new].map(|info| info.as_ref().map_or(&[][..], |i| &i.gateway_ports));
        if let Some(policies) = policies.as_ref().filter(|_| had != has) {
            policies.set_gateway_ports(change.key, has);
        }
        let changed = noted.tracker.lock().service(change.key, old, new);
        noted.wake_if(changed);
    })
    .start(shutdown);
    let noted = changes.clone();
    let slices = Cache::projected(api, &resource::ENDPOINT_SLICES, move |object| {
        let info = SliceInfo::read(&object.parse::<EndpointSlice>()?, &own_name);
        if !info.special.is_empty() {
            let (slice, addresses) = (object.key(), &info.special);
            tracing::warn!(%slice, ?addresses, "ignoring endpoints with loopback, link-local, multicast or unspecified addresses");
        }
        Ok(info)
    })
    .without_objects()
    .on_change(move |change| {
        let (old, new) = (change.old.map(|e| e.value.clone()), change.new.map(|e| e.value.clone()));
        let changed = noted.tracker.lock().slice(change.key, old, new);
        noted.wake_if(changed);
    })
    .start(shutdown);
    tokio::select! {
        () = shutdown.cancelled() => None,
        () = async { tokio::join!(node.synced(), services.synced(), slices.synced()); } => {
            Some(services)
        }
    }
}

/// When to write next.
pub struct Pace {
    pub due: Option<Instant>,
    /// When to verify without an announcement.
    look_again: Option<Instant>,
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
    fn verify_within(&mut self, job: Job, interval: Option<Duration>) {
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
