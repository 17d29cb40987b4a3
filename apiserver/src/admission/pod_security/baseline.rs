//! The checks of the baseline level, which prevent known privilege escalations.

use std::collections::BTreeSet;

use serde_json::Value;
use skiff_kinds::builtin::core::pod::APP_ARMOR_ANNOTATION;
use skiff_kinds::validation::{list, text};

use super::checks::{CONTEXT, Check, Pod, Violation, joined, named, plural, quoted, uses};

/// In the order in which Kubernetes reports them.
pub const CHECKS: &[Check] = &[
    app_armor,
    capabilities,
    host_namespaces,
    host_path_volumes,
    host_ports,
    probe_hosts,
    privileged,
    proc_mount,
    se_linux,
    seccomp,
    sysctls,
    host_process,
];

/// The capabilities that container runtimes grant by default, except `NET_RAW`.
const DEFAULT_CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Each with the minor version that first allowed it.
const SAFE_SYSCTLS: &[(&str, i64)] = &[
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.tcp_wmem", 32),
];

/// Each with the minor version that first allowed it.
const SELINUX_TYPES: &[(&str, i64)] = &[
    ("", 0),
    ("container_engine_t", 31),
    ("container_init_t", 0),
    ("container_kvm_t", 0),
    ("container_t", 0),
];

const POD_SECCOMP_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
const CONTAINER_SECCOMP_ANNOTATION: &str = "container.seccomp.security.alpha.kubernetes.io/";

fn allows(pod: &Pod<'_>, allowed: &[(&str, i64)], value: &str) -> bool {
    allowed.iter().any(|(name, minor)| *name == value && pod.since(*minor))
}

/// The type of an AppArmor or seccomp profile that does not confine the container.
fn unconfined(profile: &Value) -> Option<&str> {
    let type_ = text(profile, "type");
    (profile.is_object() && !matches!(type_, "RuntimeDefault" | "Localhost")).then_some(type_)
}

/// The same question for the profile in an annotation.
fn annotation_confines(profile: &str) -> bool {
    profile == "runtime/default" || profile.starts_with("localhost/")
}

fn app_armor(pod: &Pod<'_>) -> Option<Violation> {
    let fields = pod.find_in_contexts(|context| unconfined(&context["appArmorProfile"]));
    let mut annotations = BTreeSet::new();
    for (key, profile) in pod.annotations.as_object().into_iter().flatten() {
        let profile = profile.as_str().unwrap_or_default();
        let allowed = profile.is_empty() || annotation_confines(profile);
        if key.starts_with(APP_ARMOR_ANNOTATION) && !allowed {
            annotations.insert(format!("{key}={profile:?}"));
        }
    }
    let annotated = (!annotations.is_empty()).then(|| plural("annotation", annotations.len()));
    let subject = joined([fields.subject(), annotated], " and ")?;
    let reason = match fields.values.len() + annotations.len() {
        1 => "forbidden AppArmor profile",
        _ => "forbidden AppArmor profiles",
    };
    let values = quoted(fields.values.iter().chain(&annotations));
    Some(Violation::new(
        reason,
        format!("{subject} must not set AppArmor profile type to {values}"),
    ))
}

fn capabilities(pod: &Pod<'_>) -> Option<Violation> {
    if pod.restricted_since(22) {
        return None;
    }
    Some(Violation::new("non-default capabilities", added_capabilities(pod, DEFAULT_CAPABILITIES)?))
}

/// Describes the containers that add other capabilities than the allowed ones.
pub fn added_capabilities(pod: &Pod<'_>, allowed: &[&str]) -> Option<String> {
    let found = pod.find_in_containers(|container| {
        let added = list(&container[CONTEXT]["capabilities"], "add").iter();
        added.filter_map(Value::as_str).filter(|capability| !allowed.contains(capability))
    });
    let (subject, values) = (found.subject()?, quoted(&found.values));
    Some(format!("{subject} must not include {values} in securityContext.capabilities.add"))
}

fn host_namespaces(pod: &Pod<'_>) -> Option<Violation> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"]
        .map(|key| (pod.spec[key] == true).then(|| format!("{key}=true")));
    Some(Violation::new("host namespaces", joined(shared, ", ")?))
}

fn host_path_volumes(pod: &Pod<'_>) -> Option<Violation> {
    if pod.restricted_since(0) {
        return None;
    }
    let volumes = list(pod.spec, "volumes").iter().filter(|volume| volume["hostPath"].is_object());
    let names: Vec<&str> = volumes.map(|volume| text(volume, "name")).collect();
    Some(Violation::new("hostPath volumes", named("volume", &names)?))
}

fn host_ports(pod: &Pod<'_>) -> Option<Violation> {
    let found = pod.find_in_containers(|container| {
        let ports = list(container, "ports").iter().filter_map(|port| port["hostPort"].as_i64());
        ports.filter(|port| *port != 0).map(|port| port.to_string())
    });
    let (subject, verb) = (found.subject()?, uses(found.containers.len()));
    let noun = plural("hostPort", found.values.len());
    let ports = Vec::from_iter(found.values).join(", ");
    Some(Violation::new("hostPort", format!("{subject} {verb} {noun} {ports}")))
}

