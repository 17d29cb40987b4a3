//! Lists the objects for the plan, and executes its actions.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use skiff_client::event::{Recorder, reference};
use skiff_client::{Api, Cache, Change, Target};
use skiff_kit::clock::sleep_or_forever;
use skiff_kit::panics;
use skiff_proto::model::Node;
use skiff_proto::resource::{
    CONFIG_MAPS, CSI_NODES, DAEMON_SETS, DEVICE_CLASSES, NAMESPACES, NODES,
    PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, POD_DISRUPTION_BUDGETS, PODS, RESOURCE_CLAIMS,
    RESOURCE_SLICES, STORAGE_CLASSES,
};
use skiff_proto::trial::Simulator;
use skiff_proto::{FieldSelector, Object};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::plan::{Action, Command, DRAINING, Outcome, Planner, REQUESTS, SCAN_INTERVAL};
use super::ports::Provider;
use super::settings::Settings;
use crate::accounts::{self, Accounts};
use crate::write::{Chain, Result, Writer, push};

/// Changes that arrive within this time share one plan.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// Runs until shutdown, on one server at a time.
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
    let work = move |accounts: Accounts, stop: CancellationToken, ready| {
        let api = accounts.api("skiff-cluster-autoscaler");
        let mut driver = Driver {
            recorder: Recorder::new(api.clone(), "cluster-autoscaler", ""),
            writer: Writer::new(api),
            planner: Planner::new(settings.clone(), simulator),
            provider: provider.clone(),
            commands: JoinSet::new(),
            started: Instant::now(),
        };
        let problem = problem.clone();
        async move {
            stop.run_until_cancelled(driver.run(&problem, &stop, ready)).await;
            problem.send_replace(None);
            Ok::<_, Infallible>(())
        }
        .boxed()
    };
    accounts::run(api, shutdown, ready, work).map(drop).boxed()
}

struct Driver {
    writer: Writer,
    recorder: Recorder,
    planner: Planner,
    provider: Arc<dyn Provider>,
    /// The calls in progress. Each returns the name of its group.
    commands: JoinSet<(String, Outcome)>,
    started: Instant,
}

/// A hash of what the plan reads of a Node. A heartbeat does not change it.
fn fingerprint(object: &Arc<Object>) -> serde_json::Result<u64> {
    let Node { metadata, spec, status } = object.parse()?;
    let conditions: Vec<_> = status.conditions.iter().map(|c| [&c.type_, &c.status]).collect();
    let fields =
        json!([metadata.labels, metadata.annotations, spec, status.allocatable, conditions]);
    Ok(BuildHasherDefault::<DefaultHasher>::default().hash_one(fields.to_string()))
}

