//! Watches of single objects by name, which is all that a node may read of some kinds.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures_util::future::join_all;
use skiff_client::cache::Builder;
use skiff_client::{Api, Cache};
use skiff_proto::{FieldSelector, ObjectKey, Resource};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::first_list;

/// Each is a stream of the agent's connection, which the kubelet needs too.
const MAX_WATCHES: usize = 400;

pub struct Named<T> {
    kind: &'static str,
    builder: Box<dyn Fn() -> Builder<T> + Send + Sync>,
    /// Called when an object changes, when its watch has synced, and when its watch ends.
    changed: Arc<dyn Fn(&ObjectKey) + Send + Sync>,
    shutdown: CancellationToken,
    watches: HashMap<ObjectKey, (Arc<Cache<T>>, DropGuard)>,
    wanted_count: usize,
}

impl<T: Send + Sync + 'static> Named<T> {
    pub fn new(
        kind: &'static str,
        builder: impl Fn() -> Builder<T> + Send + Sync + 'static,
        changed: impl Fn(&ObjectKey) + Send + Sync + 'static,
        shutdown: CancellationToken,
    ) -> Self {
        let (builder, changed) = (Box::new(builder), Arc::new(changed));
        Self { kind, builder, changed, shutdown, watches: HashMap::new(), wanted_count: 0 }
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Arc<T>> {
        self.watches.get(key)?.0.get_key(key).map(|entry| entry.value)
    }

    pub fn is_synced(&self) -> bool {
        self.watches.values().all(|(cache, _)| cache.is_synced())
    }

    /// Waits until each watch has synced or cannot be read.
    pub async fn listed(&self, api: &dyn Api, resource: Resource) {
        let watches = self.watches.iter();
        join_all(watches.map(|(key, of)| first_list::wait(api, &of.0, &resource, Some(key)))).await;
    }

    /// Watches these objects, and stops all other watches. Returns true if it started one.
    pub fn follow(&mut self, wanted: HashSet<&ObjectKey>) -> bool {
        let (count, kind) = (wanted.len(), self.kind);
        let wanted = share(wanted, MAX_WATCHES);
        for (key, _) in self.watches.extract_if(|key, _| !wanted.contains(key)) {
            (self.changed)(&key);
        }
        let kept = self.watches.len();
        for key in wanted {
            if self.watches.contains_key(key) {
                continue;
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
        if std::mem::replace(&mut self.wanted_count, count) != count && count > MAX_WATCHES {
            tracing::warn!(
                "the ingress refers to {count} {kind}, but only reads {MAX_WATCHES} of them"
            );
        }
        self.watches.len() > kept
    }
}

/// At most `limit` keys, taken from each namespace in turn, so that one cannot displace the others.
fn share(keys: HashSet<&ObjectKey>, limit: usize) -> HashSet<&ObjectKey> {
    if keys.len() <= limit {
        return keys;
    }
    let mut keys: Vec<_> = keys.into_iter().collect();
    keys.sort();
    let namespaces = keys.chunk_by(|one, other| one.namespace == other.namespace);
    let mut turns: Vec<_> = namespaces.flat_map(|keys| keys.iter().enumerate()).collect();
    turns.sort();
    turns.into_iter().take(limit).map(|(_, key)| *key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_with_many_references_leaves_room_for_the_others() {
        let mut keys: Vec<_> = (0..100).map(|n| ObjectKey::new("many", n.to_string())).collect();
        keys.extend([ObjectKey::new("shop", "a"), ObjectKey::new("shop", "b")]);
        let chosen = share(keys.iter().collect(), 5);
        assert!(chosen.len() == 5 && keys[100..].iter().all(|key| chosen.contains(key)));
    }
}
