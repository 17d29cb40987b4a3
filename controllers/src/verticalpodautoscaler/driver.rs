//! Looks at the pods of each autoscaler once a minute, while there is one.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::event::{Recorder, reference};
use skiff_client::{Queue, Target};
use skiff_proto::model::{
    AutoscalerCondition, Container, Pod, PodMetrics, VerticalPodAutoscaler,
    VerticalPodAutoscalerStatus,
};
use skiff_proto::quota::Amounts;
use skiff_proto::resource::{POD_METRICS, PODS, VERTICAL_POD_AUTOSCALERS};
use skiff_proto::vertical::is_ours;
use skiff_proto::{Object, ObjectKey, Quantity, Timestamp};

use super::checkpoints;
use super::plan::{Act, plan};
use super::recommend::{is_news, recommend};
use super::usage::Usage;
use crate::caches::{Caches, pod, term};
use crate::context::Context;
use crate::graph::Feed;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Chain, Result, Writer};

/// The autoscaler project's `--recommender-interval`.
const PERIOD: Duration = Duration::from_secs(60);
/// What is learnt in between is lost with the controllers.
const CHECKPOINT: Duration = Duration::from_secs(600);

type Autoscaler = Entry<VerticalPodAutoscaler>;

pub struct VerticalAutoscalerController {
    writer: Writer,
    caches: Arc<Caches>,
    feed: Arc<Feed>,
    recorder: Recorder,
    learnt: Mutex<HashMap<ObjectKey, Learnt>>,
}

/// What one autoscaler knows.
#[derive(Default)]
struct Learnt {
    uid: String,
    /// By the container's name.
    usage: BTreeMap<String, Usage>,
    kept: Option<SystemTime>,
    /// Ends for want of memory that were counted: pod, container and restart.
    deaths: HashSet<(String, String, i32)>,
    /// Pods that the API did not let resize, such as one that would change its class of service.
    unresizable: HashSet<String>,
}

