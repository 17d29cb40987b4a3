//! Server-side apply as clients see it. Its rules, case by case, are in `lib/kinds/src/apply`.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_apiserver::authn::User;
use skiff_client::{Api, Patch, Target, WriteOptions, Written};
use skiff_proto::resource::{CONFIG_MAPS, DEPLOYMENTS, PODS, SERVICES};
use skiff_proto::{Resource, Status};

use crate::custom::{CERTIFICATE, CERTS, define};
use crate::support::{Server, one, pod, value};

fn named(manager: &str) -> WriteOptions {
    WriteOptions { field_manager: manager.into(), ..WriteOptions::default() }
}

struct Applier<'a> {
    api: &'a Arc<dyn Api>,
    manager: &'a str,
    force: bool,
    dry_run: bool,
}

impl<'a> Applier<'a> {
    fn new(server: &'a Server, manager: &'a str) -> Self {
        Self { api: &server.api, manager, force: false, dry_run: false }
    }

    async fn apply(&self, target: &Target, config: Value) -> Result<Written, Status> {
        let patch = Patch::Apply { json: Bytes::from(config.to_string()), force: self.force };
        let options = WriteOptions { dry_run: self.dry_run, ..named(self.manager) };
        self.api.patch(target, patch, &options).await
    }
}

fn config_map(data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data})
}

/// `manager operation subresource` of each entry.
fn managers(object: &Value) -> Vec<String> {
    let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    let text = |entry: &Value, key: &str| entry[key].as_str().unwrap_or("").to_owned();
    entries
        .map(|entry| {
            let keys = ["manager", "operation", "subresource"];
            keys.map(|key| text(entry, key)).join(" ").trim_end().to_owned()
        })
        .collect()
}

#[tokio::test]
async fn an_apply_makes_changes_and_keeps() {
    let server = Server::start().await;
    let (a, target) = (Applier::new(&server, "a"), one(&CONFIG_MAPS, "a"));
    let made = a.apply(&target, config_map(json!({"x": "1"}))).await.unwrap();
    assert!(made.created);
    let object = value(&made.object);
    assert_eq!(object["metadata"]["uid"].as_str().unwrap().len(), 36);
    assert_eq!(managers(&object), ["a Apply"]);
    // What is as it should be is not written.
    let same = a.apply(&target, config_map(json!({"x": "1"}))).await.unwrap();
    assert_eq!((same.created, &same.object), (false, &made.object));

    let mut b = Applier::new(&server, "b");
    let conflict = b.apply(&target, config_map(json!({"x": "2"}))).await.unwrap_err();
    assert_eq!((conflict.reason.as_str(), conflict.code), ("Conflict", 409));
    assert_eq!(conflict.message, "Apply failed with 1 conflict: conflict with \"a\": .data.x");
    let cause = &conflict.details.unwrap().causes[0];
    assert_eq!((cause.reason.as_str(), cause.field.as_str()), ("FieldManagerConflict", ".data.x"));
    (b.force, b.dry_run) = (true, true);
    let tried = b.apply(&target, config_map(json!({"x": "2"}))).await.unwrap();
    assert_eq!(value(&tried.object)["data"]["x"], "2");
    // Who compares the two sees no other version.
    assert_eq!(tried.object.resource_version(), made.object.resource_version());
    assert_eq!(value(&tried.object)["metadata"]["resourceVersion"], made.object.resource_version());
    assert_eq!(server.api.get(&target).await.unwrap(), made.object);
    b.dry_run = false;
    let taken = b.apply(&target, config_map(json!({"x": "2"}))).await.unwrap();
    assert_eq!(managers(&value(&taken.object)), ["b Apply"]);
}

#[tokio::test]
async fn account_is_kept_of_who_says_a_name() {
    let server = Server::start().await;
    let named_pod = |name: &str| Bytes::from(pod(name).to_string());
    let all = Target::all(&PODS, "default");
    let known = server.api.create(&all, named_pod("known"), &named("me")).await.unwrap();
    assert_eq!(managers(&value(&known.object)), ["me Update"]);
    // The cluster's own parts do not say one.
    let target = one(&PODS, "own");
    let own = server.pod("own").await;
    assert_eq!(value(&own)["metadata"].get("managedFields"), None);
    let status = json!({"status": {"phase": "Running"}});
    let patch = Patch::Merge(Bytes::from(status.to_string()));
    let running = target.clone().subresource("status");
    server.api.patch(&running, patch, &WriteOptions::default()).await.unwrap();

    let config = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "own", "labels": {"l": "1"}}});
    let applied = Applier::new(&server, "a").apply(&target, config).await.unwrap();
    let object = value(&applied.object);
    assert_eq!(managers(&object), ["a Apply", "before-first-apply Update"]);
    assert_eq!(object["status"]["phase"], "Running");
    // From now on, all are told apart.
    let kubelet = server.core.as_user(User::new("system:kube-scheduler", &["system:masters"]));
    let patch = Patch::Merge(Bytes::from(json!({"status": {"message": "x"}}).to_string()));
    let written = kubelet.patch(&running, patch, &WriteOptions::default()).await.unwrap();
    let expected = ["a Apply", "before-first-apply Update", "kube-scheduler Update status"];
    let mut found = managers(&value(&written.object));
    found.sort();
    assert_eq!(found, expected);
}

