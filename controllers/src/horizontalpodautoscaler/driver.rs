//! Looks at each autoscaler every 15 seconds, while there is one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::cache::Entry;
use skiff_client::event::{Recorder, reference};
use skiff_client::{Queue, Target};
use skiff_kit::clock;
use skiff_proto::model::{
    CrossVersionObjectReference, HorizontalPodAutoscaler, HorizontalPodAutoscalerBehavior,
    HorizontalPodAutoscalerStatus, MetricStatus, Pod, ScalingRules,
};
use skiff_proto::{Object, ObjectKey, Selector, Status, Timestamp, resource};

use super::behavior::{Bounds, History};
use super::metrics::{self, Pods};
use super::replicas::{self, Question, Tolerance};
use super::status::Report;
use crate::caches::Caches;
use crate::context::Context;
use crate::graph::Feed;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Chain, Result, Writer, parse};

/// Upstream's `--horizontal-pod-autoscaler-sync-period`.
const PERIOD: Duration = Duration::from_secs(15);

/// Others who change the target while it is scaled, such as its controller its status.
const MAX_RACES: usize = 5;

type Autoscaler = Entry<HorizontalPodAutoscaler>;
/// An error is a sentence for the status or an Event.
type Told<T> = std::result::Result<T, String>;

pub struct AutoscalerController {
    writer: Writer,
    caches: Arc<Caches>,
    feed: Arc<Feed>,
    recorder: Recorder,
    remembered: Mutex<HashMap<ObjectKey, Remembered>>,
}

/// What one autoscaler remembers from one look to the next.
#[derive(Default, Clone)]
struct Remembered {
    history: History,
    /// Its pods, which no other may have.
    selector: Selector,
}

/// The target as its scale shows it.
struct Scale {
    target: Target,
    object: Arc<Object>,
    replicas: i32,
    selector: String,
}

/// How many pods the metrics ask for together.
struct Wanted {
    replicas: i32,
    metric: String,
    statuses: Vec<MetricStatus>,
}

