//! Syncs each autoscaler every 15 seconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::event::{Recorder, reference};
use skiff_client::{ListOptions, Queue, Target};
use skiff_kit::clock;
use skiff_proto::model::{CrossVersionObjectReference, MetricSpec, Pod};
use skiff_proto::resource::{HORIZONTAL_POD_AUTOSCALERS, PODS};
use skiff_proto::{Object, ObjectKey, Selector, Status};

use super::behavior::History;
use super::metrics::Reader;
use super::plan::{
    Event, Measurements, Observed, PERIOD, Scale, initial_delay, plan, selector_to_measure,
};
use crate::caches::Caches;
use crate::context::Context;
use crate::graph::Feed;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Chain, Result, Writer};

/// Writing the scale conflicts with other writes to the target, such as those of its status.
const MAX_ATTEMPTS: usize = 5;

pub struct AutoscalerController {
    writer: Writer,
    caches: Arc<Caches>,
    feed: Arc<Feed>,
    recorder: Recorder,
    histories: Mutex<BTreeMap<ObjectKey, History>>,
    /// The pod selector that each autoscaler used last.
    selectors: Mutex<BTreeMap<ObjectKey, Selector>>,
}

impl AutoscalerController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let queue = Queue::by_namespace();
        context.caches.autoscalers.wake(&queue, |autoscaler| &autoscaler.spec);
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            feed: context.feed.clone(),
            recorder: context.recorder("horizontal-pod-autoscaler"),
            histories: Mutex::default(),
            selectors: Mutex::default(),
        });
        Workers::new("horizontalpodautoscaler", &controller, &queue)
    }

    async fn get_scale(
        &self,
        namespace: &str,
        target: &CrossVersionObjectReference,
    ) -> std::result::Result<(Target, Arc<Object>), String> {
        let group = target.api_version.split_once('/').map_or("", |(group, _)| group);
        let info = self.feed.of_group(group, &target.kind);
        let info = info
            .ok_or_else(|| format!("no matches for kind {:?} in group {group:?}", target.kind))?;
        if !info.subresources.iter().any(|subresource| subresource == "scale") {
            let resource = info.resource.group_resource();
            return Err(format!("{resource} does not implement the scale subresource"));
        }
        let target = Target::one(&info.resource, namespace, &target.name).subresource("scale");
        let object = self.writer.api.get(&target).await.map_err(|status| status.to_string())?;
        Ok((target, object))
    }

    async fn measure(
        &self,
        key: &ObjectKey,
        metrics: &[MetricSpec],
        selector: &Selector,
    ) -> Measurements {
        let (api, namespace) = (&*self.writer.api, &*key.namespace);
        let options = ListOptions { labels: selector.clone(), ..ListOptions::default() };
        let pods: Vec<Pod> = match api.list(&Target::all(&PODS, namespace), &options).await {
            Ok(list) => list.items.iter().filter_map(|pod| pod.parse().ok()).collect(),
            Err(error) => {
                let error = format!("unable to get pods while calculating replica count: {error}");
                return Measurements {
                    readings: vec![Err(error); metrics.len()],
                    ..Measurements::default()
                };
            }
        };
        let autoscalers = self.autoscalers_of(key, selector, &pods);
        let reader = Reader { api, caches: &self.caches, feed: &self.feed, namespace, selector };
        let mut readings = Vec::new();
        for metric in metrics {
            readings.push(reader.read(metric).await);
        }
        Measurements { pods, autoscalers, readings }
    }

    /// Records this autoscaler's selector, and returns all autoscalers that select one of its pods.
    fn autoscalers_of(&self, key: &ObjectKey, selector: &Selector, pods: &[Pod]) -> Vec<String> {
        let mut selectors = self.selectors.lock();
        selectors.insert(key.clone(), selector.clone());
        let selecting = selectors.iter().filter(|(other, selector)| {
            other.namespace == key.namespace
                && pods.iter().any(|pod| selector.matches(&pod.metadata.labels))
        });
        selecting.map(|(other, _)| other.to_string()).collect()
    }

    /// Retries after a conflict, unless another writer has changed the replica count.
    async fn set_scale(
        &self,
        target: &Target,
        observed: &Arc<Object>,
        replicas: i32,
    ) -> Result<()> {
        let edit = |scale: &mut Value| scale["spec"]["replicas"] = replicas.into();
        let mut latest = observed.clone();
        for _ in 1..MAX_ATTEMPTS {
            match self.writer.update_at(target.clone(), &latest, edit).await {
                Err(failure) if failure.status().is_some_and(Status::is_conflict) => {
                    latest = self.writer.get(target).await?;
                    if parse_scale(&latest).replicas != parse_scale(observed).replicas {
                        return Err(failure);
                    }
                }
                result => return result.map(drop),
            }
        }
        self.writer.update_at(target.clone(), &latest, edit).await.map(drop)
    }
}

fn parse_scale(object: &Object) -> Scale {
    let scale: Value = object.parse().unwrap_or_default();
    let count = |of: &Value| of["replicas"].as_i64().and_then(|n| n.try_into().ok()).unwrap_or(0);
    let selector = scale["status"]["selector"].as_str().unwrap_or_default().to_owned();
    Scale { replicas: count(&scale["spec"]), status_replicas: count(&scale["status"]), selector }
}

impl Reconcile for AutoscalerController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let mut history = self.histories.lock().remove(key).unwrap_or_default();
        let Some(entry) = self.caches.autoscalers.get(key) else {
            self.selectors.lock().remove(key);
            return Ok(Activation::default());
        };
        let autoscaler = &*entry.value;
        let found = self.get_scale(&key.namespace, &autoscaler.spec.scale_target_ref).await;
        let scale = found.as_ref().map(|(_, object)| parse_scale(object)).map_err(String::clone);
        let selector =
            scale.as_ref().ok().and_then(|scale| selector_to_measure(&autoscaler.spec, scale));
        let measurements = match &selector {
            Some(selector) => self.measure(key, &autoscaler.spec.metrics, selector).await,
            None => Measurements::default(),
        };
        let (now, steady) = (SystemTime::now(), clock::steady());
        let mut plan =
            plan(&Observed { autoscaler, scale, measurements, now, steady }, &mut history);

        if let Some(delay) = plan.scale_to.and(initial_delay(autoscaler, now)) {
            return Ok(Activation::default().recheck(delay));
        }
        if let (Some(replicas), Ok((target, object))) = (plan.scale_to, &found) {
            let result = self.set_scale(target, object, replicas).await;
            plan.scaled(
                result.map_err(|failure| Chain(&failure).to_string()),
                &mut history,
                steady,
            );
        }
        self.histories.lock().insert(key.clone(), history);
        let about = reference(&entry.object);
        for Event { is_warning, reason, message } in plan.events {
            if is_warning {
                self.recorder.warning(&about, reason, message);
            } else {
                self.recorder.normal(&about, reason, message);
            }
        }
        if plan.status != autoscaler.status {
            let written = self
                .writer
                .set_status(&HORIZONTAL_POD_AUTOSCALERS, &entry.object, &plan.status)
                .await;
            // The next sync writes it again. An earlier retry would only see the same metrics.
            if let Some(failure) = written.err().filter(|failure| !failure.is_race()) {
                self.recorder.warning(&about, "FailedUpdateStatus", Chain(&failure).to_string());
            }
        }
        Ok(Activation::default().recheck(PERIOD))
    }
}