#[tokio::test]
async fn the_scale_is_managed_like_the_rest() {
    let server = Server::start().await;
    let target = one(&DEPLOYMENTS, "web");
    let config = |replicas: Value| {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": "i"}]}}}})
    };
    let a = Applier::new(&server, "a");
    let made = a.apply(&target, config(json!(3))).await.unwrap();
    assert_eq!(value(&made.object)["metadata"]["generation"], 1);
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"},
        "spec": {"replicas": 5}});
    let mut scaler = Applier::new(&server, "scaler");
    let scaled = target.clone().subresource("scale");
    let conflict = scaler.apply(&scaled, scale.clone()).await.unwrap_err();
    assert!(conflict.message.ends_with("conflict with \"a\": .spec.replicas"), "{conflict}");
    scaler.force = true;
    let written = scaler.apply(&scaled, scale).await.unwrap();
    assert_eq!(value(&written.object)["spec"]["replicas"], 5);
    let object = value(&server.api.get(&target).await.unwrap());
    assert_eq!(object["metadata"]["generation"], 2);
    assert_eq!(managers(&object), ["a Apply", "scaler Apply scale"]);
    // Who leaves the replicas out leaves them to the other.
    let applied = a.apply(&target, config(Value::Null)).await;
    assert!(applied.is_err(), "a null is a value");
    let mut without = config(json!(0));
    without["spec"].as_object_mut().unwrap().remove("replicas");
    let applied = a.apply(&target, without).await.unwrap();
    assert_eq!(value(&applied.object)["spec"]["replicas"], 5);
}

#[tokio::test]
async fn what_the_server_gave_an_object_stays() {
    let server = Server::start().await;
    let target = one(&SERVICES, "s");
    let config = |port: i32| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": port}]}})
    };
    let a = Applier::new(&server, "a");
    let made = value(&a.apply(&target, config(80)).await.unwrap().object);
    let changed = value(&a.apply(&target, config(81)).await.unwrap().object);
    assert_eq!(changed["spec"]["clusterIP"], made["spec"]["clusterIP"]);
    assert_eq!(
        changed["spec"]["ports"],
        json!([{"port": 81, "protocol": "TCP", "targetPort": 81}])
    );
}

#[tokio::test]
async fn custom_resources_merge_as_their_definition_says() {
    let server = Server::start().await;
    let definition: Value = serde_json::from_str(CERTIFICATE).unwrap();
    define(&server, definition).await;
    let target = one(&CERTS, "c");
    let config = |spec: Value| json!({"apiVersion": CERTS.api_version(), "kind": "Certificate", "metadata": {"name": "c"}, "spec": spec});
    let issuer = json!({"name": "ca"});
    let a = Applier::new(&server, "a");
    let made = a.apply(&target, config(json!({"secretName": "s", "issuerRef": issuer}))).await;
    assert_eq!(managers(&value(&made.unwrap().object)), ["a Apply"]);
    let b = Applier::new(&server, "b");
    let conflict = b.apply(&target, config(json!({"secretName": "t"}))).await.unwrap_err();
    assert!(conflict.message.ends_with("conflict with \"a\": .spec.secretName"), "{conflict}");
}

