//! Custom resources as their users see them: a definition of somebody else's shape goes in, and
//! its objects are kept as those of any kind.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::{
    Api, DeleteOptions, FieldValidation, ListOptions, Patch, Target, WatchEvent, WatchOptions,
    WriteOptions, Written,
};
use skiff_proto::resource::CUSTOM_RESOURCE_DEFINITIONS as CRDS;
use skiff_proto::{FieldSelector, Resource, Selector, Status};

use crate::support::{Server, next, one, value};

pub const CERTIFICATE: &str = include_str!("../../../lib/kinds/tests/data/certificate.json");
const MONITOR: &str = include_str!("../../../lib/kinds/tests/data/monitor.json");
const ROUTE: &str = include_str!("../../../lib/kinds/tests/data/route.json");
pub const CERTS: Resource = Resource::new("certs.example.com", "v1", "certificates");
const MONITORS: Resource = Resource::new("metrics.example.com", "v1", "monitors");
const OLD_MONITORS: Resource = Resource::new("metrics.example.com", "v1alpha1", "monitors");

/// A definition that does not come to be what it should in this time never does.
const PATIENCE: Duration = Duration::from_secs(60);

/// Makes a definition and waits until its kind is served.
pub async fn define(server: &Server, definition: Value) {
    let name = definition["metadata"]["name"].as_str().unwrap().to_owned();
    server.create(&CRDS, "", definition).await.unwrap();
    served(server, &name, true).await;
}

/// Waits until discovery tells of the kinds of a definition, or no more.
pub async fn served(server: &Server, name: &str, wanted: bool) {
    let mut catalog = server.core.follow_catalog();
    let (plural, group) = name.split_once('.').unwrap();
    let settled = catalog.wait_for(|catalog| catalog.get(group, plural).is_some() == wanted);
    tokio::time::timeout(PATIENCE, settled).await.expect("in time").unwrap();
}

/// Waits until an object is as wanted.
pub async fn until(server: &Server, target: &Target, wanted: impl Fn(&Value) -> bool) -> Value {
    let mut events = server.api.watch(target, &WatchOptions::default()).await.unwrap();
    let found = async {
        loop {
            match events.next().await.expect("the watch goes on").unwrap() {
                WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                    let object = value(&object);
                    if wanted(&object) {
                        return object;
                    }
                }
                _ => {}
            }
        }
    };
    tokio::time::timeout(PATIENCE, found).await.expect("in time")
}

pub fn certs() -> Value {
    serde_json::from_str(CERTIFICATE).unwrap()
}

pub fn certificate(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "certs.example.com/v1", "kind": "Certificate",
           "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
}

pub fn plain(name: &str) -> Value {
    certificate(name, json!({"secretName": format!("{name}-tls"), "issuerRef": {"name": "ca"}}))
}

async fn write(
    api: &dyn Api,
    resource: &Resource,
    object: &Value,
    validation: FieldValidation,
) -> Result<Written, Status> {
    let options = WriteOptions { field_validation: validation, ..WriteOptions::default() };
    api.create(&Target::all(resource, "default"), Bytes::from(object.to_string()), &options).await
}

