//! Looks when a pod finds no room or a node changes, and by the clock only while a group has more nodes
//! than it must have.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use skiff_client::event::{Recorder, reference};
use skiff_client::{Api, Cache, Target};
use skiff_kit::clock;
use skiff_kit::clock::sleep_or_forever;
use skiff_kit::panics;
use skiff_proto::model::{Node, Pod, PodDisruptionBudget};
use skiff_proto::resource::{
    NAMESPACES, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, POD_DISRUPTION_BUDGETS, PODS,
    STORAGE_CLASSES,
};
use skiff_proto::{FieldSelector, Object};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::grow::{Choice, Growth, Plan, grow, without_room};
use super::ports::{Provider, Simulator, Trial};
use super::settings::{Group, Settings};
use super::shrink::{Resident, judge};
use super::template::{LEAVING, group_of, numbered, of_node};
use crate::accounts::{self, Accounts};
use crate::write::{Chain, Result, Writer};

/// Changes that come together are looked at together.
const GATHER: Duration = Duration::from_secs(1);
/// Upstream's `--scan-interval`, for what the clock alone brings: a node that is not needed.
const SCAN: Duration = Duration::from_secs(10);
/// While a node is being emptied.
const DRAIN_SCAN: Duration = Duration::from_secs(1);
/// Machines that have not joined by then will not come.
const PROVISION: Duration = Duration::from_secs(900);
/// After a group could not grow it is left alone for so long.
const BACKOFF: Duration = Duration::from_secs(300);
/// How long a failure of a group is reported. It outlasts the pause before the next attempt.
const REPORT_FAILURE: Duration = Duration::from_secs(330);
/// A node that is not empty by then stays.
const DRAIN: Duration = Duration::from_secs(600);
/// Of more the others wait for the next look.
const PODS_AT_ONCE: usize = 500;

/// Runs until shutdown. Of several control planes only one may run this at a time.
/// `problem` has a message while it cannot add or remove nodes.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(
    api: Arc<dyn Api>,
    settings: Settings,
    provider: Arc<dyn Provider>,
    simulator: Simulator,
    problem: watch::Sender<Option<String>>,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, ()> {
    let work = move |accounts: Accounts, stop, ready| {
        let api = accounts.api("skiff-cluster-autoscaler");
        let (provider, simulator) = (provider.clone(), simulator.clone());
        run_as(api, settings.clone(), provider, simulator, problem.clone(), stop, ready)
            .map(Ok::<_, Infallible>)
    };
    accounts::run(api, shutdown, ready, work).map(drop).boxed()
}

fn run_as(
    api: Arc<dyn Api>,
    settings: Settings,
    provider: Arc<dyn Provider>,
    simulator: Simulator,
    problem: watch::Sender<Option<String>>,
    shutdown: CancellationToken,
    ready: accounts::Ready,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let news = Arc::new(Notify::new());
        let follow = |news: &Arc<Notify>| {
            let news = news.clone();
            move |_: skiff_client::Change<'_, ()>| news.notify_one()
        };
        let waiting = Cache::projected(api.clone(), &PODS, |_| Ok(()))
            .fields(FieldSelector::equal("spec.nodeName", ""))
            .on_change(follow(&news))
            .start(&shutdown);
        let nodes = Cache::projected(api.clone(), &NODES, |_| Ok(())).on_change(follow(&news));
        let nodes = nodes.start(&shutdown);
        let synced = async { tokio::join!(waiting.synced(), nodes.synced()) };
        if shutdown.run_until_cancelled(synced).await.is_none() {
            return;
        }
        ready();
        let recorder = Recorder::new(api.clone(), "cluster-autoscaler", "");
        let memory = Memory::default();
        let writer = Writer::new(api);
        let mut autoscaler = Autoscaler { writer, settings, provider, simulator, recorder, memory };
        shutdown.run_until_cancelled(autoscaler.follow(&news, &problem)).await;
        problem.send_replace(None);
    })
}

