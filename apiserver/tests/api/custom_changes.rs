//! Definitions that change, collide, go, come back after a restart, or are wrong, while their
//! objects exist.

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_client::{Deleted, ListOptions, Patch, Target, WatchOptions, WriteOptions};
use skiff_proto::resource::{CONFIG_MAPS, CUSTOM_RESOURCE_DEFINITIONS as CRDS, PODS};
use skiff_proto::{Resource, Status};
use skiff_store::kv::{Op, PutRequest, TxnRequest};

use crate::custom::{CERTS, certificate, certs, define, plain, served, stored, until};
use crate::support::{Server, next, one, passed_in_child, value};

const CERTS_CRD: &str = "certificates.certs.example.com";

fn crd(name: &str) -> Target {
    Target::one(&CRDS, "", name)
}

fn condition<'a>(crd: &'a Value, type_: &str) -> &'a Value {
    let conditions = crd["status"]["conditions"].as_array().unwrap();
    conditions.iter().find(|c| c["type"] == type_).unwrap_or(&Value::Null)
}

/// A definition of one plural, which takes any object.
fn loose(plural: &str, kind: &str, short: &str) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.example.com")},
        "spec": {
            "group": "example.com", "scope": "Cluster",
            "names": {"plural": plural, "kind": kind, "shortNames": [short]},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema":
                {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}],
        },
    })
}

const THINGS: Resource = Resource::new("example.com", "v1", "things");

fn thing(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name}, "spec": spec})
}

/// With one of its features on, serde_json would read the value of such a key as JSON.
#[tokio::test]
async fn no_key_of_an_object_means_anything_to_the_parser() {
    let server = Server::start().await;
    define(&server, loose("things", "Thing", "th")).await;
    let keys = ["$serde_json::private::RawValue", "$serde_json::private::Number"];
    for (name, key) in ["a", "b"].into_iter().zip(keys) {
        server.create(&THINGS, "", thing(name, json!({key: "["}))).await.unwrap();
        let target = Target::one(&THINGS, "", name);
        let patched = server.merge(&target, json!({"metadata": {"labels": {"a": "b"}}})).await;
        assert_eq!(value(&patched.unwrap())["spec"][key], "[");
        server.delete(&target).await.unwrap();
    }
}

#[tokio::test]
async fn what_is_stored_can_be_applied_to_however_deep_it_is() {
    let server = Server::start().await;
    define(&server, loose("things", "Thing", "th")).await;
    let deep = thing("deep", (0..110).fold(json!(1), |below, _| json!({"a": below})));
    let as_manager = |name: &str| WriteOptions { field_manager: name.into(), ..Default::default() };
    let all = Target::all(&THINGS, "");
    server.api.create(&all, deep.to_string().into(), &as_manager("one")).await.unwrap();
    let json = thing("deep", json!({"b": 2})).to_string().into();
    let (target, patch) = (Target::one(&THINGS, "", "deep"), Patch::Apply { json, force: false });
    let applied = server.api.patch(&target, patch, &as_manager("other")).await.unwrap();
    assert_eq!(value(&applied.object)["spec"]["b"], 2);
}

#[tokio::test]
async fn too_many_objects_within_one_are_refused_however_they_come() {
    let server = Server::start().await;
    define(&server, loose("things", "Thing", "th")).await;
    let many = |key: &str, count| json!({key: vec![json!({}); count]});
    let is_too_large = |refused: Status| {
        assert!(refused.code == 413 && refused.message.contains("JSON objects"), "{refused}");
    };
    is_too_large(server.create(&THINGS, "", thing("a", many("a", 100_000))).await.unwrap_err());
    server.create(&THINGS, "", thing("a", many("a", 60_000))).await.unwrap();
    let target = Target::one(&THINGS, "", "a");
    is_too_large(server.merge(&target, json!({"spec": many("b", 60_000)})).await.unwrap_err());
    let pod = json!({"metadata": {"name": "p"}, "spec": many("containers", 1_000_000)});
    is_too_large(server.create(&PODS, "default", pod).await.unwrap_err());
}

