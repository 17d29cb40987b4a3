//! Custom objects are removed like any others, by controllers that learn of their kind while they
//! run: when their owner goes, and when their namespace does.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);
const DEFINITION: &str = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}
";

#[test]
fn they_go_with_their_owner_and_with_their_namespace() {
    let cluster = Cluster::start_with("custom", &["--disable-agent"]);
    cluster.apply(DEFINITION);
    eventually("widgets are served", SOON, || {
        let listed = cluster.try_skiff(&["get", "widgets"]);
        listed.status.success().then_some(()).ok_or(String::from_utf8_lossy(&listed.stderr).into())
    });
    with_their_owner(&cluster);
    with_their_namespace(&cluster);
}

/// A ConfigMap owns a route, which has no CRD. The route owns a widget, which owns another.
fn with_their_owner(cluster: &Cluster) {
    cluster.skiff(&["create", "configmap", "owner"]);
    let owned_by = |name: &str, owner: &str| {
        let owner = cluster.skiff(&["get", owner, "-o", "json"]);
        let owner: Value = serde_json::from_str(&owner).expect("JSON");
        let reference = json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"],
            "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"]});
        json!({"name": name, "ownerReferences": [reference]})
    };
    route(cluster, owned_by("route", "configmap/owner"));
    widget(cluster, owned_by("child", "httproute/route"));
    widget(cluster, owned_by("grandchild", "widget/child"));
    widget(cluster, json!({"name": "free"}));
    assert_eq!(widgets(cluster), "child free grandchild");
    cluster.skiff(&["delete", "configmap", "owner"]);
    wait_for_widgets(cluster, "free");
}

/// The namespace waits for a widget that a finalizer holds, and says so.
fn with_their_namespace(cluster: &Cluster) {
    cluster.skiff(&["create", "namespace", "shop"]);
    widget(cluster, json!({"name": "plain", "namespace": "shop"}));
    widget(cluster, json!({"name": "held", "namespace": "shop", "finalizers": ["example.com/a"]}));
    route(cluster, json!({"name": "plain", "namespace": "shop"}));
    cluster.skiff(&["delete", "namespace", "shop", "--wait=false"]);
    wait_for_widgets(cluster, "free held");
    let remaining = r#"{.status.conditions[?(@.type=="NamespaceContentRemaining")].message}"#;
    let told = "Some resources are remaining: widgets.example.com has 1 resource instances";
    cluster.wait_field(&["namespace", "shop"], remaining, told, SOON);
    let release = r#"{"metadata":{"finalizers":null}}"#;
    cluster.skiff(&["patch", "widget", "held", "-n", "shop", "--type", "merge", "-p", release]);
    cluster.skiff(&["wait", "--for=delete", "namespace/shop", "--timeout=120s"]);
    assert_eq!(widgets(cluster), "free");
    assert_eq!(cluster.skiff(&["get", "httproutes", "-A", "-o", "name"]), "");
}

fn route(cluster: &Cluster, metadata: Value) {
    let route = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": metadata, "spec": {}});
    cluster.apply(&route.to_string());
}

fn widget(cluster: &Cluster, metadata: Value) {
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata});
    cluster.apply(&widget.to_string());
}

/// The names, of all namespaces.
fn widgets(cluster: &Cluster) -> String {
    cluster.skiff(&["get", "widgets", "-A", "-o", "jsonpath={.items[*].metadata.name}"])
}

fn wait_for_widgets(cluster: &Cluster, names: &str) {
    cluster.wait_field(&["widgets", "-A"], "{.items[*].metadata.name}", names, SOON);
}