impl AutoscalerController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let queue = Queue::new();
        context.caches.autoscalers.wake(&queue, |autoscaler| &autoscaler.spec);
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            feed: context.feed.clone(),
            recorder: context.recorder("horizontal-pod-autoscaler"),
            remembered: Mutex::default(),
        });
        Workers::new("horizontalpodautoscaler", &controller, &queue)
    }

    fn warn(&self, of: &Autoscaler, reason: &str, why: &str) {
        self.recorder.warning(&reference(&of.object), reason, why);
    }

    async fn scale(&self, namespace: &str, of: &CrossVersionObjectReference) -> Told<Scale> {
        let group = of.api_version.split_once('/').map_or("", |(group, _)| group);
        let info = self.feed.of_group(group, &of.kind);
        let info =
            info.ok_or_else(|| format!("no matches for kind {:?} in group {group:?}", of.kind))?;
        if !info.subresources.iter().any(|subresource| subresource == "scale") {
            let resource = info.resource.group_resource();
            return Err(format!("{resource} does not implement the scale subresource"));
        }
        let target = Target::one(&info.resource, namespace, &of.name).subresource("scale");
        let object = self.writer.api.get(&target).await.map_err(|status| status.to_string())?;
        let scale: Value = object.parse().map_err(|error| error.to_string())?;
        let selector = scale["status"]["selector"].as_str().unwrap_or_default().to_owned();
        Ok(Scale { target, object, replicas: replicas_of(&scale), selector })
    }

    /// Whose pods they are.
    fn claim(&self, key: &ObjectKey, selector: &Selector, pods: &[Pod]) -> Told<()> {
        let mut remembered = self.remembered.lock();
        remembered.entry(key.clone()).or_default().selector = selector.clone();
        let selects = |one: &Remembered| {
            let selector = &one.selector;
            !selector.is_empty() && pods.iter().any(|pod| selector.matches(&pod.metadata.labels))
        };
        let same = remembered.iter().filter(|(other, _)| other.namespace == key.namespace);
        let mut names: Vec<String> =
            same.filter(|(_, one)| selects(one)).map(|(other, _)| other.to_string()).collect();
        if names.len() < 2 {
            return Ok(());
        }
        names.sort();
        Err(format!(
            "pods by selector {selector} are controlled by multiple HPAs: [{}]",
            names.join(" ")
        ))
    }

    /// On an error the status says why there is nothing to go by, too.
    async fn wanted(
        &self,
        of: &Autoscaler,
        scale: &Scale,
        report: &mut Report,
        now: SystemTime,
    ) -> Told<Wanted> {
        let (key, spec) = (of.object.key(), &of.value.spec);
        let mut refuse = |event: &str, reason: &str, why: String, message: Option<&str>| {
            self.warn(of, event, &why);
            report.active(false, reason, message.unwrap_or(&why));
            why
        };
        if scale.selector.is_empty() {
            let message = "the HPA target's scale is missing a selector";
            let why = "selector is required".to_owned();
            return Err(refuse("SelectorRequired", "InvalidSelector", why, Some(message)));
        }
        let selector = Selector::parse(&scale.selector).map_err(|why| {
            let what = "couldn't convert selector into a corresponding internal selector object";
            refuse("InvalidSelector", "InvalidSelector", format!("{what}: {why}"), None)
        })?;
        let pods = metrics::pods(&self.writer, &key.namespace, &selector).await;
        let pods = pods
            .map_err(|why| format!("unable to get pods while calculating replica count: {why}"))?;
        self.claim(&key, &selector, &pods)
            .map_err(|why| refuse("AmbiguousSelector", "AmbiguousSelector", why, None))?;
        let asked = Question {
            resource: "",
            container: "",
            target: replicas::Target::Utilization(80),
            current: scale.replicas,
            tolerance: tolerance(spec.behavior.as_ref()),
            now,
        };
        let (writer, namespace) = (&self.writer, &*key.namespace);
        let (caches, feed) = (&*self.caches, &*self.feed);
        let pods = Pods { writer, caches, feed, namespace, selector: &selector, pods: &pods };
        self.together(of, &pods, asked, report).await
    }

    /// The metric that asks for most decides. While one of them fails there are never fewer pods.
    async fn together(
        &self,
        of: &Autoscaler,
        pods: &Pods<'_>,
        asked: Question<'_>,
        report: &mut Report,
    ) -> Told<Wanted> {
        let specs = &of.value.spec.metrics;
        let (mut most, mut statuses, mut refusals) =
            (None::<(i32, String)>, Vec::new(), Vec::new());
        for spec in specs {
            match pods.answer(spec, asked).await {
                Ok(answer) => {
                    if most.as_ref().is_none_or(|(most, _)| answer.replicas > *most) {
                        most = Some((answer.replicas, answer.name));
                    }
                    statuses.push(answer.status);
                }
                Err(refusal) => {
                    self.warn(of, refusal.reason, &refusal.why);
                    statuses.push(MetricStatus::default());
                    refusals.push(refusal);
                }
            }
        }
        let usable = most.filter(|(most, _)| refusals.is_empty() || *most >= asked.current);
        let Some((replicas, metric)) = usable else {
            report.status.current_metrics = statuses;
            let Some(first) = refusals.first() else { return Err("no metrics".to_owned()) };
            let why = format!("the HPA was unable to compute the replica count: {}", first.why);
            report.active(false, first.reason, &why);
            return Err(format!(
                "invalid metrics ({} invalid out of {}), first error is: {}",
                refusals.len(),
                specs.len(),
                first.in_all
            ));
        };
        let found = "the HPA was able to successfully calculate a replica count from";
        report.active(true, "ValidMetricFound", &format!("{found} {metric}"));
        Ok(Wanted { replicas, metric, statuses })
    }

    /// One look at the target; returns what the status is then.
    async fn look(&self, key: &ObjectKey, of: &Autoscaler) -> HorizontalPodAutoscalerStatus {
        let now = SystemTime::now();
        let spec = &of.value.spec;
        let mut report = Report { status: of.value.status.clone(), now: Timestamp::seconds(now) };
        let scale = match self.scale(&key.namespace, &spec.scale_target_ref).await {
            Ok(scale) => scale,
            Err(why) => {
                self.warn(of, "FailedGetScale", &why);
                let message = format!(
                    "the HPA controller was unable to get the target's current scale: {why}"
                );
                report.able(false, "FailedGetScale", &message);
                return report.status;
            }
        };
        let got = "the HPA controller was able to get the target's current scale";
        report.able(true, "SucceededGetScale", got);
        let mut history = self.remembered.lock().get(key).cloned().unwrap_or_default().history;
        history.begin(scale.replicas, clock::steady());
        let bounds = Bounds { least: spec.min_replicas.unwrap_or(1), most: spec.max_replicas };
        let current = scale.replicas;
        let (desired, why, metrics) = if current == 0 && bounds.least != 0 {
            let message = "scaling is disabled since the replica count of the target is zero";
            report.active(false, "ScalingDisabled", message);
            (0, String::new(), Vec::new())
        } else if current > bounds.most {
            let why = "Current number of replicas above Spec.MaxReplicas";
            (bounds.most, why.to_owned(), Vec::new())
        } else if current < bounds.least {
            let why = "Current number of replicas below Spec.MinReplicas";
            (bounds.least, why.to_owned(), Vec::new())
        } else {
            report.status.current_replicas = current;
            report.status.current_metrics.clear();
            let wanted = match self.wanted(of, &scale, &mut report, now).await {
                Ok(wanted) => wanted,
                Err(why) => {
                    self.warn(of, "FailedComputeMetricsReplicas", &why);
                    return report.status;
                }
            };
            let settled = history.settle(
                spec.behavior.as_ref(),
                bounds,
                current,
                wanted.replicas,
                clock::steady(),
            );
            report.able(true, settled.able.0, settled.able.1);
            let (limited, (reason, message)) = settled.limited;
            report.limited(limited, reason, message);
            let why = match wanted.replicas > current {
                true => format!("{} above target", wanted.metric),
                false => "All metrics below target".to_owned(),
            };
            (settled.replicas, why, wanted.statuses)
        };
        report.counts(current, desired, metrics);
        if desired != current && self.rescale(of, &scale, desired, &why, &mut report).await {
            history.scaled(current, desired, clock::steady());
        }
        self.remembered.lock().entry(key.clone()).or_default().history = history;
        report.status
    }

    /// Others may change the target meanwhile, if only they leave its replicas alone.
    async fn set(&self, scale: &Scale, desired: i32) -> Result<()> {
        let edit = |value: &mut Value| value["spec"]["replicas"] = desired.into();
        let mut observed = scale.object.clone();
        for _ in 1..MAX_RACES {
            match self.writer.update_at(scale.target.clone(), &observed, edit).await {
                Err(failure) if failure.status().is_some_and(Status::is_conflict) => {
                    observed = self.writer.get(&scale.target).await?;
                    let now: Value = parse(&scale.target.resource, &observed)?;
                    if replicas_of(&now) != scale.replicas {
                        return Err(failure);
                    }
                }
                done => return done.map(drop),
            }
        }
        self.writer.update_at(scale.target.clone(), &observed, edit).await.map(drop)
    }

    /// Whether the target was changed.
    async fn rescale(
        &self,
        of: &Autoscaler,
        scale: &Scale,
        desired: i32,
        why: &str,
        report: &mut Report,
    ) -> bool {
        if let Err(failure) = self.set(scale, desired).await {
            let error = Chain(&failure).to_string();
            let told = format!("New size: {desired}; reason: {why}; error: {error}");
            self.warn(of, "FailedRescale", &told);
            let message =
                format!("the HPA controller was unable to update the target scale: {error}");
            report.able(false, "FailedUpdateScale", &message);
            report.status.desired_replicas = of.value.status.desired_replicas;
            return false;
        }
        let message =
            format!("the HPA controller was able to update the target scale to {desired}");
        report.able(true, "SucceededRescale", &message);
        report.status.last_scale_time = Some(report.now);
        let told = format!("New size: {desired}; reason: {why}");
        self.recorder.normal(&reference(&of.object), "SuccessfulRescale", told);
        true
    }
}

