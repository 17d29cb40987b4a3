//! Definitions of the shape of others' and objects of theirs, from the first byte on.

use serde_json::{Value, json};
use skiff_proto::{FieldValidation, Timestamp};

use super::{defined, definitions, first, told, validate_create};
use crate::custom::definition::{apply_defaults, decode, warnings};
use crate::custom::{Definition, Version};

pub(super) const CERTIFICATE: &str = include_str!("../../../tests/data/certificate.json");
pub(super) const MONITOR: &str = include_str!("../../../tests/data/monitor.json");
pub(super) const ROUTE: &str = include_str!("../../../tests/data/route.json");

pub(super) fn definition(text: &str) -> (Value, Definition) {
    let (mut object, found) =
        decode::decode(text.as_bytes(), FieldValidation::Strict).expect("a definition that reads");
    assert!(found.is_empty());
    apply_defaults(&mut object);
    definitions().prepare_for_create(&mut object);
    assert_eq!(told(&validate_create(&object)), Vec::<String>::new());
    let definition = defined(&object);
    (object, definition)
}

/// Read, completed and checked as on creation.
fn created(version: &Version, object: &Value) -> Result<Value, Vec<String>> {
    let text = object.to_string();
    let (mut object, _) = version
        .decode(text.as_bytes(), FieldValidation::Strict)
        .map_err(|status| vec![status.message])?;
    version.apply_defaults(&mut object).map_err(|status| vec![status.message])?;
    version.prepare_for_create(&mut object);
    let errors = version.validate_create(&object);
    if errors.is_empty() { Ok(object) } else { Err(told(&errors)) }
}

fn certificate(spec: Value) -> Value {
    json!({"apiVersion": "certs.example.com/v1", "kind": "Certificate",
           "metadata": {"name": "web", "namespace": "default"}, "spec": spec})
}

#[test]
fn a_certificate() {
    let (_, definition) = definition(CERTIFICATE);
    let version = first(&definition);
    assert_eq!(&*definition.names.short_names, ["cert".into(), "certs".into()]);
    let object = certificate(json!({
        "secretName": "web-tls", "issuerRef": {"name": "ca"}, "dnsNames": ["a.b"],
        "config": {"any": [{"thing": null}]}, "isCA": null,
    }));
    let stored = created(version, &object).expect("a valid object");
    assert_eq!(
        stored,
        certificate(json!({
            "secretName": "web-tls", "dnsNames": ["a.b"], "usages": ["digital signature"],
            "issuerRef": {"name": "ca", "kind": "Issuer", "group": "certs.example.com"},
            "privateKey": {"algorithm": "RSA"}, "config": {"any": [{"thing": null}]},
        }))
    );
    let mut shown = stored;
    shown["metadata"]["creationTimestamp"] = json!("2024-01-01T00:00:00Z");
    shown["status"] = json!({"conditions": [{"type": "Issuing", "status": "False"}, {"type": "Ready", "status": "True"}]});
    let now = Timestamp::parse("2024-01-01T01:00:00Z").expect("a time").system_time();
    let cells: Vec<String> = version.cells(&shown).iter().map(|cell| cell.text(now)).collect();
    assert_eq!(cells, ["True", "web-tls", "ca", "60m"]);
    assert_eq!(version.field_text(&shown, "spec.issuerRef.name").as_deref(), Some("ca"));
    assert_eq!(version.field_text(&shown, "metadata.namespace").as_deref(), Some("default"));
    assert_eq!(version.field_text(&shown, "spec.secretName"), None);
    assert_eq!(version.field_text(&json!({}), "spec.issuerRef.name").as_deref(), Some(""));
}

#[test]
fn a_certificate_that_is_wrong_in_many_ways() {
    let (_, definition) = definition(CERTIFICATE);
    let object = certificate(json!({
        "secretName": "Web", "issuerRef": {"name": ""}, "dnsNames": ["a", "a"], "commonName": "x".repeat(65),
        "ipAddresses": ["10.0.0.1", "10.0.0"], "privateKey": {"algorithm": "DSA", "size": 300},
        "renewBeforePercentage": 100, "isCA": "yes", "usages": ["signing"],
    }));
    let expected = [
        "spec.commonName: Too long: may not be more than 64 bytes",
        "spec.ipAddresses[1]: Invalid value: \"10.0.0\": spec.ipAddresses[1] in body must be of type ipv4: \"10.0.0\"",
        "spec.isCA: Invalid value: \"string\": spec.isCA in body must be of type boolean: \"string\"",
        "spec.issuerRef.name: Invalid value: \"\": spec.issuerRef.name in body should be at least 1 chars long",
        "spec.privateKey.algorithm: Unsupported value: \"DSA\": supported values: \"RSA\", \"ECDSA\", \"Ed25519\"",
        "spec.privateKey.size: Invalid value: 300: spec.privateKey.size in body should be a multiple of 256",
        "spec.renewBeforePercentage: Invalid value: 100: spec.renewBeforePercentage in body should be less than or equal to 99",
        "spec.secretName: Invalid value: \"Web\": spec.secretName in body should match '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'",
        "spec.usages[0]: Unsupported value: \"signing\": supported values: \"digital signature\", \"key encipherment\", \"server auth\", \"client auth\"",
        "spec.dnsNames[1]: Duplicate value: \"a\"",
    ];
    assert_eq!(created(first(&definition), &object), Err(expected.map(str::to_owned).to_vec()));
    let status = first(&definition).invalid("web", &first(&definition).validate_create(&object));
    assert_eq!(status.code, 422);
    assert!(status.message.starts_with("Certificate.certs.example.com \"web\" is invalid: [spec."));
}

