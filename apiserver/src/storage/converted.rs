//! Lists and watches in a version that the watch cache does not hold. Conversion runs in the
//! request's own task, in batches.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use skiff_client::{WatchEvent, WatchStream};
use skiff_kinds::KindRef;
use skiff_proto::{Object, Status};

use super::cache::Filter;
use super::cache::history::Delivery;
use super::cache::watchers::Subscription;
use super::codec::{BATCH_OBJECTS, Codec};

pub(super) struct Conversion {
    pub codec: Arc<Codec>,
    /// The requested version.
    pub kind: KindRef,
    /// With its selectable fields deferred.
    pub filter: Filter,
}

impl Conversion {
    /// A field selector can leave a page with fewer items than its limit.
    pub async fn list(&self, items: &mut Vec<Arc<Object>>) -> Result<(), Status> {
        self.codec.convert_objects(items, &self.kind).await?;
        items.retain(|object| self.matches(object));
        Ok(())
    }

    /// The watch ends with the first error.
    pub fn watch(self, subscription: Subscription) -> WatchStream {
        let start = Some((self, subscription.ready_chunks(BATCH_OBJECTS)));
        let batches = stream::unfold(start, |state| async move {
            let (conversion, mut batches) = state?;
            let (mut deliveries, mut failure) = (Vec::new(), None);
            for delivery in batches.next().await? {
                match delivery {
                    Ok(delivery) => deliveries.push(delivery),
                    Err(status) => failure = Some(status),
                }
            }
            let events = conversion.events(deliveries).await.unwrap_or_else(|status| {
                failure = Some(status);
                Vec::new()
            });
            let next = failure.is_none().then_some((conversion, batches));
            Some((stream::iter(events.into_iter().map(Ok).chain(failure.map(Err))), next))
        });
        Box::pin(batches.flatten())
    }

    async fn events(&self, mut deliveries: Vec<Delivery>) -> Result<Vec<WatchEvent>, Status> {
        let mut slots: Vec<&mut Arc<Object>> = deliveries.iter_mut().flat_map(objects_of).collect();
        let mut objects: Vec<Arc<Object>> = slots.iter().map(|slot| Arc::clone(slot)).collect();
        self.codec.convert_objects(&mut objects, &self.kind).await?;
        slots.iter_mut().zip(objects).for_each(|(slot, object)| **slot = object);
        Ok(deliveries.into_iter().filter_map(|delivery| self.select(delivery)).collect())
    }

    /// An object that starts to match is added, and one that stops is deleted.
    fn select(&self, Delivery { event, previous }: Delivery) -> Option<WatchEvent> {
        match (event, previous) {
            (WatchEvent::Modified(new), Some(old)) => {
                match (self.matches(&old), self.matches(&new)) {
                    (false, false) => None,
                    (false, true) => Some(WatchEvent::Added(new)),
                    (true, true) => Some(WatchEvent::Modified(new)),
                    (true, false) => Some(WatchEvent::Deleted(old)),
                }
            }
            (WatchEvent::Added(object) | WatchEvent::Deleted(object), _)
                if !self.matches(&object) =>
            {
                None
            }
            (event, _) => Some(event),
        }
    }

    fn matches(&self, object: &Object) -> bool {
        self.filter.matches_converted(&self.kind, object)
    }
}

fn objects_of(delivery: &mut Delivery) -> impl Iterator<Item = &mut Arc<Object>> {
    let object = match &mut delivery.event {
        WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object) => {
            Some(object)
        }
        WatchEvent::Bookmark { .. } => None,
    };
    object.into_iter().chain(&mut delivery.previous)
}
