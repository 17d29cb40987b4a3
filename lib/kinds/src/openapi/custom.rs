//! Custom resources: the schema of their CRD, with the fields that every object has.

use serde_json::{Value, json};

use super::Form;
use super::names::custom_package;
use super::schemas::{Named, Schemas, help};
use crate::builtin::shared::meta::OBJECT_META;
use crate::custom::CustomKind;
use crate::validation::{flag, list, text};

const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";

pub fn add(schemas: &mut Schemas, kind: &CustomKind, definitions: &[Value]) -> Named {
    let (names, resource) = (kind.names(), &kind.resource);
    let name = format!("{}.{}", names.plural, names.group);
    let definition = definitions.iter().find(|known| text(&known["metadata"], "name") == name);
    let versions = definition.map_or(&[][..], |known| list(&known["spec"], "versions"));
    let version = versions.iter().find(|known| text(known, "name") == &*resource.version);
    let built_in = kind.definition().built_in;
    let built_in = built_in.map(|kind| json!({"schema": {"openAPIV3Schema": kind.schema()}}));
    let version = built_in.as_ref().or(version).unwrap_or(&Value::Null);
    let package = custom_package(&resource.group, &resource.version);
    let one = format!("{package}.{}", names.kind);
    schemas.reference(&one, |schemas| {
        let mut schema = root(schemas, &version["schema"]["openAPIV3Schema"]);
        let selectable = list(version, "selectableFields").iter();
        let paths = selectable.map(|field| text(field, "jsonPath").trim_start_matches('.'));
        let fields: Vec<Value> = paths.map(|path| json!({"fieldPath": path})).collect();
        if !fields.is_empty() {
            schema["x-kubernetes-selectable-fields"] = fields.into();
        }
        schema
    });
    schemas.mark(&one, resource, &names.kind);
    let list = format!("{package}.{}", names.list_kind);
    schemas.list(&list, &one, resource, &names.list_kind);
    Named { one, list }
}

fn root(schemas: &mut Schemas, written: &Value) -> Value {
    // Clients of version 2 reject every field that is not listed, unless none is.
    if !written.is_object() || (schemas.form == Form::V2 && flag(written, PRESERVE_UNKNOWN)) {
        return json!({"type": "object"});
    }
    let mut schema = written.clone();
    publish(schemas, &mut schema);
    schema["type"] = json!("object");
    add_object_fields(schemas, &mut schema);
    schema
}

/// Adapts a schema and those below it to the document.
fn publish(schemas: &mut Schemas, schema: &mut Value) {
    if schemas.form == Form::V2 {
        simplify(schema);
    }
    let Value::Object(fields) = schema else { return };
    fields.retain(|key, _| !matches!(key.as_str(), "example" | "externalDocs"));
    for (key, value) in fields {
        match (key.as_str(), value) {
            ("items" | "additionalProperties", below) => publish(schemas, below),
            ("properties", Value::Object(properties)) => {
                properties.values_mut().for_each(|below| publish(schemas, below));
            }
            _ => {}
        }
    }
    let lists_fields =
        schemas.form == Form::V3 || (schema["type"] == "object" && !flag(schema, PRESERVE_UNKNOWN));
    if lists_fields && flag(schema, "x-kubernetes-embedded-resource") {
        add_object_fields(schemas, schema);
        let mut required = list(schema, "required").to_vec();
        for field in ["kind", "apiVersion"].map(Value::from) {
            if !required.contains(&field) {
                required.push(field);
            }
        }
        schema["required"] = required.into();
    }
}

fn add_object_fields(schemas: &mut Schemas, schema: &mut Value) {
    let metadata = schemas.table(&OBJECT_META);
    let description = json!({"description": help("metadata", "")});
    schema["properties"]["metadata"] = schemas.with(metadata, description);
    for field in ["apiVersion", "kind"] {
        schema["properties"][field] = schemas.common(field);
    }
}

/// Removes what OpenAPI 2 cannot express, and what would make its clients reject valid objects.
fn simplify(schema: &mut Value) {
    let is_open = flag(schema, "nullable") || flag(schema, PRESERVE_UNKNOWN);
    let is_nullable = |name: &&Value| {
        flag(&schema["additionalProperties"], "nullable")
            || flag(&schema["properties"][name.as_str().unwrap_or_default()], "nullable")
    };
    let required = list(schema, "required").iter().filter(|name| !is_nullable(name));
    let required: Vec<Value> = required.cloned().collect();
    let is_untyped = flag(schema, "nullable")
        || flag(schema, "x-kubernetes-int-or-string")
        || (is_open && matches!(text(schema, "type"), "object" | "array"));
    let Value::Object(fields) = schema else { return };
    fields.retain(|key, _| match key.as_str() {
        "allOf" | "anyOf" | "oneOf" | "not" | "nullable" | "required" | "default" => false,
        "items" | "properties" => !is_open,
        "type" => !is_untyped,
        _ => true,
    });
    if !required.is_empty() {
        fields.insert("required".into(), required.into());
    }
}
