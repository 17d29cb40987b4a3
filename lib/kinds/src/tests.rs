//! All kinds together: golden defaults of minimal manifests, and a table of broken ones with
//! the words that upstream has for them.

mod batch;
mod defaults;
mod models;
mod odd;
mod parts;
mod quotas;
mod refused;
mod resize;
mod validation;
mod webhooks;
mod workloads;

use serde_json::Value;
use skiff_proto::FieldValidation;

use super::{Kind, kinds};

fn kind(name: &str) -> &'static Kind {
    kinds().iter().copied().find(|k| k.kind == name).expect("a kind that is served")
}

/// Decoded and with its defaults, as it would be stored but for what the core adds.
fn prepared(kind: &Kind, manifest: &Value) -> Value {
    let text = manifest.to_string();
    let (mut object, _) =
        kind.decode(text.as_bytes(), FieldValidation::Strict).expect("a manifest that decodes");
    kind.apply_defaults(&mut object);
    object
}

#[test]
fn names_of_kinds() {
    for kind in kinds() {
        assert_eq!(kind.singular, kind.kind.to_lowercase());
        assert_eq!(kind.fields.name, kind.kind);
        assert!(kind.fields.fields.len() < 64, "decoding counts fields in 64 bits");
        let found = super::find(&kind.resource.group, "", &kind.resource.plural);
        assert!(found.is_some_and(|f| f.kind == kind.kind));
    }
    let mut words = std::collections::HashSet::new();
    // Other versions of a kind have its names, too.
    for kind in kinds().iter().filter(|kind| kind.rules.conversion.is_none()) {
        let plural: &str = &kind.resource.plural;
        for word in kind.short_names.iter().copied().chain([plural, kind.singular]) {
            // Endpoints and the like are one word for one and many.
            assert!(words.insert(word) || plural == kind.singular, "{word} means two kinds");
        }
    }
}

#[test]
fn fields_to_select_by() {
    let object = serde_json::json!({
        "metadata": {"name": "a"},
        "spec": {"nodeName": "n1"},
        "status": {"replicas": 3},
        "source": {"component": "kubelet"},
    });
    for (name, path, expected) in [
        ("Pod", "metadata.name", Some("a")),
        ("Pod", "spec.nodeName", Some("n1")),
        ("Pod", "spec.hostNetwork", Some("false")),
        ("Pod", "status.phase", Some("")),
        ("Pod", "spec.containers", None),
        ("ReplicaSet", "status.replicas", Some("3")),
        ("Job", "status.successful", Some("0")),
        ("Node", "spec.unschedulable", Some("false")),
        ("Event", "source", Some("kubelet")),
        ("ConfigMap", "data", None),
    ] {
        assert_eq!(kind(name).field_text(&object, path).as_deref(), expected, "{name} {path}");
    }
}

#[test]
fn no_kind_keeps_a_placeholder_of_the_default() {
    for kind in crate::kinds() {
        let names = [&*kind.resource.plural, kind.kind, kind.singular, kind.fields.name];
        assert!(!names.contains(&"") && !kind.columns.columns.is_empty(), "{names:?}");
    }
}
