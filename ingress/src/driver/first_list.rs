//! Waits for watches that may never sync: an older server forbids some, and an offline cache may lack them.

use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_client::{Api, Cache, ListOptions, Target};
use skiff_proto::{FieldSelector, ObjectKey, Resource};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns when `cache` has synced, or when the API fails to list its objects. A slow API has no time limit.
/// `only` is the object of a watch by name.
pub fn wait<'a, T: Send + Sync + 'static>(
    api: &'a dyn Api,
    cache: &'a Cache<T>,
    resource: &Resource,
    only: Option<&ObjectKey>,
) -> BoxFuture<'a, ()> {
    let target = Target::all(resource, only.map_or("", |key| &key.namespace));
    let fields = only.map(|key| FieldSelector::equal("metadata.name", &key.name));
    let options = ListOptions { fields: fields.unwrap_or_default(), ..ListOptions::default() };
    Box::pin(async move {
        while tokio::time::timeout(PROBE_INTERVAL, cache.synced()).await.is_err() {
            tokio::select! {
                () = cache.synced() => {}
                listed = api.list(&target, &options) => if listed.is_err() { return },
            }
        }
    })
}
