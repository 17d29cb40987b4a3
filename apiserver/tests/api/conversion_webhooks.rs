//! CRDs whose versions a webhook converts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::{FieldValidation, ListOptions, Patch, Target, WatchEvent, WatchOptions};
use skiff_client::{WatchStream, WriteOptions};
use skiff_proto::resource::{CONFIG_MAPS, CUSTOM_RESOURCE_DEFINITIONS as CRDS};
use skiff_proto::{FieldSelector, Resource};

use crate::custom::{define, served};
use crate::support::{Server, next, one, value};
use crate::webhook_server::{Reply, WebhookServer};

const NAME: &str = "timers.example.com";
/// Has `spec.seconds`, and is stored.
const V1: Resource = Resource::new("example.com", "v1", "timers");
/// Has `spec.millis`, and a `spec.unit` with a default.
const V2: Resource = Resource::new("example.com", "v2", "timers");

fn versions(storage: &str) -> Value {
    let version = |name: &str, properties: Value, selectable: &str| {
        let spec = json!({"type": "object", "properties": properties});
        json!({"name": name, "served": true, "storage": name == storage,
            "selectableFields": [{"jsonPath": selectable}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}})
    };
    let number = json!({"type": "integer"});
    let unit = json!({"type": "string", "default": "ms"});
    json!([
        version("v1", json!({"seconds": number}), ".spec.seconds"),
        version("v2", json!({"millis": number, "unit": unit}), ".spec.millis"),
    ])
}

fn convert(request: &Value) -> Reply {
    let mut objects = request["objects"].clone();
    for object in objects.as_array_mut().unwrap() {
        assert_ne!(object["apiVersion"], request["desiredAPIVersion"]);
        object["apiVersion"] = request["desiredAPIVersion"].clone();
        object["spec"] = match object["spec"]["seconds"].as_i64() {
            Some(seconds) => json!({"millis": seconds * 1000, "unknown": true}),
            None => json!({"seconds": object["spec"]["millis"].as_i64().unwrap() / 1000}),
        };
        object["metadata"]["finalizers"] = json!(["example.com/ignored"]);
    }
    Reply::Response(json!({"result": {"status": "Success"}, "convertedObjects": objects}))
}

struct Fixture {
    server: Server,
    hooks: Arc<WebhookServer>,
    is_broken: Arc<AtomicBool>,
}

impl Fixture {
    async fn start(review_version: &str) -> Self {
        let server = Server::start().await;
        let is_broken = Arc::new(AtomicBool::new(false));
        let flag = is_broken.clone();
        let hooks = WebhookServer::start(move |_, request| match flag.load(Ordering::Relaxed) {
            true => Reply::Response(json!({"result": {"status": "Failure", "message": "broken"}})),
            false => convert(request),
        })
        .await;
        let webhook = json!({"clientConfig": hooks.client_config("convert"),
            "conversionReviewVersions": [review_version]});
        let crd = json!({"metadata": {"name": NAME}, "spec": {
            "group": "example.com", "scope": "Namespaced", "versions": versions("v1"),
            "names": {"plural": "timers", "kind": "Timer"},
            "conversion": {"strategy": "Webhook", "webhook": webhook}}});
        define(&server, crd).await;
        Self { server, hooks, is_broken }
    }

    async fn create(&self, version: &Resource, name: &str, spec: Value) -> Value {
        let timer = json!({"apiVersion": version.api_version(), "kind": "Timer",
            "metadata": {"name": name}, "spec": spec});
        value(&self.server.create(version, "default", timer).await.unwrap())
    }

    async fn specs(&self, version: &Resource, options: &ListOptions) -> Value {
        let list = self.server.api.list(&Target::all(version, "default"), options).await.unwrap();
        list.items.iter().map(|object| value(object)["spec"].clone()).collect()
    }

    async fn store_in(&self, version: &str) {
        let change = json!({"spec": {"versions": versions(version)}});
        self.server.merge(&Target::one(&CRDS, "", NAME), change).await.unwrap();
        let mut catalog = self.server.core.follow_catalog();
        let changed = catalog.wait_for(|catalog| {
            let served = catalog.get("example.com", "timers");
            served.and_then(|served| served.storage.as_ref()).unwrap().resource.version == version
        });
        tokio::time::timeout(Duration::from_secs(60), changed).await.unwrap().unwrap();
    }
}

fn millis(millis: i64) -> Value {
    json!({"millis": millis, "unit": "ms"})
}

async fn next_spec(events: &mut WatchStream) -> Value {
    let event = tokio::time::timeout(Duration::from_secs(60), events.next()).await;
    match event.unwrap().unwrap().unwrap() {
        WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object) => {
            value(&object)["spec"].clone()
        }
        WatchEvent::Bookmark { .. } => panic!("no bookmarks were requested"),
    }
}

