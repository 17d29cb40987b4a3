//! The operating system a pod says it is for, and what pods of the one or the other may not
//! ask for.

use serde_json::Value;

use crate::path::Path;
use crate::validation::{Errors, flag, list, text};

const WINDOWS: &str = "cannot be set for a windows pod";
const LINUX: &str = "windows options cannot be set for a linux pod";
/// What a pod for Windows may not say: of the spec itself, of its security context, of a
/// container's.
const OF_SPEC: [&str; 4] = ["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"];
const OF_POD: [&str; 11] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];
const OF_CONTAINER: [&str; 10] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
];

pub(crate) fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    host_process(errors, path, spec);
    let Some(os) = spec.get("os") else { return };
    let os_path = path.field("os");
    match text(os, "name") {
        "" => errors.required(&os_path.field("name"), "cannot be empty"),
        "linux" => linux(errors, path, spec),
        "windows" => windows(errors, path, spec),
        other => errors.not_supported(&os_path, other, &["linux", "windows"]),
    }
}

/// Calls `visit` with each container and its path.
fn containers(path: &Path<'_>, spec: &Value, mut visit: impl FnMut(&Path<'_>, &Value)) {
    for key in ["initContainers", "containers", "ephemeralContainers"] {
        let path = path.field(key);
        for (at, container) in list(spec, key).iter().enumerate() {
            visit(&path.index(at), container);
        }
    }
}

fn linux(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let mut check = |path: &Path<'_>, owner: &Value| {
        if owner["securityContext"].get("windowsOptions").is_some() {
            let path = path.field("securityContext");
            errors.forbidden(&path.field("windowsOptions"), LINUX);
        }
    };
    check(path, spec);
    containers(path, spec, check);
}

fn windows(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let set = |owner: &Value, key: &str| owner.get(key).is_some_and(|v| *v != Value::Bool(false));
    for key in OF_SPEC {
        // The pointers among them count when they are false, too.
        let pointer = matches!(key, "hostUsers" | "shareProcessNamespace");
        if set(spec, key) || (pointer && spec.get(key).is_some()) {
            errors.forbidden(&path.field(key), WINDOWS);
        }
    }
    let mut check = |path: &Path<'_>, owner: &Value, keys: &[&str]| {
        let context = path.field("securityContext");
        for key in keys.iter().filter(|key| owner["securityContext"].get(**key).is_some()) {
            errors.forbidden(&context.field(key), WINDOWS);
        }
    };
    check(path, spec, &OF_POD);
    containers(path, spec, |path, container| check(path, container, &OF_CONTAINER));
}

/// All containers of a pod run on the host itself, or none, and then the host's network is
/// theirs.
fn host_process(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let said = |owner: &Value| {
        owner["securityContext"]["windowsOptions"].get("hostProcess").and_then(Value::as_bool)
    };
    let pod = said(spec);
    let (mut all, mut hosted) = (0, 0);
    containers(path, spec, |path, container| {
        all += 1;
        let own = said(container);
        if let (Some(pod), Some(own)) = (pod, own)
            && pod != own
        {
            let path = path.field("securityContext");
            let path = path.field("windowsOptions");
            let why =
                format!("pod hostProcess value must be identical if both are specified, was {pod}");
            errors.invalid(&path.field("hostProcess"), own, &why);
        }
        hosted += usize::from(own.or(pod) == Some(true));
    });
    if hosted == 0 {
        return;
    }
    if hosted != all {
        let why = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.invalid(path, "", why);
    }
    if !flag(spec, "hostNetwork") {
        let why = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.invalid(&path.field("hostNetwork"), false, why);
    }
}
