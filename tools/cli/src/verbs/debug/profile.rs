//! What a debugging container may do, as kubectl's profiles have it. Pure.

use clap::ValueEnum;
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// Behave as kubectl did before it had profiles
    Legacy,
    /// Allow tracing other processes. On a node, use the host's namespaces
    General,
    /// Comply with the baseline Pod Security Standard
    Baseline,
    /// Comply with the restricted Pod Security Standard
    Restricted,
    /// Allow network administration
    Netadmin,
    /// Run a privileged container
    Sysadmin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// In a pod that runs.
    Pod,
    /// In a copy of a pod.
    Copy,
    Node,
}

/// What a copy keeps of its pod.
#[derive(Debug, Clone, Copy)]
pub struct Keep {
    pub labels: bool,
    pub annotations: bool,
    pub liveness: bool,
    pub readiness: bool,
    pub startup: bool,
    pub init_containers: bool,
}

impl Keep {
    pub const ALL: Self = Self {
        labels: true,
        annotations: true,
        liveness: true,
        readiness: true,
        startup: true,
        init_containers: true,
    };
}

/// `pod` has the container called `name`.
pub fn apply(profile: Profile, style: Style, pod: &mut Value, name: &str, keep: &Keep) {
    use Profile::{Baseline, General, Legacy, Netadmin, Restricted, Sysadmin};
    if let Some(container) = container(pod, name) {
        let context = "securityContext";
        match (profile, style) {
            (Legacy, _) => {}
            (Baseline, _) | (General, Style::Node) => remove(container, context),
            (General, _) => add(container, &["SYS_PTRACE"]),
            (Netadmin, _) => add(container, &["NET_ADMIN", "NET_RAW"]),
            (Sysadmin, _) => container[context]["privileged"] = json!(true),
            (Restricted, _) => {
                container[context] = json!({"runAsNonRoot": true, "allowPrivilegeEscalation": false,
                    "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}});
            }
        }
    }
    match style {
        Style::Pod => {}
        Style::Copy => copied(profile, pod, keep),
        Style::Node => on_node(profile, pod, name),
    }
}

fn copied(profile: Profile, pod: &mut Value, keep: &Keep) {
    if profile == Profile::Legacy {
        return remove(&mut pod["metadata"], "labels");
    }
    for (key, kept) in [("labels", keep.labels), ("annotations", keep.annotations)] {
        if !kept {
            remove(&mut pod["metadata"], key);
        }
    }
    let spec = &mut pod["spec"];
    if !keep.init_containers {
        remove(spec, "initContainers");
    }
    if spec["shareProcessNamespace"].is_null() {
        spec["shareProcessNamespace"] = json!(true);
    }
    for container in spec["containers"].as_array_mut().into_iter().flatten() {
        for (key, kept) in [
            ("livenessProbe", keep.liveness),
            ("readinessProbe", keep.readiness),
            ("startupProbe", keep.startup),
        ] {
            if !kept {
                remove(container, key);
            }
        }
    }
}

fn on_node(profile: Profile, pod: &mut Value, name: &str) {
    if matches!(profile, Profile::Baseline | Profile::Restricted) {
        return;
    }
    for key in ["hostNetwork", "hostPID", "hostIPC"] {
        pod["spec"][key] = json!(true);
    }
    if profile == Profile::Netadmin {
        return;
    }
    pod["spec"]["volumes"] = json!([{"name": "host-root", "hostPath": {"path": "/"}}]);
    if let Some(container) = container(pod, name) {
        container["volumeMounts"] = json!([{"name": "host-root", "mountPath": "/host"}]);
    }
}

pub fn container<'a>(pod: &'a mut Value, name: &str) -> Option<&'a mut Value> {
    let spec = pod["spec"].as_object_mut()?;
    let lists =
        spec.iter_mut().filter(|(key, _)| matches!(key.as_str(), "containers" | "initContainers"));
    lists.filter_map(|(_, list)| list.as_array_mut()).flatten().find(|one| one["name"] == name)
}

/// Beside the capabilities that the container has.
fn add(container: &mut Value, capabilities: &[&str]) {
    let had = &mut container["securityContext"]["capabilities"]["add"];
    let mut all = had.as_array().cloned().unwrap_or_default();
    for one in capabilities {
        if !all.iter().any(|had| had == one) {
            all.push(json!(one));
        }
    }
    *had = all.into();
}

fn remove(object: &mut Value, key: &str) {
    if let Some(object) = object.as_object_mut() {
        object.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(profile: Profile, style: Style) -> Value {
        let mut pod =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "d"}]}});
        let none = Keep { labels: false, annotations: false, ..Keep::ALL };
        apply(profile, style, &mut pod, "d", &none);
        pod["spec"].take()
    }

    #[test]
    fn what_each_profile_gives() {
        let rights =
            |profile, style| made(profile, style)["containers"][0]["securityContext"].clone();
        let trace = json!({"capabilities": {"add": ["SYS_PTRACE"]}});
        let restricted = json!({"runAsNonRoot": true, "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}});
        for (profile, in_pod, in_copy, on_node) in [
            (Profile::Legacy, Value::Null, Value::Null, Value::Null),
            (Profile::General, trace.clone(), trace, Value::Null),
            (Profile::Baseline, Value::Null, Value::Null, Value::Null),
            (Profile::Restricted, restricted.clone(), restricted.clone(), restricted),
        ] {
            assert_eq!(rights(profile, Style::Pod), in_pod, "{profile:?}");
            assert_eq!(rights(profile, Style::Copy), in_copy, "{profile:?}");
            assert_eq!(rights(profile, Style::Node), on_node, "{profile:?}");
        }
        assert_eq!(rights(Profile::Sysadmin, Style::Pod), json!({"privileged": true}));
        let network = json!({"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}});
        assert_eq!(rights(Profile::Netadmin, Style::Node), network);
    }

    #[test]
    fn a_node_is_seen_from_its_own_namespaces() {
        let mount = json!([{"name": "host-root", "mountPath": "/host"}]);
        for (profile, host, mounted) in [
            (Profile::Legacy, json!(true), &mount),
            (Profile::General, json!(true), &mount),
            (Profile::Sysadmin, json!(true), &mount),
            (Profile::Netadmin, json!(true), &Value::Null),
            (Profile::Restricted, Value::Null, &Value::Null),
        ] {
            let pod = made(profile, Style::Node);
            assert_eq!((&pod["hostPID"], &pod["containers"][0]["volumeMounts"]), (&host, mounted));
        }
    }
}