#[tokio::test]
async fn what_is_no_apply_is_refused() {
    let server = Server::start().await;
    let target = one(&CONFIG_MAPS, "a");
    let refused = async |manager: &str, config: Value| {
        let refused = Applier::new(&server, manager).apply(&target, config).await;
        refused.expect_err("refused").message
    };
    assert_eq!(
        refused("", config_map(json!({}))).await,
        "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Required value: is required for apply patch"
    );
    assert!(refused("a\n", config_map(json!({}))).await.contains("invalid character U+000A"));
    assert!(refused("a", json!([])).await.contains("a configuration must be an object"));
    let mut other = config_map(json!({}));
    other["metadata"]["name"] = json!("b");
    assert_eq!(
        refused("a", other).await,
        "the name of the object (b) does not match the name on the URL (a)"
    );
    let mut known = config_map(json!({}));
    known["metadata"]["uid"] = json!("u");
    assert!(refused("a", known).await.contains("no existing object was found"));
    let nowhere = Target::one(&CONFIG_MAPS, "nowhere", "a");
    let lost = Applier::new(&server, "a").apply(&nowhere, config_map(json!({}))).await.unwrap_err();
    assert_eq!(lost.message, "namespaces \"nowhere\" not found");
    // Who may patch may not make what is not there.
    let role = |verbs: &[&str]| {
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "r"},
            "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": verbs}]})
    };
    let roles = Resource::new("rbac.authorization.k8s.io", "v1", "roles");
    let bindings = Resource::new("rbac.authorization.k8s.io", "v1", "rolebindings");
    server.create(&roles, "default", role(&["patch"])).await.unwrap();
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
        "metadata": {"name": "r"}, "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "jane"}]});
    server.create(&bindings, "default", binding).await.unwrap();
    let jane = server.core.as_user(User::new("jane", &[]));
    let jane = Applier { api: &jane, manager: "a", force: false, dry_run: false };
    let refused = jane.apply(&target, config_map(json!({}))).await.unwrap_err();
    assert_eq!((refused.code, refused.reason.as_str()), (403, "Forbidden"));
    server.config_map("a", "1").await;
    assert!(jane.apply(&target, config_map(json!({"x": "1"}))).await.is_ok());
}

/// Compared with kube-apiserver 1.34, except for the rows that say otherwise.
#[tokio::test]
async fn a_null_that_the_schema_forbids_is_rejected() {
    let server = Server::start().await;
    let text = json!({"type": "string"});
    let fields = json!({"type": "object", "properties": {
        "text": text, "maybe": {"type": "string", "nullable": true},
        "defaulted": {"type": "string", "default": "d"},
        "any": {"x-kubernetes-preserve-unknown-fields": true},
        "port": {"x-kubernetes-int-or-string": true},
        "map": {"type": "object", "additionalProperties": text}}});
    let schema = json!({"type": "object", "properties": {"spec": fields, "status": fields}});
    define(&server, json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "boats.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "boats", "kind": "Boat"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}}]}})).await;
    let boats = Resource::new("example.com", "v1", "boats");
    let entry = json!({"map": {"k": "v"}});
    // What is applied first, if anything; what is applied then; the result or the rejected field.
    let cases = [
        (None, json!({"text": null}), Err(".text")),
        (None, json!({"port": null}), Err(".port")),
        (None, json!({"map": {"k": null}}), Err(".map.k")),
        (
            None,
            json!({"maybe": null, "defaulted": null, "any": null}),
            Ok(json!({"maybe": null, "defaulted": "d"})),
        ),
        (Some(json!({"text": "a"})), json!({"text": null}), Err(".text")),
        (Some(entry.clone()), json!({"map": null}), Err(".map")),
        (Some(entry.clone()), json!({"text": null}), Err(".text")),
        // kube-apiserver turns a map that loses its last entry into null, and rejects that.
        (Some(entry), json!({"map": {}}), Ok(json!({"map": {}, "defaulted": "d"}))),
    ];
    let (a, b) = (Applier::new(&server, "a"), Applier::new(&server, "b"));
    let config = |part: &str, body: &Value| json!({"apiVersion": "example.com/v1", "kind": "Boat", part: body});
    for (n, (first, then, expected)) in cases.into_iter().enumerate() {
        let object = one(&boats, &format!("b{n}"));
        for (part, target) in
            [("spec", object.clone()), ("status", object.clone().subresource("status"))]
        {
            if part == "status" {
                b.apply(&object, config("spec", &json!({}))).await.unwrap();
            }
            if let Some(first) = &first {
                a.apply(&target, config(part, first)).await.unwrap();
            }
            let result = a.apply(&target, config(part, &then)).await;
            let result =
                result.map(|written| value(&written.object)[part].take()).map_err(|status| {
                    assert!(
                        status.code == 422 && status.message.ends_with(": \"null\""),
                        "{status}"
                    );
                    status.details.unwrap().causes.remove(0).field
                });
            assert_eq!(
                result,
                expected.clone().map_err(|field| format!("{part}{field}")),
                "{part}: {then}"
            );
        }
    }
    let rejected = a.apply(&one(&boats, "null"), config("spec", &Value::Null)).await;
    assert_eq!(rejected.unwrap_err().code, 422);
    // A null that the server makes by removing fields is not the client's mistake.
    let target = one(&boats, "shared");
    b.apply(&target, config("spec", &json!({"map": {}}))).await.unwrap();
    a.apply(&target, config("spec", &json!({"map": {"k": "v"}}))).await.unwrap();
    let applied = a.apply(&target, config("spec", &json!({"text": "a"}))).await.unwrap();
    assert_eq!(value(&applied.object)["spec"], json!({"text": "a", "defaulted": "d"}));
    a.apply(&target.subresource("status"), config("status", &Value::Null)).await.unwrap();
}
