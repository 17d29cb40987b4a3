//! The deprecated AppArmor annotations, and the `appArmorProfile` fields that replace them.

use serde_json::{Value, json};

use super::APP_ARMOR_ANNOTATION;
use crate::path::Path;
use crate::validation::{Errors, list, map, text};

const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
const PROFILE: &str = "appArmorProfile";
const MAX_NAME_BYTES: usize = 4095;

/// Each annotation of a pod or template: its key, its value and the name of its container.
fn annotations(pod: &Value) -> impl Iterator<Item = (&str, &str, &str)> {
    map(&pod["metadata"], "annotations").into_iter().flatten().filter_map(|(key, value)| {
        Some((key.as_str(), value.as_str()?, key.strip_prefix(APP_ARMOR_ANNOTATION)?))
    })
}

fn position(pod: &Value, container: &str) -> Option<(&'static str, usize)> {
    CONTAINERS.into_iter().find_map(|key| {
        Some((key, list(&pod["spec"], key).iter().position(|c| text(c, "name") == container)?))
    })
}

/// The field that means the same as an annotation, if a valid one does.
fn as_field(annotation: &str) -> Option<Value> {
    match (annotation, annotation.strip_prefix("localhost/")) {
        ("runtime/default", _) => Some(json!({"type": "RuntimeDefault"})),
        ("unconfined", _) => Some(json!({"type": "Unconfined"})),
        (_, Some(name)) if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.trim() == name => {
            Some(json!({"type": "Localhost", "localhostProfile": name}))
        }
        _ => None,
    }
}

/// `path` is that of the pod's or template's annotations.
pub(crate) fn validate_annotations(errors: &mut Errors, path: &Path<'_>, pod: &Value) {
    for (key, value, container) in annotations(pod) {
        if position(pod, container).is_none() {
            errors.invalid(&path.key(key), container, "container not found");
        }
        if !value.is_empty() && !value.starts_with("localhost/") && as_field(value).is_none() {
            let why = format!("invalid AppArmor profile name: {value:?}");
            errors.invalid(&path.key(key), value, &why);
        }
    }
}

/// A container's own field must agree with its annotation.
pub(super) fn validate_fields(errors: &mut Errors, spec: &Path<'_>, pod: &Value) {
    for (_, value, container) in annotations(pod) {
        let Some((key, at)) = position(pod, container) else { continue };
        let own = &pod["spec"][key][at]["securityContext"][PROFILE];
        let (field, what) = match as_field(value).unwrap_or_default() {
            annotated if own.is_null() || annotated == *own => continue,
            annotated if annotated["type"] == own["type"] => ("localhostProfile", "profile"),
            _ => ("type", "type"),
        };
        errors.forbidden(
            &spec.field(key).index(at).field("securityContext").field(PROFILE).field(field),
            &format!("apparmor {what} in annotation and field must match"),
        );
    }
}

/// Gives each annotated container the field, unless it would inherit the same from the pod.
pub(super) fn copy_to_fields(pod: &mut Value) {
    let copies = annotations(pod)
        .filter_map(|(_, value, container)| Some((position(pod, container)?, as_field(value)?)));
    for ((key, at), field) in copies.collect::<Vec<_>>() {
        let spec = &mut pod["spec"];
        let is_inherited = spec.get("securityContext").is_some_and(|pod| pod[PROFILE] == field);
        if !is_inherited && spec.get("os").is_none_or(|os| os["name"] != "windows") {
            spec[key][at]["securityContext"][PROFILE] = field;
        }
    }
}
