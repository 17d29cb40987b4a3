//! Connects the pure scheduler with the API: watches feed it, its decisions are carried out.
//! A panic over one pod is told by an event and backed off, and the others are placed.
//!
//! ```text
//!   caches ──lock──▶ Scheduler ──decide──▶ execute (many at a time) ──bound / failed──▶ Scheduler
//!      └──── wake ────▶ loop
//! ```

mod device_watches;
mod devices;
mod execute;
mod metrics;
mod volumes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use skiff_client::event::Recorder;
use skiff_client::{Api, Cache};
use skiff_kit::panics;
use skiff_proto::model::{
    CsiDriver, CsiNode, CsiStorageCapacity, PersistentVolume, PersistentVolumeClaim,
    PodDisruptionBudget, Service, StorageClass,
};
use skiff_proto::{Labels, Model, Object, ObjectKey, Resource, Selector, resource};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use self::metrics::Metrics;
use crate::budgets::Budget;
use crate::config::Config;
use crate::devices::Watched;
use crate::listening::Server;
use crate::nodes::NodeInfo;
use crate::plugins;
use crate::pod::PodInfo;
use crate::queue::Moment;
use crate::scheduler::Scheduler;
use crate::storage::Storage;

/// Bindings under way at shutdown get this long to end.
const DRAIN: Duration = Duration::from_secs(5);

/// After a panic outside of any pod's attempt, so that it does not repeat without end.
const PANIC_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum SchedulerError {
    #[error("scheduler configuration: {}", .0.join("; "))]
    Config(Vec<String>),
}

/// The scheduler, shared between the watches and the loop. Held for one decision or one
/// change at a time, both far below the time of a request.
struct Shared {
    scheduler: Mutex<Scheduler>,
    changed: Notify,
    /// Wakes the bindings that wait for volumes or devices: a claim changed, or a pod is gone.
    storage: watch::Sender<()>,
    /// Held while a pod is added to a resource claim that is allocated already.
    reserving: tokio::sync::Mutex<()>,
    needs_watched: watch::Sender<Watched>,
    begin: Instant,
    metrics: Metrics,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Scheduler> {
        self.scheduler.lock()
    }

    fn now(&self) -> Moment {
        self.begin.elapsed()
    }

    /// Applies a change and lets the loop look at it.
    fn change(&self, apply: impl FnOnce(&mut Scheduler, Moment)) {
        apply(&mut self.lock(), self.now());
        self.changed.notify_one();
    }
}

/// Runs until `shutdown`; `ready` is called once the first lists are in.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), SchedulerError>> {
    Box::pin(async move {
        config.validate().map_err(SchedulerError::Config)?;
        let scheduler =
            Scheduler::new(&config.scheduler_name, plugins::default_profile(), config.seed);
        let shared = Arc::new(Shared {
            scheduler: Mutex::new(scheduler),
            changed: Notify::new(),
            storage: watch::Sender::new(()),
            reserving: tokio::sync::Mutex::default(),
            needs_watched: watch::Sender::default(),
            begin: Instant::now(),
            metrics: Metrics::new(),
        });
        let (shown, profile) = (shared.clone(), config.scheduler_name.clone());
        let _registration = skiff_kit::metrics::register(move |page| {
            let depths = shown.lock().depths();
            shown.metrics.write(page, &profile, depths);
        });
        // The caches must outlive the loop: they are what feeds the scheduler.
        let (nodes, pods, namespaces) = follow(&api, &shared, config.server, &shutdown);
        let (claims, volumes, classes) = follow_storage(&api, &shared, &shutdown);
        let (csi_nodes, drivers, capacities) = follow_drivers(&api, &shared, &shutdown);
        let to = (&api, &shared, &shutdown);
        let attachments = follow_one(to, &resource::VOLUME_ATTACHMENTS, Storage::set_attachment);
        let budgets = follow_budgets(&api, &shared, &shutdown);
        let services = follow_services(&api, &shared, &shutdown);
        let synced = async {
            tokio::join!(nodes.synced(), pods.synced(), namespaces.synced(), budgets.synced());
            tokio::join!(claims.synced(), volumes.synced(), classes.synced(), attachments.synced());
            tokio::join!(
                csi_nodes.synced(),
                drivers.synced(),
                capacities.synced(),
                services.synced()
            );
        };
        if shutdown.run_until_cancelled(synced).await.is_none() {
            return Ok(());
        }
        tracing::info!(nodes = nodes.len(), pods = pods.len(), "scheduler caches are synced");
        ready();
        let recorder = Recorder::new(api.clone(), &config.scheduler_name, "");
        let mut tasks = JoinSet::new();
        let needed = shared.needs_watched.subscribe();
        let watches = device_watches::start_when_needed(
            api.clone(),
            shared.clone(),
            needed,
            shutdown.clone(),
        );
        let loop_ = schedule(api, &shared, recorder, config.max_binds_in_flight, &mut tasks);
        shutdown.run_until_cancelled(async { tokio::join!(biased; loop_, watches) }).await;
        let drained = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN, drained).await.is_err() {
            tracing::warn!(
                "bindings still in progress at shutdown; their results are picked up at the next start"
            );
        }
        Ok(())
    })
}

