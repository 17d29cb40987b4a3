//! Reads of a custom resource in a version other than the one that the watch cache holds.

use serde_json::{Value, json};
use skiff_client::{ListOptions, Target, WatchOptions};
use skiff_proto::{FieldSelector, Resource};

use crate::custom::define;
use crate::support::{Server, next, one, value};

const STORED: Resource = Resource::new("example.com", "v1", "shirts");
const SERVED: Resource = Resource::new("example.com", "v2", "shirts");

/// Only v2 can select by color, and only v1 is stored.
async fn server() -> Server {
    let schema =
        json!({"openAPIV3Schema": {"type": "object", "properties": {"color": {"type": "string"}}}});
    let crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "shirts.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced",
            "names": {"plural": "shirts", "kind": "Shirt"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema},
                {"name": "v2", "served": true, "storage": false, "schema": schema,
                    "selectableFields": [{"jsonPath": ".color"}]}]}});
    let server = Server::start().await;
    define(&server, crd).await;
    server
}

fn shirt(name: &str, color: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Shirt", "metadata": {"name": name}, "color": color})
}

#[tokio::test]
async fn all_versions_share_one_cache() {
    let server = server().await;
    server.create(&STORED, "default", shirt("a", "red")).await.unwrap();
    for resource in [&SERVED, &STORED] {
        let read = server.api.get(&one(resource, "a")).await.unwrap();
        assert_eq!(value(&read)["apiVersion"], resource.api_version());
    }
    let caches = server.core.hub().caches();
    let cached = caches.iter().map(|cache| cache.kind.resource());
    assert_eq!(
        cached.filter(|resource| resource.plural == "shirts").collect::<Vec<_>>(),
        [&STORED]
    );
}

#[tokio::test]
async fn field_selectors_apply_after_conversion() {
    let server = server().await;
    server.create(&STORED, "default", shirt("a", "red")).await.unwrap();
    server.create(&STORED, "default", shirt("b", "blue")).await.unwrap();
    let fields = FieldSelector::equal("color", "red");
    let options = ListOptions { fields: fields.clone(), ..ListOptions::default() };
    let list = server.api.list(&Target::all(&SERVED, "default"), &options).await.unwrap();
    assert_eq!(list.items.iter().map(|shirt| shirt.name()).collect::<Vec<_>>(), ["a"]);

    let resource_version = list.resource_version;
    let options = WatchOptions { fields, resource_version, ..WatchOptions::default() };
    let mut events = server.watch(&SERVED, options).await.unwrap();
    for (name, patch) in [
        ("b", json!({"color": "green"})),
        ("b", json!({"color": "red"})),
        ("a", json!({"metadata": {"labels": {"sale": "yes"}}})),
        ("a", json!({"color": "blue"})),
    ] {
        server.merge(&one(&STORED, name), patch).await.unwrap();
    }
    server.delete(&one(&STORED, "a")).await.unwrap();
    server.delete(&one(&STORED, "b")).await.unwrap();
    for expected in ["ADDED b", "MODIFIED a", "DELETED a", "DELETED b"] {
        assert_eq!(next(&mut events).await, expected);
    }
}