#[test]
fn reading_tells_what_is_unknown() {
    let (_, definition) = definition(CERTIFICATE);
    let version = first(&definition);
    let text = r#"{"metadata": {"name": "a", "nom": 1}, "spec": {"secretName": "a", "secretName": "b",
        "issuerRef": {"name": "x", "nom": "y"}, "foo": {}}, "extra": 1}"#;
    let (object, warnings) = version.decode(text.as_bytes(), FieldValidation::Warn).expect("reads");
    assert_eq!(
        warnings,
        [
            "duplicate field \"spec.secretName\"",
            "unknown field \"metadata.nom\"",
            "unknown field \"extra\"",
            "unknown field \"spec.foo\"",
            "unknown field \"spec.issuerRef.nom\"",
        ]
    );
    assert_eq!(
        object,
        json!({"apiVersion": "certs.example.com/v1", "kind": "Certificate", "metadata": {"name": "a"},
               "spec": {"secretName": "b", "issuerRef": {"name": "x"}}})
    );
    let lead = "Certificate in version \"v1\" cannot be handled as a Certificate: ";
    let strict = version.decode(text.as_bytes(), FieldValidation::Strict).expect_err("refused");
    assert_eq!(strict.message, format!("{lead}strict decoding error: {}", warnings.join(", ")));
    for (text, expected) in [
        (
            r#"{"metadata": {"labels": "x"}}"#,
            "json: cannot unmarshal string into Go struct field ObjectMeta.metadata.labels of type map[string]string",
        ),
        (r#"{"kind": "Pod", "apiVersion": "v1"}"#, ""),
        ("{", ""),
        ("[]", ""),
        ("", ""),
    ] {
        let error = version.decode(text.as_bytes(), FieldValidation::Ignore).expect_err("refused");
        assert_eq!(error.code, 400, "{text}");
        if !expected.is_empty() {
            assert_eq!(error.message, format!("{lead}{expected}"));
        }
    }
    for (open, close) in [("[", "]"), ("{\"a\":", "}")] {
        let deep = format!("{{\"spec\":{}1{}}}", open.repeat(10_000), close.repeat(10_000));
        assert_eq!(
            version.decode(deep.as_bytes(), FieldValidation::Ignore).expect_err("deep").code,
            400
        );
    }
}

#[test]
fn writing_the_status_changes_nothing_else() {
    let (_, definition) = definition(CERTIFICATE);
    let version = first(&definition);
    let old = certificate(json!({"secretName": "a", "issuerRef": {"name": "x"}}));
    let mut new = old.clone();
    new["spec"]["secretName"] = json!("b");
    new["metadata"]["labels"] = json!({"a": "b"});
    new["status"] = json!({"revision": 1});
    let mut by_status = new.clone();
    version.prepare_for_status_update(&mut by_status, &old);
    assert_eq!(by_status["spec"], old["spec"]);
    assert_eq!(by_status["metadata"], old["metadata"]);
    assert_eq!(by_status["status"], json!({"revision": 1}));
    assert_eq!(version.validate_status_update(&by_status, &old), []);
    by_status["status"] = json!({"revision": "x", "conditions": [{"type": "A", "status": "True"}, {"type": "A", "status": "False"}]});
    assert_eq!(
        told(&version.validate_status_update(&by_status, &old)),
        [
            "status.revision: Invalid value: \"string\": revision in body must be of type integer: \"string\"",
            "status.conditions[1]: Duplicate value: {\"type\":\"A\"}",
        ]
    );
    // And an update of the object does not write the status.
    let mut by_main = new;
    version.prepare_for_update(&mut by_main, &old);
    assert_eq!(by_main.get("status"), None);
    assert!(version.bumps_generation(&by_main, &old));
    let mut relabelled = old.clone();
    relabelled["metadata"]["labels"] = json!({"a": "b"});
    assert!(!version.bumps_generation(&relabelled, &old));
}