struct Autoscaler {
    writer: Writer,
    settings: Settings,
    provider: Arc<dyn Provider>,
    simulator: Simulator,
    recorder: Recorder,
    memory: Memory,
}

/// Can be lost: then nodes are asked for again, and wait longer until they go.
#[derive(Default)]
struct Memory {
    /// The size that a group was asked to have, and until when its nodes may come.
    expected: HashMap<String, (usize, SystemTime)>,
    /// Groups that could not grow, and when they are tried again.
    backoff: HashMap<String, SystemTime>,
    /// The last error of each group, and until when it is reported.
    failures: BTreeMap<String, (String, SystemTime)>,
    grown: Option<SystemTime>,
    /// Since when a node has not been needed.
    unneeded: HashMap<String, SystemTime>,
    /// What was said last of a pod or a node, by its uid: it is said once.
    told: HashMap<String, String>,
}

impl Memory {
    fn note_failure(&mut self, group: &str, operation: &str, why: &str) {
        let message = format!(
            "cannot {operation} the node group {group}: {why}. Check the program of --node-group-command"
        );
        self.failures.insert(group.to_owned(), (message, clock::steady() + REPORT_FAILURE));
    }

    fn current_failure(&mut self) -> Option<String> {
        self.failures.retain(|_, (_, until)| *until > clock::steady());
        self.failures.values().next().map(|(message, _)| message.clone())
    }
}

/// What the API has, at one look.
struct Seen {
    objects: Vec<Arc<Object>>,
    nodes: Vec<(Arc<Object>, Node)>,
    residents: Vec<Resident>,
    waiting: Vec<Arc<Object>>,
    budgets: Vec<PodDisruptionBudget>,
}

impl Seen {
    fn of_group(&self, group: &str) -> impl Iterator<Item = &(Arc<Object>, Node)> {
        let is_in = move |node: &Node| group_of(node).is_some_and(|g| g == group);
        self.nodes.iter().filter(move |(_, node)| is_in(node))
    }

    fn on(&self, node: &str) -> Vec<&Resident> {
        self.residents.iter().filter(|resident| resident.pod.spec.node_name == node).collect()
    }

    /// Nodes that take pods.
    fn open(&self) -> Vec<String> {
        let open =
            self.nodes.iter().filter(|(_, node)| !node.spec.unschedulable && left(node).is_none());
        open.map(|(_, node)| node.metadata.name.clone()).collect()
    }
}

/// Since when a node is to go.
fn left(node: &Node) -> Option<SystemTime> {
    let taint = node.spec.taints.iter().find(|taint| taint.key == LEAVING)?;
    Some(UNIX_EPOCH + Duration::from_secs(taint.value.parse().unwrap_or(0)))
}

fn is_unschedulable(object: &Object) -> bool {
    let Ok(pod) = object.parse::<Pod>() else { return false };
    let mut conditions = pod.status.conditions.iter();
    let refused = conditions.any(|c| c.type_ == "PodScheduled" && c.reason == "Unschedulable");
    // One that had room made for it will have it.
    refused && pod.spec.node_name.is_empty() && pod.status.nominated_node_name.is_empty()
}

impl Autoscaler {
    async fn follow(&mut self, news: &Notify, problem: &watch::Sender<Option<String>>) {
        loop {
            let look = panics::caught(self.look()).await;
            let again = look.unwrap_or_else(|panicked| {
                panicked.tell("cluster-autoscaler", "the cluster");
                Ok(Some(SCAN))
            });
            let error = again.as_ref().err().map(|failure| Chain(failure).to_string());
            problem.send_replace(error.or_else(|| self.memory.current_failure()));
            let again = again.unwrap_or_else(|failure| {
                tracing::warn!("the cluster autoscaler will retry: {}", Chain(&failure));
                Some(SCAN)
            });
            tokio::select! {
                () = news.notified() => tokio::time::sleep(GATHER).await,
                () = sleep_or_forever(again) => {}
            }
        }
    }

