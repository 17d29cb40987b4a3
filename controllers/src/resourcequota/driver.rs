//! Counts the objects of a namespace anew when something there has gone.
//!
//! Whoever makes an object changes the quota in the same transaction. So a quota that is written
//! here, and was not changed since the objects were listed, misses none that were made meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use skiff_client::cache::{Change, Entry};
use skiff_client::{Queue, Target};
use skiff_proto::model::{ResourceQuota, Service};
use skiff_proto::quota::Charge;
use skiff_proto::{Object, ObjectKey, resource};

use super::plan::{self, Charges};
use crate::caches::pod::{Phase, PodView, controller_key};
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::graph::Feed;
use crate::pace::Pace;
use crate::timers::Timers;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer, parse};

/// Counting takes some ten microseconds for each object; it may take a tenth of the time.
const PAUSE_EACH: Duration = Duration::from_micros(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Somebody made an object while the quota was written.
const TRY_AGAIN: Duration = Duration::from_millis(50);
/// A write that began before the quota was there does not charge it. It is over by then.
const SETTLED: Duration = Duration::from_secs(2);

pub struct QuotaController {
    writer: Writer,
    caches: Arc<Caches>,
    feed: Arc<Feed>,
    /// Namespaces. An empty name stands for all that have a quota.
    queue: Arc<Queue<ObjectKey>>,
    /// For pods that do not come to their end.
    overdue: Arc<Timers<ObjectKey>>,
    pace: Pace,
}

impl QuotaController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            feed: context.feed.clone(),
            queue: context.feed.relieved.clone(),
            overdue: Timers::new(&context.feed.relieved),
            pace: Pace::new(PAUSE_EACH, LONGEST_PAUSE),
        });
        context.caches.quotas.notify(&controller, |this, change| {
            let asks = |quota: &Entry<ResourceQuota>| quota.value.spec.clone();
            // What is charged tells nothing new.
            if change.new.is_some_and(|new| change.old.map(asks) != Some(asks(new))) {
                this.look_at(change.key);
            }
        });
        context.caches.pods.notify(&controller, |this, change| {
            if has_ended(change) || was_edited(change) {
                this.look_at(change.key);
            }
            if let Some(end) = begins_to_end(change) {
                let left = end.duration_since(SystemTime::now()).unwrap_or_default();
                this.overdue.at_latest(&namespace_of(change.key), left);
            }
        });
        context.caches.services.notify(&controller, |this, change| {
            if has_shrunk(change) {
                this.look_at(change.key);
            }
        });
        // An update can lower a claim's size or change its VolumeAttributesClass.
        context.caches.claims.notify(&controller, |this, change| {
            if change.old.is_some() {
                this.look_at(change.key);
            }
        });
        Workers::timed("resourcequota", &controller, &controller.overdue)
    }

    fn look_at(&self, of: &ObjectKey) {
        self.queue.add(namespace_of(of));
    }

    /// The quotas of a namespace as they are now: one of the cache may be a moment old, and
    /// happen to say what is right since.
    async fn quotas(&self, namespace: &str) -> Result<Vec<(Arc<Object>, ResourceQuota)>> {
        let quotas = &resource::RESOURCE_QUOTAS;
        let listed = self.writer.list(&Target::all(quotas, namespace)).await?;
        let parsed = listed.into_iter().map(|object| {
            let quota = parse(quotas, &object)?;
            Ok((object, quota))
        });
        parsed.collect()
    }

    /// The charges of a resource's objects in the namespace, as they are now.
    async fn charges(&self, namespace: &str, name: &str) -> Result<Vec<Charge>> {
        // Of a kind that is not served there are none.
        let Some(resource) = self.feed.named(name) else { return Ok(Vec::new()) };
        let objects = self.writer.list(&Target::all(&resource, namespace)).await?;
        let now = SystemTime::now();
        let mut found = Vec::with_capacity(objects.len());
        let are_device_claims = resource == resource::RESOURCE_CLAIMS && !objects.is_empty();
        let mut classes = Vec::new();
        if are_device_claims {
            let listed = self.writer.list(&Target::all(&resource::DEVICE_CLASSES, "")).await?;
            classes.extend(listed.iter().filter_map(|class| class.parse().ok()));
        }
        for object in objects {
            let value: Value = parse(&resource, &object)?;
            let mut charge = Charge::of(&resource, &value, now);
            if are_device_claims {
                let owner =
                    controller_key(&object, "Pod").and_then(|key| self.caches.pods.get(&key));
                let owner = owner.and_then(|pod| pod.object.parse().ok());
                charge.add_extended_resources(&value, &classes, owner.as_ref());
            }
            found.push(charge);
        }
        Ok(found)
    }
}

