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
    if let Some(why) = never(new, old) {
        errors.forbidden(&root, why);
        return errors.into_vec();
    }
    if qos_class(new) != qos_class(old) {
        let why = "Pod QOS Class may not change as a result of resizing";
        errors.invalid(&path, qos_class(new), why);
    }
    let mut running = list(&old["status"], "containerStatuses").iter();
    let running = running.find(|status| status["state"].get("running").is_some());
    if running.is_some_and(|status| status.get("resources").is_none()) {
        errors.forbidden(&path, "Pod running on node without support for resize");
    }
    for key in LISTS {
        containers(&mut errors, &path.field(key), key, (new, old));
    }
    pod::validate(new).into_iter().chain(errors.into_vec()).collect()
}

fn never(new: &Value, old: &Value) -> Option<&'static str> {
    let whole = |pod: &Value| {
        let resources = &pod["spec"]["resources"];
        ["requests", "limits"].iter().any(|key| map(resources, key).is_some_and(|m| !m.is_empty()))
    };
    if whole(new) || whole(old) {
        return Some("pods with pod-level resources cannot be resized");
    }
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
        if key == "initContainers" && text(old, "restartPolicy") != "Always" {
            if new != old {
                let why = "resources for non-sidecar init containers are immutable";
                errors.forbidden(&Path::ROOT.field("spec"), why);
            }
            continue;
        }
        let resources = here.field("resources");
        for (kind, why) in [
            ("requests", "resource requests cannot be removed"),
            ("limits", "resource limits cannot be removed"),
        ] {
            let of = |container: &Value| map(&container["resources"], kind).cloned();
            let (now, before) = (of(new).unwrap_or_default(), of(old).unwrap_or_default());
            if before.keys().any(|name| !now.contains_key(name)) {
                errors.forbidden(&resources.field(kind), why);
            } else if others(&now) != others(&before) {
                let why = "only cpu and memory resources are mutable";
                errors.forbidden(&Path::ROOT.field("spec"), why);
            }
        }
    }
}

fn others(amounts: &Map<String, Value>) -> Vec<(&String, &Value)> {
    amounts.iter().filter(|(name, _)| !MUTABLE.contains(&name.as_str())).collect()
}
