//! Runs one check at a time, and reports lasting faults in the log, in Events and in an annotation
//! of the Node. It writes only when they change.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use skiff_client::event::{Recorder, reference};
use skiff_client::{Api, Cache, Patch, Target, WriteOptions};
use skiff_proto::model::{Node, PATH_WARNING, PathProblem, PathReport, SIMULATED};
use skiff_proto::{Status, resource};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::probe::{PathResult, Prober};
use super::tracker::Tracker;
use super::{Peer, Request, Requests, message};
use crate::pod_network::{Config, conf};

const EVENT_REASON: &str = "NodePathBroken";
/// The pause after a check limits the traffic that requests can cause. Those that arrive during a
/// check or a pause share the next check.
const PAUSE_PER_PEER: Duration = Duration::from_millis(2);
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(500);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);
const PUBLISH_RETRY: Duration = Duration::from_secs(30);

#[derive(PartialEq)]
struct NodeState {
    peer: Peer,
    /// It is ready, real, and has a pod CIDR.
    has_pod_network: bool,
    /// Only of this node.
    annotation: Option<String>,
}

impl NodeState {
    fn of(mut node: Node, own_name: &str) -> Self {
        let internal = node.status.addresses.iter().filter(|one| one.type_ == "InternalIP");
        let (first, all) = (&node.spec.pod_cidr, &node.spec.pod_cidrs);
        let pods = if all.is_empty() { std::slice::from_ref(first) } else { all };
        let peer = Peer {
            name: node.metadata.name.clone(),
            addresses: internal.filter_map(|one| one.address.parse().ok()).collect(),
            pods: pods.iter().filter_map(|pods| pods.parse().ok()).collect(),
        };
        let has_pod_network = node.is_ready()
            && !node.metadata.labels.contains_key(SIMULATED)
            && !peer.addresses.is_empty()
            && !peer.pods.is_empty();
        let annotation =
            node.metadata.annotations.remove(PATH_WARNING).filter(|_| peer.name == own_name);
        Self { peer, has_pod_network, annotation }
    }
}