#[tokio::test]
async fn a_patch_of_the_scale_gives_an_object_its_first_replicas() {
    let server = Server::start().await;
    let mut definition = loose("things", "Thing", "th");
    definition["spec"]["versions"][0]["subresources"] = json!({"scale":
        {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}});
    define(&server, definition).await;
    server.create(&THINGS, "", thing("a", json!({}))).await.unwrap();
    let scale = Target::one(&THINGS, "", "a").subresource("scale");
    assert_eq!(server.api.get(&scale).await.unwrap_err().code, 500, "as upstream");
    assert_eq!(server.merge(&scale, json!({})).await.unwrap_err().code, 400);
    let scaled = server.merge(&scale, json!({"spec": {"replicas": 2}})).await.unwrap();
    assert_eq!(value(&scaled)["spec"]["replicas"], 2);
}

#[tokio::test]
async fn a_schema_changes_while_its_objects_exist() {
    let server = Server::start().await;
    define(&server, certs()).await;
    server.create(&CERTS, "default", plain("web")).await.unwrap();
    let mut watch = server.watch(&CERTS, WatchOptions::default()).await.unwrap();
    assert_eq!(next(&mut watch).await, "ADDED web");

    let properties = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    let patch = json!([
        {"op": "remove", "path": format!("{properties}/usages")},
        {"op": "add", "path": format!("{properties}/duration/default"), "value": "90d"},
        {"op": "add", "path": "/spec/versions/0/selectableFields/-", "value": {"jsonPath": ".spec.duration"}},
    ]);
    let json = skiff_client::Patch::Json(Bytes::from(patch.to_string()));
    let changed = server.api.patch(&crd(CERTS_CRD), json, &Default::default()).await.unwrap();
    assert_eq!(changed.object.index.metadata.generation, 2);
    assert_eq!(next(&mut watch).await, "ERROR Expired 410", "watchers list again");

    let web = value(&server.api.get(&one(&CERTS, "web")).await.unwrap());
    assert_eq!((&web["spec"]["usages"], &web["spec"]["duration"]), (&Value::Null, &json!("90d")));
    let fields = skiff_proto::FieldSelector::equal("spec.duration", "90d");
    let by = ListOptions { fields, ..ListOptions::default() };
    assert_eq!(server.names(&CERTS, "default", &by).await, ["web"]);
    // Written as it was read: only that brings the store up to date.
    let key = "/registry/certificates.certs.example.com/default/web";
    assert!(stored(&server, key).await["spec"]["duration"].is_null());
    let before = web["metadata"]["resourceVersion"].clone();
    let written = value(&server.update(&one(&CERTS, "web"), web).await.unwrap());
    assert_ne!(written["metadata"]["resourceVersion"], before);
    assert_eq!(stored(&server, key).await["spec"]["duration"], "90d");
    let again = server.update(&one(&CERTS, "web"), written.clone()).await.unwrap();
    assert_eq!(again.resource_version(), written["metadata"]["resourceVersion"]);
    let mut watch = server.watch(&CERTS, WatchOptions::default()).await.unwrap();
    assert_eq!(next(&mut watch).await, "ADDED web");
    server.merge(&one(&CERTS, "web"), json!({"spec": {"isCA": true}})).await.unwrap();
    assert_eq!(next(&mut watch).await, "MODIFIED web");
}

