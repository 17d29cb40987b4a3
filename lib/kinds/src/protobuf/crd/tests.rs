use serde_json::{Value, json};

use crate::protobuf::read;
use crate::protobuf::wire::{envelope, put_bytes, put_double};
use crate::protobuf::write::{Document, one};
use crate::size::MAX_OBJECTS;

const API_VERSION: &str = "apiextensions.k8s.io/v1";
const KIND: &str = "CustomResourceDefinition";
const SAMPLE: &str = include_str!("sample.json");
/// The response of kube-apiserver 1.34 to the creation of `SAMPLE`.
const RECORDED: &[u8] = include_bytes!("sample.pb");

fn encode(crd: &Value) -> Vec<u8> {
    let json = crd.to_string();
    one(Document { api_version: API_VERSION, kind: KIND, json: json.as_bytes() })
        .expect("a message")
}

fn decode(body: &[u8]) -> Value {
    read(body).expect("within the limits").expect("well-formed")
}

fn with_schema(schema: Value) -> Value {
    json!({"apiVersion": API_VERSION, "kind": KIND,
        "spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}})
}

fn field(number: u64, bytes: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    put_bytes(&mut field, number, bytes);
    field
}

/// The body of `with_schema` for an encoded schema.
fn body(schema: &[u8]) -> Vec<u8> {
    let crd = field(2, &field(7, &field(4, &field(1, schema))));
    [envelope(API_VERSION, KIND, crd.len()), crd].concat()
}

#[test]
fn reads_what_kube_apiserver_writes() {
    let sample: Value = serde_json::from_str(SAMPLE).expect("JSON");
    let found = decode(RECORDED);
    assert_eq!(found["spec"], sample["spec"]);
    assert_eq!(found["metadata"]["labels"], sample["metadata"]["labels"]);
    assert_eq!(found["status"], json!({"acceptedNames": {}, "storedVersions": ["v1"]}));
}

#[test]
fn round_trips() {
    let mut sample: Value = serde_json::from_str(SAMPLE).expect("JSON");
    sample["spec"]["conversion"]["webhook"]["clientConfig"] =
        json!({"url": "", "caBundle": "AP8="});
    sample["status"] = json!({"observedGeneration": 2, "conditions": [
        {"type": "Established", "status": "True", "lastTransitionTime": "2026-01-02T03:04:05Z"},
        {"message": "no type"}]});
    // Validation rejects these fields, so it has to see them.
    let forbidden = with_schema(json!({
        "id": "a", "$schema": "b", "$ref": "", "uniqueItems": true, "additionalItems": false,
        "items": [{"type": "string"}, {}], "patternProperties": {"^a": {}}, "definitions": {"": {}},
        "dependencies": {"a": ["b", "c"], "d": {"required": ["e"]}}}));
    for crd in [sample, forbidden] {
        assert_eq!(decode(&encode(&crd)), crd);
    }
}

/// Go compares the flag too, and sets it when it reads a schema from JSON.
#[test]
fn a_schema_for_additional_properties_allows_them() {
    let crd = with_schema(json!({"additionalProperties": {}}));
    assert_eq!(encode(&crd), body(&field(30, &[1 << 3, 1, (2 << 3) | 2, 0])));
}

#[test]
fn rejects_numbers_that_json_cannot_express() {
    for number in [f64::NAN, f64::INFINITY] {
        let mut schema = Vec::new();
        put_double(&mut schema, 9, number);
        assert_eq!(read(&body(&schema)), Ok(None));
    }
}

#[test]
fn limits_depth_and_size() {
    let negated = |levels| body(&(0..levels).fold(Vec::new(), |inner, _| field(28, &inner)));
    assert!(matches!(read(&negated(100)), Ok(Some(_))));
    assert_eq!(read(&negated(20_000)), Ok(None));
    let many_schemas = field(25, &[]).repeat(MAX_OBJECTS);
    let large_default = field(8, &field(1, format!("[{}0]", "{},".repeat(MAX_OBJECTS)).as_bytes()));
    for schema in [many_schemas, large_default] {
        assert_eq!(read(&body(&schema)).map_err(|status| status.code), Err(413));
    }
}

#[test]
fn damage_causes_no_panic() {
    let mut rejected = 0;
    for at in 0..RECORDED.len() {
        let mut damaged = RECORDED.to_vec();
        damaged[at] ^= 0x55;
        rejected += usize::from(read(&damaged) == Ok(None));
    }
    assert!(rejected > 100, "{rejected}");
}
