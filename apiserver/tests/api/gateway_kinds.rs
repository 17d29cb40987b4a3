//! The Gateway API's kinds are served without CRDs, and a CRD can replace them.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_client::{Target, WatchOptions};
use skiff_kinds::KindRef;
use skiff_proto::Resource;
use skiff_proto::model::gateway::GROUP;
use skiff_proto::resource::{CUSTOM_RESOURCE_DEFINITIONS as CRDS, HTTP_ROUTES};

use crate::grpc::TlsServer;
use crate::raw_http::{content, send};
use crate::support::{Server, next, one, until, value};

const CRD: &str = "httproutes.gateway.networking.k8s.io";
const BETA_ROUTES: Resource = Resource::new(GROUP, "v1beta1", "httproutes");

fn route(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"hostnames": ["shop.test"]},
        "apiVersion": HTTP_ROUTES.api_version(), "kind": "HTTPRoute"})
}

/// A CRD like those of old releases, which serve only `v1beta1`.
fn crd(plural: &str, kind: &str) -> Value {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    json!({
        "metadata": {"name": format!("{plural}.{GROUP}"),
            "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
            "versions": [{"name": "v1beta1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": schema}}]},
    })
}

async fn until_built_in(server: &Server, expected: bool) {
    let mut catalog = server.core.follow_catalog();
    let changed = catalog.wait_for(|catalog| match catalog.find(&BETA_ROUTES) {
        Some(KindRef::Custom(kind)) => kind.definition().built_in.is_some() == expected,
        _ => panic!("routes must always be served"),
    });
    tokio::time::timeout(Duration::from_secs(60), changed).await.expect("in time").unwrap();
}

#[tokio::test]
async fn a_crd_replaces_the_built_in_kind_until_it_is_deleted() {
    let server = Server::start().await;
    let created = server.create(&HTTP_ROUTES, "default", route("shop")).await.unwrap();
    let mut watch = server.watch(&HTTP_ROUTES, WatchOptions::default()).await.unwrap();
    assert_eq!(next(&mut watch).await, "ADDED shop");

    server.create(&CRDS, "", crd("httproutes", "HTTPRoute")).await.unwrap();
    until_built_in(&server, false).await;
    assert_eq!(next(&mut watch).await, "ERROR Expired 410");
    let server = server.restart(Config::default()).await;
    let kept = value(&server.api.get(&one(&BETA_ROUTES, "shop")).await.unwrap());
    assert_eq!(kept["metadata"]["uid"], created.uid());
    assert_eq!(kept["spec"], value(&created)["spec"]);
    assert!(server.api.get(&one(&HTTP_ROUTES, "shop")).await.unwrap_err().is_not_found());

    server.delete(&Target::one(&CRDS, "", CRD)).await.unwrap();
    until_built_in(&server, true).await;
    server.create(&HTTP_ROUTES, "default", route("blog")).await.unwrap();
    assert_eq!(server.names(&HTTP_ROUTES, "default", &Default::default()).await, ["blog"]);
}

#[tokio::test]
async fn deleting_a_crd_that_was_never_established_keeps_the_objects() {
    let server = Server::start().await;
    server.create(&HTTP_ROUTES, "default", route("shop")).await.unwrap();
    for plural in ["others", "httproutes"] {
        let created = server.create(&CRDS, "", crd(plural, "Other")).await.unwrap();
        until(&server, &CRDS, created.name(), |crd| crd["status"]["conditions"][0].is_object())
            .await;
    }
    let target = Target::one(&CRDS, "", CRD);
    let mut events = server.api.watch(&target, &WatchOptions::default()).await.unwrap();
    server.delete(&target).await.unwrap();
    while !next(&mut events).await.starts_with("DELETED") {}
    assert_eq!(server.names(&HTTP_ROUTES, "default", &Default::default()).await, ["shop"]);
}

#[tokio::test]
async fn discovery_and_openapi_describe_the_kinds() {
    let tls = TlsServer::with(Config::default()).await;
    let get = async |path: String| -> Value {
        serde_json::from_slice(&content(send(&tls, "GET", &path, &[], "").await).await).unwrap()
    };
    assert_eq!(get(format!("/apis/{GROUP}")).await["preferredVersion"]["version"], "v1");
    let beta = get(format!("/apis/{GROUP}/v1beta1")).await;
    let names = beta["resources"].as_array().unwrap().iter().map(|r| r["name"].as_str().unwrap());
    let expected = "gatewayclasses gatewayclasses/status gateways gateways/status httproutes httproutes/status referencegrants";
    assert_eq!(Vec::from_iter(names).join(" "), expected);
    let document = get(format!("/openapi/v3/apis/{GROUP}/v1")).await;
    let gateway = &document["components"]["schemas"]["io.k8s.networking.gateway.v1.Gateway"];
    assert_eq!(gateway["properties"]["spec"]["required"], json!(["gatewayClassName", "listeners"]));
}
