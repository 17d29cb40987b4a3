//! Registers the nodes, sends their heartbeats, and deletes them.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use skiff_client::{Api, Cache, DeleteOptions, ListOptions, Patch, Target, WriteOptions};
use skiff_proto::model::{Node, SIMULATED};
use skiff_proto::resource::{LEASES, NODES};
use skiff_proto::{Labels, Object, Selector, Status, Timestamp};
use tokio::sync::Semaphore;
use tokio::time::{Instant, MissedTickBehavior};

use crate::config::node_index;
use crate::render::{self, LEASE_NAMESPACE};
use crate::request::{limited, retried};
use crate::{Error, Simulation};

/// Like the kubelet, a node renews its Lease every 10 seconds and posts its status every 5 minutes.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const RENEWALS_PER_STATUS: u32 = 30;
const CONCURRENT_WRITES: usize = 32;
/// Leaves streams for pod updates, since kube-apiserver allows 100 per connection.
const CONCURRENT_HEARTBEATS: usize = 64;

/// The names of the nodes that an earlier run registered. Fails if a real node has one of our names.
pub async fn existing(simulation: &Simulation) -> Result<HashSet<String>, Error> {
    let Simulation { api, config, .. } = simulation;
    let (mut existing, mut left_over) = (HashSet::new(), 0);
    for node in list(&**api, &config.name_prefix).await? {
        match (config.has_node(node.name()), is_simulated(&node)) {
            (true, true) => drop(existing.insert(node.name().to_owned())),
            (true, false) => return Err(Error::NameTaken(node.name().to_owned())),
            (false, simulated) => left_over += usize::from(simulated),
        }
    }
    if left_over > 0 {
        tracing::warn!(
            "{left_over} nodes of an earlier run are beyond --nodes and will be NotReady; to remove \
             all nodes, run {}",
            skiff_command::admin("simulate --delete").flag("--name-prefix", &config.name_prefix)
        );
    }
    Ok(existing)
}

/// The nodes named `PREFIX-NUMBER`, simulated or not.
async fn list(api: &dyn Api, prefix: &str) -> Result<Vec<Arc<Object>>, Error> {
    let (all, options) = (Target::all(&NODES, ""), ListOptions::default());
    let mut nodes = retried("list nodes".to_owned(), || api.list(&all, &options)).await?.items;
    nodes.retain(|node| node_index(prefix, node.name()).is_some());
    Ok(nodes)
}

fn is_simulated(node: &Object) -> bool {
    node.labels().contains_key(SIMULATED)
}

pub async fn delete(api: &dyn Api, prefix: &str) -> Result<usize, Error> {
    let mut nodes = list(api, prefix).await?;
    nodes.retain(|node| is_simulated(node));
    let total = nodes.len();
    let mut deletions = stream::iter(nodes)
        .map(|node| async move {
            let target = Target::of(&NODES, &node);
            let options = DeleteOptions { uid: node.uid().to_owned(), ..DeleteOptions::default() };
            let request = || async {
                match api.delete(&target, &options).await {
                    Err(status) if !status.is_not_found() => Err(status),
                    _ => Ok(()),
                }
            };
            retried(format!("delete node {}", node.name()), request).await
        })
        .buffer_unordered(CONCURRENT_WRITES);
    let mut deleted = 0;
    while deletions.try_next().await?.is_some() {
        deleted += 1;
        if deleted % 500 == 0 {
            tracing::info!(deleted, total, "deleting nodes");
        }
    }
    Ok(deleted)
}

struct Nodes {
    simulation: Arc<Simulation>,
    /// The API server's version, which the nodes report as their own.
    version: String,
    is_ready: Arc<Cache<bool>>,
    heartbeats: Semaphore,
    started: Instant,
}

/// Returns once all nodes are registered. Each sends heartbeats from its registration on.
pub async fn start(simulation: &Arc<Simulation>, existing: HashSet<String>) -> Result<(), Error> {
    let api = &simulation.api;
    let version = retried("get the server's version".to_owned(), || api.version()).await?;
    let simulated = Labels::from([(SIMULATED.to_owned(), "true".to_owned())]);
    let observer = simulation.clone();
    let is_ready =
        Cache::projected(api.clone(), &NODES, |node| Ok(node.parse::<Node>()?.is_ready()))
            .labels(Selector::from_labels(&simulated))
            .without_objects()
            .on_change(move |change| {
                if change.new.is_none() {
                    observer.deleted_nodes.lock().insert(change.key.name.clone());
                }
            })
            .start(&simulation.stop);
    let nodes = Arc::new(Nodes {
        simulation: simulation.clone(),
        version: version.kubernetes_version,
        is_ready,
        heartbeats: Semaphore::new(CONCURRENT_HEARTBEATS),
        started: Instant::now(),
    });
    let (nodes, existing) = (&nodes, &existing);
    let start_node = |index| async move {
        let name = simulation.config.node_name(index);
        let register = || nodes.register(&name, existing.contains(&name));
        let lease = retried(format!("register node {name}"), register).await?;
        simulation.progress.nodes.fetch_add(1, Ordering::Relaxed);
        simulation.spawn(nodes.clone().send_heartbeats(index, lease));
        Ok(())
    };
    let indexes = stream::iter(0..simulation.config.nodes).map(Ok);
    indexes.try_for_each_concurrent(CONCURRENT_WRITES, start_node).await
}

