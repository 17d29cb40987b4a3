//! Definitions and objects of theirs, from the first byte to the last error.

mod cel;
mod definitions;
mod golden;
mod memory;
mod names;
mod properties;
mod schemas;

use serde_json::{Value, json};

use super::{Definition, Version};
use crate::{FieldError, Kind};

pub(super) fn told(errors: &[FieldError]) -> Vec<String> {
    errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect()
}

/// The kind of definitions.
pub(super) fn definitions() -> &'static Kind {
    let found = crate::find("apiextensions.k8s.io", "v1", "customresourcedefinitions");
    found.expect("it is built in")
}

pub(super) fn validate_create(definition: &Value) -> Vec<FieldError> {
    definitions().validate_create(definition)
}

pub(super) fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    definitions().validate_update(new, old)
}

/// A definition of widgets with this schema, completed as on creation.
pub(super) fn widgets(schema: Value) -> Value {
    let mut object = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                          "schema": {"openAPIV3Schema": schema}}],
        },
    });
    super::definition::apply_defaults(&mut object);
    definitions().prepare_for_create(&mut object);
    object
}

pub(super) fn defined(object: &Value) -> Definition {
    Definition::parse(object).unwrap_or_else(|errors| panic!("{:#?}", told(&errors)))
}

pub(super) fn first(definition: &Definition) -> &Version {
    &definition.versions[0]
}