/// The kubelet would send these requests from the host's network.
fn probe_hosts(pod: &Pod<'_>) -> Option<Violation> {
    const REASON: &str = "probe or lifecycle host";
    if !pod.since(34) {
        return None;
    }
    let mut found = pod.find_in_containers(|container| {
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|key| &container[key]);
        let hooks = ["postStart", "preStop"].map(|key| &container["lifecycle"][key]);
        let handlers = probes.into_iter().chain(hooks);
        let actions = handlers.flat_map(|handler| [&handler["httpGet"], &handler["tcpSocket"]]);
        actions.map(|action| text(action, "host")).filter(|host| !host.is_empty())
    });
    found.containers.sort_unstable();
    let (subject, verb) = (found.subject()?, uses(found.containers.len()));
    let (noun, hosts) = (plural(REASON, found.values.len()), quoted(&found.values));
    Some(Violation::new(REASON, format!("{subject} {verb} {noun} {hosts}")))
}

fn privileged(pod: &Pod<'_>) -> Option<Violation> {
    let subject = pod.containers_where(|context| context["privileged"] == true)?;
    let detail = format!("{subject} must not set securityContext.privileged=true");
    Some(Violation::new("privileged", detail))
}

fn proc_mount(pod: &Pod<'_>) -> Option<Violation> {
    if pod.restricted_since(35) || pod.exempt_by_user_namespace() {
        return None;
    }
    unmasked_proc(pod)
}

pub fn unmasked_proc(pod: &Pod<'_>) -> Option<Violation> {
    let found = pod.find_in_containers(|container| {
        container[CONTEXT]["procMount"].as_str().filter(|mount| *mount != "Default")
    });
    let (subject, values) = (found.subject()?, quoted(&found.values));
    let detail = format!("{subject} must not set securityContext.procMount to {values}");
    Some(Violation::new("procMount", detail))
}

fn se_linux(pod: &Pod<'_>) -> Option<Violation> {
    const OPTIONS: &str = "seLinuxOptions";
    let sets = |context: &Value, key: &str| !text(&context[OPTIONS], key).is_empty();
    let is_forbidden = |type_: &&str| !allows(pod, SELINUX_TYPES, type_);
    let subject = pod.contexts_where(|context| {
        is_forbidden(&text(&context[OPTIONS], "type"))
            || sets(context, "user")
            || sets(context, "role")
    })?;
    let types =
        pod.find_in_contexts(|context| Some(text(&context[OPTIONS], "type")).filter(is_forbidden));
    let types: Vec<&str> = types.values.iter().map(String::as_str).collect();
    let [user, role] = ["user", "role"].map(|key| {
        pod.contexts_where(|context| sets(context, key)).map(|_| format!("{key} may not be set"))
    });
    let options = joined([named("type", &types), user, role], "; ")?;
    let detail = format!("{subject} set forbidden securityContext.seLinuxOptions: {options}");
    Some(Violation::new(OPTIONS, detail))
}

fn seccomp(pod: &Pod<'_>) -> Option<Violation> {
    if pod.restricted_since(19) {
        return None;
    }
    let detail = if pod.since(19) { unconfined_seccomp(pod) } else { seccomp_annotations(pod) };
    Some(Violation::new("seccompProfile", detail?))
}

/// Describes the security contexts that turn seccomp off.
pub fn unconfined_seccomp(pod: &Pod<'_>) -> Option<String> {
    let found = pod.find_in_contexts(|context| unconfined(&context["seccompProfile"]));
    let (subject, values) = (found.subject()?, quoted(&found.values));
    Some(format!("{subject} must not set securityContext.seccompProfile.type to {values}"))
}

/// Before Kubernetes 1.19, annotations chose the profile.
fn seccomp_annotations(pod: &Pod<'_>) -> Option<String> {
    let keys =
        pod.containers().map(|c| format!("{CONTAINER_SECCOMP_ANNOTATION}{}", text(c, "name")));
    let forbidden = keys.chain([POD_SECCOMP_ANNOTATION.to_owned()]).filter_map(|key| {
        let profile = pod.annotations[&key].as_str()?;
        let allowed = profile == "docker/default" || annotation_confines(profile);
        (!allowed).then(|| format!("{key}={profile:?}"))
    });
    let mut forbidden: Vec<String> = forbidden.collect();
    forbidden.sort_unstable();
    let noun = plural("annotation", forbidden.len());
    (!forbidden.is_empty()).then(|| format!("forbidden {noun} {}", forbidden.join(", ")))
}

fn sysctls(pod: &Pod<'_>) -> Option<Violation> {
    let names = list(&pod.spec[CONTEXT], "sysctls").iter().map(|sysctl| text(sysctl, "name"));
    let forbidden: Vec<&str> = names.filter(|name| !allows(pod, SAFE_SYSCTLS, name)).collect();
    (!forbidden.is_empty()).then(|| Violation::new("forbidden sysctls", forbidden.join(", ")))
}

fn host_process(pod: &Pod<'_>) -> Option<Violation> {
    let subject = pod.contexts_where(|context| context["windowsOptions"]["hostProcess"] == true)?;
    let detail = format!("{subject} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation::new("hostProcess", detail))
}