/// What a node needs to renew its Lease.
struct Lease {
    node: String,
    node_uid: String,
    /// Empty if the Lease is not known to exist.
    resource_version: String,
}

impl Nodes {
    async fn register(&self, name: &str, exists: bool) -> Result<Lease, Status> {
        let Simulation { api, config, .. } = &*self.simulation;
        let create = async {
            let node = body(&render::node(config, name, &self.version, now()));
            api.create(&Target::all(&NODES, ""), node, &WriteOptions::default()).await
        };
        let node = match if exists { None } else { Some(create.await) } {
            Some(Ok(created)) => created.object,
            Some(Err(status)) if !status.is_already_exists() => return Err(status),
            _ => self.take_over(name).await?,
        };
        let (node, node_uid) = (name.to_owned(), node.uid().to_owned());
        let mut lease = Lease { node, node_uid, resource_version: String::new() };
        self.renew(&mut lease).await?;
        Ok(lease)
    }

    /// Applies this run's settings to an existing node, and keeps what users have changed.
    async fn take_over(&self, name: &str) -> Result<Arc<Object>, Status> {
        let Simulation { api, config, .. } = &*self.simulation;
        let target = Target::one(&NODES, "", name);
        let node = api.get(&target).await?;
        if !is_simulated(&node) {
            return Err(Status::bad_request(Error::NameTaken(name.to_owned()).to_string()));
        }
        let value: Value = node.parse().map_err(Status::internal)?;
        let taints = value["spec"]["taints"].as_array().map_or(&[][..], Vec::as_slice);
        if taints.iter().any(|taint| taint["key"] == SIMULATED) != config.taint {
            let patch = json!({"metadata": {"resourceVersion": node.resource_version()},
                "spec": {"taints": render::taints(config, taints)}});
            api.patch(&target, Patch::Merge(body(&patch)), &WriteOptions::default()).await?;
        }
        let is_ready = node.parse::<Node>().is_ok_and(|node| node.is_ready());
        self.post_status(name, !is_ready).await?;
        Ok(node)
    }

    async fn post_status(&self, name: &str, becomes_ready: bool) -> Result<(), Status> {
        let Simulation { api, config, .. } = &*self.simulation;
        let status = render::node_status(config, &self.version, now(), becomes_ready);
        let patch = Patch::Strategic(body(&json!({"status": status})));
        let target = Target::one(&NODES, "", name).subresource("status");
        api.patch(&target, patch, &WriteOptions::default()).await.map(drop)
    }

    async fn renew(&self, lease: &mut Lease) -> Result<(), Status> {
        let (api, options) = (&self.simulation.api, WriteOptions::default());
        let target = Target::one(&LEASES, LEASE_NAMESPACE, &lease.node);
        let at_version = |version: &str| {
            let now = Timestamp::micros(SystemTime::now());
            body(&render::lease(&lease.node, &lease.node_uid, version, now))
        };
        let create = || async {
            api.create(&Target::all(&LEASES, LEASE_NAMESPACE), at_version(""), &options).await
        };
        let first = match &*lease.resource_version {
            "" => create().await,
            version => api.update(&target, at_version(version), &options).await,
        };
        let written = match first {
            Err(status) if status.is_not_found() => create().await?,
            Err(status) if status.is_conflict() || status.is_already_exists() => {
                let current = api.get(&target).await?;
                api.update(&target, at_version(current.resource_version()), &options).await?
            }
            other => other?,
        };
        lease.resource_version = written.object.resource_version().to_owned();
        Ok(())
    }

    /// The nodes take turns, evenly spread over the interval.
    async fn send_heartbeats(self: Arc<Self>, index: u32, mut lease: Lease) {
        let simulation = &self.simulation;
        let mut first = self.started + RENEW_INTERVAL * index / simulation.config.nodes;
        while first <= Instant::now() {
            first += RENEW_INTERVAL;
        }
        let mut ticks = tokio::time::interval_at(first, RENEW_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for count in index.. {
            ticks.tick().await;
            let _permit = self.heartbeats.acquire().await;
            if !simulation.runs_node(&lease.node) {
                break;
            }
            let heartbeat = Box::pin(self.heartbeat(&mut lease, count % RENEWALS_PER_STATUS == 0));
            if let Err(status) = limited(RENEW_INTERVAL, heartbeat).await {
                let operation = format!("send the heartbeat of node {}", lease.node);
                simulation.progress.record_failure(Error::Api { operation, status });
            }
        }
        simulation.progress.nodes.fetch_sub(1, Ordering::Relaxed);
    }

    async fn heartbeat(&self, lease: &mut Lease, status_is_due: bool) -> Result<(), Status> {
        self.renew(lease).await?;
        let is_not_ready = self.is_ready.get("", &lease.node).is_some_and(|node| !*node.value);
        if is_not_ready || status_is_due {
            self.post_status(&lease.node, is_not_ready).await?;
        }
        Ok(())
    }
}

fn now() -> Timestamp {
    Timestamp::seconds(SystemTime::now())
}

fn body(value: &Value) -> Bytes {
    value.to_string().into()
}
