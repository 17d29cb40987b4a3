//! A node cannot take over the addresses or the name of another machine.

use serde_json::json;
use skiff_proto::grpc::join::join_client::JoinClient;

use super::lab::{Credentials, Lab};

fn report(lab: &Lab, who: &Credentials, node: &str, kind: &str, address: &str) -> (u16, String) {
    let patch = json!({"status": {"addresses": [{"type": kind, "address": address}]}});
    lab.patch_node(who, &format!("{node}/status"), &patch.to_string())
}

#[test]
fn a_node_cannot_report_another_address_or_change_its_key() {
    let lab = Lab::start();
    let (node, other) = (lab.join_node("node-2", 1), lab.join_node("node-3", 2));
    let address = |host: usize| lab.hosts[host].address.as_str();
    assert_eq!(report(&lab, &node, "node-2", "InternalIP", address(1)).0, 200);
    assert_eq!(report(&lab, &other, "node-3", "InternalIP", address(2)).0, 200);
    for (kind, address, owner) in [
        ("InternalIP", address(2), r#"node \"node-3\""#),
        ("Hostname", address(2), r#"node \"node-3\""#),
        ("InternalDNS", &format!("::ffff:{}", address(2)), r#"node \"node-3\""#),
        ("InternalIP", address(0), r#"node \"node-1\""#),
        ("InternalIP", "10.43.0.1", "the API server"),
        ("InternalIP", "127.0.0.1", "the API server"),
    ] {
        let (code, body) = report(&lab, &node, "node-2", kind, address);
        assert!(code == 403 && body.contains(&format!("belongs to {owner}")), "{address}: {body}");
    }
    assert_eq!(report(&lab, &node, "node-2", "InternalIP", address(3)).0, 200, "a free address");

    // Without the annotation, deleting the Node would not revoke the certificate.
    for path in ["node-2", "node-2/status"] {
        for key in [json!(null), json!(""), json!("another")] {
            let patch = json!({"metadata": {"annotations": {"skiff.io/key": key}}});
            let (_, body) = lab.patch_node(&node, path, &patch.to_string());
            let stored =
                ["get", "node", "node-2", "-o", r"jsonpath={.metadata.annotations.skiff\.io/key}"];
            assert_eq!(lab.server.skiff(&stored).len(), 64, "{path}, {key}: {body}");
        }
    }
}

/// Earlier releases stored such reports. Here an administrator writes them.
fn store_false_report(lab: &Lab, node: &str, host: usize) {
    let (admin, address) = (lab.server_certificate("admin"), &lab.hosts[host].address);
    assert_eq!(report(lab, &admin, node, "InternalIP", address).0, 200);
}

#[test]
fn a_stored_false_address_does_not_block_renewal() {
    let lab = Lab::start();
    let (owner, other) = (lab.join_node("node-2", 1), lab.join_node("node-3", 2));
    assert_eq!(report(&lab, &owner, "node-2", "InternalIP", &lab.hosts[1].address).0, 200);
    store_false_report(&lab, "node-3", 1);
    let renew = |who: &Credentials, name: &str, from: usize| {
        let request = lab.node_request(name, &lab.key(name), 1);
        lab.on_host(from, async || JoinClient::new(who.channel(&lab.api())).node(request).await)
    };
    renew(&owner, "node-2", 1).expect("the node that has the address renews");
    let rejected = renew(&other, "node-3", 2).expect_err("the other gets no certificate for it");
    assert!(rejected.message().contains("node node-2 already has the address"), "{rejected}");
    let unchanged = r#"{"status": {"phase": "Running"}}"#;
    assert_eq!(lab.patch_node(&owner, "node-2/status", unchanged).0, 200);
}

#[test]
fn a_stored_false_address_does_not_redirect_the_node_proxy() {
    let lab = Lab::start();
    let (node, admin) = (lab.join_node("node-2", 1), lab.server_certificate("admin"));
    store_false_report(&lab, "node-2", 0);
    for port in [10250, 6443] {
        let patch = json!({"status": {"daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});
        assert_eq!(lab.patch_node(&node, "node-2/status", &patch.to_string()).0, 200);
        let url = format!("{}/api/v1/nodes/node-2/proxy/healthz", lab.api());
        let (code, body) = lab.curl(0, &admin, &url, &[]);
        assert_eq!(code, 503, "port {port}: {body}");
    }
}