fn monitor(spec: Value) -> Value {
    json!({"apiVersion": "metrics.example.com/v1", "kind": "Monitor",
           "metadata": {"name": "m", "namespace": "default"}, "spec": spec})
}

#[test]
fn a_monitor() {
    let (_, definition) = definition(MONITOR);
    let version = definition.version("v1").expect("a version");
    let served: Vec<&str> = definition.served().iter().map(|v| &*v.name).collect();
    assert_eq!(served, ["v1", "v1alpha1"]);
    assert_eq!(definition.storage().map(|v| &*v.name), Some("v1"));
    let stored = created(
        version,
        &monitor(json!({
            "selector": {}, "endpoints": [{"port": "web"}, {"targetPort": 80, "honorLabels": null, "params": {"a": ["b"]}}],
            "storage": {"size": "10Gi", "claim": {"apiVersion": "v1", "kind": "Claim", "metadata": {"name": "x", "creationTimestamp": null}}},
        })),
    );
    assert_eq!(
        stored,
        Ok(monitor(json!({
            "selector": {}, "replicas": 1, "interval": "30s",
            "endpoints": [{"port": "web", "scheme": "http"},
                          {"targetPort": 80, "honorLabels": null, "params": {"a": ["b"]}, "scheme": "http"}],
            "storage": {"size": "10Gi", "claim": {"apiVersion": "v1", "kind": "Claim", "metadata": {"name": "x"}}},
        })))
    );
    let scale = version.scale.as_ref().expect("a scale");
    let mut object = stored.expect("valid");
    scale.write(&mut object, &json!({"spec": {"replicas": 7}})).expect("scales");
    assert_eq!(scale.read(&object).expect("a scale")["spec"]["replicas"], 7);
    assert_eq!(
        created(version, &monitor(json!({
            "interval": "often", "endpoints": [{"port": "a", "targetPort": 1}, {"targetPort": true}],
            "storage": {"size": "big", "claim": {"kind": "Claim", "metadata": {"name": "a/b"}}}, "replicas": -1,
        }))),
        Err([
            "<nil>: Invalid value: \"\": \"spec.endpoints[0]\" must validate one and only one schema (oneOf). Found 2 valid alternatives",
            "spec.endpoints[1].targetPort: Invalid value: \"boolean\": spec.endpoints[1].targetPort in body must be of type integer,string: \"boolean\"",
            "<nil>: Invalid value: \"\": \"spec.endpoints[1].targetPort\" must validate at least one schema (anyOf)",
            "spec.endpoints[1].targetPort: Invalid value: \"boolean\": spec.endpoints[1].targetPort in body must be of type integer: \"boolean\"",
            "spec.interval: Invalid value: \"often\": spec.interval in body should match '^(0|(([0-9]+)y)?(([0-9]+)w)?(([0-9]+)d)?(([0-9]+)h)?(([0-9]+)m)?(([0-9]+)s)?(([0-9]+)ms)?)$'",
            "spec.replicas: Invalid value: -1: spec.replicas in body should be greater than or equal to 0",
            "spec.storage.size: Invalid value: \"big\": spec.storage.size in body should match '^(\\+|-)?(([0-9]+(\\.[0-9]*)?)|(\\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\\+|-)?(([0-9]+(\\.[0-9]*)?)|(\\.[0-9]+))))?$'",
            "spec.selector: Required value",
            ".spec.replicas: Invalid value: -1: should be a non-negative integer",
            "spec.storage.claim.apiVersion: Required value",
            "spec.storage.claim.metadata.name: Invalid value: \"a/b\": may not contain '/'",
        ].map(str::to_owned).to_vec())
    );
}

#[test]
fn an_object_is_shown_in_every_version() {
    let (_, definition) = definition(MONITOR);
    let old = definition.version("v1alpha1").expect("a version");
    assert_eq!(
        old.deprecation.as_deref(),
        Some(
            "metrics.example.com/v1alpha1 Monitor is deprecated; use metrics.example.com/v1 Monitor"
        )
    );
    assert_eq!(old.warnings(&json!({}), None).len(), 1);
    let mut object = monitor(json!({"selector": {}, "gone": 1}));
    old.present(&mut object);
    assert_eq!(object["apiVersion"], "metrics.example.com/v1alpha1");
    assert_eq!(object["spec"], json!({"selector": {}, "gone": 1}));
    // What another schema let in is dropped, and what is missing is filled in.
    definition.version("v1").expect("a version").present(&mut object);
    assert_eq!(object["apiVersion"], "metrics.example.com/v1");
    assert_eq!(object["spec"], json!({"selector": {}, "interval": "30s", "replicas": 1}));
}

