//! Keeps the node's pod network in line with the Node objects: the CNI configuration for its own pod CIDR, the
//! bridge, and the routes and tunnels to other nodes. Every trigger causes a comparison of all of it.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use skiff_client::event::{Recorder, reference};
use skiff_client::{Api, Cache, Patch, Target, WriteOptions};
use skiff_cni::addr::Cidr;
use skiff_cni::backend::wireguard::PrivateKey;
use skiff_cni::backend::{self, Backend, Network, Outcome, Peer};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::model::NETWORK_WARNING;
use skiff_proto::resource;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::nodes::{self, NodeNetwork};
use super::triggers::Triggers;
use super::{Config, conf};
use crate::kernel::monitor::remember_own;

/// A node that joins has its share of the pods' addresses long before.
const SHARE_WITHIN: Duration = Duration::from_secs(10);
/// A shorter fault may be a race with another program, or a switch of the backend.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// The kernel reports neither handshakes nor changes to WireGuard's peers.
const CHECK_WIREGUARD: Duration = Duration::from_secs(60);
const KEY_FILE: &str = "cni/wireguard.key";
const EVENT_REASON: &str = "PodNetworkFault";

const NO_SHARE: &str = "this node has no pod CIDR. If `skiff get events` shows CIDRNotAvailable, the cluster CIDR is exhausted: delete \
     unused nodes, or recreate the cluster with a larger --cluster-cidr";

/// With WireGuard, blocks all unencrypted paths to the pods of other nodes. Call it before any component starts.
pub fn fail_closed(config: &Config) -> anyhow::Result<()> {
    if config.backend != Backend::Wireguard {
        return Ok(());
    }
    backend::fail_closed(&cluster_cidr(config)).context("block unencrypted pod traffic")
}

/// Whether the node with this data directory last ran with the WireGuard backend.
pub fn used_wireguard(data_dir: &Path) -> bool {
    data_dir.join(KEY_FILE).exists()
}

/// Runs until it is dropped.
pub async fn follow(api: Arc<dyn Api>, config: Arc<Config>, shutdown: CancellationToken) {
    let changed = Arc::new(Notify::new());
    let tell = changed.clone();
    let nodes =
        Cache::projected(api.clone(), &resource::NODES, |node| Ok(NodeNetwork::of(node.parse()?)))
            .without_objects()
            .on_change(move |change| {
                // A node without a pod CIDR needs no route.
                let [old, new] = [change.old, change.new].map(|node| {
                    node.map(|node| &node.value).filter(|node| !node.peer.pods.is_empty())
                });
                if old != new {
                    tell.notify_one();
                }
            })
            .start(&shutdown);
    // Before that, all others would look as if they were gone.
    nodes.synced().await;
    let (patch, patches) = watch::channel(Map::new());
    let servers = Mutex::new(Vec::new());
    let driver = Driver {
        triggers: Triggers::open(config.clone()),
        network: Arc::new(Mutex::new(Network::new(remember_own))),
        config: config.clone(),
        backoff: backoff(),
        fault: None,
        patch,
    };
    // The API server and DNS may be slow, and must not delay a repair.
    tokio::join!(
        driver.run(&nodes, &changed, &servers),
        publish(&api, &config.node_name, patches),
        resolve_servers(&config, &servers),
    );
}

struct Driver {
    config: Arc<Config>,
    network: Arc<Mutex<Network>>,
    triggers: Triggers,
    backoff: Backoff,
    /// The current fault, and since when there has been one.
    fault: Option<(String, Instant)>,
    /// The annotations that this node's Node still needs.
    patch: watch::Sender<Map<String, Value>>,
}

impl Driver {
    async fn run(
        mut self,
        nodes: &Cache<NodeNetwork>,
        changed: &Notify,
        servers: &Mutex<Vec<IpAddr>>,
    ) {
        loop {
            let own = self.own_node(nodes, changed).await;
            let all = nodes.list();
            let all = Vec::from_iter(all.iter().map(|node| &*node.value));
            let peers = nodes::peers(&all, &self.config.node_name, &servers.lock());
            let again = self.sync(own, peers.into()).await;
            tokio::select! {
                () = changed.notified() => {}
                () = self.triggers.wait() => {}
                () = sleep(again) => {}
            }
        }
    }