impl VerticalAutoscalerController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let queue = Queue::new();
        context.caches.vertical_autoscalers.wake(&queue, |autoscaler| &autoscaler.spec);
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            feed: context.feed.clone(),
            recorder: context.recorder("vpa-updater"),
            learnt: Mutex::default(),
        });
        Workers::new("verticalpodautoscaler", &controller, &queue)
    }

    /// The pods of the workload that run or are about to; an error says why there is no such workload.
    async fn pods(&self, of: &Autoscaler) -> std::result::Result<Vec<Arc<Object>>, String> {
        let target = &of.value.spec.target_ref;
        let group = target.api_version.split_once('/').map_or("", |(group, _)| group);
        let info = self.feed.of_group(group, &target.kind);
        let info = info
            .ok_or_else(|| format!("no matches for kind {:?} in group {group:?}", target.kind))?;
        let workload = Target::one(&info.resource, of.object.namespace(), &target.name);
        let workload = self.writer.api.get(&workload).await.map_err(|status| status.to_string())?;
        let owner = term::owner(workload.uid());
        // A Deployment has its pods through ReplicaSets, a CronJob through Jobs.
        let between = self.caches.replica_sets.by(&owner).into_iter().map(|set| set.object);
        let between = between.chain(self.caches.jobs.by(&owner).into_iter().map(|job| job.object));
        let owners = between.map(|object| term::owner(object.uid())).chain([owner.clone()]);
        let owners: Vec<String> = owners.collect();
        let pods = owners.iter().flat_map(|owner| self.caches.pods.by(owner));
        Ok(pods.filter(pod::is_active).map(|pod| pod.object).collect())
    }

    /// What each container of the namespace's pods uses now, by the pod's name.
    async fn metrics(&self, namespace: &str) -> Result<HashMap<String, PodMetrics>> {
        let all = self.writer.list(&Target::all(&POD_METRICS, namespace)).await?;
        let read = all.iter().filter_map(|object| {
            let metrics: PodMetrics = object.parse().ok()?;
            Some((metrics.metadata.name.clone(), metrics))
        });
        Ok(read.collect())
    }

    /// What was learnt before, also by controllers that have ended since.
    async fn remember(&self, key: &ObjectKey, of: &Autoscaler) -> Result<Learnt> {
        let known = self.learnt.lock().remove(key).filter(|known| known.uid == of.object.uid());
        if let Some(known) = known {
            return Ok(known);
        }
        let usage = checkpoints::read(&self.writer, &of.object).await?;
        let kept = Some(SystemTime::now());
        Ok(Learnt { uid: of.object.uid().to_owned(), usage, kept, ..Learnt::default() })
    }

    async fn look(&self, of: &Autoscaler, learnt: &mut Learnt) -> Result<usize> {
        let now = SystemTime::now();
        let mut report = Report { status: of.value.status.clone(), now: Timestamp::seconds(now) };
        let pods = match self.pods(of).await {
            Ok(pods) => pods,
            Err(why) => {
                let message = format!("Cannot read targetRef. Reason: {why}");
                report.set("ConfigUnsupported", Some(("True", "", &message)));
                self.tell(of, report).await;
                return Ok(0);
            }
        };
        report.set("ConfigUnsupported", None);
        let pods: Vec<Pod> = pods.iter().filter_map(|object| object.parse().ok()).collect();
        if !pods.is_empty() {
            let metrics = self.metrics(of.object.namespace()).await?;
            learnt.usage.values_mut().for_each(|usage| usage.follow_clock(now));
            learnt.add(&pods, &metrics);
        }
        let recommended = recommend(&of.value, &learnt.usage);
        report.recommend(recommended.as_ref(), pods.is_empty());
        if let Some(recommended) = recommended
            && is_news(report.status.recommendation.as_ref(), &recommended)
        {
            report.status.recommendation = Some(recommended);
        }
        let latest = VerticalPodAutoscaler {
            status: report.status.clone(),
            ..VerticalPodAutoscaler::clone(&of.value)
        };
        self.tell(of, report).await;
        let acts = plan(&latest, &pods, |uid| learnt.unresizable.contains(uid), now);
        let count = acts.len();
        for act in acts {
            self.carry_out(of, act, &pods, learnt).await;
        }
        Ok(count)
    }

    async fn tell(&self, of: &Autoscaler, report: Report) {
        if report.status == of.value.status {
            return;
        }
        let written =
            self.writer.set_status(&VERTICAL_POD_AUTOSCALERS, &of.object, &report.status).await;
        // The next look writes it again.
        if let Err(failure) = written {
            tracing::debug!(autoscaler = %of.object.key(), "status: {}", Chain(&failure));
        }
    }

    async fn carry_out(&self, of: &Autoscaler, act: Act, pods: &[Pod], learnt: &mut Learnt) {
        let (Act::Evict(name) | Act::Resize(name, _)) = &act;
        let Some(pod) = pods.iter().find(|pod| pod.metadata.name == *name) else { return };
        let target = Target::one(&PODS, of.object.namespace(), name);
        let (about, name) = (reference(&of.object), name.clone());
        match act {
            Act::Evict(_) => match self.evict(&target).await {
                Ok(()) => {
                    let text =
                        format!("VPA Updater evicted Pod to apply resource recommendation: {name}");
                    self.recorder.normal(&about, "EvictedPod", text);
                }
                // A budget does not let it go yet.
                Err(why) => tracing::debug!(pod = name, "not evicted: {}", Chain(&why)),
            },
            Act::Resize(_, containers) => match self.resize(&target, &containers).await {
                Ok(()) => {
                    let text = format!("VPA Updater resized Pod in place: {name}");
                    self.recorder.normal(&about, "InPlaceResizedByVPA", text);
                }
                Err(failure) if failure.is_race() => {}
                Err(failure) => {
                    tracing::debug!(pod = name, "not resized in place: {}", Chain(&failure));
                    learnt.unresizable.insert(pod.metadata.uid.clone());
                }
            },
        }
    }

    async fn evict(&self, target: &Target) -> Result<()> {
        let pod = self.writer.get(target).await?;
        self.writer.evict(&pod).await
    }

    async fn resize(&self, target: &Target, containers: &[Container]) -> Result<()> {
        let observed = self.writer.get(target).await?;
        let edit = |pod: &mut Value| {
            let all = pod["spec"]["containers"].as_array_mut();
            for known in all.into_iter().flatten() {
                if let Some(new) = containers.iter().find(|new| known["name"] == *new.name) {
                    known["resources"] = json!(new.resources);
                }
            }
        };
        let target = target.clone().subresource("resize");
        self.writer.update_at(target, &observed, edit).await.map(drop)
    }
}

