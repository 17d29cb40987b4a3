//! CEL rules of CRDs on each path that writes an object.

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_client::{Patch, Target, WriteOptions};
use skiff_proto::resource::CUSTOM_RESOURCE_DEFINITIONS as CRDS;
use skiff_proto::{Resource, Status};
use skiff_store::kv::{Op, PutRequest, TxnRequest};

use crate::custom::{define, served, stored};
use crate::support::{Server, value};

const POOLS: Resource = Resource::new("example.com", "v1", "pools");
const NAME: &str = "pools.example.com";
const RULES: &str = "x-kubernetes-validations";

fn crd(spec_rules: Value, status_rules: Value) -> Value {
    let part = |rules| json!({"type": "object", "properties": {"replicas": {"type": "integer"}}, RULES: rules});
    let properties = json!({"spec": part(spec_rules), "status": part(status_rules)});
    let scale =
        json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": NAME},
        "spec": {
            "group": "example.com", "scope": "Cluster", "names": {"plural": "pools", "kind": "Pool"},
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "subresources": {"status": {}, "scale": scale},
                "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}},
            }],
        },
    })
}

fn pool(replicas: i64) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Pool", "metadata": {"name": "a"}, "spec": {"replicas": replicas}})
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, Status>, expected: &str) {
    let status = result.unwrap_err();
    assert_eq!(status.code, 422, "{}", status.message);
    assert!(status.message.contains(expected), "{}", status.message);
}

#[tokio::test]
async fn rules_apply_to_objects_and_their_subresources() {
    let server = Server::start().await;
    let broken = server.create(&CRDS, "", crd(json!([{"rule": "self.size > 0"}]), json!([]))).await;
    assert_invalid(broken, "undefined field 'size'");
    let at_most = json!({
        "rule": "self.replicas <= 5", "fieldPath": ".replicas", "reason": "FieldValueForbidden",
        "messageExpression": "'%d is too many'.format([self.replicas])",
    });
    let grows = json!({"rule": "self.replicas >= oldSelf.replicas", "message": "must not shrink"});
    define(&server, crd(json!([at_most, grows]), json!([grows]))).await;

    let too_many = "spec.replicas: Forbidden: 6 is too many";
    assert_invalid(server.create(&POOLS, "", pool(6)).await, too_many);
    server.create(&POOLS, "", pool(2)).await.unwrap();
    let target = || Target::one(&POOLS, "", "a");
    for target in [target(), target().subresource("scale")] {
        let resize = async |to: i64| server.merge(&target, json!({"spec": {"replicas": to}})).await;
        assert_invalid(resize(6).await, too_many);
        assert_invalid(resize(1).await, "spec: Invalid value: must not shrink");
        resize(3).await.unwrap();
    }
    let status = target().subresource("status");
    server.merge(&status, json!({"status": {"replicas": 3}})).await.unwrap();
    let shrunk = server.merge(&status, json!({"status": {"replicas": 2}})).await;
    assert_invalid(shrunk, "status: Invalid value: must not shrink");
}

#[tokio::test]
async fn rules_that_an_earlier_release_stored_do_not_trap_objects() {
    let server = Server::start().await;
    define(&server, crd(json!([]), json!([]))).await;
    let mut object = pool(9);
    object["metadata"]["finalizers"] = json!(["example.com/hold"]);
    server.create(&POOLS, "", object).await.unwrap();

    let key = format!("/registry/customresourcedefinitions.apiextensions.k8s.io/{NAME}");
    let mut unchecked = stored(&server, &key).await;
    let schema = &mut unchecked["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    schema[RULES] = json!([{"rule": "no such ("}]);
    schema["properties"]["spec"][RULES] = json!([{"rule": "self.replicas < 5"}]);
    let put = PutRequest {
        key: key.into(),
        value: unchecked.to_string().into(),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    let txn = TxnRequest { compare: vec![], success: vec![Op::Put(put)], failure: vec![] };
    server.kv.txn(txn).await.unwrap();
    let server = server.restart(Config::default()).await;

    let target = Target::one(&POOLS, "", "a");
    assert_eq!(value(&server.api.get(&target).await.unwrap())["spec"]["replicas"], 9);
    assert_invalid(
        server.merge(&target, json!({"spec": {"replicas": 1}})).await,
        "rule compile error",
    );
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    let patch = Patch::Merge(Bytes::from(label.to_string()));
    let labeled = server.api.patch(&target, patch, &WriteOptions::default()).await.unwrap();
    let ratcheted = "spec: Invalid value: failed rule: self.replicas < 5".to_owned();
    assert!(labeled.warnings.contains(&ratcheted), "{:?}", labeled.warnings);

    server.delete(&target).await.unwrap();
    server.merge(&target, json!({"metadata": {"finalizers": null}})).await.unwrap();
    assert_eq!(server.api.get(&target).await.unwrap_err().code, 404);
    let crd = Target::one(&CRDS, "", NAME);
    server.merge(&crd, label).await.unwrap();
    server.delete(&crd).await.unwrap();
    served(&server, NAME, false).await;
}
