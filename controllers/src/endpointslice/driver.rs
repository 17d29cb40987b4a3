//! Carries out slice plans, and wakes the Services that a change concerns.

use std::sync::Arc;
use std::time::Duration;

use skiff_client::cache::{Change, Entry};
use skiff_client::{DeleteOptions, Queue, Target};
use skiff_proto::model::{Node, Service};
use skiff_proto::{ObjectKey, resource};

use super::members;
use super::plan::{self, Action, Observed};
use crate::caches::store::Written;
use crate::caches::{Caches, PodView, Unread, read, selectors, service_of, term};
use crate::context::Context;
use crate::pace::Pace;
use crate::timers::Timers;
use crate::worker::{Activation, Reconcile};
use crate::write::{Failure, Result, Writer};

pub struct EndpointSliceController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    timers: Arc<Timers<ObjectKey>>,
    pace: Pace,
    /// Of what may wait.
    together: Pace,
    /// Slices, by their Service.
    written: Written,
}

impl EndpointSliceController {
    pub fn new(context: &Context) -> Arc<Self> {
        let queue = Queue::new();
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            timers: Timers::new(&queue),
            queue,
            pace: Pace::new(EACH, LONGEST),
            together: Pace::in_line(EACH_TOGETHER, LONGEST_TOGETHER),
            written: Written::default(),
        });
        let this = controller.clone();
        controller.caches.services.subscribe(move |change| this.queue.add(change.key.clone()));
        let this = controller.clone();
        controller.caches.pods.subscribe(move |change| {
            wake(&this.caches, change, &this.queue, &this.timers, &this.together);
        });
        let this = controller.clone();
        controller.caches.endpoint_slices.subscribe(move |change| this.slice_changed(change));
        controller
    }

    fn slice_changed(&self, change: &Change<'_, Unread>) {
        for slice in change.old.iter().chain(&change.new) {
            let Some(service) = service_of(&slice.object) else { continue };
            let own = |slice: &Entry<Unread>| self.written.is_own(&service, &slice.object);
            if !change.new.is_some_and(own) {
                self.queue.add(service);
            }
        }
    }

    async fn execute(&self, service: &Entry<Service>, action: Action) -> Result<()> {
        let slices = &resource::ENDPOINT_SLICES;
        let key = service.object.key();
        match action {
            Action::Create(content) => {
                let slice = content.new_slice(service);
                let made = self.writer.create(slices, &key.namespace, &slice).await?;
                self.written.remember(&key, &made);
            }
            Action::Update(name, content) => {
                let Some(slice) = self.caches.endpoint_slices.get(&name) else { return Ok(()) };
                let edit = |value: &mut serde_json::Value| content.write(value);
                let made = self.writer.update(slices, &slice.object, edit).await?;
                self.written.remember(&key, &made);
            }
            Action::Delete(name) => {
                let Some(slice) = self.caches.endpoint_slices.get(&name) else { return Ok(()) };
                let target = Target::of(slices, &slice.object);
                let options = DeleteOptions::default();
                self.writer.delete(&target, slice.object.uid(), options).await?;
            }
        }
        Ok(())
    }
}

/// A Service of three pods waits 30 ms, one of a hundred a second.
const EACH: Duration = Duration::from_millis(10);
const LONGEST: Duration = Duration::from_secs(1);
/// Services that serve already wait for further endpoints together: 500 of a hundred ready pods
/// are written once in ten seconds, one alone is not held up. Upstream's controllers need 25
/// seconds for so many, since they may ask 20 times a second.
const EACH_TOGETHER: Duration = Duration::from_micros(200);
const LONGEST_TOGETHER: Duration = Duration::from_secs(10);
/// How long a change that moves no traffic may wait for one that does, to be written with it:
/// upstream's batch period, but for these alone. Most pods are seen not ready and ready within
/// it, and those that end together are taken out together.
const BATCH: Duration = Duration::from_secs(1);

/// Wakes the Services that select a pod before or after its change: at once when it took traffic,
/// for that may have to end; when it begins to, as soon as the others let them.
pub fn wake(
    caches: &Caches,
    change: &Change<'_, PodView>,
    queue: &Queue<ObjectKey>,
    timers: &Timers<ObjectKey>,
    together: &Pace,
) {
    let same = change.old.zip(change.new).is_some_and(|(old, new)| !members::differs(old, new));
    if same {
        return;
    }
    let [took, takes] = [change.old, change.new].map(|pod| pod.is_some_and(|pod| pod.value.ready));
    // A pod without an IP is in no slice.
    let members = change.old.iter().chain(&change.new).filter(|pod| members::is_member(pod));
    for service in members.flat_map(|pod| selectors::selecting(&caches.services, &pod.object)) {
        let key = service.object.key();
        let others = together.left(&key).unwrap_or_default();
        let took = took || service.value.spec.publish_not_ready_addresses;
        match patience(took, takes, others) {
            Duration::ZERO => queue.add(key),
            wait => timers.at_latest(&key, wait),
        }
    }
}

/// How long a change of a pod may wait that took traffic before it, and takes some now. `others`:
/// until the Services that changed with this one have had their turn.
fn patience(took: bool, takes: bool, others: Duration) -> Duration {
    match (took, takes) {
        // It may have to end.
        (true, _) => Duration::ZERO,
        (false, true) => others,
        (false, false) => others.max(BATCH),
    }
}

impl Reconcile for EndpointSliceController {
    type Key = ObjectKey;

    fn name(&self) -> &'static str {
        "endpointslice"
    }

    fn queue(&self) -> &Arc<Queue<ObjectKey>> {
        &self.queue
    }

    fn delayed(&self) -> Option<&Arc<Timers<ObjectKey>>> {
        Some(&self.timers)
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(service) = self.caches.services.get(key) else {
            // Its slices go with their owner.
            return Ok(Activation::default());
        };
        if !members::selects_pods(&service.value) || service.object.is_terminating() {
            return Ok(Activation::default());
        }
        if self.written.is_behind(key, &self.caches.endpoint_slices) {
            return Err(Failure::Waiting(format!(
                "the EndpointSlices of {key} to appear in the cache"
            )));
        }
        if let Some(left) = self.pace.left(key) {
            self.timers.at_latest(key, left);
            return Ok(Activation::default());
        }
        let slices = self.caches.endpoint_slices.by(&term::service(&key.namespace, &key.name));
        let slices = slices.iter().filter_map(read).collect();
        let pods = members::pods_of(&self.caches, &service);
        let node = |name: &str| -> Option<Entry<Node>> {
            self.caches.nodes.get(&ObjectKey::new("", name))
        };
        let (count, serves) = (pods.len(), pods.iter().any(|pod| pod.value.ready));
        let actions = plan::plan(Observed { service: &service, pods, slices, node: &node });
        if !actions.is_empty() {
            self.pace.wrote(key, count);
            if serves {
                self.together.wrote(key, count);
            }
        }
        let activation = Activation::of(actions.len());
        for action in actions {
            self.execute(&service, action).await?;
        }
        Ok(activation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_takes_no_traffic_away_waits() {
        let long = Duration::from_secs(8);
        for (took, takes, alone, among_many) in [
            (true, false, Duration::ZERO, Duration::ZERO),
            (true, true, Duration::ZERO, Duration::ZERO),
            (false, true, Duration::ZERO, long),
            (false, false, BATCH, long),
        ] {
            assert_eq!(patience(took, takes, Duration::ZERO), alone, "{took} {takes}");
            assert_eq!(patience(took, takes, long), among_many, "{took} {takes}");
        }
    }
}
