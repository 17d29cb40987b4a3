//! Which pods of a node a drain removes, which it leaves, and which keep it from beginning. In
//! kubectl's words. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::fields::{has_ended, text};

#[derive(Debug, Clone, Copy, Default)]
pub struct Allowed {
    pub ignore_daemonsets: bool,
    pub delete_emptydir_data: bool,
    pub force: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Removal {
    /// Places in the list that was given.
    pub doomed: Vec<usize>,
    /// One text, to be told as a warning.
    pub warning: Option<String>,
    /// Each of them keeps the whole node from being drained.
    pub faults: Vec<String>,
}

/// What one rule says about a pod.
enum Word {
    Remove,
    RemoveBut(&'static str),
    Leave,
    LeaveBut(&'static str),
    Refuse(&'static str),
}

pub fn removal(pods: &[Value], allowed: Allowed) -> Removal {
    let (mut warnings, mut faults) = (BTreeMap::new(), BTreeMap::new());
    let mut doomed = Vec::new();
    for (at, pod) in pods.iter().enumerate() {
        let name = || {
            format!(
                "{}/{}",
                text(pod, &["metadata", "namespace"]),
                text(pod, &["metadata", "name"])
            )
        };
        let told = |list: &mut BTreeMap<&'static str, Vec<String>>, why| {
            list.entry(why).or_default().push(name());
        };
        match word(pod, allowed) {
            Word::Remove => doomed.push(at),
            Word::RemoveBut(why) => {
                doomed.push(at);
                told(&mut warnings, why);
            }
            Word::Leave => {}
            Word::LeaveBut(why) => told(&mut warnings, why),
            Word::Refuse(why) => told(&mut faults, why),
        }
    }
    let lines = |list: BTreeMap<&str, Vec<String>>| -> Vec<String> {
        list.iter().map(|(why, pods)| format!("{why}: {}", pods.join(", "))).collect()
    };
    let warnings = lines(warnings);
    let warning = (!warnings.is_empty()).then(|| warnings.join("; "));
    Removal { doomed, warning, faults: lines(faults) }
}

/// The name of the DaemonSet that controls a pod.
pub fn daemon_set(pod: &Value) -> Option<&str> {
    let mut owners = pod["metadata"]["ownerReferences"].as_array()?.iter();
    let owner = owners.find(|owner| owner["controller"] == true)?;
    let is_daemon_set = owner["apiVersion"] == "apps/v1" && owner["kind"] == "DaemonSet";
    is_daemon_set.then(|| text(owner, &["name"]))
}

fn word(pod: &Value, allowed: Allowed) -> Word {
    let ended = has_ended(pod);
    let owners = pod["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let owner = owners.clone().find(|owner| owner["controller"] == true);
    if daemon_set(pod).is_some() && !ended {
        return match allowed.ignore_daemonsets {
            true => Word::LeaveBut("ignoring DaemonSet-managed Pods"),
            false => Word::Refuse(
                "cannot delete DaemonSet-managed Pods (use --ignore-daemonsets to ignore)",
            ),
        };
    }
    // The kubelet would make it again.
    if pod["metadata"]["annotations"].get("kubernetes.io/config.mirror").is_some() {
        return Word::Leave;
    }
    let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let has_data = volumes.any(|volume| volume.get("emptyDir").is_some()) && !ended;
    if has_data && !allowed.delete_emptydir_data {
        return Word::Refuse(
            "cannot delete Pods with local storage (use --delete-emptydir-data to override)",
        );
    }
    match (ended || owner.is_some(), allowed.force) {
        (true, _) => Word::Remove,
        (false, true) => Word::RemoveBut("deleting Pods that declare no controller"),
        (false, false) => {
            Word::Refuse("cannot delete Pods that declare no controller (use --force to override)")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(name: &str, owner: &str, more: Value) -> Value {
        let reference = json!({"apiVersion": "apps/v1", "kind": owner, "controller": true});
        let owners = if owner.is_empty() { json!([]) } else { json!([reference]) };
        let mut pod = json!({"metadata": {"name": name, "namespace": "shop", "ownerReferences": owners},
                             "status": {"phase": "Running"}});
        for (key, value) in more.as_object().into_iter().flatten() {
            pod[key] = value.clone();
        }
        pod
    }

    #[test]
    fn what_goes_what_stays_and_what_has_to_be_allowed() {
        let data = json!({"spec": {"volumes": [{"name": "d", "emptyDir": {}}]}});
        let pods = [
            pod("web", "ReplicaSet", json!({})),
            pod("log-1", "DaemonSet", json!({})),
            pod("log-2", "DaemonSet", json!({})),
            pod("cache", "ReplicaSet", data),
            pod("bare", "", json!({})),
            pod("done", "", json!({"status": {"phase": "Succeeded"}})),
        ];
        assert_eq!(
            removal(&pods, Allowed::default()),
            Removal {
                doomed: vec![0, 5],
                warning: None,
                faults: vec![
                    "cannot delete DaemonSet-managed Pods (use --ignore-daemonsets to ignore): shop/log-1, shop/log-2".into(),
                    "cannot delete Pods that declare no controller (use --force to override): shop/bare".into(),
                    "cannot delete Pods with local storage (use --delete-emptydir-data to override): shop/cache".into(),
                ],
            }
        );
        let all = Allowed { ignore_daemonsets: true, delete_emptydir_data: true, force: true };
        let warning = "deleting Pods that declare no controller: shop/bare; ignoring DaemonSet-managed Pods: shop/log-1, shop/log-2";
        assert_eq!(
            removal(&pods, all),
            Removal { doomed: vec![0, 3, 4, 5], warning: Some(warning.into()), faults: vec![] }
        );
    }
}
