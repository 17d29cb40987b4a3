//! Syncs each autoscaler once a minute.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::event::{Recorder, reference};
use skiff_client::{Queue, Target};
use skiff_proto::model::{CrossVersionObjectReference, LimitRange, Pod, VerticalPodAutoscaler};
use skiff_proto::resource::{LIMIT_RANGES, POD_METRICS, PODS, VERTICAL_POD_AUTOSCALERS};
use skiff_proto::vertical::{Applied, Mode, controlling, group_of, workload};
use skiff_proto::{Model, Object, ObjectKey, OwnerReference, Resource};

use super::checkpoints;
use super::plan::{Action, Group, Observed, plan};
use super::recommend::status;
use super::usage::History;
use crate::caches::pod::controller_of;
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::graph::Feed;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Chain, Result, Writer};

/// The autoscaler project's `--recommender-interval` and `--updater-interval`.
const PERIOD: Duration = Duration::from_secs(60);
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(600);

type Autoscaler = Entry<VerticalPodAutoscaler>;

pub struct VerticalAutoscalerController {
    writer: Writer,
    caches: Arc<Caches>,
    feed: Arc<Feed>,
    recorder: Recorder,
    states: Mutex<HashMap<ObjectKey, State>>,
}

/// What the controller keeps of one autoscaler between syncs.
#[derive(Default)]
struct State {
    uid: String,
    target: CrossVersionObjectReference,
    /// `None` until the checkpoints are read.
    history: Option<History>,
    saved_at: Option<SystemTime>,
    failed_resizes: HashSet<String>,
}

/// The target's pods, or the reason why the target is not supported.
type Pods = std::result::Result<Vec<Group>, String>;

