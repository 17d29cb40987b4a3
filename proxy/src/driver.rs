//! Keeps the kernel's rules as the API says they should be.
//!
//! The first change is written at once; those that come soon after are written together, a little later. Nothing
//! is written before both caches have seen everything: a half-known table would refuse services that work.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::event::Recorder;
use skiff_client::{Api, Cache};
use skiff_kit::cidr::Cidr;
use skiff_kit::clock::sleep_until_or_forever;
use skiff_kit::{memory, panics};
use skiff_proto::model::{EndpointSlice, Node, Service};
use skiff_proto::{FieldSelector, resource};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::backend::{self, RelayPolicy};
use crate::config::Config;
use crate::error::ProxyError;
use crate::kernel::sysctl;
use crate::listeners::Listeners;
use crate::model::counters::Counters;
use crate::model::mode::Mode;
use crate::model::tracker::Tracker;
use crate::model::{NodeInfo, ServiceInfo, SliceInfo};
use crate::pace::{Job, Pace, SETTLE, Watchdog};
use crate::policy::Gate;
use crate::service::health_check::HealthCheckServer;
use crate::service::node_health::NodeHealth;
use crate::service::problem::Reporter;
use crate::service::writer::{Teller, Writer};

/// Who the proxy is in Events; upstream's name, which people look for.
const COMPONENT: &str = "kube-proxy";
/// How long the first write waits for the ServiceCIDRs, which an older server does not let nodes list.
const SERVICE_CIDRS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the proxy until `shutdown`, calling `ready` once the first transaction is in. The rules stay when it ends:
/// traffic continues while the process restarts. Once the process retires, only the relay and the health checks keep
/// running, with the endpoints that they last had. The health checks fail soon after.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    policies: Option<Gate>,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), ProxyError>> {
    Box::pin(async move {
        let retired = config.handover.retired();
        let listeners =
            Listeners { handover: config.handover.clone(), shutdown, ..Listeners::default() };
        tokio::select! {
            biased;
            () = listeners.shutdown.cancelled() => {}
            () = retired.cancelled() => config.status.stop_updates(),
            ended = keep_rules(api, &config, policies, &listeners, ready) => return ended,
        }
        listeners.drain().await;
        Ok(())
    })
}

/// Runs until it is dropped. A write that has begun is completed.
async fn keep_rules(
    api: Arc<dyn Api>,
    config: &Config,
    policies: Option<Gate>,
    listeners: &Listeners,
    ready: Box<dyn FnOnce() + Send>,
) -> Result<(), ProxyError> {
    let caches = CancellationToken::new();
    let _stop_caches = caches.clone().drop_guard();
    let settings = config.settings()?;
    tracing::info!(node = config.node_name, address = %config.node_ip, mode = %config.mode, "starting the service proxy");
    let sysctls = sysctl::wanted(&settings, config.mode, config.conntrack_max_per_core);
    let families: Vec<_> = settings.iter().map(|of_family| of_family.family).collect();
    // A mode may ask programs what they know; meanwhile the caches fill.
    let (mode, scheduler) = (config.mode, config.ipvs_scheduler);
    let relay_policy = policies.clone().map(|gate| Arc::new(gate) as Arc<dyn RelayPolicy>);
    let (bridged, relay_listeners) = (families.clone(), listeners.clone());
    let opening = spawn_blocking(move || {
        sysctl::show_bridged(&bridged);
        backend::open(mode, scheduler, settings, relay_policy, relay_listeners)
    });
    let changes = Arc::new(Pending::default());
    let recorder = Recorder::new(api.clone(), COMPONENT, &config.node_name);
    let service_cidrs = follow_service_cidrs(api.clone(), changes.clone(), &caches);
    let other_nodes = matches!(mode, Mode::Ipvs | Mode::Userspace)
        .then(|| follow_other_nodes(api.clone(), config, changes.clone(), &caches));
    let services = match follow(api, config, policies, &changes, &caches).await {
        Some(services) => services,
        None => return Ok(()),
    };
    if let Some(nodes) = &other_nodes {
        nodes.synced().await;
    }
    let mut reporter = Reporter::new(config);
    let backend = reporter.wait_for(opening).await??;
    sysctl::try_all(&sysctls);
    let _ = timeout(SERVICE_CIDRS_TIMEOUT, service_cidrs.synced()).await;
    let mut watchdog = Watchdog::open(backend.is_announced().then_some(backend::concerns))?;
    let mut health_checks = HealthCheckServer::new(
        listeners.clone(),
        config.status.clone(),
        recorder.clone(),
        services.clone(),
    );
    let _node_ports = health_checks.serve_node(config, backend.mode(), &changes.health);
    let teller = Teller::new(recorder, services);
    let mut writer =
        Some(Writer::new(config, backend, families, teller, service_cidrs, other_nodes));
    let mut pace = Pace::default();
    let mut ready = Some(ready);
    pace.due = Some(Instant::now());
    loop {
        let mut is_notified = false;
        let job = tokio::select! {
            biased;
            () = watchdog.disturbed() => {
                sleep(SETTLE).await;
                watchdog.catch_up();
                is_notified = true;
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
                writer = Some(reporter.wait_for(count(at_work, &config.counters)).await?);
                reporter.publish();
                continue;
            }
        };
        let Some(mut at_work) = writer.take() else { return Ok(()) };
        let (changes, health) = (changes.clone(), &changes.health);
        let began = Instant::now();
        let working = listeners.tasks.spawn_blocking(move || {
            let done = panics::catch(|| match job {
                Job::Verify => at_work.verify(is_notified),
                Job::Write => at_work.write(changes.tracker.lock().take()),
            });
            let done = done.unwrap_or_else(|panicked| {
                panicked.tell("proxy", "the rules");
                at_work.start_over();
                Err(ProxyError::Panicked(panicked))
            });
            (done, at_work)
        });
        let (done, back) = reporter.wait_for(working).await?;
        reporter.record(job, &done);
        pace.verify_within(job, back.look_again());
        if job == Job::Write {
            health_checks.follow(back.health_checks(), done.is_ok());
            if done.is_ok() {
                health.record_sync(began.elapsed());
                config.status.served.send_replace(back.served_addresses());
            }
        }
        writer = Some(back);
        pace.after(job, &done, began.elapsed());
        if job == Job::Write
            && done.is_ok()
            && let Some(ready) = ready.take()
        {
            // The first rules have loaded the conntrack module.
            sysctl::try_all(&sysctls);
            ready();
            // All objects were listed, and all rules written.
            memory::give_back();
        }
    }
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
    crate::announcer::remove_table();
    let removed = backend::clean_up_but(None)?;
    if removed {
        sysctl::restore();
    }
    Ok(removed)
}