type Caches = (Arc<Cache<NodeInfo>>, Arc<Cache<PodInfo>>, Arc<Cache<Labels>>);

fn follow(
    api: &Arc<dyn Api>,
    shared: &Arc<Shared>,
    server: Option<Server>,
    shutdown: &CancellationToken,
) -> Caches {
    let to = shared.clone();
    let read = move |node: &Arc<Object>| NodeInfo::read(node, server.as_ref());
    let nodes =
        Cache::projected(api.clone(), &resource::NODES, read).on_change(move |change| match change
            .new
        {
            Some(node) => {
                let node = NodeInfo::clone(&node.value);
                to.change(|scheduler, now| scheduler.set_node(node, now));
            }
            None => to.change(|scheduler, now| scheduler.remove_node(&change.key.name, now)),
        });
    let to = shared.clone();
    let pods = Cache::projected(api.clone(), &resource::PODS, |o| PodInfo::read(o)).on_change(
        move |change| {
            let (old, new) = (change.old.map(|e| &e.value), change.new.map(|e| &e.value));
            to.change(|scheduler, now| {
                // Also when a pod was deleted and made anew between two lists.
                if let Some(old) = old.filter(|old| new.is_none_or(|new| new.uid != old.uid)) {
                    scheduler.remove_pod(&old.uid, now);
                }
                if let Some(new) = new {
                    scheduler.set_pod(new.clone(), now);
                }
            });
            if new.is_none() {
                to.storage.send_replace(());
            }
        },
    );
    let to = shared.clone();
    let namespaces =
        Cache::projected(api.clone(), &resource::NAMESPACES, |o| Ok(o.labels().clone())).on_change(
            move |change| {
                let labels = change.new.map(|entry| Labels::clone(&entry.value));
                to.change(|scheduler, _| scheduler.set_namespace(&change.key.name, labels));
            },
        );
    (nodes.start(shutdown), pods.start(shutdown), namespaces.start(shutdown))
}

fn follow_budgets(
    api: &Arc<dyn Api>,
    shared: &Arc<Shared>,
    shutdown: &CancellationToken,
) -> Arc<Cache<Budget>> {
    let to = shared.clone();
    let read = |budget: &Arc<Object>| budget.parse::<PodDisruptionBudget>().map(Budget::from);
    let budgets = Cache::projected(api.clone(), &resource::POD_DISRUPTION_BUDGETS, read);
    let budgets = budgets.on_change(move |change| {
        to.lock().set_budget(change.key, change.new.map(|entry| entry.value.clone()));
    });
    budgets.start(shutdown)
}

fn follow_services(
    api: &Arc<dyn Api>,
    shared: &Arc<Shared>,
    shutdown: &CancellationToken,
) -> Arc<Cache<Selector>> {
    let to = shared.clone();
    let read = |service: &Arc<Object>| {
        service.parse::<Service>().map(|service| Selector::from_labels(&service.spec.selector))
    };
    let services = Cache::projected(api.clone(), &resource::SERVICES, read).without_objects();
    let services = services.on_change(move |change| {
        to.lock().set_service(change.key, change.new.map(|entry| entry.value.clone()));
    });
    services.start(shutdown)
}

/// Hands each change of one kind to the scheduler's picture of the storage.
fn follow_one<T: Model + Send + Sync + 'static>(
    (api, shared, shutdown): (&Arc<dyn Api>, &Arc<Shared>, &CancellationToken),
    resource: &Resource,
    set: fn(&mut Storage, &ObjectKey, Option<Arc<T>>),
) -> Arc<Cache<T>> {
    let to = shared.clone();
    // The picture keeps what counts of each.
    let all = Cache::<T>::typed(api.clone(), resource).unread_when(|_| true);
    let all = all.on_change(move |change| {
        let new = change.new.map(|entry| entry.value.clone());
        let set = |storage: &mut Storage| set(storage, change.key, new);
        to.change(|scheduler, now| scheduler.change_storage(set, now));
        to.storage.send_replace(());
    });
    all.start(shutdown)
}