    /// Returns when to look again though nothing happens.
    async fn look(&mut self) -> Result<Option<Duration>> {
        let (seen, now) = (self.see().await?, clock::steady());
        let uids: HashSet<&str> = seen.objects.iter().map(|object| object.uid()).collect();
        self.memory.told.retain(|uid, _| uids.contains(uid.as_str()));
        let leaving = self.empty(&seen, SystemTime::now()).await?;
        let grown = self.grow(&seen, now).await;
        if leaving || grown {
            self.memory.unneeded.clear();
            return Ok(Some(if leaving { DRAIN_SCAN } else { SCAN }));
        }
        if self.shrink(&seen, now).await? {
            return Ok(Some(DRAIN_SCAN));
        }
        let groups = &self.settings.groups;
        let larger = groups.iter().any(|group| seen.of_group(&group.name).count() > group.least);
        let waits = !self.memory.expected.is_empty() || !self.memory.backoff.is_empty();
        Ok((larger || waits || !self.memory.failures.is_empty()).then_some(SCAN))
    }

    async fn see(&self) -> Result<Seen> {
        let mut objects = Vec::new();
        let others = [NAMESPACES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, STORAGE_CLASSES];
        for resource in others {
            objects.extend(self.writer.list(&Target::all(&resource, "")).await?);
        }
        let nodes = self.writer.list(&Target::all(&NODES, "")).await?;
        let pods = self.writer.list(&Target::all(&PODS, "")).await?;
        let budgets = self.writer.list(&Target::all(&POD_DISRUPTION_BUDGETS, "")).await?;
        objects.extend(nodes.iter().chain(&pods).cloned());
        let waiting = pods.iter().filter(|pod| !pod.is_terminating() && is_unschedulable(pod));
        Ok(Seen {
            waiting: waiting.take(PODS_AT_ONCE).cloned().collect(),
            residents: pods.iter().filter_map(Resident::read).collect(),
            nodes: nodes.into_iter().filter_map(|o| Some((o.clone(), o.parse().ok()?))).collect(),
            budgets: budgets.iter().filter_map(|budget| budget.parse().ok()).collect(),
            objects,
        })
    }

    /// A node of the group as it would be new.
    async fn template(&self, seen: &Seen, group: &str) -> std::result::Result<Node, String> {
        match seen.of_group(group).next() {
            Some((_, node)) => {
                let residents = seen.on(&node.metadata.name);
                let daemons = residents.iter().filter(|r| r.is_daemon()).map(|r| &r.pod);
                Ok(of_node(node, daemons))
            }
            None => self.provider.template(group).await,
        }
    }

    /// Whether a group was asked to grow.
    async fn grow(&mut self, seen: &Seen, now: SystemTime) -> bool {
        self.memory.backoff.retain(|_, until| *until > now);
        let groups = self.settings.groups.clone();
        let counts: BTreeMap<&str, usize> =
            groups.iter().map(|g| (g.name.as_str(), seen.of_group(&g.name).count())).collect();
        self.forget_expected(&counts, now);
        let needed = groups.iter().any(|group| self.size(group, &counts) < group.least);
        if seen.waiting.is_empty() && !needed {
            return false;
        }
        let mut choices = Vec::new();
        for group in &groups {
            let template = match self.memory.backoff.contains_key(&group.name) {
                true => Err("in backoff after failed scale-up".to_owned()),
                false => self.template(seen, &group.name).await.inspect_err(|why| {
                    self.memory.note_failure(&group.name, "get a template for", why);
                }),
            };
            choices.push(Choice { group, size: self.size(group, &counts), template });
        }
        let plan = {
            let mut trial = (self.simulator)(&seen.objects);
            let mut room = seen.open();
            // Nodes that are on their way will take some of the pods.
            for choice in &choices {
                room.extend(upcoming(&mut *trial, choice, counts[choice.group.name.as_str()]));
            }
            let pods = without_room(&mut *trial, seen.waiting.clone(), &room);
            grow(&mut *trial, &pods, &choices)
        };
        self.carry_out(plan, now).await
    }

