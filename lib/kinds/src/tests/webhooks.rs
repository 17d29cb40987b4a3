//! Webhook configurations, compared with the recorded responses of kube-apiserver 1.34.

use serde_json::{Value, json};

use super::{kind, prepared};

const MUTATING: &str = "MutatingWebhookConfiguration";

/// A valid configuration, with the fields of `change` replaced in its webhook.
fn configuration(change: &Value) -> Value {
    let mut webhook = json!({"name": "a.example.com", "sideEffects": "None",
        "clientConfig": {"url": "https://127.0.0.1/x"}, "admissionReviewVersions": ["v1"]});
    for (key, value) in change.as_object().expect("fields") {
        webhook[key] = value.clone();
    }
    prepared(kind(MUTATING), &json!({"metadata": {"name": "a"}, "webhooks": [webhook]}))
}

#[test]
fn webhook_validation_matches_kube_apiserver() {
    let recorded = include_str!("../../tests/data/webhook_validation.json");
    for case in serde_json::from_str::<Vec<Value>>(recorded).expect("cases") {
        let errors = kind(MUTATING).validate_create(&configuration(&case["change"]));
        let errors = errors.iter().map(|error| format!("{}: {}", error.field, error.message));
        assert_eq!(errors.collect::<Value>(), case["errors"], "{}", case["change"]);
    }
}

#[test]
fn webhook_defaults_match_kube_apiserver() {
    let mut rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"],
        "resources": ["pods"]});
    let service = json!({"service": {"namespace": "b", "name": "a"}});
    let object = configuration(&json!({"rules": [rule], "clientConfig": service}));
    rule["scope"] = "*".into();
    let expected = json!([{"name": "a.example.com", "rules": [rule],
        "clientConfig": {"service": {"namespace": "b", "name": "a", "port": 443}},
        "failurePolicy": "Fail", "matchPolicy": "Equivalent", "reinvocationPolicy": "Never",
        "namespaceSelector": {}, "objectSelector": {}, "sideEffects": "None",
        "timeoutSeconds": 10, "admissionReviewVersions": ["v1"]}]);
    assert_eq!(object["webhooks"], expected);
}

#[test]
fn a_webhook_for_leases_is_warned_about_the_exemption() {
    let warnings = |resource: &str| {
        let object = configuration(&json!({"rules": [{"resources": [resource]}]}));
        kind(MUTATING).warnings(&object, None)
    };
    assert!(warnings("leases")[0].starts_with("webhooks[0].rules: for leases, failed calls"));
    assert!(warnings("nodes").is_empty());
}
