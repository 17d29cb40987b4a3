//! Watches of single objects by name, which is all that a node may read of some kinds.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use skiff_client::Cache;
use skiff_client::cache::Builder;
use skiff_proto::{FieldSelector, ObjectKey};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Each is a stream of the agent's connection, which has a thousand. The kubelet needs the rest.
const MAX_WATCHES: usize = 400;

pub struct Named<T> {
    kind: &'static str,
    builder: Box<dyn Fn() -> Builder<T> + Send + Sync>,
    /// Called when an object changes, when its watch has synced, and when its watch ends.
    changed: Arc<dyn Fn(&ObjectKey) + Send + Sync>,
    shutdown: CancellationToken,
    watches: HashMap<ObjectKey, (Arc<Cache<T>>, DropGuard)>,
}

impl<T: Send + Sync + 'static> Named<T> {
    pub fn new(
        kind: &'static str,
        builder: impl Fn() -> Builder<T> + Send + Sync + 'static,
        changed: impl Fn(&ObjectKey) + Send + Sync + 'static,
        shutdown: CancellationToken,
    ) -> Self {
        let (builder, changed) = (Box::new(builder), Arc::new(changed));
        Self { kind, builder, changed, shutdown, watches: HashMap::new() }
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Arc<T>> {
        self.watches.get(key)?.0.get_key(key).map(|entry| entry.value)
    }

    pub fn is_synced(&self) -> bool {
        self.watches.values().all(|(cache, _)| cache.is_synced())
    }

    /// Watches these objects, and stops all other watches. Returns true if it started one.
    pub fn follow(&mut self, wanted: HashSet<&ObjectKey>) -> bool {
        for (key, _) in self.watches.extract_if(|key, _| !wanted.contains(key)) {
            (self.changed)(&key);
        }
        let kept = self.watches.len();
        for key in wanted {
            if self.watches.contains_key(key) {
                continue;
            }
            if self.watches.len() == MAX_WATCHES {
                let kind = self.kind;
                tracing::warn!(%key, "the ingress watches at most {MAX_WATCHES} {kind} by name");
                break;
            }
            let (stop, changed) = (self.shutdown.child_token(), self.changed.clone());
            let cache = (self.builder)()
                .without_objects()
                .namespace(&key.namespace)
                .fields(FieldSelector::equal("metadata.name", &key.name))
                .on_change(move |change| changed(change.key))
                .start(&stop);
            let (synced, changed, name) = (cache.clone(), self.changed.clone(), key.clone());
            skiff_kit::spawn(stop.clone().run_until_cancelled_owned(async move {
                synced.synced().await;
                changed(&name);
            }));
            self.watches.insert(key.clone(), (cache, stop.drop_guard()));
        }
        self.watches.len() > kept
    }
}