    /// Waits until this node has a pod CIDR.
    async fn own_node(&self, nodes: &Cache<NodeNetwork>, changed: &Notify) -> Arc<NodeNetwork> {
        let (deadline, mut has_warned) = (tokio::time::Instant::now() + SHARE_WITHIN, false);
        loop {
            match nodes.get("", &self.config.node_name) {
                Some(own) if !own.value.peer.pods.is_empty() => return own.value,
                _ => tracing::debug!(node = self.config.node_name, "waiting for a pod CIDR"),
            }
            tokio::select! {
                () = changed.notified() => {}
                () = tokio::time::sleep_until(deadline), if !has_warned => {
                    tracing::warn!("{NO_SHARE}");
                    has_warned = true;
                }
            }
        }
    }

    /// Returns the time until the next one is due, if nothing triggers it earlier.
    async fn sync(&mut self, own: Arc<NodeNetwork>, peers: Arc<[Peer]>) -> Duration {
        let backend = self.config.backend;
        if self.triggers.reset() {
            self.network.lock().forget_table();
        }
        let inputs = (self.config.clone(), self.network.clone(), own.clone(), peers.clone());
        let applied = tokio::task::spawn_blocking(move || {
            let (config, network, own, peers) = inputs;
            panics::catch(|| apply(&config, &mut network.lock(), &own, &peers))
        });
        let (outcome, mut errors) = match applied.await {
            Ok(Ok(applied)) => applied,
            Ok(Err(panicked)) => (Outcome::default(), vec![panicked.to_string()]),
            // The process is ending.
            Err(_) => return Duration::MAX,
        };
        self.triggers.watch(&outcome);
        if !outcome.changes.is_empty() {
            tracing::info!(changes = outcome.changes.len(), "updated routes to other nodes");
            tracing::debug!(changes = ?outcome.changes, "route changes");
        }
        errors.extend(outcome.errors.iter().map(ToString::to_string));
        errors.extend(nodes::unencrypted_peers(backend, &peers));
        let retry = self.record(errors);
        let warning = match &self.fault {
            Some((fault, since)) if since.elapsed() >= REPORT_AFTER => Some(fault.as_str()),
            Some(_) => own.warning(),
            None => None,
        };
        self.patch.send_replace(own.patch(backend, &peers, outcome.wireguard.as_ref(), warning));
        match outcome.wireguard {
            Some(status) if status.is_connecting => retry.min(Network::ENDPOINT_TIMEOUT),
            Some(_) => retry.min(CHECK_WIREGUARD),
            None => retry,
        }
    }

    /// Logs a fault when it changes. Returns the delay of the next attempt.
    fn record(&mut self, errors: Vec<String>) -> Duration {
        let before = self.fault.take();
        if errors.is_empty() {
            if before.is_some() {
                tracing::info!("the pod network has no fault anymore");
            }
            self.backoff.reset();
            return Duration::MAX;
        }
        let fault = shorten(errors.join("; "));
        if before.as_ref().is_none_or(|(before, _)| *before != fault) {
            tracing::warn!("the pod network has a fault, retrying: {fault}");
        }
        let since = before.map_or_else(Instant::now, |(_, since)| since);
        self.fault = Some((fault, since));
        let until_report = REPORT_AFTER.checked_sub(since.elapsed());
        self.backoff.next().min(until_report.unwrap_or(Duration::MAX))
    }
}

/// Every peer can add an error, and the message of an Event is limited.
fn shorten(mut message: String) -> String {
    const MAX_CHARS: usize = 1000;
    if let Some((end, _)) = message.char_indices().nth(MAX_CHARS) {
        message.replace_range(end.., "...");
    }
    message
}

fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(200), Duration::from_secs(30))
}

fn cluster_cidr(config: &Config) -> Vec<Cidr> {
    config.cluster_cidr.iter().map(|range| Cidr::new(range.base(), range.prefix())).collect()
}

/// Blocks. Returns the errors that are not the outcome's.
fn apply(
    config: &Config,
    network: &mut Network,
    own: &NodeNetwork,
    peers: &[Peer],
) -> (Outcome, Vec<String>) {
    let (backend, address) = (config.backend, config.node_ip);
    let has_ipv6 = config.cluster_cidr.of_family(false).is_some();
    let mtu = match config.pod_mtu.map_or_else(|| backend::pod_mtu(backend, address, has_ipv6), Ok)
    {
        Ok(mtu) => mtu,
        Err(error) => return (Outcome::default(), vec![error.to_string()]),
    };
    let node = backend::Node {
        backend,
        address,
        pods: own.peer.pods.clone(),
        cluster: cluster_cidr(config),
        mtu,
        routes_between_pods: skiff_requirements::routes_between_pods(),
    };
    let mut errors =
        Vec::from_iter(conf::write(config, &node).err().map(|error| format!("{error:#}")));
    let path = config.data_dir.join(KEY_FILE);
    let key = match backend {
        Backend::Wireguard => {
            PrivateKey::load_or_create(&path, &own.uid).map(Some).map_err(|error| error.to_string())
        }
        _ if !path.exists() => Ok(None),
        _ => std::fs::remove_file(&path)
            .map(|()| None)
            .map_err(|error| format!("remove {}: {error}", path.display())),
    };
    let key = key.map_err(|error| errors.push(error)).ok().flatten();
    let outcome = network.sync(&node, peers, key.as_ref());
    match backend::find_diverted(&node.cluster) {
        Ok(found) => errors.extend(found.iter().map(|found| {
            format!("{}. If a VPN does that, run as root: {}", found.summary(), found.command())
        })),
        Err(error) => errors.push(error.to_string()),
    }
    (outcome, errors)
}

/// Applies the latest patch to the Node's annotations, and records a new warning as an Event.
async fn publish(api: &Arc<dyn Api>, name: &str, mut patches: watch::Receiver<Map<String, Value>>) {
    let (target, mut backoff) = (Target::one(&resource::NODES, "", name), backoff());
    let mut last_warning = None;
    while patches.changed().await.is_ok() {
        let annotations = patches.borrow_and_update().clone();
        if annotations.is_empty() {
            continue;
        }
        let warning = annotations.get(NETWORK_WARNING).cloned();
        let patch =
            Patch::Merge(json!({"metadata": {"annotations": annotations}}).to_string().into());
        match api.patch(&target, patch, &WriteOptions::default()).await {
            Ok(node) => {
                backoff.reset();
                if let Some(Value::String(message)) =
                    warning.as_ref().filter(|_| warning != last_warning)
                {
                    Recorder::new(api.clone(), "kubelet", name).warning(
                        &reference(&node.object),
                        EVENT_REASON,
                        message,
                    );
                }
                last_warning = warning.or(last_warning);
            }
            Err(status) => {
                tracing::debug!("cannot update the Node's pod network annotations: {status}");
                sleep(backoff.next()).await;
                patches.mark_changed();
            }
        }
    }
}

/// Looks up the hosts in `--server`, until each has an address.
async fn resolve_servers(config: &Config, servers: &Mutex<Vec<IpAddr>>) {
    let wanted = config.servers.iter().filter(|_| config.backend == Backend::Wireguard);
    let (mut waiting, mut backoff) = (Vec::from_iter(wanted), backoff());
    while !waiting.is_empty() {
        for server in std::mem::take(&mut waiting) {
            match tokio::net::lookup_host(server.as_str()).await {
                Ok(found) => servers.lock().extend(found.map(|address| address.ip())),
                Err(_) => waiting.push(server),
            }
        }
        sleep(backoff.next()).await;
    }
}
