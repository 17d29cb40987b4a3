//! Writes EndpointSlices, and reads Endpoints from the server.

use std::sync::Arc;

use serde_json::Value;
use skiff_client::cache::{Change, Entry};
use skiff_client::{Queue, Target};
use skiff_proto::model::Endpoints;
use skiff_proto::{ObjectKey, resource};

use super::slice::Action;
use crate::caches::store::Written;
use crate::caches::{Caches, Unread, read, service_of};
use crate::context::Context;
use crate::write::{Result, Writer};

pub struct SliceWriter {
    writer: Writer,
    caches: Arc<Caches>,
    /// By the key of the Service.
    written: Written,
}

impl SliceWriter {
    pub fn new(context: &Context) -> Self {
        let (writer, caches) = (context.writer.clone(), context.caches.clone());
        Self { writer, caches, written: Written::default() }
    }

    /// True until the cache shows the last write for this Service.
    pub fn is_behind(&self, service: &ObjectKey) -> bool {
        self.written.is_behind(service, &self.caches.endpoint_slices)
    }

    /// Queues the Service of a slice, unless the change is our own write.
    pub fn slice_changed(&self, queue: &Queue<ObjectKey>, change: &Change<'_, Unread>) {
        for slice in change.old.iter().chain(&change.new) {
            let Some(service) = service_of(&slice.object) else { continue };
            let own = |slice: &Entry<Unread>| self.written.is_own(&service, &slice.object);
            if !change.new.is_some_and(own) {
                queue.add(service);
            }
        }
    }

    /// `new` renders a new slice, and `write` edits an existing one.
    pub async fn execute<C>(
        &self,
        service: &ObjectKey,
        action: Action<C>,
        new: impl FnOnce(&C) -> Value,
        write: fn(&C, &mut Value),
    ) -> Result<()> {
        let slices = &resource::ENDPOINT_SLICES;
        let written = match action {
            Action::Create(content) => {
                self.writer.create(slices, &service.namespace, &new(&content)).await?
            }
            Action::Update(name, content) => {
                let Some(slice) = self.caches.endpoint_slices.get(&name) else { return Ok(()) };
                self.writer.update(slices, &slice.object, |value| write(&content, value)).await?
            }
            Action::Delete(name) => {
                let Some(slice) = self.caches.endpoint_slices.get(&name) else { return Ok(()) };
                return self.writer.delete_object(slices, &slice.object).await;
            }
        };
        self.written.remember(service, &written);
        Ok(())
    }
}

/// The Endpoints of that name as they are now; the cache has their metadata alone.
pub async fn endpoints(
    writer: &Writer,
    caches: &Caches,
    key: &ObjectKey,
) -> Result<Option<Entry<Endpoints>>> {
    let Some(Entry { value, .. }) = caches.endpoints.get(key) else { return Ok(None) };
    let found = writer.find(&Target::one(&resource::ENDPOINTS, &key.namespace, &key.name)).await?;
    Ok(found.and_then(|object| read(&Entry { object, value })))
}