    /// With nodes that are on their way.
    fn size(&self, group: &Group, counts: &BTreeMap<&str, usize>) -> usize {
        let there = counts.get(group.name.as_str()).copied().unwrap_or(0);
        self.memory.expected.get(&group.name).map_or(there, |(size, _)| there.max(*size))
    }

    /// Nodes that came, and those that will not.
    fn forget_expected(&mut self, counts: &BTreeMap<&str, usize>, now: SystemTime) {
        let Memory { expected, backoff, .. } = &mut self.memory;
        let mut late = Vec::new();
        expected.retain(|group, (size, until)| {
            let there = counts.get(group.as_str()).copied().unwrap_or(0);
            if there < *size && *until <= now {
                tracing::warn!(group, joined = there, wanted = *size, "nodes did not join in time");
                backoff.insert(group.clone(), now + BACKOFF);
                late.push(group.clone());
            }
            there < *size && *until > now
        });
        for group in late {
            self.memory.note_failure(&group, "scale up", "its nodes did not join in time");
        }
    }

    async fn carry_out(&mut self, plan: Plan, now: SystemTime) -> bool {
        for (pod, why) in &plan.refused {
            self.tell_once(pod, "NotTriggerScaleUp", format!("pod didn't trigger scale-up: {why}"));
        }
        let Some(Growth { group, from, to, most }) = plan.growth else { return false };
        tracing::info!(group, from, to, "the cluster autoscaler is adding nodes");
        match self.provider.grow(&group, to).await {
            Ok(()) => {
                let text =
                    format!("pod triggered scale-up: [{{{group} {from}->{to} (max: {most})}}]");
                for pod in &plan.helped {
                    self.tell_once(pod, "TriggeredScaleUp", text.clone());
                }
                self.memory.failures.remove(&group);
                self.memory.expected.insert(group, (to, now + PROVISION));
                self.memory.grown = Some(now);
                true
            }
            Err(why) => {
                tracing::warn!(group, "failed to scale up the node group: {why}");
                let text = format!("Scale-up failed for group {group}: {why}");
                for pod in &plan.helped {
                    self.recorder.warning(&reference(pod), "FailedToScaleUpGroup", &*text);
                }
                self.memory.note_failure(&group, "scale up", &why);
                self.memory.backoff.insert(group, now + BACKOFF);
                false
            }
        }
    }

    fn tell_once(&mut self, about: &Object, reason: &str, text: String) {
        if self.memory.told.get(about.uid()) != Some(&text) {
            self.recorder.normal(&reference(about), reason, &*text);
            self.memory.told.insert(about.uid().to_owned(), text);
        }
    }

    /// Whether a node was told to go.
    async fn shrink(&mut self, seen: &Seen, now: SystemTime) -> Result<bool> {
        let settings = self.settings.clone();
        let after_add =
            |at: SystemTime| now.duration_since(at).is_ok_and(|t| t >= settings.delay_after_add);
        let may_go = self.memory.grown.is_none_or(after_add);
        let mut unneeded = HashMap::new();
        let mut first = None;
        for group in &settings.groups {
            let nodes: Vec<&(Arc<Object>, Node)> = seen.of_group(&group.name).collect();
            if nodes.len() <= group.least {
                continue;
            }
            for (object, node) in nodes {
                let name = &node.metadata.name;
                let others: Vec<String> = seen.open().into_iter().filter(|o| o != name).collect();
                let verdict = {
                    let mut trial = (self.simulator)(&seen.objects);
                    judge(&mut *trial, node, &seen.on(name), &seen.budgets, &others)
                };
                if let Err(why) = verdict {
                    self.tell_once(
                        object,
                        "NoScaleDown",
                        format!("cannot scale down the node: {why}"),
                    );
                    continue;
                }
                let since = self.memory.unneeded.get(name).copied().unwrap_or(now);
                unneeded.insert(name.clone(), since);
                let long = now.duration_since(since).is_ok_and(|t| t >= settings.unneeded_time);
                if long && may_go && first.is_none() {
                    first = Some(object.clone());
                }
            }
        }
        self.memory.unneeded = unneeded;
        let Some(node) = first else { return Ok(false) };
        let since = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
        let taint = json!({"key": LEAVING, "value": since, "effect": "NoSchedule"});
        let edit = |value: &mut Value| match value["spec"]["taints"].as_array_mut() {
            Some(taints) => taints.push(taint),
            None => value["spec"]["taints"] = json!([taint]),
        };
        self.writer.update(&NODES, &node, edit).await?;
        let text = "marked the node as toBeDeleted/unschedulable";
        self.recorder.normal(&reference(&node), "ScaleDown", text);
        Ok(true)
    }

