//! A node can create only its own mirror pods, and gains no access through them.

use serde_json::{Value, json};

use super::lab::Lab;

#[test]
fn a_node_creates_only_mirror_pods_that_refer_to_nothing() {
    let lab = Lab::start();
    let node = lab.join_node("node-2", 1);
    let uid = lab.server.skiff(&["get", "node", "node-2", "-o", "jsonpath={.metadata.uid}"]);
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "node-2", "uid": uid, "controller": true});
    let create = |section: &str, field: &str, value: Value| {
        let mut pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "web-node-2", "annotations": {"kubernetes.io/config.mirror": "1"},
                "ownerReferences": [owner]},
            "spec": {"nodeName": "node-2", "containers": [{"name": "c", "image": "app:1"}]},
        });
        pod[section][field] = value;
        let url = format!("{}/api/v1/namespaces/default/pods?dryRun=All", lab.api());
        let body = pod.to_string();
        lab.curl(0, &node, &url, &["-H", "Content-Type: application/json", "-d", &body])
    };
    let (code, body) = create("spec", "hostNetwork", json!(true));
    assert_eq!(code, 201, "{body}");
    for (section, field, value, expected) in [
        ("metadata", "annotations", json!({}), "can only create mirror pods"),
        ("metadata", "ownerReferences", json!([]), "owner reference set to itself"),
        ("spec", "nodeName", json!("node-1"), "spec.nodeName set to itself"),
        ("spec", "imagePullSecrets", json!([{"name": "s"}]), "reference secrets"),
        ("spec", "volumes", json!([{"name": "v", "csi": {"driver": "d"}}]), "reference csidrivers"),
    ] {
        let (code, body) = create(section, field, value);
        assert!(code == 403 && body.contains(expected), "{field}: {body}");
    }
}
