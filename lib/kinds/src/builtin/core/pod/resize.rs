//! A pod whose containers are to get more or less while they run, through its subresource `resize`.

use serde_json::{Map, Value};

use super::MIRROR;
use super::qos_class;
use crate::FieldError;
use crate::builtin::core::pod;
use crate::path::Path;
use crate::rules::put;
use crate::validation::{Errors, list, map, text};

const LISTS: [&str; 2] = ["containers", "initContainers"];
/// What the request may change of a container.
const RESIZED: [&str; 2] = ["resources", "resizePolicy"];
const MUTABLE: [&str; 2] = ["cpu", "memory"];

/// The old pod with what `new` says of its containers' resources. Other containers than before are
/// taken over, so that the rules can tell.
pub fn resized_pod(new: &Value, old: &Value) -> Value {
    let mut kept = old.clone();
    put(&mut kept["spec"], "resources", new["spec"].get("resources").cloned());
    for key in LISTS {
        let (now, before) = (list(&new["spec"], key), list(&old["spec"], key));
        let name = |container: &Value| text(container, "name").to_owned();
        if !now.iter().map(name).eq(before.iter().map(name)) {
            put(&mut kept["spec"], key, new["spec"].get(key).cloned());
            continue;
        }
        let kept = kept["spec"].get_mut(key).and_then(Value::as_array_mut);
        for (container, new) in kept.into_iter().flatten().zip(now) {
            for field in RESIZED {
                put(container, field, new.get(field).cloned());
            }
        }
    }
    kept
}

/// `new` differs from `old` as `resized_pod` lets it.
pub fn validate_resize(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    if let Some(why) = never(old) {
        errors.forbidden(&root, why);
        return errors.into_vec();
    }
    if qos_class(new) != qos_class(old) {
        let why = "Pod QOS Class may not change as a result of resizing";
        errors.invalid(&path, qos_class(new), why);
    }
    if !node_supports_resize(new, old) {
        errors.forbidden(&path, "Pod running on node without support for resize");
    }
    for key in LISTS {
        containers(&mut errors, &path.field(key), key, (new, old));
    }
    resources(&mut errors, &path, "pod-level resource", (&new["spec"], &old["spec"]));
    pod::validate(new).into_iter().chain(errors.into_vec()).collect()
}

/// Only a kubelet that reports `user` or `status.resources` resizes pod-level resources.
fn node_supports_resize(new: &Value, old: &Value) -> bool {
    let is_pod_level = new["spec"]["resources"] != old["spec"]["resources"];
    let keys = ["containerStatuses", "initContainerStatuses"];
    let mut statuses = keys.iter().flat_map(|key| list(&old["status"], key));
    statuses.find(|status| status["state"].get("running").is_some()).is_none_or(|status| {
        let is_recent = status.get("user").or(old["status"].get("resources")).is_some();
        status.get("resources").is_some() && (is_recent || !is_pod_level)
    })
}

fn never(old: &Value) -> Option<&'static str> {
    if old["metadata"]["annotations"].get(MIRROR).is_some() {
        return Some("static pods cannot be resized");
    }
    (text(&old["spec"]["os"], "name") == "windows").then_some("windows pods cannot be resized")
}

fn containers(errors: &mut Errors, path: &Path<'_>, key: &str, (new, old): (&Value, &Value)) {
    let (now, before) = (list(&new["spec"], key), list(&old["spec"], key));
    if now.len() != before.len() {
        errors.forbidden(path, "containers may not be added or removed on resize");
        return;
    }
    for (at, (new, old)) in now.iter().zip(before).enumerate() {
        let here = path.index(at);
        if text(new, "name") != text(old, "name") {
            let why = "containers may not be renamed or reordered on resize";
            errors.forbidden(&here.field("name"), why);
            continue;
        }
        let restarts = |policy: &Value| text(policy, "restartPolicy") == "RestartContainer";
        let runs_once = key == "initContainers" && text(old, "restartPolicy") != "Always";
        if runs_once && new != old && list(new, "resizePolicy").iter().any(restarts) {
            let why = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
            errors.forbidden(&here, why);
        }
        resources(errors, &here, "resource", (new, old));
    }
}

/// Validates the change to the `resources` of a container or a pod spec.
fn resources(errors: &mut Errors, path: &Path<'_>, what: &str, (new, old): (&Value, &Value)) {
    let path = path.field("resources");
    for kind in ["requests", "limits"] {
        let of = |owner: &Value| map(&owner["resources"], kind).cloned().unwrap_or_default();
        let (now, before) = (of(new), of(old));
        if before.keys().any(|name| !now.contains_key(name)) {
            errors.forbidden(&path.field(kind), &format!("{what} {kind} cannot be removed"));
        } else if others(&now) != others(&before) {
            let why = "only cpu and memory resources are mutable";
            errors.forbidden(&Path::ROOT.field("spec"), why);
        }
    }
}

fn others(amounts: &Map<String, Value>) -> Vec<(&String, &Value)> {
    amounts.iter().filter(|(name, _)| !MUTABLE.contains(&name.as_str())).collect()
}
