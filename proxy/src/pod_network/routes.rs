//! Keeps the pod network as the Node objects have it: this node's own range of addresses, which the node IPAM
//! controller gives, and the way to the pods of all others. Whatever changes, all is looked at and set again.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skiff_client::{Api, Cache};
use skiff_cni::addr::Cidr;
use skiff_cni::backend::{self, Change, Changes, Peer};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::model::Node;
use skiff_proto::resource;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{Config, conf};

/// A link that goes down or up is announced several times.
const SETTLE: Duration = Duration::from_millis(100);
/// A node that joins has its share of the pods' addresses long before.
const SHARE_WITHIN: Duration = Duration::from_secs(10);

const NO_SHARE: &str = "this node has no pod CIDR. If `skiff get events` shows CIDRNotAvailable, the cluster CIDR is exhausted: delete \
     unused nodes, or recreate the cluster with a larger --cluster-cidr";

/// Where a node is, and which addresses its pods have, of one family or of both.
#[derive(Debug, PartialEq, Eq)]
struct NodeNetwork {
    pods: Vec<Cidr>,
    addresses: Vec<IpAddr>,
}

impl NodeNetwork {
    fn of(node: &Node) -> NodeNetwork {
        let addresses = node.status.addresses.iter();
        let internal = addresses.filter(|address| address.type_ == "InternalIP");
        let (first, all) = (&node.spec.pod_cidr, &node.spec.pod_cidrs);
        let pods = if all.is_empty() { std::slice::from_ref(first) } else { all };
        NodeNetwork {
            pods: pods.iter().filter_map(|cidr| cidr.parse().ok()).collect(),
            addresses: internal.filter_map(|address| address.address.parse().ok()).collect(),
        }
    }
}

/// Runs until `shutdown`.
pub async fn follow(api: Arc<dyn Api>, config: Arc<Config>, shutdown: CancellationToken) {
    let changed = Arc::new(Notify::new());
    let tell = changed.clone();
    let nodes = Cache::projected(api, &resource::NODES, |node| Ok(NodeNetwork::of(&node.parse()?)))
        .on_change(move |change| {
            // A node without a pod CIDR needs no route.
            let [old, new] = [change.old, change.new]
                .map(|node| node.map(|node| &node.value).filter(|node| !node.pods.is_empty()));
            if old != new {
                tell.notify_one();
            }
        })
        .start(&shutdown);
    // Before that, all others would look as if they were gone.
    nodes.synced().await;
    let mut links = links(config.cluster_cidr.of_family(false).is_some());
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
    let (mut unshared_since, mut told) = (None, false);
    while !shutdown.is_cancelled() {
        let set = panics::caught(set(&config, &nodes)).await;
        unshared_since =
            matches!(set, Ok(Ok(false))).then(|| unshared_since.unwrap_or_else(Instant::now));
        let is_early = unshared_since.is_some_and(|since| since.elapsed() < SHARE_WITHIN);
        let failed = match set {
            Ok(Ok(true)) => None,
            Ok(Ok(false)) if is_early => None,
            Ok(Ok(false)) => {
                if !std::mem::replace(&mut told, true) {
                    tracing::warn!("{NO_SHARE}");
                }
                None
            }
            Ok(Err(error)) => Some(format!("{error:#}")),
            Err(panicked) => Some(panicked.to_string()),
        };
        let again = match failed {
            None => {
                backoff.reset();
                Duration::MAX
            }
            Some(why) => {
                tracing::warn!("cannot set up routes to other nodes, retrying: {why}");
                backoff.next()
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = changed.notified() => {}
            () = disturbed(&mut links) => tokio::time::sleep(SETTLE).await,
            () = tokio::time::sleep(again) => {}
            // Looked at once more, to tell.
            () = tokio::time::sleep(SHARE_WITHIN), if is_early => {}
        }
    }
}

/// False: this node has no share of the pods' addresses yet.
async fn set(config: &Arc<Config>, nodes: &Cache<NodeNetwork>) -> anyhow::Result<bool> {
    let own = nodes.get("", &config.node_name);
    let Some(own) = own.filter(|own| !own.value.pods.is_empty()) else {
        tracing::debug!(node = config.node_name, "waiting for a pod CIDR");
        return Ok(false);
    };
    let mut peers = Vec::new();
    for node in nodes.list() {
        let (name, NodeNetwork { pods, addresses }) = (node.object.name(), &*node.value);
        if name != config.node_name && !pods.is_empty() && !addresses.is_empty() {
            let (addresses, pods) = (addresses.clone(), pods.clone());
            peers.push(Peer { name: name.to_owned(), addresses, pods });
        }
    }
    let (config, pods) = (config.clone(), own.value.pods.clone());
    let changes = tokio::task::spawn_blocking(move || apply(&config, pods, &peers)).await??;
    if !changes.is_empty() {
        tracing::info!(changes = changes.len(), "updated routes to other nodes");
        tracing::debug!(?changes, "route changes");
    }
    Ok(true)
}

fn apply(config: &Config, pods: Vec<Cidr>, peers: &[Peer]) -> anyhow::Result<Vec<Change>> {
    let backend = config.backend;
    conf::write(config, &pods, backend::mtu(backend, config.node_ip)?)?;
    let cluster = config.cluster_cidr.iter().map(|range| Cidr::new(range.base(), range.prefix()));
    let node = backend::Node { address: config.node_ip, pods, cluster: cluster.collect() };
    Ok(backend::apply(backend, &node, peers)?)
}

fn links(has_ipv6: bool) -> Option<AsyncFd<Changes>> {
    // SAFETY: the subscription owns its descriptor, and nobody replaces or closes it while the AsyncFd has it.
    let opened =
        Changes::open(has_ipv6).and_then(|changes| Ok(unsafe { AsyncFd::register(changes) }?));
    opened
        .inspect_err(|error| tracing::warn!(%error, "cannot watch network interfaces; after one goes down, routes to other nodes are restored only when a \
             Node changes"))
        .ok()
}

/// Returns when the way to other nodes may be broken.
async fn disturbed(links: &mut Option<AsyncFd<Changes>>) {
    while let Some(subscribed) = links {
        let Ok(mut ready) = subscribed.readable_mut().await else { break };
        match ready.try_io(|changes| changes.get_mut().concern_us()) {
            Ok(Ok(true)) => return,
            Ok(Ok(false)) | Err(_) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "stopped watching network interfaces");
                *links = None;
            }
        }
    }
    std::future::pending().await
}