impl VerticalAutoscalerController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let queue = Queue::by_namespace();
        context.caches.vertical_autoscalers.wake(&queue, |autoscaler| &autoscaler.spec);
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            feed: context.feed.clone(),
            recorder: context.recorder("vpa-updater"),
            states: Mutex::default(),
        });
        Workers::new("verticalpodautoscaler", &controller, &queue)
    }

    async fn sync(&self, autoscaler: &Autoscaler, state: &mut State) -> Result<usize> {
        let pods = self.pods(autoscaler).await?;
        let mut latest = VerticalPodAutoscaler::clone(&autoscaler.value);
        // Another recommender writes the status itself.
        if latest.spec.recommenders.iter().all(|recommender| recommender.name == "default") {
            self.recommend(autoscaler, &pods, state, &mut latest).await?;
        }
        let groups = pods.unwrap_or_default();
        if Mode::of(&latest) == Mode::Off
            || groups.is_empty()
            || !self.controls(autoscaler, &latest)
        {
            return Ok(0);
        }
        let namespace = autoscaler.object.namespace();
        let limit_ranges: Vec<LimitRange> = self.list(&LIMIT_RANGES, namespace).await?;
        let observed = Observed {
            autoscaler: &latest,
            limit_ranges: &limit_ranges,
            failed_resizes: &std::mem::take(&mut state.failed_resizes),
            now: SystemTime::now(),
        };
        let actions: Vec<Action> = groups.iter().flat_map(|group| plan(&observed, group)).collect();
        let count = actions.len();
        for action in actions {
            let (Action::Evict(name) | Action::Resize(name, _)) = &action;
            let Some(pod) = self.caches.pods.get(&ObjectKey::new(namespace, name)) else {
                continue;
            };
            let result = match &action {
                Action::Evict(_) => self.evict(autoscaler, &pod.object).await,
                Action::Resize(_, containers) => self.resize(&pod.object, containers).await,
            };
            // The next sync tries again, for example when a PodDisruptionBudget allows it.
            if let Err(failure) = result {
                tracing::debug!(pod = name, "failed to update the pod: {}", Chain(&failure));
                if matches!(action, Action::Resize(..)) && !failure.is_race() {
                    state.failed_resizes.insert(name.clone());
                }
            }
        }
        Ok(count)
    }

    /// Samples the pods, and writes the status and the checkpoints.
    async fn recommend(
        &self,
        autoscaler: &Autoscaler,
        pods: &Pods,
        state: &mut State,
        latest: &mut VerticalPodAutoscaler,
    ) -> Result<()> {
        let object = &autoscaler.object;
        let history = match &mut state.history {
            Some(history) => history,
            none => none.insert(checkpoints::read(&self.writer, object).await?),
        };
        let all: Vec<&Pod> = pods.iter().flatten().flat_map(|group| &group.pods).collect();
        let mut metrics = Vec::new();
        if all.iter().any(|pod| pod.status.phase == "Running") {
            match self.list(&POD_METRICS, object.namespace()).await {
                Ok(listed) => metrics = listed,
                Err(failure) => self.warn(autoscaler, "FailedGetResourceMetric", Chain(&failure)),
            }
        }
        let now = SystemTime::now();
        history.add(&all, &metrics, now);
        let pod_count = pods.as_ref().map(|_| all.len()).map_err(String::as_str);
        latest.status = status(latest, &history.containers, pod_count, now);
        if latest.status != autoscaler.value.status {
            self.writer.set_status(&VERTICAL_POD_AUTOSCALERS, object, &latest.status).await?;
        }
        let age = state.saved_at.and_then(|at| now.duration_since(at).ok());
        if !history.containers.is_empty() && age.is_none_or(|age| age >= CHECKPOINT_INTERVAL) {
            state.saved_at = Some(now);
            let saved = checkpoints::write(&self.writer, object, &history.containers, now).await;
            if let Err(failure) = saved {
                self.warn(autoscaler, "FailedSaveCheckpoint", Chain(&failure));
            }
        }
        Ok(())
    }

    async fn pods(&self, autoscaler: &Autoscaler) -> Result<Pods> {
        let CrossVersionObjectReference { api_version, kind, name } =
            &autoscaler.value.spec.target_ref;
        let unreadable =
            |reason: String| Ok(Err(format!("Cannot read targetRef. Reason: {reason}")));
        let Some(resource) = self.target_resource(api_version, kind) else {
            return unreadable(format!(
                "{kind} of {api_version:?} is neither a built-in workload nor a kind with the scale subresource"
            ));
        };
        let namespace = autoscaler.object.namespace();
        let Some(target) = self.writer.find(&Target::one(&resource, namespace, name)).await? else {
            return unreadable(format!("{kind} {namespace}/{name} does not exist"));
        };
        if controller_of(&target)
            .is_some_and(|c| self.target_resource(&c.api_version, &c.kind).is_some())
        {
            return Ok(Err(format!(
                "The target {api_version}.{kind}/{name} has a parent controller but it should point to a topmost well-known or scalable controller"
            )));
        }
        let (mut groups, mut controllers) = (Vec::new(), vec![target]);
        while let Some(controller) = controllers.pop() {
            controllers.extend(self.workloads_of(&controller));
            let pods = self.caches.pods.by(&term::owner(controller.uid()));
            let pods: Vec<Pod> = pods.iter().filter_map(|pod| pod.object.parse().ok()).collect();
            if !pods.is_empty() {
                groups.push(Group { replicas: desired_replicas(&controller), pods });
            }
        }
        Ok(Ok(groups))
    }

    /// The resource of a kind that can be a target.
    fn target_resource(&self, api_version: &str, kind: &str) -> Option<Resource> {
        workload(api_version, kind).or_else(|| {
            let info = self.feed.of_group(group_of(api_version, kind), kind)?;
            info.subresources.iter().any(|name| name == "scale").then_some(info.resource)
        })
    }

    /// The built-in workloads that an object controls.
    fn workloads_of(&self, owner: &Object) -> Vec<Arc<Object>> {
        let caches = &self.caches;
        let (owned, namespace) = (term::owner(owner.uid()), term::namespace(owner.namespace()));
        let mut all: Vec<_> =
            caches.replica_sets.by(&owned).into_iter().map(|e| e.object).collect();
        all.extend(caches.jobs.by(&owned).into_iter().map(|entry| entry.object));
        all.extend(caches.cron_jobs.list().into_iter().map(|entry| entry.object));
        for store in [
            &caches.deployments,
            &caches.stateful_sets,
            &caches.daemon_sets,
            &caches.replication_controllers,
        ] {
            all.extend(store.by(&namespace).into_iter().map(|entry| entry.object));
        }
        all.retain(|object| controller_of(object).is_some_and(|c| c.uid == owner.uid()));
        all
    }

    /// True if admission applies this autoscaler's recommendation, and not that of another one.
    fn controls(&self, autoscaler: &Autoscaler, latest: &VerticalPodAutoscaler) -> bool {
        let CrossVersionObjectReference { api_version, kind, name } =
            latest.spec.target_ref.clone();
        let target = OwnerReference { api_version, kind, name, ..OwnerReference::default() };
        let (all, own) = (self.caches.vertical_autoscalers.list(), &autoscaler.object);
        let others = all
            .iter()
            .filter(|o| o.object.namespace() == own.namespace() && o.object.uid() != own.uid());
        let first = controlling(others.map(|other| &*other.value).chain([latest]), &[target]);
        let Some(first) = first.map(|first| &first.metadata.name) else { return false };
        if first != own.name() {
            let message =
                format!("the older VerticalPodAutoscaler {first} updates the pods of this target");
            self.warn(autoscaler, "AmbiguousTarget", message);
        }
        first == own.name()
    }

    async fn list<T: Model>(&self, resource: &Resource, namespace: &str) -> Result<Vec<T>> {
        let all = self.writer.list(&Target::all(resource, namespace)).await?;
        Ok(all.iter().filter_map(|object| object.parse().ok()).collect())
    }

    async fn evict(&self, autoscaler: &Autoscaler, pod: &Object) -> Result<()> {
        self.writer.evict(pod).await?;
        let purpose = "to apply resource recommendation.";
        let message = format!("Pod was evicted by VPA Updater {purpose}");
        self.recorder.normal(&reference(pod), "EvictedByVPA", message);
        let message = format!("VPA Updater evicted Pod {} {purpose}", pod.name());
        self.recorder.normal(&reference(&autoscaler.object), "EvictedPod", message);
        Ok(())
    }

    async fn resize(&self, pod: &Object, containers: &[Applied]) -> Result<()> {
        let edit = |pod: &mut Value| {
            for Applied { index, resources, .. } in containers {
                if let Some(container) = pod["spec"]["containers"].get_mut(*index) {
                    container["resources"] = json!(resources);
                }
            }
        };
        self.writer.update_at(Target::of(&PODS, pod).subresource("resize"), pod, edit).await?;
        let message = "Pod was resized in place by VPA Updater.";
        self.recorder.normal(&reference(pod), "InPlaceResizedByVPA", message);
        Ok(())
    }

    fn warn(&self, autoscaler: &Autoscaler, reason: &str, message: impl std::fmt::Display) {
        self.recorder.warning(&reference(&autoscaler.object), reason, message.to_string());
    }
}

fn desired_replicas(controller: &Object) -> Option<usize> {
    let value: Value = controller.parse().ok()?;
    let count =
        value["spec"]["replicas"].as_u64().or(value["status"]["desiredNumberScheduled"].as_u64());
    usize::try_from(count?).ok()
}

impl Reconcile for VerticalAutoscalerController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let known = self.states.lock().remove(key);
        let Some(autoscaler) = self.caches.vertical_autoscalers.get(key) else {
            return Ok(Activation::default());
        };
        let (uid, target) =
            (autoscaler.object.uid().to_owned(), autoscaler.value.spec.target_ref.clone());
        let mut state = match known.filter(|state| state.uid == uid) {
            Some(state)
                if (&state.target.kind, &state.target.name) == (&target.kind, &target.name) =>
            {
                state
            }
            // The history and the checkpoints describe another workload.
            Some(_) => State { uid, target, history: Some(History::default()), ..State::default() },
            None => State { uid, target, ..State::default() },
        };
        let actions = self.sync(&autoscaler, &mut state).await;
        self.states.lock().insert(key.clone(), state);
        Ok(Activation::of(actions?).recheck(PERIOD))
    }
}