    /// Goes on with nodes that are to go: their pods first, then the machine. Whether there are any.
    async fn empty(&mut self, seen: &Seen, now: SystemTime) -> Result<bool> {
        let mut any = false;
        for (object, node) in &seen.nodes {
            let (Some(since), Some(group)) = (left(node), group_of(node)) else {
                continue;
            };
            if !self.settings.groups.iter().any(|known| known.name == *group) {
                continue;
            }
            any = true;
            let about = reference(object);
            let pods = seen.on(&node.metadata.name);
            let pods: Vec<&&Resident> = pods.iter().filter(|pod| !pod.is_daemon()).collect();
            if now.duration_since(since).is_ok_and(|time| time > DRAIN) {
                let names: Vec<String> =
                    pods.iter().map(|pod| pod.object.key().to_string()).collect();
                let why =
                    format!("failed to drain the node: timed out evicting {}", names.join(", "));
                self.recorder.warning(&about, "ScaleDownFailed", why);
                self.stay(object).await?;
                continue;
            }
            for resident in pods.iter().filter(|pod| !pod.object.is_terminating()) {
                let pod = &resident.object;
                match self.writer.evict(pod).await {
                    Ok(()) => {
                        let text = "deleting pod for node scale down";
                        self.recorder.normal(&reference(pod), "ScaleDown", text);
                    }
                    // A budget does not let it go yet.
                    Err(why) => tracing::debug!(pod = %pod.key(), "not evicted: {}", Chain(&why)),
                }
            }
            if !pods.is_empty() {
                continue;
            }
            if let Err(why) = self.provider.remove(group, &node.metadata.name).await {
                self.memory.note_failure(group, "remove a node of", &why);
                let text = format!("failed to delete empty node: {why}");
                self.recorder.warning(&about, "ScaleDownFailed", text);
                self.stay(object).await?;
                continue;
            }
            tracing::info!(
                node = node.metadata.name,
                group,
                "the cluster autoscaler removed a node"
            );
            self.recorder.normal(&about, "ScaleDown", "node removed by cluster autoscaler");
            self.writer.delete_object(&NODES, object).await?;
        }
        Ok(any)
    }

    /// The node takes pods again.
    async fn stay(&self, node: &Object) -> Result<()> {
        let edit = |value: &mut Value| {
            let taints = value["spec"]["taints"].as_array_mut();
            taints.into_iter().for_each(|taints| taints.retain(|taint| taint["key"] != LEAVING));
        };
        self.writer.update(&NODES, node, edit).await.map(drop)
    }
}

/// Adds the nodes of a group that are on their way, and returns their names.
fn upcoming(trial: &mut dyn Trial, choice: &Choice<'_>, there: usize) -> Vec<String> {
    let Ok(template) = &choice.template else { return Vec::new() };
    let coming = there..choice.size;
    let names = coming.map(|number| {
        let node = numbered(template, &format!("{}-upcoming", choice.group.name), number);
        trial.add_node(&node);
        node.metadata.name
    });
    names.collect()
}