impl Driver {
    async fn run(
        &mut self,
        problem: &watch::Sender<Option<String>>,
        stop: &CancellationToken,
        ready: accounts::Ready,
    ) {
        // The caches only trigger a plan. It reads from the API server, so a late watch cannot
        // make it repeat an action.
        let (api, changed) = (&self.writer.api, Arc::new(Notify::new()));
        let (pod_changed, node_changed) = (changed.clone(), changed.clone());
        let pods =
            Cache::projected(api.clone(), &PODS, |pod| Ok(pod.contains_text("Unschedulable")))
                .fields(FieldSelector::equal("spec.nodeName", ""))
                .on_change(move |change: Change<'_, bool>| {
                    if change.new.is_some_and(|pod| *pod.value) {
                        pod_changed.notify_one();
                    }
                })
                .start(stop);
        let nodes = Cache::projected(api.clone(), &NODES, fingerprint)
            .on_change(move |change: Change<'_, u64>| {
                if change.old.map(|node| *node.value) != change.new.map(|node| *node.value) {
                    node_changed.notify_one();
                }
            })
            .start(stop);
        tokio::join!(pods.synced(), nodes.synced());
        ready();
        loop {
            let (again, message) = match panics::caught(self.reconcile()).await {
                Ok(Ok(result)) => result,
                Ok(Err(failure)) => {
                    tracing::warn!("the cluster autoscaler will retry: {}", Chain(&failure));
                    (Some(SCAN_INTERVAL), Some(Chain(&failure).to_string()))
                }
                Err(panicked) => {
                    panicked.tell("cluster-autoscaler", "the cluster");
                    (Some(SCAN_INTERVAL), Some(panicked.to_string()))
                }
            };
            problem.send_replace(message);
            tokio::select! {
                biased;
                Some(Ok((group, outcome))) = self.commands.join_next() => {
                    for action in self.planner.finish(&group, outcome, self.started.elapsed()) {
                        // These are Events, which cannot fail.
                        let _ = self.execute(action, None).await;
                    }
                }
                () = changed.notified() => tokio::time::sleep(BATCH_DELAY).await,
                () = sleep_or_forever(again) => {}
            }
        }
    }

    /// Returns when to plan again if nothing changes, and the problem to report.
    async fn reconcile(&mut self) -> Result<(Option<Duration>, Option<String>)> {
        let requests = self.writer.find(&Target::one(&CONFIG_MAPS, REQUESTS.0, REQUESTS.1)).await?;
        let mut objects = Vec::from_iter(requests.clone());
        // Pods follow nodes, so the list has every pod that was bound before a node was tainted.
        for resource in [
            NODES,
            PODS,
            NAMESPACES,
            DAEMON_SETS,
            POD_DISRUPTION_BUDGETS,
            PERSISTENT_VOLUME_CLAIMS,
            PERSISTENT_VOLUMES,
            STORAGE_CLASSES,
            CSI_NODES,
        ] {
            objects.extend(self.writer.list(&Target::all(&resource, "")).await?);
        }
        let classes = self.writer.list(&Target::all(&DEVICE_CLASSES, "")).await?;
        if !classes.is_empty() {
            for resource in [RESOURCE_SLICES, RESOURCE_CLAIMS] {
                objects.extend(self.writer.list(&Target::all(&resource, "")).await?);
            }
        }
        objects.extend(classes);
        let mut plan = self.planner.plan(&objects, self.started.elapsed(), SystemTime::now());
        for action in plan.actions {
            // No action depends on another, so one that keeps failing blocks no other.
            let Err(failure) = self.execute(action, requests.as_deref()).await else { continue };
            plan.again = plan.again.or(Some(SCAN_INTERVAL));
            if !failure.is_race() {
                tracing::warn!("the cluster autoscaler will retry: {}", Chain(&failure));
                plan.problem = Some(Chain(&failure).to_string());
            }
        }
        Ok((plan.again, plan.problem))
    }

    async fn execute(&mut self, action: Action, requests: Option<&Object>) -> Result<()> {
        match action {
            Action::SaveRequests(sizes) => self.save(requests, &sizes).await?,
            Action::Run { group, command } => self.start(group, command),
            Action::Taint(node) => {
                let since = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
                let taint = json!({"key": DRAINING, "value": since, "effect": "NoSchedule"});
                let edit = |node: &mut Value| push(&mut node["spec"]["taints"], taint);
                self.writer.update(&NODES, &node, edit).await?;
                let message = "marked the node as toBeDeleted/unschedulable";
                self.recorder.normal(&reference(&node), "ScaleDown", message);
            }
            Action::Untaint(node) => {
                let edit = |node: &mut Value| {
                    if let Some(taints) = node["spec"]["taints"].as_array_mut() {
                        taints.retain(|taint| taint["key"] != DRAINING);
                    }
                };
                self.writer.update(&NODES, &node, edit).await?;
            }
            Action::Evict(pod) => match self.writer.evict(&pod).await {
                Ok(()) => {
                    let message = "deleting pod for node scale down";
                    self.recorder.normal(&reference(&pod), "ScaleDown", message);
                }
                // A budget may allow it later. The plan reports a pod that stays too long.
                Err(failure) => tracing::debug!("{}", Chain(&failure)),
            },
            Action::DeleteNode(node) => {
                self.writer.delete_object(&NODES, &node).await?;
                tracing::info!(node = node.name(), "the cluster autoscaler removed a node");
                let message = "node removed by cluster autoscaler";
                self.recorder.normal(&reference(&node), "ScaleDown", message);
            }
            Action::Event { about, reason, message } => {
                self.recorder.normal(&about, reason, message)
            }
            Action::Warning { about, reason, message } => {
                if about.kind != "Pod" {
                    tracing::warn!(object = about.name, "{message}");
                }
                self.recorder.warning(&about, reason, message);
            }
        }
        Ok(())
    }

    async fn save(&self, known: Option<&Object>, sizes: &BTreeMap<String, String>) -> Result<()> {
        let (namespace, name) = REQUESTS;
        let Some(known) = known else {
            let new = json!({"apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {"namespace": namespace, "name": name}, "data": sizes});
            return self.writer.create(&CONFIG_MAPS, namespace, &new).await.map(drop);
        };
        self.writer.update(&CONFIG_MAPS, known, |map| map["data"] = json!(sizes)).await.map(drop)
    }

    fn start(&mut self, group: String, command: Command) {
        let provider = self.provider.clone();
        self.commands.spawn(async move {
            let call = panics::caught(async {
                match command {
                    Command::Grow(size) => {
                        tracing::info!(group, size, "the cluster autoscaler is adding nodes");
                        provider.grow(&group, size).await.map(|()| None)
                    }
                    Command::Remove(node) => {
                        provider.remove(&group, node.name()).await.map(|()| None)
                    }
                    Command::Template => provider.template(&group).await.map(Some),
                }
            });
            let outcome = call.await.unwrap_or_else(|panicked| Err(panicked.to_string()));
            (group, outcome)
        });
    }
}
