//! Hides the values of Secrets. Pure.

use serde_json::Value;

const MAX_ANNOTATION_BYTES: usize = 100;
const HIDDEN: &str = "(hidden)";

pub fn is_secret(object: &Value) -> bool {
    object["apiVersion"] == "v1" && object["kind"] == "Secret"
}

/// Also hides long and JSON annotations, in which `kubectl apply` and other tools keep a copy of the object.
pub fn hide_values(object: &mut Value) {
    if !is_secret(object) {
        return;
    }
    let mut hide = |pointer: &str, is_sensitive: fn(&Value) -> bool| {
        let map = object.pointer_mut(pointer).and_then(Value::as_object_mut);
        let values = map.into_iter().flat_map(|map| map.values_mut());
        values.filter(|value| is_sensitive(value)).for_each(|value| *value = HIDDEN.into());
    };
    hide("/data", |_| true);
    hide("/metadata/annotations", |value| {
        value.as_str().is_some_and(|text| text.contains('{') || text.len() > MAX_ANNOTATION_BYTES)
    });
}
