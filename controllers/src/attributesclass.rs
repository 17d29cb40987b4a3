//! Keeps a VolumeAttributesClass from being deleted while a claim or a volume uses it.

use std::sync::Arc;

use serde_json::Value;
use skiff_client::Queue;
use skiff_client::cache::Change;
use skiff_proto::storage::ATTRIBUTES_CLASS_PROTECTION as FINALIZER;
use skiff_proto::{ObjectKey, resource};

use crate::caches::csi::{attributes_classes_of_claim, attributes_classes_of_volume};
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer, add_finalizer, remove_finalizer};

pub struct AttributesClassController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
}

impl AttributesClassController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
        });
        context.caches.attributes_classes.enqueue(&controller.queue);
        context.caches.claims.notify(&controller, |this, change| {
            this.wake_released(change, attributes_classes_of_claim);
        });
        context.caches.volumes.notify(&controller, |this, change| {
            this.wake_released(change, attributes_classes_of_volume);
        });
        Workers::new("volumeattributesclass-protection", &controller, &controller.queue)
    }

    fn wake_released<T>(&self, change: &Change<'_, T>, classes: fn(&T) -> Vec<&str>) {
        let before = change.old.map(|old| classes(&old.value)).unwrap_or_default();
        let after = change.new.map(|new| classes(&new.value)).unwrap_or_default();
        for class in before.into_iter().filter(|class| !after.contains(class)) {
            self.queue.add(ObjectKey::new("", class));
        }
    }

    fn is_used(&self, class: &str) -> bool {
        let term = term::attributes_class(class);
        self.caches.claims.count(&term) + self.caches.volumes.count(&term) > 0
    }
}

impl Reconcile for AttributesClassController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(class) = self.caches.attributes_classes.get(key) else {
            return Ok(Activation::default());
        };
        let class = &class.object;
        let is_protected = class.index.metadata.finalizers.iter().any(|name| name == FINALIZER);
        // Versions up to 0.1.3 stored classes without the finalizer.
        let change: fn(&mut Value, &str) = if !class.is_terminating() && !is_protected {
            add_finalizer
        } else if class.is_terminating() && is_protected && !self.is_used(class.name()) {
            remove_finalizer
        } else {
            return Ok(Activation::default());
        };
        let classes = &resource::VOLUME_ATTRIBUTES_CLASSES;
        self.writer.update(classes, class, |value| change(value, FINALIZER)).await?;
        Ok(Activation::of(1))
    }
}
