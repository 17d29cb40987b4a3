//! What is kept of workloads: little, since there may be thousands that have nothing to do, and a pod template takes
//! many times as much memory as its JSON. The rest is read when there is something to do.

use std::sync::Arc;

use serde::Deserialize;
use skiff_client::Change;
use skiff_proto::{LabelSelector, Labels, Object, Selector};

/// Whose pods may be its own.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Workload {
    /// Empty if it cannot be read, and then it selects nothing.
    pub selector: Selector,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Raw<S: Default> {
    spec: Spec<S>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec<S: Default> {
    selector: S,
}

pub fn workload(object: &Arc<Object>) -> Result<Workload, serde_json::Error> {
    let Raw::<LabelSelector> { spec } = serde_json::from_slice(&object.json.bytes())?;
    Ok(Workload { selector: compact(spec.selector.compile().unwrap_or_default()) })
}

/// A ReplicationController is of a time before label selectors.
pub fn replication_controller(object: &Arc<Object>) -> Result<Workload, serde_json::Error> {
    let Raw::<Labels> { spec } = serde_json::from_slice(&object.json.bytes())?;
    Ok(Workload { selector: compact(Selector::from_labels(&spec.selector)) })
}

/// Whether only the status, labels or annotations changed.
pub fn keeps_spec(change: &Change<'_, Workload>) -> bool {
    change.old.zip(change.new).is_some_and(|(old, new)| {
        let (old, new) = (&old.object.index.metadata, &new.object.index.metadata);
        (&old.uid, old.generation) == (&new.uid, new.generation)
            && old.deletion_timestamp == new.deletion_timestamp
    })
}

/// A list that was collected has room for four requirements, and most selectors have one.
pub fn compact(mut selector: Selector) -> Selector {
    selector.requirements.shrink_to_fit();
    selector
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::object;

    #[test]
    fn keeps_whose_pods_are_its_own() {
        let labels = json!({"app": "web"});
        let set = object(&json!({"spec": {"selector": {"matchLabels": labels}, "template": {}}}));
        let controller = object(&json!({"spec": {"selector": labels}}));
        let read = |read: Result<Workload, _>| read.expect("a workload").selector.to_string();
        assert_eq!(read(workload(&set)), "app=web");
        assert_eq!(read(replication_controller(&controller)), "app=web");
        assert_eq!(workload(&set).expect("a workload").selector.requirements.capacity(), 1);
        let expression = json!({"key": "a", "operator": "Perhaps"});
        let odd = json!({"spec": {"selector": {"matchExpressions": [expression]}}});
        assert_eq!(read(workload(&object(&odd))), "");
    }
}