#[test]
fn a_status_begins_with_its_default() {
    let mut route: Value = serde_json::from_str(ROUTE).expect("JSON");
    let pending = json!({"conditions": [{"type": "Accepted", "status": "Unknown"}]});
    let properties = "/spec/versions/0/schema/openAPIV3Schema/properties";
    route.pointer_mut(properties).expect("a schema")["status"] = json!({"type": "object",
        "x-kubernetes-preserve-unknown-fields": true, "default": pending});
    let (_, definition) = definition(&route.to_string());
    let object = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Route",
                        "metadata": {"name": "r", "namespace": "default"},
                        "spec": {}, "status": {"conditions": []}});
    let made = created(first(&definition), &object).expect("a route");
    assert_eq!(made["status"], pending);
    let mut read = made.clone();
    first(&definition).present(&mut read);
    assert_eq!(read, made);
}

#[test]
fn a_route() {
    let (object, definition) = definition(ROUTE);
    assert_eq!(warnings(&object, None), Vec::<String>::new());
    let version = first(&definition);
    let route = |spec: Value| {
        json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Route",
               "metadata": {"name": "r", "namespace": "default"}, "spec": spec})
    };
    let path = json!({"type": "PathPrefix", "value": "/"});
    assert_eq!(
        created(version, &route(json!({}))),
        Ok(route(json!({"rules": [{"matches": [{"path": path}]}]})))
    );
    assert_eq!(
        created(
            version,
            &route(
                json!({"rules": [{"backendRefs": [{"name": "web", "port": 80}], "matches": [{"path": {"value": "/x"}}, {}]}]})
            )
        ),
        Ok(route(json!({"rules": [{
            "backendRefs": [{"name": "web", "port": 80, "group": "", "kind": "Service", "weight": 1}],
            "matches": [{"path": {"type": "PathPrefix", "value": "/x"}}, {"path": path}],
        }]})))
    );
    assert_eq!(
        created(version, &route(json!({"hostnames": ["a", "b", "*.c.d", "*x"],
            "rules": [{"matches": [{"path": {"value": "x"}, "headers": [{"name": "h", "value": "1"}, {"name": "h", "value": "2"}]}],
                       "backendRefs": [{"port": 70000}]}]}))),
        Err([
            "spec.hostnames[3]: Invalid value: \"*x\": spec.hostnames[3] in body should match '^(\\*\\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'",
            "spec.hostnames: Too many: 4: must have at most 3 items",
            "spec.rules[0].backendRefs[0].port: Invalid value: 70000: spec.rules[0].backendRefs[0].port in body should be less than or equal to 65535",
            "spec.rules[0].backendRefs[0].name: Required value",
            "spec.rules[0].matches[0].path.value: Invalid value: \"x\": spec.rules[0].matches[0].path.value in body should match '^/'",
            "<nil>: Invalid value: \"\": \"spec.rules[0].matches[0].path\" must validate all the schemas (allOf). None validated",
            "spec.rules[0].matches[0].headers[1]: Duplicate value: {\"name\":\"h\"}",
            "<nil>: Invalid value: null: some validation rules were not checked because the object was invalid; correct the existing errors to complete validation",
        ].map(str::to_owned).to_vec())
    );
}

#[test]
fn the_identity_of_an_object_is_checked_again_before_it_is_stored() {
    let (_, definition) = definition(CERTIFICATE);
    let mut object = certificate(json!({}));
    object["kind"] = json!("Other");
    object["apiVersion"] = json!("v1");
    assert_eq!(
        told(&first(&definition).validate_create(&object)),
        [
            "kind: Invalid value: \"Other\": must be Certificate",
            "apiVersion: Invalid value: \"v1\": must be certs.example.com/v1",
        ]
    );
}

#[test]
fn a_huge_list_is_refused_in_a_short_answer() {
    let (_, definition) = definition(CERTIFICATE);
    let usages = vec!["x"; 300_000];
    let object =
        certificate(json!({"secretName": "a", "issuerRef": {"name": "x"}, "usages": usages}));
    let errors = created(first(&definition), &object).expect_err("refused");
    assert!((100..=110).contains(&errors.len()), "{}", errors.len());
    assert!(errors.iter().map(String::len).sum::<usize>() < 50_000);
    let large = format!("{{\"spec\":\"{}\"}}", "x".repeat(4 << 20));
    let error = first(&definition).decode(large.as_bytes(), FieldValidation::Strict);
    assert_eq!(error.expect_err("too large").code, 413);
}