impl Learnt {
    fn add(&mut self, pods: &[Pod], metrics: &HashMap<String, PodMetrics>) {
        let uids: HashSet<&str> = pods.iter().map(|pod| pod.metadata.uid.as_str()).collect();
        self.unresizable.retain(|uid| uids.contains(uid.as_str()));
        self.deaths.retain(|(uid, ..)| uids.contains(uid.as_str()));
        self.usage.values_mut().for_each(|usage| usage.forget_pods_but(|uid| uids.contains(uid)));
        let names = pods.iter().flat_map(|pod| &pod.spec.containers).map(|c| c.name.as_str());
        let names: HashSet<&str> = names.collect();
        self.usage.retain(|name, _| names.contains(name.as_str()));
        for pod in pods {
            self.add_deaths(pod);
            let Some(metrics) = metrics.get(&pod.metadata.name) else { continue };
            let Some(at) = metrics.timestamp.map(|at| at.system_time()) else { continue };
            for used in &metrics.containers {
                let containers = &mut pod.spec.containers.iter();
                let Some(container) = containers.find(|c| c.name == used.name) else { continue };
                let usage = self.usage.entry(used.name.clone()).or_default();
                let requested = cores(&container.resources.requests).unwrap_or(0.0);
                if let Some(cores) = cores(&used.usage) {
                    usage.add_cpu(cores, requested, at);
                }
                if let Some(memory) = used.usage.get("memory") {
                    usage.add_memory(&pod.metadata.uid, memory.value() as f64, at);
                }
            }
        }
    }

    /// Containers that the kernel has ended for want of memory, each end once.
    fn add_deaths(&mut self, pod: &Pod) {
        let uid = &pod.metadata.uid;
        for status in &pod.status.container_statuses {
            let ended = status.state.terminated.as_ref().or(status.last_state.terminated.as_ref());
            let Some(ended) = ended.filter(|ended| ended.reason == "OOMKilled") else { continue };
            let death = (uid.clone(), status.name.clone(), status.restart_count);
            let container = pod.spec.containers.iter().find(|c| c.name == status.name);
            let (Some(container), Some(at)) = (container, ended.finished_at) else { continue };
            if self.deaths.insert(death) {
                let resources = &container.resources;
                let had = resources.limits.get("memory").or(resources.requests.get("memory"));
                let had = had.map_or(0.0, |had| had.value() as f64);
                let usage = self.usage.entry(status.name.clone()).or_default();
                usage.add_oom(uid, had, at.system_time());
            }
        }
    }
}

fn cores(amounts: &Amounts) -> Option<f64> {
    amounts.get("cpu").map(|cpu: &Quantity| cpu.nanos() as f64 / 1e9)
}

/// The status while it is being made.
struct Report {
    status: VerticalPodAutoscalerStatus,
    now: Timestamp,
}

impl Report {
    /// Status, reason and message of a condition; `None`: it is not one.
    fn set(&mut self, type_: &str, wanted: Option<(&str, &str, &str)>) {
        let conditions = &mut self.status.conditions;
        let Some((status, reason, message)) = wanted else {
            conditions.retain(|condition| condition.type_ != type_);
            return;
        };
        let known = conditions.iter().find(|condition| condition.type_ == type_);
        let since = known.filter(|c| c.status == status).and_then(|c| c.last_transition_time);
        let condition = AutoscalerCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            last_transition_time: since.or(Some(self.now)),
            reason: reason.to_owned(),
            message: message.to_owned(),
        };
        match conditions.iter_mut().find(|known| known.type_ == type_) {
            Some(known) => *known = condition,
            None => conditions.push(condition),
        }
    }

    fn recommend<T>(&mut self, recommended: Option<&T>, no_pods: bool) {
        const NONE: (&str, &str) = ("NoPodsMatched", "No pods match this VPA object");
        self.set(NONE.0, no_pods.then_some(("True", NONE.0, NONE.1)));
        let (status, reason, message) = match (recommended, no_pods) {
            (Some(_), _) => ("True", "", ""),
            (None, true) => ("False", NONE.0, NONE.1),
            (None, false) => ("False", "", ""),
        };
        self.set("RecommendationProvided", Some((status, reason, message)));
    }
}

impl Reconcile for VerticalAutoscalerController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let autoscaler = self.caches.vertical_autoscalers.get(key);
        let Some(autoscaler) = autoscaler.filter(|one| is_ours(&one.value)) else {
            self.learnt.lock().remove(key);
            return Ok(Activation::default());
        };
        let mut learnt = self.remember(key, &autoscaler).await?;
        let looked = self.look(&autoscaler, &mut learnt).await;
        let now = SystemTime::now();
        let due = |at: SystemTime| !now.duration_since(at).is_ok_and(|since| since < CHECKPOINT);
        let kept = if learnt.kept.is_none_or(due) {
            learnt.kept = Some(now);
            checkpoints::write(&self.writer, &autoscaler.object, &learnt.usage, now).await
        } else {
            Ok(())
        };
        self.learnt.lock().insert(key.clone(), learnt);
        kept?;
        Ok(Activation::of(looked?).recheck(PERIOD))
    }
}
