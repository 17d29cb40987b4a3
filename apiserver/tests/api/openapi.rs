//! What OpenAPI and discovery publish about a CRD.

use serde_json::{Value, json};
use skiff_apiserver::Config;

use crate::custom::define;
use crate::grpc::TlsServer;
use crate::raw_http::{content, send};

/// Starts a server with the kind Lamp in `v1`, which is stored, and `v2`.
async fn with_lamps(schema: Value) -> TlsServer {
    let tls = TlsServer::with(Config::default()).await;
    let versions = ["v1", "v2"].map(|name| {
        json!({"name": name, "served": true, "storage": name == "v1",
            "schema": {"openAPIV3Schema": schema}, "selectableFields": [{"jsonPath": ".label"}]})
    });
    let crd = json!({"metadata": {"name": "lamps.example.com"},
        "spec": {"group": "example.com", "scope": "Cluster", "versions": versions,
            "names": {"plural": "lamps", "kind": "Lamp", "listKind": "Lamps"}}});
    define(&tls.server, crd).await;
    tls
}

async fn get(server: &TlsServer, path: &str) -> Value {
    serde_json::from_slice(&content(send(server, "GET", path, &[], "").await).await).unwrap()
}

#[tokio::test]
async fn each_version_has_its_own_document() {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true,
        "properties": {"label": {"type": "string"}}});
    let server = with_lamps(schema).await;
    for version in ["v1", "v2"] {
        let document = get(&server, &format!("/openapi/v3/apis/example.com/{version}")).await;
        let schemas = &document["components"]["schemas"];
        assert!(schemas[format!("com.example.{version}.Lamps")].is_object(), "{version}");
        // The value of kube-apiserver 1.34 for example.com/v1, Lamp.
        let discovery = get(&server, &format!("/apis/example.com/{version}")).await;
        assert_eq!(discovery["resources"][0]["storageVersionHash"], "i8ap9xBZw08=");
    }
    let expected = json!({"type": "object",
        "x-kubernetes-selectable-fields": [{"fieldPath": "label"}],
        "x-kubernetes-group-version-kind": [{"group": "example.com", "version": "v1", "kind": "Lamp"}]});
    assert_eq!(get(&server, "/openapi/v2").await["definitions"]["com.example.v1.Lamp"], expected);
}

#[tokio::test]
async fn version_2_makes_no_client_reject_a_valid_object() {
    let schema = json!({"type": "object", "required": ["label", "tags"], "properties": {
        "label": {"type": "string", "default": "a"},
        "tags": {"type": "array", "nullable": true, "items": {"type": "string"}},
        "spare": {"type": "object", "x-kubernetes-embedded-resource": true,
            "properties": {"watts": {"type": "number"}}}}});
    let document = get(&with_lamps(schema).await, "/openapi/v2").await;
    let lamp = &document["definitions"]["com.example.v1.Lamp"];
    let properties = &lamp["properties"];
    assert_eq!(lamp["required"], json!(["label"]));
    assert_eq!(
        (&properties["label"], &properties["tags"]),
        (&json!({"type": "string"}), &json!({}))
    );
    assert_eq!(properties["spare"]["required"], json!(["kind", "apiVersion"]));
    assert!(properties["spare"]["properties"]["metadata"]["$ref"].is_string());
}
