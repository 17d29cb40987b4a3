//! Watches the bound pods, and carries out the plans for those on the simulated nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use skiff_client::cache::Entry;
use skiff_client::{Cache, Change, DeleteOptions, ListOptions, Patch, Queue, Target, WriteOptions};
use skiff_proto::model::Pod;
use skiff_proto::resource::PODS;
use skiff_proto::{FieldSelector, ObjectKey, Status, Timestamp};

use crate::addresses::{self, Addresses};
use crate::plan::{Action, State, plan};
use crate::request::{TIMEOUT, limited, retried};
use crate::{Config, Error, Simulation, render};

const WORKERS: usize = 32;
const LIST_TIMEOUT: Duration = Duration::from_secs(300);

/// What is kept of a pod. The whole pod is kept only while it has an action.
struct Summary {
    address: Option<u64>,
    is_running_here: bool,
    work: Option<Box<(Action, Pod)>>,
}

impl Summary {
    fn of(pod: Pod, config: &Config) -> Self {
        let is_here = config.has_node(&pod.spec.node_name);
        Self {
            address: addresses::offset(&config.pod_cidr, &pod.status.pod_ip),
            is_running_here: is_here && pod.status.phase == "Running",
            work: plan(&pod).filter(|_| is_here).map(|action| Box::new((action, pod))),
        }
    }
}

struct Pods {
    simulation: Arc<Simulation>,
    queue: Arc<Queue<ObjectKey>>,
    addresses: Mutex<Addresses>,
}

/// Returns once the existing pods, and so the addresses in use, are known.
pub async fn start(simulation: &Arc<Simulation>, addresses: Addresses) -> Result<(), Error> {
    // The cache would retry forever if the user may not list pods.
    let fields = FieldSelector::equal("spec.nodeName", &simulation.config.node_name(0));
    let (all, few) = (Target::all(&PODS, ""), ListOptions { fields, ..ListOptions::default() });
    retried("list pods".to_owned(), || simulation.api.list(&all, &few)).await?;

    let addresses = Mutex::new(addresses);
    let pods = Arc::new(Pods { simulation: simulation.clone(), queue: Queue::new(), addresses });
    let mut bound = FieldSelector::equal("spec.nodeName", "");
    bound.terms[0].negated = true;
    let (config, observer) = (simulation.config.clone(), pods.clone());
    let cache = Cache::projected(simulation.api.clone(), &PODS, move |pod| {
        Ok(Summary::of(pod.parse()?, &config))
    });
    let cache = cache.fields(bound).without_objects();
    let cache = cache.on_change(move |change| observer.observe(&change)).start(&simulation.stop);
    let synced = limited(LIST_TIMEOUT, async {
        cache.synced().await;
        Ok(())
    });
    synced.await.map_err(|status| Error::Api { operation: "list pods".to_owned(), status })?;
    for _ in 0..WORKERS {
        simulation.spawn(pods.clone().work(cache.clone()));
    }
    Ok(())
}

impl Pods {
    fn observe(&self, change: &Change<'_, Summary>) {
        let Change { key, old, new } = *change;
        let address = |pod: Option<&Entry<Summary>>| pod.and_then(|pod| pod.value.address);
        self.addresses.lock().observe(key, address(old), address(new), new.is_none());
        let count = |pod: Option<&Entry<Summary>>| {
            usize::from(pod.is_some_and(|pod| pod.value.is_running_here))
        };
        self.simulation.progress.running_pods.fetch_add(count(new), Ordering::Relaxed);
        self.simulation.progress.running_pods.fetch_sub(count(old), Ordering::Relaxed);
        if new.is_some_and(|pod| pod.value.work.is_some()) {
            self.queue.add(key.clone());
        }
    }

    async fn work(self: Arc<Self>, cache: Arc<Cache<Summary>>) {
        loop {
            let key = self.queue.get().await;
            let entry = cache.get_key(&key);
            let result = match entry.as_ref().and_then(|entry| entry.value.work.as_deref()) {
                Some((action, pod)) if self.simulation.runs_node(&pod.spec.node_name) => {
                    limited(TIMEOUT, self.execute(&key, *action, pod)).await
                }
                _ => Ok(()),
            };
            match result {
                Err(status) if !status.is_not_found() => {
                    let operation = format!("update pod {key}");
                    self.simulation.progress.record_failure(Error::Api { operation, status });
                    self.queue.retry(key.clone());
                }
                _ => self.queue.forget(&key),
            }
            self.queue.done(&key);
        }
    }

    async fn execute(&self, key: &ObjectKey, action: Action, pod: &Pod) -> Result<(), Status> {
        let Simulation { api, config, .. } = &*self.simulation;
        let target = Target::one(&PODS, &key.namespace, &key.name);
        let Action::Report(state) = action else {
            let (grace_period_seconds, uid) = (Some(0), pod.metadata.uid.clone());
            let options = DeleteOptions { grace_period_seconds, uid, ..DeleteOptions::default() };
            return api.delete(&target, &options).await.map(drop);
        };
        let mut ips = Vec::new();
        if pod.status.pod_ip.is_empty() && state != State::Killed {
            let offset =
                self.addresses.lock().allocate(key).ok_or_else(|| {
                    Status::unavailable("no pod IP is free: use a larger --pod-cidr")
                })?;
            ips = addresses::ips(&config.pod_cidr, offset);
        }
        let patch = render::pod_status(pod, state, &ips, Timestamp::seconds(SystemTime::now()));
        let patch = Patch::Strategic(patch.to_string().into());
        api.patch(&target.subresource("status"), patch, &WriteOptions::default()).await.map(drop)
    }
}
