//! Says why pods are not ready.

use std::collections::BTreeMap;

use serde_json::Value;
use skiff_inspect::fields::{condition, is_ready, text};

/// One line for each pod that is not ready, and the last warning of each controller.
pub fn problems(pods: &[Value], events: &[Value]) -> Vec<String> {
    let mut events: Vec<&Value> =
        events.iter().filter(|event| event["type"] == "Warning").collect();
    events.sort_by_key(|event| text(event, &["lastTimestamp"]));
    let warnings: BTreeMap<(&str, &str), &str> = events
        .into_iter()
        .map(|event| {
            let about = |field| text(event, &["involvedObject", field]);
            ((about("kind"), about("name")), text(event, &["message"]))
        })
        .collect();
    let mut lines = Vec::new();
    for pod in pods.iter().filter(|pod| !is_ready(pod)) {
        let name = text(pod, &["metadata", "name"]);
        let waiting = &pod["status"]["containerStatuses"][0]["state"]["waiting"];
        let details = [
            condition(pod, "PodScheduled", "False").map_or("", |found| text(found, &["message"])),
            text(waiting, &["message"]),
            warnings.get(&("Pod", name)).copied().unwrap_or_default(),
            text(waiting, &["reason"]),
        ];
        let detail = details.into_iter().find(|detail| !detail.is_empty());
        lines.push(match text(pod, &["spec", "nodeName"]) {
            "" => format!("pod {name} is not scheduled: {}", detail.unwrap_or("no reason yet")),
            node => format!("pod {name} on {node}: {}", detail.unwrap_or("not ready")),
        });
    }
    let others = warnings.iter().filter(|((kind, _), _)| *kind != "Pod");
    lines.extend(others.map(|((kind, name), message)| format!("{kind} {name}: {message}")));
    if lines.is_empty() {
        let status = skiff_command::admin("status");
        lines.push(format!("the Deployment has not reported its pods: check `{status}`"));
    }
    lines.iter().map(|line| line.replace(char::is_control, " ")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn problems_name_the_most_specific_cause() {
        let pod = |name: &str, status: Value| json!({"metadata": {"name": name}, "spec": {"nodeName": "n1"}, "status": status});
        let waiting = |state: Value| json!({"containerStatuses": [{"state": {"waiting": state}}]});
        let warning = |kind: &str, name: &str, message: &str| json!({"type": "Warning", "involvedObject": {"kind": kind, "name": name}, "message": message});
        let pods = [
            pod("a", json!({"conditions": [{"type": "Ready", "status": "True"}]})),
            pod("b", waiting(json!({"reason": "ErrImagePull", "message": "no such\nhost"}))),
            pod("c", waiting(json!({"reason": "ContainerCreating"}))),
        ];
        let events = [
            warning("Pod", "a", "old"),
            warning("Pod", "c", "no free IP address"),
            warning("ReplicaSet", "web-1", "exceeded quota"),
        ];
        let expected = [
            "pod b on n1: no such host",
            "pod c on n1: no free IP address",
            "ReplicaSet web-1: exceeded quota",
        ];
        assert_eq!(problems(&pods, &events), expected);
    }
}
