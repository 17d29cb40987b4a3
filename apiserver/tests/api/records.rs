//! What users see of the records of nodes and of denied requests, after their subjects have changed.

use std::sync::Mutex;

use http::Response;
use serde_json::{Value, json};
use skiff_apiserver::authn::User;
use skiff_client::{DeleteOptions, ListOptions, Target};
use skiff_proto::model::{Denials, Records};
use skiff_proto::resource::{NAMESPACES, NODES, PODS, SECRETS, SERVICE_ACCOUNTS};

use crate::mock_kubelet::{self, POD_IP};
use crate::support::{Server, one, pod};

/// What the mock kubelet reports.
static REPORT: Mutex<Value> = Mutex::new(Value::Null);

async fn secret(server: &Server, name: &str, host: &str) {
    let secret = json!({"metadata": {"name": name}, "stringData": {"host": host}});
    server.create(&SECRETS, "default", secret).await.unwrap();
}

/// Replaces the pod `app`, and returns its UID.
async fn replace_pod(server: &Server, container: Value, volumes: Value) -> String {
    let now = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    let _ = server.api.delete(&one(&PODS, "app"), &now).await;
    let mut app = pod("app");
    json_patch::merge(&mut app["spec"]["containers"][0], &container);
    app["spec"]["containers"][0]["args"] = json!(["http://public/"]);
    app["spec"]["volumes"] = volumes;
    app["spec"]["imagePullSecrets"] = json!([{"name": "absent"}]);
    app["spec"]["nodeName"] = json!("n1");
    server.create(&PODS, "default", app).await.unwrap().uid().to_owned()
}

async fn served(server: &Server, report: Value) -> Records {
    *REPORT.lock().unwrap() = report;
    let target = Target::one(&NAMESPACES, "", "default").subresource("connections");
    let records: Records = server.api.get(&target).await.unwrap().parse().unwrap();
    assert_eq!(records.unavailable, []);
    records
}

/// What is shown of the lookups of `hidden`, `public` and `typo`.
async fn lookups(server: &Server, uid: &str) -> Vec<String> {
    let lookup = |name| json!({"namespace": "default", "pod": "app", "podUid": uid, "name": name});
    let report = json!({"lookups": (["hidden", "public", "typo"].map(lookup))});
    let shown = served(server, report).await.lookups.into_iter();
    shown.map(|lookup| lookup.name + &lookup.secret_key).collect()
}

#[tokio::test]
async fn a_nodes_records_show_neither_an_earlier_secret_nor_an_earlier_pod() {
    let tls = mock_kubelet::start(|_| {
        Response::new(json!({"status": {"records": *REPORT.lock().unwrap()}}).to_string().into())
    })
    .await;
    let server = &tls.server;
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    server.merge(&Target::one(&NODES, "", "n1").subresource("status"), ready).await.unwrap();

    let db = one(&SECRETS, "db");
    let variable =
        json!({"name": "A", "valueFrom": {"secretKeyRef": {"name": "db", "key": "host"}}});
    let projected = json!({"sources": [{"secret": {"name": "db"}}]});
    let mut uid = String::new();
    for (container, volumes) in [
        (json!({"env": [variable, {"name": "B", "value": "$(A):80"}]}), json!([])),
        (json!({"envFrom": [{"secretRef": {"name": "db"}}]}), json!([])),
        (json!({}), json!([{"name": "v", "secret": {"secretName": "db"}}])),
        (json!({}), json!([{"name": "v", "projected": projected}])),
    ] {
        secret(server, "db", "hidden").await;
        let earlier = std::mem::replace(&mut uid, replace_pod(server, container, volumes).await);
        if !earlier.is_empty() {
            assert_eq!(lookups(server, &earlier).await, [""; 0]);
        }
        assert_eq!(lookups(server, &uid).await, ["db/host", "public", "typo"]);
        let withheld = ["db/*", "public", "db/*"];
        server.merge(&db, json!({"stringData": {"host": "changed"}})).await.unwrap();
        assert_eq!(lookups(server, &uid).await, withheld);
        server.delete(&db).await.unwrap();
        assert_eq!(lookups(server, &uid).await, withheld);
        secret(server, "db", "recreated").await;
        assert_eq!(lookups(server, &uid).await, withheld);
        server.delete(&db).await.unwrap();
    }

    // A node of an earlier release reports no UID.
    let old = json!({"namespace": "default", "pod": "app", "name": "public", "ageSeconds": 590});
    let drop =
        |address| json!({"from": {"namespace": "default", "pod": "web", "address": address}});
    let report = json!({"lookups": [old], "drops": [drop("192.0.2.99"), drop(POD_IP)]});
    let records = served(server, report).await;
    assert_eq!(records.lookups, []);
    assert_eq!(Vec::from_iter(records.drops.iter().map(|drop| &drop.from.address)), [POD_IP]);
}

#[tokio::test]
async fn a_new_service_account_has_none_of_an_earlier_ones_denials() {
    let server = Server::start().await;
    let account = one(&SERVICE_ACCOUNTS, "default");
    let denials = async || {
        let found = server.api.get(&account.clone().subresource("denials")).await.unwrap();
        found.parse::<Denials>().unwrap().requests.len()
    };
    assert_eq!(denials().await, 0);
    let robot = server.core.as_user(User::new("system:serviceaccount:default:default", &[]));
    robot.list(&Target::all(&SECRETS, "default"), &ListOptions::default()).await.unwrap_err();
    assert_eq!(denials().await, 1);
    server.delete(&account).await.unwrap();
    let again = json!({"metadata": {"name": "default"}});
    server.create(&SERVICE_ACCOUNTS, "default", again).await.unwrap();
    assert_eq!(denials().await, 0);
}
