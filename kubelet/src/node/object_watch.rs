//! What the cluster must have of this node: its Node and its Lease. A watch notices whoever deletes one of
//! them, and it comes back at once. It notices the node lifecycle, too, which writes `Unknown` of a node that
//! it has not heard of for a while: one that was only cut off says how it is as soon as it can.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use skiff_client::{Api, Cache};
use skiff_proto::resource::NODES;
use skiff_proto::{FieldSelector, Object, Resource};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Follows one object; the watch ends with this.
pub struct ObjectWatch {
    /// Told at each deletion, also one that is only found when the watch begins again.
    pub deleted: Arc<Notify>,
    /// Told when a Node is `Unknown`, or the extended resources of its capacity have changed.
    pub unknown: Arc<Notify>,
    _cache: Arc<Cache<Seen>>,
}

impl ObjectWatch {
    pub fn follow(
        api: Arc<dyn Api>,
        resource: &Resource,
        namespace: &str,
        name: &str,
        shutdown: &CancellationToken,
    ) -> Self {
        let deleted = Arc::new(Notify::new());
        let unknown = Arc::new(Notify::new());
        let (tell, doubt) = (deleted.clone(), unknown.clone());
        let is_node = *resource == NODES;
        let read = move |object: &Arc<Object>| {
            Ok(if is_node { Seen::of(object) } else { Seen::default() })
        };
        let cache = Cache::projected(api, resource, read)
            .namespace(namespace)
            .fields(FieldSelector::equal("metadata.name", name))
            .on_change(move |change| match change.new {
                None => tell.notify_one(),
                Some(new) if new.value.needs_status(change.old.map(|old| &*old.value)) => {
                    doubt.notify_one()
                }
                Some(_) => {}
            })
            .start(shutdown);
        Self { deleted, unknown, _cache: cache }
    }
}

/// What others may write to a Node's status.
#[derive(Default)]
struct Seen {
    is_unknown: bool,
    extended_capacity: BTreeMap<String, Value>,
}

impl Seen {
    fn of(node: &Object) -> Self {
        let status =
            node.parse::<Value>().map(|mut node| node["status"].take()).unwrap_or_default();
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        Self {
            is_unknown: conditions.any(|c| c["type"] == "Ready" && c["status"] == "Unknown"),
            extended_capacity: super::extended::of(&status["capacity"]),
        }
    }

    fn needs_status(&self, old: Option<&Self>) -> bool {
        self.is_unknown
            || old.map_or(!self.extended_capacity.is_empty(), |old| {
                old.extended_capacity != self.extended_capacity
            })
    }
}
