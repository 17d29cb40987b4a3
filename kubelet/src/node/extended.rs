//! Extended resources that an administrator has added to a Node's capacity. They are all allocatable.

use std::collections::BTreeMap;

use serde_json::Value;
use skiff_proto::device_claims::is_extended_resource;

/// The extended resources of a Node's `capacity` or `allocatable`.
pub fn of(resources: &Value) -> BTreeMap<String, Value> {
    let all = resources.as_object().into_iter().flatten();
    all.filter(|(name, _)| is_extended_resource(name))
        .map(|(name, count)| (name.clone(), count.clone()))
        .collect()
}

/// Adds them to the merge patch of a status. `stored` is the status in the API. The resources that
/// the patch has are those of device plugins.
pub fn make_allocatable(patch: &mut Value, stored: &Value) {
    let capacity = of(&stored["capacity"]);
    for name in capacity.keys().chain(of(&stored["allocatable"]).keys()) {
        if patch["capacity"][name].is_null() {
            patch["allocatable"][name] = capacity.get(name).cloned().unwrap_or_default();
        }
    }
}
