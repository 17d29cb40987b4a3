//! What a pod may ask for and this node does not do, and the words for it. Nothing that a manifest says is read
//! and ignored: `tests/pod_fields.rs` goes through the field table. Pure.
//!
//! `refused` fails the pod, as upstream's admission of the kubelet does. `of_sandbox` and `of_container` hold it
//! back with an event, as upstream's runtimes do; it may be deleted then, or the node learn it.

use skiff_proto::model::{Container, Pod};

use crate::host::apparmor;
use crate::pod::status::Waiting;

/// Upstream's list: each concerns the pod's own namespaces alone, and harms no other pod.
/// Everything else would change the whole node.
const SAFE_SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// Reason and message of a pod that this node never takes.
pub fn refused(
    pod: &Pod,
    host_has_apparmor: bool,
    unsafe_sysctls: &[String],
) -> Result<(), Waiting> {
    let refuse =
        |reason: &str, why: String| Err(Waiting::new(reason, format!("Pod was rejected: {why}")));
    let spec = &pod.spec;
    if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
        let why = "Failed to admit pod as the OS field doesn't match node OS";
        return refuse("PodOSNotSupported", why.to_owned());
    }
    if let Err(why) = apparmor::admit(pod, host_has_apparmor) {
        return refuse("AppArmor", format!("Cannot enforce AppArmor: {why}"));
    }
    for sysctl in spec.security_context.iter().flat_map(|context| &context.sysctls) {
        // Both ways of writing a name are in use.
        let name = sysctl.name.replace('/', ".");
        let matches = |pattern: &String| {
            pattern.strip_suffix('*').map_or(*pattern == name, |prefix| name.starts_with(prefix))
        };
        let why = if !SAFE_SYSCTLS.contains(&name.as_str()) && !unsafe_sysctls.iter().any(matches) {
            "not allowlisted"
        } else if name.starts_with("net.") && spec.host_network {
            "not allowed with host net enabled"
        } else if !name.starts_with("net.") && spec.host_ipc {
            "not allowed with host ipc enabled"
        } else {
            continue;
        };
        return refuse("SysctlForbidden", format!("forbidden sysctl: {name:?} {why}"));
    }
    Ok(())
}

/// What this node does not do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("runtimeclass.node.k8s.io {0:?} not found")]
    RuntimeClass(String),
    #[error("{field}: {what} are not supported by this node")]
    Field { field: &'static str, what: &'static str },
}

/// The first field that is asked for, of those that nobody serves.
fn first(asked: &[(bool, &'static str, &'static str)]) -> Result<(), Unsupported> {
    match asked.iter().find(|(asked, ..)| *asked) {
        Some(&(_, field, what)) => Err(Unsupported::Field { field, what }),
        None => Ok(()),
    }
}

/// Why the pod gets no sandbox.
pub fn of_sandbox(pod: &Pod) -> Result<(), Unsupported> {
    let spec = &pod.spec;
    first(&[(
        spec.host_users == Some(false) && (spec.host_network || spec.host_pid || spec.host_ipc),
        "hostUsers: false",
        "host namespaces together with a user namespace",
    )])
}

/// True if the container requests an SELinux label. Many charts send empty options.
pub fn has_se_linux_options(pod: &Pod, container: &Container) -> bool {
    let of_pod = pod.spec.security_context.as_ref().and_then(|s| s.se_linux_options.as_ref());
    let own = container.security_context.as_ref();
    let options = own.and_then(|s| s.se_linux_options.as_ref()).or(of_pod);
    options.and_then(|options| options.as_object()).is_some_and(|o| o.values().any(|v| v != ""))
}