#[tokio::test]
async fn a_definition_is_served_and_its_objects_are_kept() {
    let server = Server::start().await;
    let unknown = server.create(&CERTS, "default", plain("early")).await.unwrap_err();
    assert_eq!((unknown.code, unknown.reason.as_str()), (404, "NotFound"));

    define(&server, certs()).await;
    let crd = until(&server, &Target::one(&CRDS, "", "certificates.certs.example.com"), |crd| {
        crd["status"]["conditions"][1]["status"] == "True"
    })
    .await;
    assert_eq!(crd["status"]["storedVersions"], json!(["v1"]));
    assert_eq!(crd["status"]["acceptedNames"]["shortNames"], json!(["cert", "certs"]));
    assert_eq!(crd["metadata"]["generation"], 1);

    let infos = server.api.discover().await.unwrap();
    let info = infos.iter().find(|info| info.resource == CERTS).expect("discovered");
    assert_eq!((info.kind.as_str(), info.singular.as_str()), ("Certificate", "certificate"));
    assert_eq!((info.short_names.len(), info.namespaced), (2, true));
    assert_eq!(
        (&*info.categories, &*info.subresources),
        (&["security".into()][..], &["status".to_owned()][..])
    );
    assert_eq!(info.columns[1].json_path, ".spec.secretName");

    let made = value(&server.create(&CERTS, "default", plain("web")).await.unwrap());
    assert_eq!(made["spec"]["issuerRef"]["kind"], "Issuer");
    assert_eq!(made["spec"]["usages"], json!(["digital signature"]));
    assert_eq!(made["metadata"]["generation"], 1);
    assert!(
        made["metadata"]["uid"].is_string() && made["metadata"]["creationTimestamp"].is_string()
    );
    let read = value(&server.api.get(&one(&CERTS, "web")).await.unwrap());
    assert_eq!(read, made);
    let again = server.create(&CERTS, "default", plain("web")).await.unwrap_err();
    assert_eq!(again.message, r#"certificates.certs.example.com "web" already exists"#);
    let nowhere = server.create(&CERTS, "none", plain("web")).await.unwrap_err();
    assert_eq!(nowhere.message, r#"namespaces "none" not found"#);
}

#[tokio::test]
async fn unknown_fields_are_refused_told_or_dropped_and_faults_are_named() {
    let server = Server::start().await;
    define(&server, certs()).await;
    let mut odd = plain("odd");
    odd["spec"]["colour"] = json!("red");
    odd["spec"]["config"] = json!({"kept": {"as": ["it", "is"]}});
    let refused = write(&*server.api, &CERTS, &odd, FieldValidation::Strict).await.unwrap_err();
    assert_eq!(refused.code, 400);
    assert!(
        refused.message.contains(r#"strict decoding error: unknown field "spec.colour""#),
        "{refused}"
    );
    let warned = write(&*server.api, &CERTS, &odd, FieldValidation::Warn).await.unwrap();
    assert_eq!(warned.warnings, [r#"unknown field "spec.colour""#]);
    assert!(warned.created);
    let made = value(&warned.object);
    assert_eq!(
        (&made["spec"]["colour"], &made["spec"]["config"]),
        (&Value::Null, &odd["spec"]["config"])
    );

    let wrong = certificate("wrong", json!({"secretName": "Web", "issuerRef": {}, "isCA": "yes"}));
    let status = server.create(&CERTS, "default", wrong).await.unwrap_err();
    assert_eq!((status.code, status.reason.as_str()), (422, "Invalid"));
    assert!(
        status.message.starts_with(r#"Certificate.certs.example.com "wrong" is invalid: ["#),
        "{status}"
    );
    for part in [
        "spec.issuerRef.name: Required value",
        r#"spec.isCA: Invalid value: "string": spec.isCA in body must be of type boolean: "string""#,
        r#"spec.secretName: Invalid value: "Web": spec.secretName in body should match"#,
    ] {
        assert!(status.message.contains(part), "{part} is not in {status}");
    }
    // Ten thousand deep, and a list of a million.
    let deep = format!(
        r#"{{"apiVersion":"certs.example.com/v1","kind":"Certificate","metadata":{{"name":"deep"}},"spec":{{"config":{}1{}}}}}"#,
        "[".repeat(10_000),
        "]".repeat(10_000)
    );
    let create = Target::all(&CERTS, "default");
    let options = WriteOptions::default();
    let refused = server.api.create(&create, Bytes::from(deep), &options).await.unwrap_err();
    assert_eq!(refused.code, 400, "{refused}");
    // Readable as it comes, but not inside a list.
    let mut deep = plain("deep");
    deep["spec"]["config"] = (0..123).fold(json!(1), |below, _| json!({"a": below}));
    let refused = server.create(&CERTS, "default", deep).await.unwrap_err();
    assert!(refused.code == 400 && refused.message.contains("max depth"), "{refused}");
    let mut long = plain("long");
    long["spec"]["dnsNames"] = Value::Array(vec![json!("a"); 700_000]);
    let refused = server.create(&CERTS, "default", long).await.unwrap_err();
    assert!(matches!(refused.code, 413 | 422), "{refused}");
    server.create(&CERTS, "default", plain("after")).await.unwrap();
}

#[tokio::test]
async fn writes_conflicts_patches_and_the_status() {
    let server = Server::start().await;
    define(&server, certs()).await;
    let first = value(&server.create(&CERTS, "default", plain("web")).await.unwrap());
    let web = one(&CERTS, "web");

    let mut second = first.clone();
    second["spec"]["commonName"] = json!("web.example");
    second["status"] = json!({"revision": 7});
    let second = value(&server.update(&web, second).await.unwrap());
    assert_eq!((&second["metadata"]["generation"], &second["status"]), (&json!(2), &Value::Null));
    let stale = server.update(&web, first).await.unwrap_err();
    assert!(stale.is_conflict(), "{stale}");

    let third =
        server.merge(&web, json!({"spec": {"commonName": null, "isCA": true}})).await.unwrap();
    let third = value(&third);
    assert_eq!(
        (&third["spec"]["commonName"], &third["spec"]["isCA"]),
        (&Value::Null, &json!(true))
    );
    let same = server.merge(&web, json!({"spec": {"isCA": true}})).await.unwrap();
    assert_eq!(same.resource_version(), third["metadata"]["resourceVersion"]);
    let operations = json!([{"op": "add", "path": "/spec/dnsNames", "value": ["a.b"]}]);
    let json = Patch::Json(Bytes::from(operations.to_string()));
    let patched = server.api.patch(&web, json, &WriteOptions::default()).await.unwrap();
    assert_eq!(value(&patched.object)["spec"]["dnsNames"], json!(["a.b"]));
    let strategic = Patch::Strategic(Bytes::from_static(b"{}"));
    let refused = server.api.patch(&web, strategic, &WriteOptions::default()).await.unwrap_err();
    assert_eq!((refused.code, refused.reason.as_str()), (415, "UnsupportedMediaType"));

    let status = web.clone().subresource("status");
    let patch = json!({"spec": {"isCA": false}, "status": {"revision": 3}});
    let patched = value(&server.merge(&status, patch).await.unwrap());
    assert_eq!(patched["spec"]["isCA"], true);
    assert_eq!(patched["metadata"]["generation"], 4);
    let wrong = server.merge(&status, json!({"status": {"revision": "x"}})).await.unwrap_err();
    assert_eq!(wrong.code, 422);
    let none = server.api.get(&web.subresource("scale")).await.unwrap_err();
    assert_eq!(none.code, 404);
}

#[tokio::test]
async fn lists_watches_and_selectors() {
    let server = Server::start().await;
    define(&server, certs()).await;
    let options = WatchOptions {
        fields: FieldSelector::equal("spec.issuerRef.name", "ca"),
        ..WatchOptions::default()
    };
    let mut watch = server.watch(&CERTS, options).await.unwrap();
    for name in ["a", "b", "c"] {
        server.create(&CERTS, "default", plain(name)).await.unwrap();
        assert_eq!(next(&mut watch).await, format!("ADDED {name}"));
    }
    server.merge(&one(&CERTS, "b"), json!({"spec": {"issuerRef": {"name": "le"}}})).await.unwrap();
    assert_eq!(next(&mut watch).await, "DELETED b");
    server.delete(&one(&CERTS, "a")).await.unwrap();
    assert_eq!(next(&mut watch).await, "DELETED a");

    let by = |fields, labels: &str| ListOptions {
        fields,
        labels: Selector::parse(labels).unwrap(),
        ..ListOptions::default()
    };
    let issuer = FieldSelector::equal("spec.issuerRef.name", "le");
    assert_eq!(server.names(&CERTS, "default", &by(issuer, "")).await, ["b"]);
    let all = FieldSelector::default();
    assert_eq!(server.names(&CERTS, "", &by(all, "app=c")).await, ["c"]);
    let page = ListOptions { limit: 1, ..ListOptions::default() };
    let page = server.api.list(&Target::all(&CERTS, ""), &page).await.unwrap();
    assert_eq!((page.items.len(), page.remaining_item_count), (1, Some(1)));
    let unknown = FieldSelector::equal("spec.secretName", "x");
    let options = by(unknown, "");
    let refused = server.api.list(&Target::all(&CERTS, ""), &options).await.unwrap_err();
    assert!(refused.message.ends_with("field label not supported: spec.secretName"), "{refused}");
    let target = Target::all(&CERTS, "default");
    let everything = (ListOptions::default(), DeleteOptions::default());
    let gone = server.api.delete_collection(&target, &everything.0, &everything.1).await.unwrap();
    assert_eq!(gone.len(), 2);
}

fn monitor(version: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("metrics.example.com/{version}"), "kind": "Monitor",
           "metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn two_versions_of_one_object_and_its_scale() {
    let server = Server::start().await;
    define(&server, serde_json::from_str(MONITOR).unwrap()).await;
    let infos = server.api.discover().await.unwrap();
    let versions: Vec<&str> =
        infos.iter().filter(|i| i.kind == "Monitor").map(|i| &*i.resource.version).collect();
    assert_eq!(versions, ["v1", "v1alpha1"], "the preferred version first");

    let old = monitor("v1alpha1", "web", json!({"selector": {}, "any": {"thing": 1}}));
    let mut watch = server.watch(&MONITORS, WatchOptions::default()).await.unwrap();
    let made = write(&*server.api, &OLD_MONITORS, &old, FieldValidation::Strict).await.unwrap();
    let warning =
        "metrics.example.com/v1alpha1 Monitor is deprecated; use metrics.example.com/v1 Monitor";
    assert_eq!(made.warnings, [warning]);
    let shown = value(&made.object);
    assert_eq!(shown["apiVersion"], "metrics.example.com/v1alpha1");
    assert_eq!(next(&mut watch).await, "ADDED web");
    // The storage version does not know the field, so the response and every read lack it.
    assert_eq!(
        shown["spec"],
        value(&server.api.get(&one(&OLD_MONITORS, "web")).await.unwrap())["spec"]
    );
    for resource in [&MONITORS, &OLD_MONITORS] {
        let read = server.api.get(&one(resource, "web")).await.unwrap();
        let object = value(&read);
        assert_eq!(object["apiVersion"], resource.api_version());
        assert_eq!(read.index.api_version, resource.api_version());
        assert_eq!(
            (&object["spec"]["any"], &object["spec"]["interval"]),
            (&Value::Null, &json!("30s"))
        );
        assert_eq!(object["metadata"]["uid"], shown["metadata"]["uid"]);
    }
    let stored = stored(&server, "/registry/monitors.metrics.example.com/default/web").await;
    assert_eq!(stored["apiVersion"], "metrics.example.com/v1");

    let scale = one(&MONITORS, "web").subresource("scale");
    let read = value(&server.api.get(&scale).await.unwrap());
    assert_eq!((&read["kind"], &read["spec"]["replicas"]), (&json!("Scale"), &json!(1)));
    let status = one(&MONITORS, "web").subresource("status");
    let report = json!({"status": {"replicas": 2, "selector": "app=web"}});
    server.merge(&status, report).await.unwrap();
    let scaled = value(&server.merge(&scale, json!({"spec": {"replicas": 5}})).await.unwrap());
    assert_eq!(scaled["spec"]["replicas"], 5);
    assert_eq!(scaled["status"], json!({"replicas": 2, "selector": "app=web"}));
    let none = value(&server.merge(&scale, json!({"spec": {"replicas": 0}})).await.unwrap());
    assert_eq!(none["spec"]["replicas"], 0);
    let object = value(&server.api.get(&one(&MONITORS, "web")).await.unwrap());
    assert_eq!(
        (&object["spec"]["replicas"], &object["metadata"]["generation"]),
        (&json!(0), &json!(3))
    );
    let refused = server.merge(&scale, json!({"spec": {"replicas": -1}})).await.unwrap_err();
    assert_eq!(refused.code, 422);
    let none = server.api.get(&one(&OLD_MONITORS, "web").subresource("scale")).await.unwrap_err();
    assert_eq!(none.code, 404, "that version has no scale");
}

/// An object as it lies in the store.
pub async fn stored(server: &Server, key: &str) -> Value {
    use skiff_store::kv::{KeyRange, RangeRequest};
    let key = Bytes::copy_from_slice(key.as_bytes());
    let answer = server.kv.range(RangeRequest::new(KeyRange::One(key))).await.unwrap();
    serde_json::from_slice(&answer.kvs[0].value).unwrap()
}

#[tokio::test]
async fn warnings_about_a_definition_reach_its_writer() {
    let server = Server::start().await;
    let mut route: Value = serde_json::from_str(ROUTE).unwrap();
    route["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["color"] =
        json!({"type": "string", "format": "color"});
    let json = Bytes::from(route.to_string());
    let all = Target::all(&CRDS, "");
    let made = server.api.create(&all, json, &WriteOptions::default()).await.unwrap();
    assert_eq!(made.warnings, ["unrecognized format \"color\""]);
}
