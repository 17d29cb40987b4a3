//! Resets the condition `DisruptionTarget` of a pod that was marked but then not deleted. A Job's
//! failure policy would otherwise take a later failure of that pod for a disruption.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::Queue;
use skiff_proto::model::PodOutline;
use skiff_proto::{ObjectKey, Timestamp, resource};

use crate::caches::pod::{Pod, is_active};
use crate::caches::{Caches, read};
use crate::conditions;
use crate::context::Context;
use crate::stored_time::unless_in_future;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer};

const TYPE: &str = "DisruptionTarget";
const STALE_AFTER: Duration = Duration::from_secs(120);

pub struct StaleTargets {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
}

impl StaleTargets {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::by_namespace(),
        });
        context.caches.pods.notify(&controller, |this, change| {
            if change.new.is_some_and(is_marked) {
                this.queue.add(change.key.clone());
            }
        });
        Workers::new("stale-disruption-targets", &controller, &controller.queue)
    }
}

fn is_marked(pod: &Pod) -> bool {
    pod.value.is_disruption_target && is_active(pod)
}

/// `None`: the condition never becomes stale, because a kubelet may take any time to stop a pod.
fn stale_in(pod: &PodOutline, now: SystemTime) -> Option<Duration> {
    let condition = conditions::find(&pod.status.conditions, TYPE)?;
    if condition.reason == "TerminationByKubelet" {
        return None;
    }
    let since = unless_in_future(condition.last_transition_time, now);
    Some(since.map_or(Duration::ZERO, |since| STALE_AFTER.saturating_sub(since.elapsed_at(now))))
}

fn reset(pod: &mut Value, now: SystemTime) {
    let new = json!({
        "type": TYPE,
        "status": "False",
        "observedGeneration": pod["metadata"]["generation"].as_i64().unwrap_or(0),
        "lastTransitionTime": Timestamp::seconds(now),
    });
    let mut conditions = pod["status"]["conditions"].as_array_mut().into_iter().flatten();
    if let Some(condition) = conditions.find(|condition| condition["type"] == TYPE) {
        *condition = new;
    }
}

impl Reconcile for StaleTargets {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let marked = self.caches.pods.get(key).filter(is_marked);
        let Some(pod) = marked.as_ref().and_then(read::<PodOutline, _>) else {
            return Ok(Activation::default());
        };
        let now = SystemTime::now();
        let left = stale_in(&pod.value, now);
        if left != Some(Duration::ZERO) {
            return Ok(Activation::default().recheck(left));
        }
        self.writer.update_status(&resource::PODS, &pod.object, |pod| reset(pod, now)).await?;
        Ok(Activation::of(1))
    }
}
