//! A node that does not exist yet, made after one of its group. Pure.

use skiff_proto::Quantity;
use skiff_proto::allocation::held_spec;
use skiff_proto::model::{Node, Pod};
use skiff_proto::quota::{Amounts, add, peak};

/// Either label names the group that a node belongs to.
const GROUP_LABELS: [&str; 2] = ["skiff.io/node-group", "skiff.dev/node-group"];
const HOST_LABEL: &str = "kubernetes.io/hostname";
/// On a node that is to go. Upstream's own, by which other programs know.
pub const LEAVING: &str = "ToBeDeletedByClusterAutoscaler";

pub fn group_of(node: &Node) -> Option<&String> {
    GROUP_LABELS.iter().find_map(|key| node.metadata.labels.get(*key))
}

/// What a pod asks for at its peak, with its overhead.
pub fn requests(pod: &Pod) -> Amounts {
    let spec = held_spec(pod);
    let mut requests = peak(&spec, |resources| &resources.requests);
    add(&mut requests, &spec.overhead);
    requests
}

/// As the node would be when it is new: only the pods that every node has are on it.
pub fn of_node<'a>(node: &Node, daemons: impl Iterator<Item = &'a Pod>) -> Node {
    let mut template = node.clone();
    template.metadata.labels.remove(HOST_LABEL);
    template.spec.unschedulable = false;
    template.status.conditions.retain(|condition| condition.type_ != "DNSUnavailable");
    // The cluster's own taints tell how the node is now.
    template
        .spec
        .taints
        .retain(|taint| taint.key != LEAVING && !taint.key.starts_with("node.kubernetes.io/"));
    let (mut used, mut count) = (Amounts::new(), 0);
    for daemon in daemons {
        add(&mut used, &requests(daemon));
        count += 1;
    }
    used.insert("pods".to_owned(), Quantity::from_value(count));
    for (name, amount) in used {
        if let Some(free) = template.status.allocatable.get_mut(&name) {
            *free = free.minus(&amount);
        }
    }
    template
}

/// One of several such nodes, under a name that no node has.
pub fn numbered(template: &Node, group: &str, number: usize) -> Node {
    let mut node = template.clone();
    node.metadata.name = format!("template-node-for-{group}-{number}");
    let (host, group) = (node.metadata.name.clone(), group.to_owned());
    node.metadata.labels.insert(HOST_LABEL.to_owned(), host);
    // If the template has neither label, the real node may get either.
    for key in GROUP_LABELS {
        if group_of(template).is_none() || template.metadata.labels.contains_key(key) {
            node.metadata.labels.insert(key.to_owned(), group.clone());
        }
    }
    node
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn either_label_names_the_group_and_a_new_node_gets_the_same_one() {
        for key in GROUP_LABELS {
            let node = json!({"metadata": {"labels": {key: "workers"}}});
            let made = numbered(&serde_json::from_value(node).expect("a node"), "workers", 1);
            assert_eq!(group_of(&made).expect("a group"), "workers");
            assert_eq!(
                json!(made.metadata.labels),
                json!({HOST_LABEL: made.metadata.name, key: "workers"})
            );
        }
    }

    #[test]
    fn a_new_node_has_the_shape_of_the_old_one_and_none_of_its_troubles() {
        let node: Node = serde_json::from_value(json!({
            "metadata": {"name": "a", "labels": {"disk": "ssd", "kubernetes.io/hostname": "a"}},
            "spec": {"unschedulable": true, "taints": [{"key": "gpu", "effect": "NoSchedule"},
                {"key": "node.kubernetes.io/not-ready", "effect": "NoExecute"}]},
            "status": {"allocatable": {"cpu": "2", "memory": "4Gi", "pods": "110"}}}))
        .expect("a node");
        let daemon: Pod = serde_json::from_value(json!({"spec": {"containers": [
            {"name": "c", "resources": {"requests": {"cpu": "100m"}}}]}}))
        .expect("a pod");
        let made = numbered(&of_node(&node, [&daemon].into_iter()), "workers", 2);
        assert_eq!(made.metadata.name, "template-node-for-workers-2");
        assert_eq!(
            json!(made.metadata.labels),
            json!({"disk": "ssd", "kubernetes.io/hostname": made.metadata.name,
                "skiff.io/node-group": "workers", "skiff.dev/node-group": "workers"})
        );
        assert_eq!(json!(made.spec), json!({"taints": [{"key": "gpu", "effect": "NoSchedule"}]}));
        assert_eq!(
            json!(made.status.allocatable),
            json!({"cpu": "1900m", "memory": "4Gi", "pods": "109"})
        );
    }
}