#[tokio::test]
async fn every_verb_converts_prunes_and_defaults() {
    for review_version in ["v1", "v1beta1"] {
        let fixture = Fixture::start(review_version).await;
        let server = &fixture.server;
        fixture.create(&V1, "a", json!({"seconds": 1})).await;
        assert_eq!(fixture.hooks.take_calls().len(), 0, "the stored version needs no call");
        let mut events = server.watch(&V2, WatchOptions::default()).await.unwrap();
        assert_eq!(next_spec(&mut events).await, millis(1000));

        let created = fixture.create(&V2, "b", json!({"millis": 2000})).await;
        assert_eq!(created["spec"], millis(2000));
        assert_eq!(created["metadata"].get("finalizers"), None);
        let (old, new) = (one(&V1, "b"), one(&V2, "b"));
        server.merge(&new, json!({"spec": {"millis": 3000}})).await.unwrap();
        assert_eq!(value(&server.api.get(&old).await.unwrap())["spec"], json!({"seconds": 3}));
        let mut read = value(&server.api.get(&new).await.unwrap());
        read["spec"]["millis"] = 4000.into();
        server.update(&new, read).await.unwrap();
        let applied = json!({"apiVersion": "example.com/v2", "kind": "Timer",
            "metadata": {"name": "b"}, "spec": {"millis": 5000}});
        let applied = Patch::Apply { json: applied.to_string().into(), force: true };
        let options = WriteOptions {
            field_manager: "test".into(),
            field_validation: FieldValidation::Strict,
            dry_run: false,
        };
        server.api.patch(&new, applied, &options).await.unwrap();

        let fields = FieldSelector::equal("spec.millis", "5000");
        let selected = fixture.specs(&V2, &ListOptions { fields, ..ListOptions::default() }).await;
        assert_eq!(selected, json!([millis(5000)]));
        server.delete(&new).await.unwrap();
        for expected in [2000, 3000, 4000, 5000, 5000] {
            assert_eq!(next_spec(&mut events).await, millis(expected));
        }
        let api_version = format!("apiextensions.k8s.io/{review_version}");
        assert_eq!(fixture.hooks.take_calls()[0].1["apiVersion"], api_version);
    }
}

#[tokio::test]
async fn a_list_of_mixed_versions_is_converted_in_one_call() {
    let fixture = Fixture::start("v1").await;
    for (name, seconds) in [("a", 1), ("b", 2)] {
        fixture.create(&V1, name, json!({"seconds": seconds})).await;
    }
    fixture.store_in("v2").await;
    fixture.create(&V1, "c", json!({"seconds": 3})).await;
    let all = ListOptions::default();
    fixture.hooks.take_calls();
    assert_eq!(fixture.specs(&V2, &all).await, json!([millis(1000), millis(2000), millis(3000)]));
    let calls = fixture.hooks.take_calls();
    let sizes =
        calls.iter().map(|(_, review)| review["request"]["objects"].as_array().unwrap().len());
    assert_eq!(sizes.collect::<Vec<_>>(), [2]);
    let seconds = json!([{"seconds": 1}, {"seconds": 2}, {"seconds": 3}]);
    assert_eq!(fixture.specs(&V1, &all).await, seconds);
}

#[tokio::test]
async fn a_large_list_is_converted_in_several_batches() {
    let fixture = Fixture::start("v1").await;
    for seconds in 0..5 {
        let metadata =
            json!({"name": format!("t{seconds}"), "annotations": {"a": "x".repeat(200_000)}});
        let timer = json!({"apiVersion": "example.com/v1", "kind": "Timer", "metadata": metadata,
            "spec": {"seconds": seconds}});
        fixture.server.create(&V1, "default", timer).await.unwrap();
    }
    let expected: Value = (0..5).map(|seconds| millis(seconds * 1000)).collect();
    assert_eq!(fixture.specs(&V2, &ListOptions::default()).await, expected);
    assert_eq!(fixture.hooks.take_calls().len(), 3);
}

#[tokio::test]
async fn a_broken_converter_affects_only_requests_that_need_it() {
    let fixture = Fixture::start("v1").await;
    let server = &fixture.server;
    let mut timers = server.watch(&V2, WatchOptions::default()).await.unwrap();
    let mut maps = server.watch(&CONFIG_MAPS, WatchOptions::default()).await.unwrap();
    fixture.is_broken.store(true, Ordering::Relaxed);

    fixture.create(&V1, "a", json!({"seconds": 1})).await;
    let status = server.api.get(&one(&V2, "a")).await.unwrap_err();
    let why = "conversion webhook for example.com/v1, Kind=Timer failed: broken";
    assert!(status.code == 500 && status.message.ends_with(why), "{status}");
    assert!(next(&mut timers).await.starts_with("ERROR"));
    assert_eq!(fixture.specs(&V1, &ListOptions::default()).await, json!([{"seconds": 1}]));
    server.config_map("c", "v").await;
    assert_eq!(next(&mut maps).await, "ADDED c");

    fixture.is_broken.store(false, Ordering::Relaxed);
    assert_eq!(fixture.specs(&V2, &ListOptions::default()).await, json!([millis(1000)]));
}

#[tokio::test]
async fn a_crd_is_deleted_while_its_converter_is_broken() {
    let fixture = Fixture::start("v1").await;
    fixture.create(&V1, "a", json!({"seconds": 1})).await;
    fixture.is_broken.store(true, Ordering::Relaxed);
    // The object is now stored in a version other than the storage version.
    fixture.store_in("v2").await;
    fixture.create(&V2, "b", json!({"millis": 2000})).await;
    fixture.server.delete(&Target::one(&CRDS, "", NAME)).await.unwrap();
    served(&fixture.server, NAME, false).await;
}
