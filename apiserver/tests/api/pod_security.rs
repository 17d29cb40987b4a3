//! Pod Security admission.

use serde_json::{Value, json};
use skiff_apiserver::authn::User;
use skiff_client::grpc::Said;
use skiff_client::rest::Rest;
use skiff_client::{Target, WriteOptions};
use skiff_proto::resource::{NAMESPACES, NODES, PODS};

use crate::access::with_tokens;
use crate::damage::put;
use crate::grpc::TlsServer;
use crate::support::{Server, one, pod};

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

/// The recording is described in `upstream/README.md`.
#[tokio::test]
async fn verdicts_and_messages_match_kube_apiserver() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/api/upstream/pod_security.txt");
    let recording = std::fs::read_to_string(path).unwrap();
    let server = TlsServer::with(with_tokens()).await;
    let endpoint = server.endpoint("admin", Some("system:masters"));
    let rest = Rest::new(&endpoint, &Said::default()).unwrap();
    let (mut lines, mut differences) = (recording.lines().peekable(), Vec::new());
    assert!(lines.peek().is_some());
    while let Some(request) = lines.next() {
        let indented = std::iter::from_fn(|| lines.next_if(|line| line.starts_with("  ")));
        let expected: Vec<&str> = indented.map(str::trim_start).collect();
        let found = send(&rest, request).await;
        if found != expected {
            differences.push(format!("{request}\n- {expected:?}\n+ {found:?}"));
        }
    }
    assert!(differences.is_empty(), "kube-apiserver -, skiff +:\n{}", differences.join("\n"));
}

async fn send(rest: &Rest, request: &str) -> Vec<String> {
    let (verb, rest_of_line) = request.split_once(' ').unwrap();
    let (path, body) = rest_of_line.split_once(' ').unwrap();
    let (method, content_type) = match verb {
        "MERGE" => ("PATCH", "application/merge-patch+json"),
        "STRATEGIC" => ("PATCH", "application/strategic-merge-patch+json"),
        _ => (verb, "application/json"),
    };
    let response = rest.send(method, path, content_type, body.to_owned().into()).await.unwrap();
    let (code, mut warnings) = (response.code, response.warnings.clone());
    let body: Value = serde_json::from_slice(&response.whole().await.unwrap()).unwrap();
    warnings.retain(|warning| warning.contains("PodSecurity") || body["kind"] == "Namespace");
    let outcome = match body["message"].as_str() {
        Some(message) => format!("{code} {message}"),
        None => code.to_string(),
    };
    let warnings = warnings.iter().map(|warning| format!("warning: {warning}"));
    [outcome].into_iter().chain(warnings).collect()
}

async fn label(server: &Server, labels: Value) -> Result<(), String> {
    let (target, patch) = (Target::one(&NAMESPACES, "", "default"), json!({"labels": labels}));
    let patched = server.merge(&target, json!({"metadata": patch})).await;
    patched.map(drop).map_err(|status| status.message)
}

fn host_pid(name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["hostPID"] = true.into();
    pod
}

#[tokio::test]
async fn a_label_applies_to_the_next_request() {
    let server = Server::start().await;
    server.create(&PODS, "default", host_pid("old")).await.unwrap();
    for round in 0..20 {
        let name = format!("p{round}");
        let image = json!({"spec": {"containers": [{"name": "c", "image": name}]}});
        label(&server, json!({ENFORCE: "baseline"})).await.unwrap();
        assert_eq!(server.merge(&one(&PODS, "old"), image).await.unwrap_err().code, 403);
        label(&server, json!({ENFORCE: null})).await.unwrap();
        server.create(&PODS, "default", host_pid(&name)).await.unwrap();
        label(&server, json!({ENFORCE: "baseline"})).await.unwrap();
        assert_eq!(server.create(&PODS, "default", host_pid("new")).await.unwrap_err().code, 403);
    }
}

#[tokio::test]
async fn an_invalid_label_from_an_earlier_release_fails_closed_and_can_be_fixed() {
    let server = Server::start().await;
    server.pod("old").await;
    let stored = br#"{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"default","uid":"u",
        "labels":{"pod-security.kubernetes.io/enforce":"strict"}},"status":{"phase":"Active"}}"#;
    put(&server, "/registry/namespaces/default", stored).await;

    label(&server, json!({"team": "a"})).await.unwrap();
    let rejected = server.create(&PODS, "default", pod("new")).await.unwrap_err();
    assert!(rejected.message.contains(r#"violates PodSecurity "restricted:latest""#), "{rejected}");
    server.bind("old", "node-1").await.unwrap();
    server.delete(&one(&PODS, "old")).await.unwrap();

    let invalid = label(&server, json!({ENFORCE: "stricter"})).await.unwrap_err();
    assert!(invalid.ends_with("must be one of privileged, baseline, restricted"), "{invalid}");
    label(&server, json!({ENFORCE: "baseline"})).await.unwrap();
    server.pod("new").await;
}

#[tokio::test]
async fn a_mirror_pod_is_not_exempt() {
    let server = Server::start().await;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}});
    let node = server.create(&NODES, "", node).await.unwrap();
    let mut mirror = host_pid("static-n");
    mirror["spec"]["nodeName"] = "n".into();
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "hash"});
    mirror["metadata"]["ownerReferences"] = json!([
        {"apiVersion": "v1", "kind": "Node", "name": "n", "uid": node.uid(), "controller": true}
    ]);
    let kubelet = server.core.as_user(User::new("system:node:n", &["system:nodes"]));
    let (target, options) = (Target::all(&PODS, "default"), WriteOptions::default());
    let create = || kubelet.create(&target, mirror.to_string().into(), &options);

    label(&server, json!({ENFORCE: "baseline"})).await.unwrap();
    let rejected = create().await.unwrap_err();
    assert!(rejected.message.ends_with("host namespaces (hostPID=true)"), "{rejected}");
    label(&server, json!({ENFORCE: "privileged"})).await.unwrap();
    create().await.unwrap();
}

/// An update of annotations is not checked, so it must not be able to turn AppArmor off.
#[tokio::test]
async fn app_armor_annotations_are_immutable() {
    const KEY: &str = "container.apparmor.security.beta.kubernetes.io/c";
    let server = Server::start().await;
    let mut confined = pod("confined");
    confined["metadata"]["annotations"] = json!({KEY: "localhost/strict"});
    server.create(&PODS, "default", confined).await.unwrap();
    server.pod("plain").await;
    for (name, profile, expected) in [
        ("plain", json!("unconfined"), "may not add AppArmor annotations"),
        ("confined", json!("unconfined"), "may not remove or update AppArmor annotations"),
        ("confined", Value::Null, "may not remove or update AppArmor annotations"),
    ] {
        for target in [one(&PODS, name), one(&PODS, name).subresource("status")] {
            let patch = json!({"metadata": {"annotations": {KEY: profile}}});
            let rejected = server.merge(&target, patch).await.unwrap_err();
            assert!(rejected.message.ends_with(expected), "{rejected}");
        }
    }
}
