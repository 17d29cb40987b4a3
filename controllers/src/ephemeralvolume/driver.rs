//! Makes the missing claims, when a pod comes and when somebody has deleted one.

use std::sync::Arc;
use std::time::Duration;

use skiff_client::Queue;
use skiff_client::cache::Change;
use skiff_client::event::{Recorder, reference};
use skiff_proto::model::{PersistentVolumeClaim, Pod};
use skiff_proto::{ObjectKey, resource};

use super::plan::{self, Missing};
use crate::caches::pod::PodView;
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer, parse};

/// A cache is seldom later.
const LATE: Duration = Duration::from_secs(1);

pub struct EphemeralVolumeController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    recorder: Recorder,
}

impl EphemeralVolumeController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::by_namespace(),
            recorder: context.recorder("ephemeral_volume"),
        });
        context.caches.pods.notify(&controller, Self::pod_changed);
        context.caches.claims.notify(&controller, Self::claim_changed);
        Workers::new("ephemeral-volume", &controller, &controller.queue)
    }

    /// A pod's volumes never change, so it is looked at once.
    fn pod_changed(&self, change: &Change<'_, PodView>) {
        let [old, new] = [change.old, change.new].map(|pod| pod.map(|pod| pod.object.uid()));
        if old != new && change.new.is_some_and(|pod| pod.value.has_ephemeral_volumes) {
            self.queue.add(change.key.clone());
        }
    }

    fn claim_changed(&self, change: &Change<'_, PersistentVolumeClaim>) {
        let (Some(old), None) = (change.old, change.new) else { return };
        // Not only its owner: another pod may have been waiting for the name.
        let users = self.caches.pods.by(&term::claim(old.object.namespace(), old.object.name()));
        for pod in users.iter().filter(|pod| pod.value.has_ephemeral_volumes) {
            self.queue.add(pod.object.key());
        }
    }
}

impl Reconcile for EphemeralVolumeController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let pod = self.caches.pods.get(key).filter(|pod| !pod.object.is_terminating());
        let Some(pod) = pod else { return Ok(Activation::default()) };
        let (pods, claims) = (&resource::PODS, &resource::PERSISTENT_VOLUME_CLAIMS);
        let spec: Pod = parse(pods, &pod.object)?;
        let known = |name: &str| {
            let claim = self.caches.claims.get(&ObjectKey::new(&*key.namespace, name));
            claim.map(|claim| claim.value)
        };
        let (missing, taken) = plan::missing(&spec, known);
        let mut is_late = false;
        for Missing { volume, claim } in &missing {
            match self.writer.create(claims, &key.namespace, claim).await {
                Ok(_) => {}
                // The cache does not show yet whose it is.
                Err(failure) if failure.is_already_exists() => {
                    is_late = true;
                }
                Err(failure) => {
                    let name = claim["metadata"]["name"].as_str().unwrap_or_default();
                    if let Some(status) = failure.status() {
                        let why = format!("ephemeral volume {volume}: create PVC {name}: {status}");
                        self.recorder.warning(&reference(&pod.object), "FailedBinding", why);
                    }
                    return Err(failure);
                }
            }
        }
        if let Some(taken) = taken {
            let why = taken.to_string();
            self.recorder.warning(&reference(&pod.object), "FailedBinding", why);
        }
        Ok(Activation::of(missing.len()).recheck(is_late.then_some(LATE)))
    }
}