#[tokio::test]
async fn the_stored_version_moves_and_objects_follow_when_they_are_written() {
    let server = Server::start().await;
    define(&server, certs()).await;
    server.create(&CERTS, "default", plain("web")).await.unwrap();
    let mut definition = value(&server.api.get(&crd(CERTS_CRD)).await.unwrap());
    let versions = definition["spec"]["versions"].as_array_mut().unwrap();
    let mut newer = versions[0].clone();
    newer["name"] = json!("v2");
    versions[0]["storage"] = json!(false);
    versions.push(newer);
    let changed = value(&server.update(&crd(CERTS_CRD), definition).await.unwrap());
    assert_eq!(changed["status"]["storedVersions"], json!(["v1", "v2"]));
    let mut catalog = server.core.follow_catalog();
    let v2 = Resource::new("certs.example.com", "v2", "certificates");
    catalog.wait_for(|catalog| catalog.find(&v2).is_some()).await.unwrap();

    let key = "/registry/certificates.certs.example.com/default/web";
    let web = value(&server.api.get(&one(&v2, "web")).await.unwrap());
    assert_eq!(web["apiVersion"], "certs.example.com/v2");
    assert_eq!(stored(&server, key).await["apiVersion"], "certs.example.com/v1");
    server.update(&one(&v2, "web"), web).await.unwrap();
    assert_eq!(stored(&server, key).await["apiVersion"], "certs.example.com/v2");
    // Through the older version, too, what is stored is the newer.
    let old = value(&server.api.get(&one(&CERTS, "web")).await.unwrap());
    assert_eq!(old["apiVersion"], "certs.example.com/v1");
    server.merge(&one(&CERTS, "web"), json!({"spec": {"isCA": true}})).await.unwrap();
    let stored = stored(&server, key).await;
    assert_eq!(
        (&stored["apiVersion"], &stored["spec"]["isCA"]),
        (&json!("certs.example.com/v2"), &json!(true))
    );
}

#[tokio::test]
async fn names_are_given_once_and_given_on() {
    let server = Server::start().await;
    define(&server, loose("widgets", "Widget", "w")).await;
    server.create(&CRDS, "", loose("windows", "Widget", "w")).await.unwrap();
    let refused = |crd: &Value| condition(crd, "NamesAccepted")["status"] == "False";
    let second = until(&server, &crd("windows.example.com"), refused).await;
    assert_eq!(condition(&second, "NamesAccepted")["reason"], "ListKindConflict");
    assert_eq!(condition(&second, "Established")["status"], "False");
    let windows = Resource::new("example.com", "v1", "windows");
    assert_eq!(
        server.api.list(&Target::all(&windows, ""), &Default::default()).await.unwrap_err().code,
        404
    );

    server.delete(&crd("widgets.example.com")).await.unwrap();
    served(&server, "widgets.example.com", false).await;
    served(&server, "windows.example.com", true).await;
    server.api.list(&Target::all(&windows, ""), &Default::default()).await.unwrap();
}

#[tokio::test]
async fn deletion_takes_the_objects_along() {
    let server = Server::start().await;
    define(&server, certs()).await;
    for n in 0..50 {
        server.create(&CERTS, "default", plain(&format!("c{n}"))).await.unwrap();
    }
    let mut held = plain("held");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    server.create(&CERTS, "default", held).await.unwrap();
    let mut watch = server.watch(&CRDS, WatchOptions::default()).await.unwrap();
    assert_eq!(next(&mut watch).await, format!("ADDED {CERTS_CRD}"));

    let Deleted::Terminating(marked) = server.delete(&crd(CERTS_CRD)).await.unwrap() else {
        panic!("it must wait for its objects")
    };
    assert_eq!(marked.index.metadata.finalizers, ["customresourcecleanup.apiextensions.k8s.io"]);
    assert_eq!(condition(&value(&marked), "Terminating")["reason"], "InstanceDeletionPending");
    let asked = |o: &Value| !o["metadata"]["deletionTimestamp"].is_null();
    until(&server, &one(&CERTS, "held"), asked).await;
    until(&server, &crd(CERTS_CRD), |crd| {
        condition(crd, "Terminating")["reason"] == "InstanceDeletionInProgress"
    })
    .await;
    let refused = server.create(&CERTS, "default", plain("late")).await.unwrap_err();
    assert_eq!(refused.code, 405);
    let words = "create not allowed while custom resource definition is terminating";
    assert_eq!(refused.message, words);
    server.merge(&one(&CERTS, "held"), json!({"metadata": {"finalizers": null}})).await.unwrap();
    while next(&mut watch).await != format!("DELETED {CERTS_CRD}") {}
    served(&server, CERTS_CRD, false).await;
    assert_eq!(server.api.get(&one(&CERTS, "held")).await.unwrap_err().code, 404);

    // What comes again under the same name is empty.
    define(&server, certs()).await;
    assert_eq!(server.names(&CERTS, "", &ListOptions::default()).await, Vec::<String>::new());
}

