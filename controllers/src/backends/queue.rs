//! A queue of Services that batches the changes of their pods.

use std::sync::Arc;
use std::time::Duration;

use skiff_client::Queue;
use skiff_client::cache::Change;
use skiff_proto::ObjectKey;
use skiff_proto::model::{Node, Service};

use super::{builtin_ingress, members};
use crate::caches::{PodView, Store, selectors};
use crate::context::Context;
use crate::pace::Pace;
use crate::timers::Timers;

/// How long a change that moves no traffic may wait for one that does, to be written with it:
/// upstream's batch period, but for these alone. Most pods are seen not ready and ready within
/// it, and those that end together are taken out together.
const BATCH: Duration = Duration::from_secs(1);

pub struct ServiceQueue {
    pub queue: Arc<Queue<ObjectKey>>,
    pub timers: Arc<Timers<ObjectKey>>,
    services: Arc<Store<Service>>,
    pub ingress_ports: builtin_ingress::Ports,
    pace: Pace,
    together: Pace,
}

impl ServiceQueue {
    /// `pace` limits the writes for each Service, and `together` those for all that have a ready pod.
    pub fn new(context: &Context, pace: Pace, together: Pace) -> Arc<Self> {
        let caches = &context.caches;
        let ingress_ports = [context.config.ingress_http_port, context.config.ingress_https_port];
        let queue = Queue::by_namespace();
        caches.services.enqueue(&queue);
        let (timers, services) = (Timers::new(&queue), caches.services.clone());
        let this = Arc::new(Self { queue, timers, services, ingress_ports, pace, together });
        caches.pods.notify(&this, Self::pod_changed);
        caches.nodes.notify(&this, Self::node_changed);
        this
    }

    /// Wakes the Services that select the node's ingress.
    fn node_changed(&self, change: &Change<'_, Node>) {
        let view = |node| builtin_ingress::view(self.ingress_ports, node);
        if change.old.and_then(view) == change.new.and_then(view) {
            return;
        }
        let nodes = change.old.into_iter().chain(change.new);
        for pod in nodes.filter_map(|node| builtin_ingress::pod(self.ingress_ports, node)) {
            for service in selectors::selecting(&self.services, &pod.object) {
                self.queue.add(service.object.key());
            }
        }
    }

    /// Wakes the Services that select a pod before or after its change: at once when it took traffic,
    /// for that may have to end; when it begins to, as soon as the others let them.
    fn pod_changed(&self, change: &Change<'_, PodView>) {
        let same = change.old.zip(change.new).is_some_and(|(old, new)| !members::differs(old, new));
        if same {
            return;
        }
        let [took, takes] =
            [change.old, change.new].map(|pod| pod.is_some_and(|pod| pod.value.ready));
        // A pod without an IP is in no slice.
        let members = change.old.iter().chain(&change.new).filter(|pod| members::is_member(pod));
        for service in members.flat_map(|pod| selectors::selecting(&self.services, &pod.object)) {
            let key = service.object.key();
            let others = self.together.left(&key).unwrap_or_default();
            let took = took || service.value.spec.publish_not_ready_addresses;
            match patience(took, takes, others) {
                Duration::ZERO => self.queue.add(key),
                wait => self.timers.at_latest(&key, wait),
            }
        }
    }

    /// True if it is too early to write again. The Service is then queued for later.
    pub fn postpone(&self, service: &ObjectKey) -> bool {
        self.pace.left(service).inspect(|left| self.timers.at_latest(service, *left)).is_some()
    }

    pub fn wrote(&self, service: &ObjectKey, pods: usize, has_ready_pod: bool) {
        self.pace.wrote(service, pods);
        if has_ready_pod {
            self.together.wrote(service, pods);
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