/// What the caches' handlers leave for the writer.
#[derive(Default)]
struct Pending {
    tracker: Mutex<Tracker>,
    wake: Notify,
    health: Arc<NodeHealth>,
}

impl Pending {
    fn wake_if(&self, changed: bool) {
        if changed {
            self.wake.notify_one();
        }
    }
}

fn follow_service_cidrs(
    api: Arc<dyn Api>,
    changes: Arc<Pending>,
    shutdown: &CancellationToken,
) -> Arc<Cache<Vec<Cidr>>> {
    Cache::projected(api, &resource::SERVICE_CIDRS, |object| {
        let object: Value = object.parse()?;
        let cidrs = object["spec"]["cidrs"].as_array().into_iter().flatten();
        Ok(cidrs.filter_map(|cidr| cidr.as_str()?.parse().ok()).collect::<Vec<Cidr>>())
    })
    .optional()
    .without_objects()
    .on_change(move |_| changes.wake.notify_one())
    .start(shutdown)
}

/// The IP addresses of each node but this one.
fn follow_other_nodes(
    api: Arc<dyn Api>,
    config: &Config,
    changes: Arc<Pending>,
    shutdown: &CancellationToken,
) -> Arc<Cache<Vec<IpAddr>>> {
    let own_name = config.node_name.clone();
    Cache::projected(api, &resource::NODES, move |object| {
        let node: Node = object.parse()?;
        let addresses = node.status.addresses.iter().filter(|_| node.metadata.name != own_name);
        Ok(addresses.filter_map(|entry| entry.address.parse().ok()).collect::<Vec<IpAddr>>())
    })
    .without_objects()
    .on_change(move |change| {
        let [old, new] = [change.old, change.new].map(|entry| entry.map(|entry| &entry.value));
        changes.wake_if(old != new);
    })
    .start(shutdown)
}

/// Starts the caches and waits until they have seen everything; none when shut down before.
async fn follow(
    api: Arc<dyn Api>,
    config: &Config,
    policies: Option<Gate>,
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
            noted.health.is_draining.store(new.is_draining, Ordering::Relaxed);
            noted.tracker.lock().node(new);
            noted.wake_if(true);
        }
    })
    .start(shutdown);
    let noted = changes.clone();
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
