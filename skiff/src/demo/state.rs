//! Reads the demo's progress, problems and addresses from its objects. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::Value;
use skiff_cli::manifest::text;

/// Requests go to at most this many addresses, however large the cluster is.
const MAX_ADDRESSES: usize = 6;

pub struct ReadyPod {
    pub name: String,
    host_ip: Option<IpAddr>,
}

/// The progress of the Deployment, or `None` if it is rolled out.
pub fn rollout(deployment: &Value) -> Option<String> {
    let number = |part: &str, field: &str| deployment[part][field].as_i64().unwrap_or(0);
    let (wanted, ready) = (number("spec", "replicas"), number("status", "readyReplicas"));
    let counts = [ready, number("status", "replicas"), number("status", "updatedReplicas")];
    let is_current = number("status", "observedGeneration") >= number("metadata", "generation");
    (!is_current || counts != [wanted; 3]).then(|| format!("the pods: {ready} of {wanted} ready"))
}

pub fn ready_pods(pods: &[Value]) -> Vec<ReadyPod> {
    let is_serving = |pod: &&Value| {
        pod["metadata"]["labels"]["app"] == super::NAME
            && pod["metadata"]["deletionTimestamp"].is_null()
            && is_ready(pod)
    };
    let ready = pods.iter().filter(is_serving).map(|pod| ReadyPod {
        name: text(pod, &["metadata", "name"]).to_owned(),
        host_ip: text(pod, &["status", "hostIP"]).parse().ok(),
    });
    ready.collect()
}

pub fn node_port(service: &Value) -> Option<u16> {
    service["spec"]["ports"][0]["nodePort"].as_u64()?.try_into().ok()
}

/// The addresses of the pods' nodes, then those of the other ready nodes.
pub fn addresses(nodes: &[Value], pods: &[ReadyPod]) -> Vec<IpAddr> {
    let listed = nodes.iter().filter(|node| is_ready(node));
    let listed = listed.flat_map(|node| items(&node["status"]["addresses"]));
    let listed = listed.filter_map(|address| text(address, &["address"]).parse().ok());
    let mut addresses = Vec::new();
    for address in pods.iter().filter_map(|pod| pod.host_ip).chain(listed) {
        if addresses.len() < MAX_ADDRESSES && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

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
            condition(pod, "PodScheduled").map_or("", |found| text(found, &["message"])),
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
        lines.push("the Deployment has not reported its pods: check `skiff status`".to_owned());
    }
    lines.iter().map(|line| line.replace(char::is_control, " ")).collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn condition<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    items(&object["status"]["conditions"]).find(|condition| condition["type"] == name)
}

fn is_ready(object: &Value) -> bool {
    condition(object, "Ready").is_some_and(|ready| ready["status"] == "True")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rollout_is_pending_until_the_current_generation_is_ready() {
        let check = |observed: i64, updated: i64, ready: i64| {
            rollout(&json!({"metadata": {"generation": 2}, "spec": {"replicas": 3}, "status": {
                "observedGeneration": observed, "replicas": 3,
                "updatedReplicas": updated, "readyReplicas": ready}}))
        };
        assert_eq!(check(2, 3, 3), None);
        assert_eq!(check(2, 3, 1).as_deref(), Some("the pods: 1 of 3 ready"));
        assert!(check(1, 3, 3).is_some() && check(2, 2, 3).is_some());
    }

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
