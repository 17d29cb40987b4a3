//! Carries out slice plans, and wakes the Services that a change concerns.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::event::{Recorder, reference};
use skiff_proto::{Object, ObjectKey};

use super::plan::{self, Observed};
use crate::backends::slice::Content;
use crate::backends::{ServiceQueue, SliceWriter, members};
use crate::caches::{Caches, read, term};
use crate::context::Context;
use crate::pace::Pace;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Chain, Failure, Result};

pub struct EndpointSliceController {
    caches: Arc<Caches>,
    cluster_dns: Vec<SocketAddr>,
    services: Arc<ServiceQueue>,
    slices: SliceWriter,
    recorder: Recorder,
}

impl EndpointSliceController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let together = Pace::in_line(EACH_TOGETHER, LONGEST_TOGETHER);
        let controller = Arc::new(Self {
            caches: context.caches.clone(),
            cluster_dns: context.config.cluster_dns.clone(),
            services: ServiceQueue::new(context, Pace::new(EACH, LONGEST), together),
            slices: SliceWriter::new(context),
            recorder: context.recorder("endpoint-slice-controller"),
        });

        context.caches.endpoint_slices.notify(&controller, |this, change| {
            this.slices.slice_changed(&this.services.queue, change);
        });
        Workers::timed("endpointslice", &controller, &controller.services.timers)
    }

    fn report(&self, service: &Object, failure: &Failure) {
        if !failure.is_race() && !failure.is_namespace_terminating() {
            let message = format!("Cannot update the EndpointSlices: {}", Chain(failure));
            self.recorder.warning(&reference(service), "FailedToUpdateEndpointSlices", message);
        }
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

impl Reconcile for EndpointSliceController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(service) = self.caches.services.get(key) else {
            // Its slices go with their owner.
            return Ok(Activation::default());
        };
        if !members::selects_pods(&self.cluster_dns, &service) {
            return Ok(Activation::default());
        }
        if self.slices.is_behind(key) {
            return Err(Failure::Waiting(format!(
                "the EndpointSlices of {key} to appear in the cache"
            )));
        }
        if self.services.postpone(key) {
            return Ok(Activation::default());
        }
        let slices = self.caches.endpoint_slices.by(&term::service(&key.namespace, &key.name));
        let slices = slices.iter().filter_map(read).collect();
        let pods = members::pods_of(
            &self.caches,
            &self.cluster_dns,
            self.services.ingress_ports,
            &service,
        );
        let node = |name: &str| self.caches.nodes.named(name);
        let (count, serves) = (pods.len(), pods.iter().any(|pod| pod.value.ready));
        let mut actions = plan::plan(Observed { service: &service, pods, slices, node: &node });
        // A new slice would hold up the Service's deletion in the foreground.
        if service.object.is_terminating() {
            actions.retain(|action| !matches!(action, plan::Action::Create(_)));
        }
        if !actions.is_empty() {
            self.services.wrote(key, count, serves);
        }
        let activation = Activation::of(actions.len());
        for action in actions {
            let written =
                self.slices.execute(key, action, |new| new.new_slice(&service), Content::write);
            written.await.inspect_err(|failure| self.report(&service.object, failure))?;
        }
        Ok(activation)
    }
}
