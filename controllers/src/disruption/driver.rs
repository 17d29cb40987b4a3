//! Keeps the status of PodDisruptionBudgets true, and asks the controllers of their pods how many
//! there should be.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use serde_json::Value;
use skiff_client::cache::{Change, Entry};
use skiff_client::event::{Recorder, reference};
use skiff_client::{Queue, Target};
use skiff_proto::model::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use skiff_proto::{ObjectKey, OwnerReference, resource};

use super::plan;
use crate::caches::pod::{Pod, PodView, controller_of};
use crate::caches::{Caches, selectors, term};
use crate::context::Context;
use crate::graph::Feed;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Chain, Failure, Result, Writer};

pub struct DisruptionController {
    writer: Writer,
    caches: Arc<Caches>,
    feed: Arc<Feed>,
    queue: Arc<Queue<ObjectKey>>,
    recorder: Recorder,
}

impl DisruptionController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            feed: context.feed.clone(),
            queue: Queue::by_namespace(),
            recorder: context.recorder("controllermanager"),
        });
        context.caches.disruption_budgets.enqueue(&controller.queue);
        context.caches.pods.notify(&controller, Self::pod_changed);
        Workers::new("disruption", &controller, &controller.queue)
    }

    fn pod_changed(&self, change: &Change<'_, PodView>) {
        let matters = |pod: &Pod| {
            // Its controller says how many pods are expected.
            let controller = controller_of(&pod.object).map(|owner| owner.uid.clone());
            (pod.value.ready, pod.object.is_terminating(), controller)
        };
        let same = |(old, new): (&Pod, &Pod)| {
            matters(old) == matters(new) && old.object.labels() == new.object.labels()
        };
        if change.old.zip(change.new).is_some_and(same) {
            return;
        }
        for pod in change.old.into_iter().chain(change.new) {
            for budget in selectors::selecting(&self.caches.disruption_budgets, &pod.object) {
                if selects(&budget, pod) {
                    self.queue.add(budget.object.key());
                }
            }
        }
    }

    fn pods(&self, budget: &Entry<PodDisruptionBudget>) -> Vec<Pod> {
        let namespace = budget.object.namespace();
        let labels = budget.value.spec.selector.as_ref().map(|selector| &selector.match_labels);
        let terms = labels.into_iter().flatten().map(|(k, v)| term::label(namespace, k, v));
        let mut pods = match terms.min_by_key(|term| self.caches.pods.count(term)) {
            Some(rarest) => self.caches.pods.by(&rarest),
            None => self.caches.pods.list(),
        };
        pods.retain(|pod| pod.object.namespace() == namespace && selects(budget, pod));
        pods
    }

    /// The sum over the controllers of these pods; of each the number that it is asked for.
    async fn expected(&self, namespace: &str, pods: &[Pod]) -> std::result::Result<i32, Unknown> {
        let owners = pods.iter().filter_map(|pod| controller_of(&pod.object));
        let owners: BTreeMap<&str, &OwnerReference> =
            owners.map(|owner| (&*owner.uid, owner)).collect();
        let mut scales = BTreeMap::new();
        for owner in owners.into_values() {
            // Of a Deployment's ReplicaSets each has a part of its pods.
            let set = self.caches.replica_sets.get(&ObjectKey::new(namespace, &*owner.name));
            let set = set.filter(|set| set.object.uid() == owner.uid);
            let above = set.as_ref().and_then(|set| controller_of(&set.object));
            let above = above.filter(|above| above.kind == "Deployment").unwrap_or(owner);
            if !scales.contains_key(&above.uid) {
                scales.insert(above.uid.clone(), self.scale(namespace, above).await?);
            }
        }
        Ok(scales.into_values().fold(0, i32::saturating_add))
    }

    async fn scale(
        &self,
        namespace: &str,
        owner: &OwnerReference,
    ) -> std::result::Result<i32, Unknown> {
        let unknown = || Unknown::Kind(format!("{}/{}", owner.kind, owner.name));
        let info = self.feed.of_kind(&owner.api_version, &owner.kind).ok_or_else(unknown)?;
        if !info.subresources.iter().any(|subresource| subresource == "scale") {
            return Err(Unknown::Scale(info.resource.group_resource()));
        }
        let target = Target::one(&info.resource, namespace, &owner.name).subresource("scale");
        let scale = self.writer.get(&target).await.map_err(Unknown::Api)?;
        let scale: Value = scale.parse().map_err(|_| unknown())?;
        Ok(scale["spec"]["replicas"].as_i64().and_then(|n| n.try_into().ok()).unwrap_or(0))
    }

    /// An eviction times out only if its pod is still there, which a stale cache cannot show.
    async fn confirm_timeouts(
        &self,
        old: &PodDisruptionBudgetStatus,
        new: &PodDisruptionBudgetStatus,
        pods: &[Pod],
    ) -> Result<()> {
        for pod in pods.iter().map(|pod| &pod.object).filter(|pod| !pod.is_terminating()) {
            if old.disrupted_pods.contains_key(pod.name())
                && !new.disrupted_pods.contains_key(pod.name())
            {
                let live = self.caches.pods.fetch(&pod.key()).await?;
                if live.is_none_or(|live| live.uid() != pod.uid() || live.is_terminating()) {
                    return Err(Failure::Waiting(format!("pod {} to leave the cache", pod.key())));
                }
            }
        }
        Ok(())
    }

    async fn report(
        &self,
        budget: &Entry<PodDisruptionBudget>,
        status: PodDisruptionBudgetStatus,
    ) -> Result<()> {
        if budget.value.status == status {
            return Ok(());
        }
        let budgets = &resource::POD_DISRUPTION_BUDGETS;
        self.writer.set_status(budgets, &budget.object, &status).await.map(drop)
    }
}

/// Why nobody knows how many pods there should be. Upstream's words.
#[derive(Debug, thiserror::Error)]
enum Unknown {
    #[error("found no controllers for {0}")]
    Kind(String),
    #[error("{0} does not implement the scale subresource")]
    Scale(String),
    #[error("{}", Chain(.0))]
    Api(Failure),
}

fn selects(budget: &Entry<PodDisruptionBudget>, pod: &Pod) -> bool {
    let selector = budget.value.spec.selector.as_ref().and_then(|chosen| chosen.compile().ok());
    selector.is_some_and(|selector| selector.matches(pod.object.labels()))
}

impl Reconcile for DisruptionController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(budget) = self.caches.disruption_budgets.get(key) else {
            return Ok(Activation::default());
        };
        let pods = self.pods(&budget);
        let now = SystemTime::now();
        let expected = match plan::needs_scale(&budget.value) {
            true => self.expected(&key.namespace, &pods).await,
            // A budget without a limit allows no eviction.
            false if budget.value.spec.min_available.is_none() => Ok(0),
            false => Ok(i32::try_from(pods.len()).unwrap_or(i32::MAX)),
        };
        match expected {
            Ok(expected) => {
                let (status, recheck) = plan::observed(&budget, &pods, expected, now);
                self.confirm_timeouts(&budget.value.status, &status, &pods).await?;
                self.report(&budget, status).await?;
                Ok(Activation::default().recheck(recheck))
            }
            Err(why) => {
                let words = format!("Failed to calculate the number of expected pods: {why}");
                let about = reference(&budget.object);
                self.recorder.warning(&about, "CalculateExpectedPodCountFailed", words);
                self.report(&budget, plan::failed(&budget, &why.to_string(), now)).await?;
                match why {
                    Unknown::Api(failure) => Err(failure),
                    Unknown::Kind(_) | Unknown::Scale(_) => Ok(Activation::default()),
                }
            }
        }
    }
}