#[tokio::test]
async fn a_request_that_outlives_its_crd_leaves_no_watch_cache() {
    let server = Server::start().await;
    define(&server, certs()).await;
    let storage = server.core.storage();
    let kind = storage.kind(&CERTS).unwrap();
    server.delete(&crd(CERTS_CRD)).await.unwrap();
    served(&server, CERTS_CRD, false).await;
    // The controller does this too, just after it has changed the catalog.
    storage.hub().retire(&CERTS);

    let cache = storage.hub().cache(&kind).await.unwrap();
    assert!(cache.is_closed());
    assert!(storage.hub().filled(&CERTS).is_none());
}

#[tokio::test]
async fn a_restart_keeps_everything() {
    let server = Server::start().await;
    define(&server, certs()).await;
    let made = server.create(&CERTS, "default", plain("web")).await.unwrap();
    let server = server.restart(Config::default()).await;
    let kept = server.api.get(&one(&CERTS, "web")).await.expect("served from the first request on");
    assert_eq!(kept.json, made.json);
    server.delete(&crd(CERTS_CRD)).await.unwrap();
    served(&server, CERTS_CRD, false).await;
}

#[tokio::test]
async fn a_deletion_goes_on_after_a_restart() {
    let server = Server::start().await;
    define(&server, certs()).await;
    let mut held = plain("held");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    server.create(&CERTS, "default", held).await.unwrap();
    server.delete(&crd(CERTS_CRD)).await.unwrap();
    let server = server.restart(Config::default()).await;
    server.merge(&one(&CERTS, "held"), json!({"metadata": {"finalizers": null}})).await.unwrap();
    served(&server, CERTS_CRD, false).await;
}

