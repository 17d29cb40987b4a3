//! The checks that the restricted level adds to the baseline.

use std::collections::BTreeSet;

use serde_json::Value;
use skiff_kinds::validation::{list, text};

use super::baseline::{added_capabilities, unconfined_seccomp, unmasked_proc};
use super::checks::{CONTEXT, Check, Pod, Violation, joined, named, uses};

/// In the order in which Kubernetes reports them.
pub const CHECKS: &[Check] = &[
    privilege_escalation,
    capabilities,
    proc_mount,
    volume_types,
    run_as_non_root,
    run_as_user,
    seccomp,
];

const ALLOWED_VOLUME_TYPES: &[&str] = &[
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

fn privilege_escalation(pod: &Pod<'_>) -> Option<Violation> {
    if !pod.since(8) || pod.exempt_by_os() {
        return None;
    }
    let subject = pod.containers_where(|context| context["allowPrivilegeEscalation"] != false)?;
    let detail = format!("{subject} must set securityContext.allowPrivilegeEscalation=false");
    Some(Violation::new("allowPrivilegeEscalation != false", detail))
}

fn capabilities(pod: &Pod<'_>) -> Option<Violation> {
    if !pod.since(22) || pod.exempt_by_os() {
        return None;
    }
    let drops_all =
        |context: &Value| list(&context["capabilities"], "drop").iter().any(|c| c == "ALL");
    let kept = pod
        .containers_where(|context| !drops_all(context))
        .map(|subject| format!(r#"{subject} must set securityContext.capabilities.drop=["ALL"]"#));
    let added = added_capabilities(pod, &["NET_BIND_SERVICE"]);
    Some(Violation::new("unrestricted capabilities", joined([kept, added], "; ")?))
}

/// Unlike the baseline check, this one also applies in a user namespace.
fn proc_mount(pod: &Pod<'_>) -> Option<Violation> {
    if pod.since(35) { unmasked_proc(pod) } else { None }
}

fn volume_types(pod: &Pod<'_>) -> Option<Violation> {
    let (mut names, mut types) = (Vec::new(), BTreeSet::new());
    for volume in list(pod.spec, "volumes") {
        // Validation allows one source, and it is the only field beside the name.
        let mut keys = volume.as_object().into_iter().flat_map(|fields| fields.keys());
        let type_ = keys.find(|key| *key != "name").map_or("unknown", String::as_str);
        if !ALLOWED_VOLUME_TYPES.contains(&type_) {
            names.push(text(volume, "name"));
            types.insert(type_);
        }
    }
    let (subject, verb) = (named("volume", &names)?, uses(names.len()));
    let types = named("restricted volume type", &Vec::from_iter(types))?;
    Some(Violation::new("restricted volume types", format!("{subject} {verb} {types}")))
}

/// The containers that have no value for a field, neither their own nor the pod's.
fn unset(pod: &Pod<'_>, field: &str) -> Option<String> {
    let inherited = !pod.spec[CONTEXT][field].is_null();
    pod.containers_where(|context| !inherited && context[field].is_null())
}

fn run_as_non_root(pod: &Pod<'_>) -> Option<Violation> {
    const FIELD: &str = "runAsNonRoot";
    if pod.exempt_by_user_namespace() {
        return None;
    }
    let detail = match pod.contexts_where(|context| context[FIELD] == false) {
        Some(subject) => format!("{subject} must not set securityContext.{FIELD}=false"),
        None => format!("pod or {} must set securityContext.{FIELD}=true", unset(pod, FIELD)?),
    };
    Some(Violation::new("runAsNonRoot != true", detail))
}

fn run_as_user(pod: &Pod<'_>) -> Option<Violation> {
    if !pod.since(23) || pod.exempt_by_user_namespace() {
        return None;
    }
    let subject = pod.contexts_where(|context| context["runAsUser"] == 0)?;
    Some(Violation::new("runAsUser=0", format!("{subject} must not set runAsUser=0")))
}

fn seccomp(pod: &Pod<'_>) -> Option<Violation> {
    const FIELD: &str = "seccompProfile";
    if !pod.since(19) || pod.exempt_by_os() {
        return None;
    }
    let detail = match unconfined_seccomp(pod) {
        Some(detail) => detail,
        None => format!(
            r#"pod or {} must set securityContext.{FIELD}.type to "RuntimeDefault" or "Localhost""#,
            unset(pod, FIELD)?
        ),
    };
    Some(Violation::new(FIELD, detail))
}