fn replicas_of(scale: &Value) -> i32 {
    scale["spec"]["replicas"].as_i64().and_then(|n| i32::try_from(n).ok()).unwrap_or(0)
}

fn tolerance(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> Tolerance {
    let share = |rules: Option<&ScalingRules>, default: f64| {
        let own = rules.and_then(|rules| rules.tolerance.as_ref());
        own.map_or(default, |own| own.nanos() as f64 / 1e9)
    };
    let Tolerance { down, up } = Tolerance::default();
    let rules = |up: bool| {
        behavior.and_then(|b| if up { b.scale_up.as_ref() } else { b.scale_down.as_ref() })
    };
    Tolerance { down: share(rules(false), down), up: share(rules(true), up) }
}

impl Reconcile for AutoscalerController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(autoscaler) = self.caches.autoscalers.get(key) else {
            self.remembered.lock().remove(key);
            return Ok(Activation::default());
        };
        let status = self.look(key, &autoscaler).await;
        if status != autoscaler.value.status {
            let autoscalers = &resource::HORIZONTAL_POD_AUTOSCALERS;
            let written = self.writer.set_status(autoscalers, &autoscaler.object, &status).await;
            // The next look writes it again; a retry at once would only measure the same.
            if let Err(failure) = written {
                tracing::debug!(%key, "failed to update the HorizontalPodAutoscaler status: {}", Chain(&failure));
            }
        }
        Ok(Activation::default().recheck(PERIOD))
    }
}