fn namespace_of(key: &ObjectKey) -> ObjectKey {
    ObjectKey::new("", &*key.namespace)
}

/// When a pod that is deleted now should be gone.
fn begins_to_end(change: &Change<'_, PodView>) -> Option<SystemTime> {
    let end = |pod: &Entry<PodView>| pod.object.index.metadata.deletion_timestamp;
    if change.old.is_some_and(|old| end(old).is_some()) {
        return None;
    }
    change.new.and_then(end).map(|end| end.system_time())
}

fn has_ended(change: &Change<'_, PodView>) -> bool {
    let over = |pod: &Entry<PodView>| matches!(pod.value.phase, Phase::Succeeded | Phase::Failed);
    change.new.is_some_and(over) && !change.old.is_some_and(over)
}

/// A change of a pod's spec can move it to another scope. Its later updates count too, because
/// a resize releases quota only once the status reports it.
fn was_edited(change: &Change<'_, PodView>) -> bool {
    change.new.is_some_and(|pod| pod.object.index.metadata.generation > 1)
}

/// A Service that is of another type, or has other ports, may hold less.
fn has_shrunk(change: &Change<'_, Service>) -> bool {
    let (Some(old), Some(new)) = (change.old, change.new) else { return false };
    let (old, new) = (&old.value.spec, &new.value.spec);
    old.type_ != new.type_ || old.ports != new.ports
}

impl Reconcile for QuotaController {
    type Key = ObjectKey;
    // One namespace after the other: there is no hurry, and counting is work.
    const MAX_WORKERS: usize = 1;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        if key.name.is_empty() {
            self.caches.quotas.list().iter().for_each(|quota| self.look_at(&quota.object.key()));
        }
        if self.caches.quotas.by(&term::namespace(&key.name)).is_empty() {
            return Ok(Activation::default());
        }
        if let Some(left) = self.pace.left(key) {
            return Ok(Activation::default().recheck(left));
        }
        // Before the objects: see above.
        let quotas = self.quotas(&key.name).await?;
        let wanted = plan::wanted(quotas.iter().map(|(_, quota)| quota));
        let mut charges = Charges::new();
        // A resource that cannot be listed must not keep the quota of the others in use.
        let mut uncounted = BTreeSet::new();
        let mut outcome = Ok(());
        for name in wanted {
            match self.charges(&key.name, name).await {
                Ok(found) => drop(charges.insert(name.to_owned(), found)),
                Err(failure) => {
                    uncounted.insert(name);
                    outcome = Err(failure);
                }
            }
        }
        let now = SystemTime::now();
        let ends = charges.values().flatten().filter_map(|charge| charge.until);
        let mut recheck =
            ends.min().map(|end| end.duration_since(now).unwrap_or_default() + TRY_AGAIN);
        let mut sooner = |after: Duration| {
            recheck = Some(recheck.map_or(after, |known: Duration| known.min(after)));
        };
        let mut written = 0;
        for (object, quota) in &quotas {
            let mut status = plan::status(quota, &charges);
            plan::keep_uncounted(&mut status, quota, &uncounted);
            if status == quota.status {
                continue;
            }
            if status.hard != quota.status.hard {
                sooner(SETTLED);
            }
            match self.writer.set_status(&resource::RESOURCE_QUOTAS, object, &status).await {
                Ok(_) => written += 1,
                Err(failure) if failure.is_race() => sooner(TRY_AGAIN),
                Err(failure) => return Err(failure),
            }
        }
        self.pace.wrote(key, charges.values().map(Vec::len).sum());
        outcome.map(|()| Activation::of(written).recheck(recheck))
    }
}
