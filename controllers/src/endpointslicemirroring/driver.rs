//! Carries out mirroring plans.

use std::sync::Arc;

use skiff_client::Queue;
use skiff_client::cache::{Change, Entry};
use skiff_client::event::{Recorder, reference};
use skiff_proto::ObjectKey;
use skiff_proto::model::{EndpointSlice, Service};

use super::plan::{self, Content, Plan};
use crate::backends::{self, SliceWriter};
use crate::caches::{Caches, Unread, read, term};
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Failure, Result, Writer};

pub struct EndpointSliceMirroringController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    recorder: Recorder,
    slices: SliceWriter,
}

impl EndpointSliceMirroringController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::by_namespace(),
            recorder: context.recorder("endpoint-slice-mirroring-controller"),
            slices: SliceWriter::new(context),
        });
        context.caches.services.notify(&controller, Self::service_changed);
        context.caches.endpoints.notify(&controller, Self::endpoints_changed);
        context.caches.endpoint_slices.notify(&controller, Self::slice_changed);
        Workers::new("endpointslicemirroring", &controller, &controller.queue)
    }

    fn service_changed(&self, change: &Change<'_, Service>) {
        let by_hand = |service: &Entry<Service>| service.value.spec.selector.is_empty();
        if change.old.map(by_hand) != change.new.map(by_hand) {
            self.queue.add(change.key.clone());
        }
    }

    fn endpoints_changed(&self, change: &Change<'_, bool>) {
        // Those of a Service with a selector have no mirror before or after.
        let service = self.caches.services.get(change.key);
        if service.is_some_and(|service| !service.value.spec.selector.is_empty()) {
            return;
        }
        let mut versions = change.old.iter().chain(&change.new);
        if versions.any(|endpoints| *endpoints.value) {
            self.queue.add(change.key.clone());
        }
    }

    fn slice_changed(&self, change: &Change<'_, Unread>) {
        let mut versions = change.old.iter().chain(&change.new);
        if versions.any(|slice| plan::is_mirrored(&slice.object)) {
            self.slices.slice_changed(&self.queue, change);
        }
    }

    fn mirrored(&self, key: &ObjectKey) -> Vec<Entry<EndpointSlice>> {
        let of_service = term::service(&key.namespace, &key.name);
        let mut slices = self.caches.endpoint_slices.by(&of_service);
        slices.retain(|slice| plan::is_mirrored(&slice.object));
        slices.iter().filter_map(read).collect()
    }
}

impl Reconcile for EndpointSliceMirroringController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        if self.slices.is_behind(key) {
            return Err(Failure::Waiting(format!(
                "the mirrored EndpointSlices of {key} to appear in the cache"
            )));
        }
        let service = self.caches.services.get(key);
        let endpoints = backends::endpoints(&self.writer, &self.caches, key).await?;
        let Plan { actions, warnings } =
            plan::plan(service.as_ref(), endpoints.as_ref(), &self.mirrored(key));
        if let Some(endpoints) = &endpoints {
            for (reason, message) in warnings {
                self.recorder.warning(&reference(&endpoints.object), reason, message);
            }
        }
        let activation = Activation::of(actions.len());
        for action in actions {
            self.slices.execute(key, action, |new| new.new_slice(key), Content::write).await?;
        }
        Ok(activation)
    }
}
