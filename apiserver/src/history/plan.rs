//! Decides whether a write is recorded, and what its record has. Pure.

use serde_json::Value;
use skiff_proto::model::{Change, EndedContainer, EndedPod, name_stem, workload};
use skiff_proto::recreate;
use skiff_proto::resource::{PODS, SECRETS};

use super::diff::{MAX_VALUE_BYTES, diff, shorten, without_ignored};
use super::share;
use crate::authn::User;
use crate::authn::impersonation::account;
use crate::authz::rbac::bootstrap::controllers::is_controller;
use crate::meta;
use crate::storage::ObjectRef;

const MAX_TEXT_BYTES: usize = 512;
const MAX_CONTAINERS: usize = 16;
const COMPONENTS: [&str; 4] = [
    "system:apiserver",
    "system:ingress",
    "system:kube-controller-manager",
    "system:kube-scheduler",
];

/// Who writes, and through which subresource.
#[derive(Clone, Copy)]
pub struct Author<'a> {
    pub user: &'a User,
    pub subresource: &'a str,
}

pub struct Planned {
    pub change: Change,
    /// The records of one source displace each other before those of any other.
    pub source: String,
    /// A user has deleted a running pod, whose own Events would not show who.
    pub needs_event: bool,
}

fn is_built_in(user: &User) -> bool {
    user.node().is_some()
        || COMPONENTS.contains(&&*user.name)
        || account(&user.name).is_some_and(|(at, name)| at == "kube-system" && is_controller(name))
}

fn controller(object: &Value) -> Option<&Value> {
    let owners = object["metadata"]["ownerReferences"].as_array()?;
    owners.iter().find(|owner| owner["controller"] == true)
}

fn text(value: &Value) -> String {
    shorten(value.as_str().unwrap_or_default(), MAX_TEXT_BYTES).to_owned()
}

/// `old` is `None` for a create, and `new` for a removal. The change has no time yet.
pub fn plan(
    Author { user, subresource }: Author<'_>,
    target: ObjectRef<'_>,
    old: Option<&Value>,
    new: Option<&Value>,
) -> Option<Planned> {
    let (kind, object) = (target.kind, old.or(new)?);
    let (resource, is_pod) = (kind.resource(), kind.is(&PODS));
    let is_routine_kind = match (&*resource.group, &*resource.plural) {
        ("" | "events.k8s.io", "events") | ("coordination.k8s.io", _) => true,
        ("", "endpoints") | ("discovery.k8s.io", _) => account(&user.name).is_some(),
        _ => false,
    };
    if is_routine_kind || (subresource == "status" && new.is_some()) {
        return None;
    }
    let is_routine = is_built_in(user) && subresource != "scale";
    let was_terminating = meta::has(object, "deletionTimestamp");
    let is_deletion = !was_terminating && new.is_none_or(|new| meta::has(new, "deletionTimestamp"));
    // A mirror pod is created again, and the static pod keeps running.
    let has_run = is_pod
        && object["spec"]["nodeName"].is_string()
        && object["metadata"]["annotations"][skiff_proto::static_pod::MIRROR].is_null();
    let mut change = Change::default();
    let verb = match (old, new) {
        (None, _) if is_routine || (is_pod && controller(object).is_some()) => return None,
        (None, _) => Change::CREATE,
        _ if is_deletion && is_routine && !has_run => return None,
        _ if is_deletion && subresource == "eviction" => Change::EVICT,
        _ if is_deletion => Change::DELETE,
        (Some(_), None) if has_run => Change::END,
        (Some(old), Some(new)) if !is_routine => {
            let diff = diff(old, new, kind.is(&SECRETS));
            if diff.fields.is_empty() && diff.omitted == 0 {
                return None;
            }
            (change.fields, change.omitted) = (diff.fields, diff.omitted);
            Change::UPDATE
        }
        _ => return None,
    };
    if is_deletion && old.is_some() && !is_routine && !kind.is(&SECRETS) {
        change.manifest = manifest(object);
    }
    change.ended = (has_run && new.is_none()).then(|| ended(object));
    let change = Change {
        user: shorten(&user.name, MAX_TEXT_BYTES).to_owned(),
        verb: verb.to_owned(),
        api_version: resource.api_version(),
        kind: kind.name().to_owned(),
        resource: resource.group_resource(),
        namespace: target.namespace.to_owned(),
        name: shorten(target.name, MAX_TEXT_BYTES).to_owned(),
        uid: meta::text(object, "uid").to_owned(),
        ..change
    };
    let is_pod_end = has_run && matches!(verb, Change::DELETE | Change::EVICT | Change::END);
    let source = if is_pod_end && is_routine {
        share::of_workload(name_stem(target.name))
    } else {
        share::of_user(&change.user)
    };
    Some(Planned {
        source,
        needs_event: is_pod_end
            && is_deletion
            && !is_routine
            && object["status"]["phase"] == "Running",
        change,
    })
}

/// The object as it was, from which `recreate::manifest` can create it again.
fn manifest(object: &Value) -> Option<Value> {
    if controller(object).is_some() {
        return None;
    }
    let mut manifest = object.clone();
    recreate::remove_server_metadata(&mut manifest);
    recreate::retain(&mut manifest, "", |key| key != "status");
    match without_ignored(&object["metadata"]["annotations"]) {
        Some(annotations) => manifest["metadata"]["annotations"] = annotations,
        None => recreate::retain(&mut manifest, "/metadata", |key| key != "annotations"),
    }
    (manifest.to_string().len() <= MAX_VALUE_BYTES).then_some(manifest)
}

fn ended(pod: &Value) -> EndedPod {
    let status = &pod["status"];
    let list = |key: &str| status[key].as_array().into_iter().flatten();
    let disruption =
        list("conditions").find(|one| one["type"] == "DisruptionTarget" && one["status"] == "True");
    let cause = disruption.filter(|_| status["reason"].is_null()).unwrap_or(status);
    let container = |status: &Value, init: bool| {
        let end = [&status["state"]["terminated"], &status["lastState"]["terminated"]];
        // The kubelet makes up an end for a container that it has already removed.
        let is_real = |end: &&Value| end.is_object() && end["reason"] != "ContainerStatusUnknown";
        let end = end.into_iter().find(is_real).unwrap_or(&Value::Null);
        EndedContainer {
            name: text(&status["name"]),
            init,
            restarts: status["restartCount"].as_u64().and_then(|n| n.try_into().ok()).unwrap_or(0),
            exit_code: end["exitCode"].as_i64().and_then(|code| code.try_into().ok()),
            reason: text(end.get("reason").unwrap_or(&status["state"]["waiting"]["reason"])),
        }
    };
    let containers = list("containerStatuses").map(|status| container(status, false));
    let init = list("initContainerStatuses").map(|status| container(status, true));
    EndedPod {
        node: text(&pod["spec"]["nodeName"]),
        workload: shorten(&workload(pod), MAX_TEXT_BYTES).to_owned(),
        owner_uid: controller(pod).map(|owner| text(&owner["uid"])).unwrap_or_default(),
        phase: text(&status["phase"]),
        reason: text(&cause["reason"]),
        message: text(&cause["message"]),
        containers: containers.chain(init).take(MAX_CONTAINERS).collect(),
    }
}