type StorageCaches =
    (Arc<Cache<PersistentVolumeClaim>>, Arc<Cache<PersistentVolume>>, Arc<Cache<StorageClass>>);

fn follow_storage(
    api: &Arc<dyn Api>,
    shared: &Arc<Shared>,
    shutdown: &CancellationToken,
) -> StorageCaches {
    let to = (api, shared, shutdown);
    (
        follow_one(to, &resource::PERSISTENT_VOLUME_CLAIMS, Storage::set_claim),
        follow_one(to, &resource::PERSISTENT_VOLUMES, Storage::set_volume),
        follow_one(to, &resource::STORAGE_CLASSES, Storage::set_class),
    )
}

type DriverCaches = (Arc<Cache<CsiNode>>, Arc<Cache<CsiDriver>>, Arc<Cache<CsiStorageCapacity>>);

fn follow_drivers(
    api: &Arc<dyn Api>,
    shared: &Arc<Shared>,
    shutdown: &CancellationToken,
) -> DriverCaches {
    let to = (api, shared, shutdown);
    (
        follow_one(to, &resource::CSI_NODES, Storage::set_csi_node),
        follow_one(to, &resource::CSI_DRIVERS, Storage::set_csi_driver),
        follow_one(to, &resource::CSI_STORAGE_CAPACITIES, Storage::set_capacity),
    )
}

/// Decides, and hands each decision to a task of its own, as many as are allowed in flight.
async fn schedule(
    api: Arc<dyn Api>,
    shared: &Arc<Shared>,
    recorder: Recorder,
    in_flight: usize,
    tasks: &mut JoinSet<()>,
) {
    let permits = Arc::new(Semaphore::new(in_flight));
    loop {
        // The semaphore is never closed.
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let decided = panics::catch(|| {
            let mut scheduler = shared.lock();
            let decision = scheduler.decide(shared.now());
            if *shared.needs_watched.borrow() != scheduler.needs_watched() {
                shared.needs_watched.send_replace(scheduler.needs_watched());
            }
            (decision, scheduler.next_moment())
        });
        let Ok((decision, next)) =
            decided.inspect_err(|panicked| panicked.tell("scheduler", "queue"))
        else {
            drop(permit);
            tokio::time::sleep(PANIC_PAUSE).await;
            continue;
        };
        let Some(decision) = decision else {
            drop(permit);
            wait(shared, next).await;
            continue;
        };
        while tasks.try_join_next().is_some() {}
        // Volumes and devices may take minutes, and must not keep other pods from being bound.
        let permit = (!may_wait_long(shared, decision.pod())).then_some(permit);
        let (api, recorder, shared) = (api.clone(), recorder.clone(), shared.clone());
        tasks.spawn(async move {
            let pod = decision.pod().clone();
            let done = execute::execute(&*api, &recorder, &shared, decision);
            let span = tracing::info_span!("bind", object = %pod.key);
            if let Err(panicked) = panics::caught(done).instrument(span).await {
                panicked.tell("scheduler-binding", &pod.key);
                shared.metrics.errors.increment();
                shared.change(|scheduler, now| {
                    scheduler.end_device_plan(&pod, now);
                    scheduler.bind_failed(&pod.uid, now);
                });
                recorder.warning(&pod.reference(), "FailedScheduling", panicked.to_string());
            }
            drop(permit);
        });
    }
}

fn may_wait_long(shared: &Shared, pod: &PodInfo) -> bool {
    let plan = pod.devices.as_ref().and_then(|_| shared.lock().device_plan(&pod.uid));
    !pod.claims.is_empty() || plan.is_some_and(|plan| plan.has_binding_conditions())
}

/// Until something changes or time makes a pod due.
async fn wait(shared: &Shared, next: Option<Moment>) {
    let changed = shared.changed.notified();
    match next {
        Some(next) => {
            let due = next.saturating_sub(shared.now());
            // Either way the loop looks again.
            let _ = tokio::time::timeout(due, changed).await;
        }
        None => changed.await,
    }
}