#[tokio::test]
async fn damage_to_one_definition_stays_with_it() {
    let server = Server::start().await;
    define(&server, certs()).await;
    server.create(&CERTS, "default", plain("web")).await.unwrap();
    let established = json!([{"type": "Established", "status": "True"}]);
    let odd = |name: &str, spec: Value| {
        json!({"metadata": {"name": name}, "spec": spec,
               "status": {"conditions": established, "acceptedNames": {"plural": 7}}})
    };
    for (name, bytes) in [
        ("a.example.com", "{".to_owned()),
        ("b.example.com", odd("b.example.com", json!("text")).to_string()),
        (
            "c.example.com",
            odd("c.example.com", json!({"versions": [1, null, {"storage": true}]})).to_string(),
        ),
        (
            "d.example.com",
            odd("d.example.com", json!({"group": "apps", "names": {"plural": "deployments"}}))
                .to_string(),
        ),
        ("e.example.com", r#"{"metadata":{"name":"e.example.com"},"status":[]}"#.to_owned()),
    ] {
        let put = PutRequest {
            key: Bytes::from(format!(
                "/registry/customresourcedefinitions.apiextensions.k8s.io/{name}"
            )),
            value: Bytes::from(bytes),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        let txn = TxnRequest { compare: vec![], success: vec![Op::Put(put)], failure: vec![] };
        server.kv.txn(txn).await.unwrap();
    }
    let server = server.restart(Config::default()).await;
    server.api.get(&one(&CERTS, "web")).await.expect("the others are served");
    define(&server, loose("widgets", "Widget", "w")).await;
    for name in ["a", "b", "c", "d", "e"] {
        server.delete(&crd(&format!("{name}.example.com"))).await.unwrap();
    }
    served(&server, "widgets.example.com", true).await;
}

#[tokio::test]
async fn bad_definitions_are_refused_in_upstreams_words() {
    let server = Server::start().await;
    define(&server, certs()).await;
    let at = |pointer: &str, new: Value| {
        let mut definition = loose("gears", "Gear", "g");
        let (parent, key) = pointer.rsplit_once('/').unwrap();
        definition.pointer_mut(parent).unwrap()[key] = new;
        definition
    };
    let version = "/spec/versions/0";
    for (definition, part) in [
        (
            at("/metadata/name", json!("gears.other.com")),
            r#"metadata.name: Invalid value: "gears.other.com": must be spec.names.plural+"."+spec.group"#,
        ),
        (at("/spec/scope", json!("World")), r#"spec.scope: Unsupported value: "World""#),
        (
            at(&format!("{version}/schema"), json!(null)),
            "spec.versions[0].schema.openAPIV3Schema: Required value",
        ),
        (
            at(&format!("{version}/schema/openAPIV3Schema/properties"), json!({"a": {}})),
            "properties[a].type: Required value: must not be empty for specified object fields",
        ),
        (
            at(
                &format!("{version}/schema/openAPIV3Schema/properties"),
                json!({"a": {"type": "integer", "default": "x"}}),
            ),
            "properties[a].default: Invalid value",
        ),
    ] {
        let refused = server.create(&CRDS, "", definition).await.unwrap_err();
        assert_eq!(refused.code, 422, "{refused}");
        assert!(refused.message.contains(part), "{part} is not in {refused}");
    }
    let scope =
        server.merge(&crd(CERTS_CRD), json!({"spec": {"scope": "Cluster"}})).await.unwrap_err();
    assert!(
        scope.message.contains(r#"spec.scope: Invalid value: "Cluster": field is immutable"#),
        "{scope}"
    );
    server
        .create(
            &CERTS,
            "default",
            certificate("ok", json!({"secretName": "s", "issuerRef": {"name": "i"}})),
        )
        .await
        .unwrap();
}

/// The anonymous memory of this process, in KiB.
fn memory_kib() -> u64 {
    // As the server does once a load is over.
    skiff_kit::memory::give_back();
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// A definition costs its own object, as any object does, and the types that are made of it.
#[tokio::test]
#[ignore = "long: run ./dev test --all"]
async fn five_hundred_definitions_are_small() {
    // It measures the whole process.
    if passed_in_child("SKIFF_TEST_CHILD", "1") {
        return;
    }
    let server = Server::start().await;
    let start = memory_kib();
    let size = certs().to_string().len();
    for n in 0..500 {
        let name = format!("c{n}");
        server.config_map(&name, &"x".repeat(size)).await;
        server.merge(&one(&CONFIG_MAPS, &name), json!({"data": {"l": "1"}})).await.unwrap();
    }
    let before = memory_kib();
    for n in 0..500 {
        let mut definition = certs();
        let plural = format!("certificates{n}");
        definition["metadata"]["name"] = json!(format!("{plural}.certs.example.com"));
        definition["spec"]["names"] = json!({"plural": plural, "kind": format!("Certificate{n}")});
        define(&server, definition).await;
    }
    for n in 0..500 {
        let resource = Resource {
            group: "certs.example.com".into(),
            version: "v1".into(),
            plural: format!("certificates{n}").into(),
        };
        server.names(&resource, "", &ListOptions::default()).await;
    }
    let (objects, definitions) =
        (before.saturating_sub(start), memory_kib().saturating_sub(before));
    eprintln!("500 definitions: {definitions} KiB; 500 ConfigMaps of their size: {objects} KiB");
    assert!(definitions < objects + 10 * 1024);
}