pub async fn run(
    api: Arc<dyn Api>,
    config: Arc<Config>,
    Requests(mut requests): Requests,
    shutdown: CancellationToken,
) {
    let changed = Arc::new(Notify::new());
    let (notify, name) = (changed.clone(), config.node_name.clone());
    let nodes = Cache::projected(api.clone(), &resource::NODES, move |node| {
        Ok(NodeState::of(node.parse()?, &name))
    })
    .without_objects()
    .on_change(move |change| {
        let [old, new] = [change.old, change.new].map(|node| {
            node.map(|node| &*node.value)
                .filter(|node| node.has_pod_network || node.annotation.is_some())
        });
        if old != new {
            notify.notify_one();
        }
    })
    .start(&shutdown);
    nodes.synced().await;
    let (mut tracker, mut publisher) = (Tracker::new(Instant::now()), Publisher::default());
    loop {
        let others = nodes
            .filter(|node| node.value.has_pod_network && node.value.peer.name != config.node_name);
        tracker
            .set_peers(others.iter().map(|node| node.value.peer.clone()).collect(), Instant::now());
        let mut is_published = true;
        if let Some(own) = nodes.get("", &config.node_name) {
            is_published = publisher.update(&api, &own.value, &tracker).await;
        }
        let next_check =
            tracker.next_check().map(|at| at.saturating_duration_since(Instant::now()));
        let mut waiting: Vec<Request> = Vec::new();
        let peers = tokio::select! {
            biased;
            () = changed.notified() => continue,
            () = sleep(next_check.unwrap_or(Duration::MAX)) => tracker.take_due(Instant::now()),
            count = requests.recv_many(&mut waiting, super::MAX_WAITING_REQUESTS) => {
                if count == 0 {
                    return;
                }
                let wants_all = waiting.iter().any(|request| request.peers.is_empty());
                let named = BTreeSet::from_iter(waiting.iter().flat_map(|request| &request.peers));
                tracker.peers().filter(|peer| wants_all || named.contains(&peer.name)).cloned().collect()
            }
            () = sleep(PUBLISH_RETRY), if !is_published => continue,
        };
        let own = nodes.get("", &config.node_name).map(|own| own.value.peer.clone());
        let problems = check(&config, &own.unwrap_or_default(), &peers).await;
        for (peer, problem) in peers.iter().zip(problems) {
            tracker.record(&peer.name, problem, Instant::now());
        }
        for Request { peers, reply } in waiting {
            let _ = reply.send(tracker.report(&peers));
        }
        sleep((PAUSE_PER_PEER * peers.len() as u32).clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

/// The problem of each peer.
async fn check(config: &Arc<Config>, own: &Peer, peers: &[Peer]) -> Vec<Option<PathProblem>> {
    if peers.is_empty() {
        return Vec::new();
    }
    let results = probe(config.clone(), own.clone(), peers.to_vec()).await;
    let problem = |(index, peer): (usize, &Peer)| match &results {
        Ok(results) => message::problem(config.backend, own, peer, &results[index]),
        Err(error) => Some(message::unchecked(&peer.name, format!("cannot send probes: {error}"))),
    };
    peers.iter().enumerate().map(problem).collect()
}

async fn probe(
    config: Arc<Config>,
    own: Peer,
    peers: Vec<Peer>,
) -> io::Result<Vec<Vec<PathResult>>> {
    let (sender, results) = oneshot::channel();
    tokio::task::spawn_blocking(move || {
        // Closing a packet socket takes milliseconds, so the results are sent before that.
        let _ = match pod_mtu(&config).and_then(|mtu| Prober::open(&own, &peers, mtu)) {
            Ok(mut prober) => sender.send(prober.run()),
            Err(error) => sender.send(Err(error)),
        };
    });
    results.await.map_err(io::Error::other)?
}

fn pod_mtu(config: &Config) -> io::Result<u16> {
    let mtu = conf::stored_entry(&config.data_dir).and_then(|entry| entry["mtu"].as_u64());
    let mtu = mtu.ok_or_else(|| io::Error::other("the node has no CNI configuration yet"))?;
    Ok(u16::try_from(mtu).unwrap_or(u16::MAX))
}

#[derive(Default)]
struct Publisher {
    /// The annotation in the cache, which lags behind a write.
    cached: Option<String>,
    published: PathReport,
    logged: PathReport,
}

impl Publisher {
    /// False if the Node could not be updated.
    async fn update(&mut self, api: &Arc<dyn Api>, own: &NodeState, tracker: &Tracker) -> bool {
        if own.annotation != self.cached {
            self.cached.clone_from(&own.annotation);
            let parsed = self.cached.as_deref().and_then(|text| serde_json::from_str(text).ok());
            self.published = parsed.unwrap_or_default();
        }
        let report = tracker.lasting(&self.published);
        added(&self.logged, &report).for_each(|warning| tracing::warn!("{warning}"));
        if report.problems.is_empty() && !self.logged.problems.is_empty() {
            tracing::info!("cleared the warning about the paths to other nodes");
        }
        self.logged.clone_from(&report);
        if report == self.published {
            return true;
        }
        let written = timeout(PUBLISH_TIMEOUT, self.write(api, &own.peer.name, &report)).await;
        match written.unwrap_or(Err(Status::unavailable("no response"))) {
            Ok(()) => self.published = report,
            Err(status) => tracing::debug!("cannot update the Node's path annotation: {status}"),
        }
        self.published == self.logged
    }

    async fn write(
        &self,
        api: &Arc<dyn Api>,
        name: &str,
        report: &PathReport,
    ) -> Result<(), Status> {
        let annotation = (!report.problems.is_empty()).then(|| json!(report).to_string());
        let patch = json!({"metadata": {"annotations": {PATH_WARNING: annotation}}});
        let (target, patch) =
            (Target::one(&resource::NODES, "", name), Patch::Merge(patch.to_string().into()));
        let node = api.patch(&target, patch, &WriteOptions::default()).await?.object;
        // The recorder's task writes the Events after the recorder is dropped, and then ends.
        let recorder = Recorder::new(api.clone(), "kubelet", name);
        for warning in added(&self.published, report) {
            recorder.warning(&reference(&node), EVENT_REASON, warning);
        }
        Ok(())
    }
}

/// The warnings for the problems that only `new` has.
fn added<'a>(old: &'a PathReport, new: &'a PathReport) -> impl Iterator<Item = String> + 'a {
    let added = new.problems.iter().filter(|problem| !old.problems.contains(problem));
    added.map(|problem| format!("{}. {}", problem.message, problem.fix))
}
