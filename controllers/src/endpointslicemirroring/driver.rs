//! Carries out mirroring plans.

use std::sync::Arc;

use serde_json::Value;
use skiff_client::cache::{Change, Entry};
use skiff_client::event::{Recorder, reference};
use skiff_client::{DeleteOptions, Queue, Target};
use skiff_proto::model::{EndpointSlice, Service};
use skiff_proto::{ObjectKey, resource};

use super::plan::{self, Action, Plan};
use crate::caches::store::Written;
use crate::caches::{Caches, Unread, read, service_of, term};
use crate::context::Context;
use crate::endpoints;
use crate::worker::{Activation, Reconcile};
use crate::write::{Failure, Result, Writer};

pub struct EndpointSliceMirroringController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    recorder: Recorder,
    /// Slices, by the name that Service and Endpoints share.
    written: Written,
}

impl EndpointSliceMirroringController {
    pub fn new(context: &Context) -> Arc<Self> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
            recorder: context.recorder("endpoint-slice-mirroring-controller"),
            written: Written::default(),
        });
        let this = controller.clone();
        controller.caches.services.subscribe(move |change| this.service_changed(change));
        let this = controller.clone();
        controller.caches.endpoints.subscribe(move |change| this.endpoints_changed(change));
        let this = controller.clone();
        controller.caches.endpoint_slices.subscribe(move |change| this.slice_changed(change));
        controller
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
        if !versions.any(|slice| plan::is_mirrored(&slice.object)) {
            return;
        }
        for slice in change.old.iter().chain(&change.new) {
            let Some(service) = service_of(&slice.object) else { continue };
            let own = |slice: &Entry<Unread>| self.written.is_own(&service, &slice.object);
            if !change.new.is_some_and(own) {
                self.queue.add(service);
            }
        }
    }

    fn mirrored(&self, key: &ObjectKey) -> Vec<Entry<EndpointSlice>> {
        let of_service = term::service(&key.namespace, &key.name);
        let mut slices = self.caches.endpoint_slices.by(&of_service);
        slices.retain(|slice| plan::is_mirrored(&slice.object));
        slices.iter().filter_map(read).collect()
    }

    async fn execute(&self, key: &ObjectKey, action: Action) -> Result<()> {
        let slices = &resource::ENDPOINT_SLICES;
        match action {
            Action::Create(content) => {
                let slice = content.new_slice(key);
                let made = self.writer.create(slices, &key.namespace, &slice).await?;
                self.written.remember(key, &made);
            }
            Action::Update(name, content) => {
                let Some(slice) = self.caches.endpoint_slices.get(&name) else { return Ok(()) };
                let edit = |value: &mut Value| content.write(value);
                let made = self.writer.update(slices, &slice.object, edit).await?;
                self.written.remember(key, &made);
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

impl Reconcile for EndpointSliceMirroringController {
    type Key = ObjectKey;

    fn name(&self) -> &'static str {
        "endpointslicemirroring"
    }

    fn queue(&self) -> &Arc<Queue<ObjectKey>> {
        &self.queue
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        if self.written.is_behind(key, &self.caches.endpoint_slices) {
            return Err(Failure::Waiting(format!(
                "the mirrored EndpointSlices of {key} to appear in the cache"
            )));
        }
        let service = self.caches.services.get(key);
        let endpoints = endpoints::current(&self.writer, &self.caches, key).await?;
        let Plan { actions, warnings } =
            plan::plan(service.as_ref(), endpoints.as_ref(), &self.mirrored(key));
        if let Some(endpoints) = &endpoints {
            for (reason, message) in warnings {
                self.recorder.warning(&reference(&endpoints.object), reason, message);
            }
        }
        let activation = Activation::of(actions.len());
        for action in actions {
            self.execute(key, action).await?;
        }
        Ok(activation)
    }
}