/// Why the container is not configured.
pub fn of_container(pod: &Pod, container: &Container) -> Result<(), Unsupported> {
    first(&[(
        pod.spec.host_users == Some(false) && !container.volume_devices.is_empty(),
        "volumeDevices",
        "block volumes in a user namespace",
    )])
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value) -> Pod {
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c"}]}});
        for (key, value) in spec.as_object().expect("an object") {
            pod["spec"][key] = value.clone();
        }
        serde_json::from_value(pod).expect("a pod")
    }

    #[track_caller]
    fn check_refused(spec: Value, expect: &str) {
        let said = match refused(&pod(spec), false, &["net.core.*".into(), "kernel.sem".into()]) {
            Ok(()) => "taken".to_owned(),
            Err(why) => format!("{}: {}", why.reason, why.message),
        };
        assert_eq!(said, expect);
    }

    #[test]
    fn another_system_is_refused() {
        check_refused(json!({"os": {"name": "linux"}}), "taken");
        check_refused(
            json!({"os": {"name": "windows"}}),
            "PodOSNotSupported: Pod was rejected: Failed to admit pod as the OS field doesn't match node OS",
        );
    }

    #[test]
    fn a_sysctl_of_the_whole_node_is_refused() {
        let sysctl = |name: &str| json!({"sysctls": [{"name": name, "value": "1"}]});
        let with = |name: &str| json!({"securityContext": sysctl(name)});
        check_refused(with("net.ipv4.ip_unprivileged_port_start"), "taken");
        check_refused(with("net/core/somaxconn"), "taken");
        check_refused(with("kernel.sem"), "taken");
        check_refused(
            json!({"hostIPC": true, "securityContext": sysctl("kernel.sem")}),
            "SysctlForbidden: Pod was rejected: forbidden sysctl: \"kernel.sem\" not allowed with host ipc enabled",
        );
        for name in [
            "kernel.sem_next_id",
            "kernel.core_pattern",
            "vm.swappiness",
            "net/ipv4/../../vm/drop_caches",
        ] {
            let shown = name.replace('/', ".");
            check_refused(
                with(name),
                &format!(
                    "SysctlForbidden: Pod was rejected: forbidden sysctl: {shown:?} not allowlisted"
                ),
            );
        }
        check_refused(
            json!({"hostNetwork": true, "securityContext": sysctl("net/ipv4/tcp_syncookies")}),
            "SysctlForbidden: Pod was rejected: forbidden sysctl: \"net.ipv4.tcp_syncookies\" not allowed with host net enabled",
        );
        check_refused(
            json!({"hostIPC": true, "securityContext": sysctl("kernel.shm_rmid_forced")}),
            "SysctlForbidden: Pod was rejected: forbidden sysctl: \"kernel.shm_rmid_forced\" not allowed with host ipc enabled",
        );
    }

    #[test]
    fn apparmor_profiles_need_a_host_with_apparmor() {
        let default = json!({"securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}}});
        assert_eq!(refused(&pod(default), true, &[]), Ok(()));
        let refused = "AppArmor: Pod was rejected: Cannot enforce AppArmor: AppArmor is not enabled on the host";
        let profile = |kind: &str| json!({"appArmorProfile": {"type": kind}});
        check_refused(json!({"securityContext": profile("Unconfined")}), "taken");
        check_refused(json!({"securityContext": profile("RuntimeDefault")}), refused);
        let container = json!({"name": "c", "securityContext": profile("Localhost")});
        check_refused(json!({"containers": [container]}), refused);
    }

    #[test]
    fn what_sandboxes_lack_is_told() {
        let check = |spec: Value, expect: Result<(), &str>| {
            let said = of_sandbox(&pod(spec)).map_err(|why| why.to_string());
            assert_eq!(said, expect.map_err(str::to_owned));
        };
        check(json!({"hostUsers": true}), Ok(()));
        check(json!({"hostUsers": false, "resources": {"limits": {"cpu": "1"}}}), Ok(()));
        check(
            json!({"hostUsers": false, "hostNetwork": true}),
            Err(
                "hostUsers: false: host namespaces together with a user namespace are not supported by this node",
            ),
        );
    }

    #[test]
    fn what_containers_lack_is_told() {
        let check = |container: Value, expect: &str| {
            let pod = pod(json!({"containers": [container]}));
            let said = of_container(&pod, &pod.spec.containers[0]);
            assert_eq!(said.err().map(|why| why.to_string()).unwrap_or_default(), expect);
        };
        for (options, is_set) in [(json!({}), false), (json!({"level": "s0"}), true)] {
            let container = json!({"name": "c", "securityContext": {"seLinuxOptions": options}});
            let pod = pod(json!({"containers": [container]}));
            assert_eq!(has_se_linux_options(&pod, &pod.spec.containers[0]), is_set);
            check(container, "");
        }
        check(json!({"name": "c", "securityContext": {"procMount": "Unmasked"}}), "");
    }
}
