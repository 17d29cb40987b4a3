//! Golden parts of documents, and what must hold of each of them.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use serde_json::{Value, json};

use super::{Form, document, protobuf};
use crate::custom::Definition;
use crate::field_table::{FieldTable, Shape};
use crate::{Catalog, KindRef, kinds};

fn builtin() -> Vec<KindRef> {
    kinds().iter().copied().map(KindRef::Builtin).collect()
}

fn schemas(form: Form, document: &Value) -> &Value {
    match form {
        Form::V2 => &document["definitions"],
        Form::V3 => &document["components"]["schemas"],
    }
}

/// Every `$ref` below a value.
fn references<'a>(value: &'a Value, found: &mut HashSet<&'a str>) {
    match value {
        Value::Object(members) => {
            found.extend(members.get("$ref").and_then(Value::as_str));
            members.values().for_each(|below| references(below, found));
        }
        Value::Array(items) => items.iter().for_each(|item| references(item, found)),
        _ => {}
    }
}

#[test]
fn fields_are_described_as_upstream_does() {
    let document = document(Form::V3, &builtin(), &[], "v1.36.0");
    let schemas = schemas(Form::V3, &document);
    let container = &schemas["io.k8s.api.core.v1.Container"];
    assert_eq!(container["required"], json!(["name"]));
    let mut ports = container["properties"]["ports"].clone();
    assert!(ports["description"].take().is_string());
    assert_eq!(
        ports,
        json!({
            "description": null,
            "type": "array",
            "items": {"$ref": "#/components/schemas/io.k8s.api.core.v1.ContainerPort"},
            "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["containerPort", "protocol"],
            "x-kubernetes-patch-merge-key": "containerPort",
            "x-kubernetes-patch-strategy": "merge",
        })
    );
    let port = &schemas["io.k8s.api.core.v1.ContainerPort"]["properties"];
    assert_eq!(port["protocol"]["default"], "TCP");
    assert_eq!(port["protocol"]["enum"], json!(["SCTP", "TCP", "UDP"]));
    assert_eq!(port["containerPort"]["format"], "int32");
    let deployment = &schemas["io.k8s.api.apps.v1.Deployment"];
    assert_eq!(
        deployment["x-kubernetes-group-version-kind"],
        json!([{"group": "apps", "version": "v1", "kind": "Deployment"}])
    );
    assert_eq!(
        deployment["properties"]["metadata"]["allOf"][0]["$ref"],
        "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"
    );
    // Both groups have a type of this name.
    for group in ["core", "discovery"] {
        assert!(schemas[format!("io.k8s.api.{group}.v1.EndpointPort")].is_object(), "{group}");
    }
}

#[test]
fn every_reference_leads_somewhere_and_every_operation_has_its_own_id() {
    for form in [Form::V2, Form::V3] {
        let document = document(form, &builtin(), &[], "v1.36.0");
        let mut found = HashSet::new();
        references(&document, &mut found);
        assert!(found.len() > 100);
        for reference in found {
            let pointer = reference.trim_start_matches('#');
            assert!(document.pointer(pointer).is_some_and(Value::is_object), "{reference}");
        }
        let mut ids = HashSet::new();
        for (path, item) in document["paths"].as_object().expect("paths") {
            for method in ["get", "put", "post", "patch", "delete"] {
                let Some(operation) = item.get(method) else { continue };
                assert!(ids.insert(operation["operationId"].to_string()), "{path} {method}");
            }
        }
    }
}

/// kubectl sends a change only where it finds this parameter.
#[test]
fn every_kind_can_be_patched_with_field_validation() {
    for form in [Form::V2, Form::V3] {
        let document = document(form, &builtin(), &[], "v1.36.0");
        let patches = document["paths"].as_object().expect("paths").values();
        let patches: Vec<&Value> = patches.filter_map(|item| item.get("patch")).collect();
        for kind in kinds() {
            let own = patches.iter().find(|patch| {
                patch["x-kubernetes-group-version-kind"]["kind"] == kind.kind
                    && patch["x-kubernetes-group-version-kind"]["group"] == *kind.resource.group
            });
            let parameters = own.and_then(|patch| patch["parameters"].as_array());
            let named =
                |known: &Value| known["name"] == "fieldValidation" && known["in"] == "query";
            assert!(parameters.is_some_and(|all| all.iter().any(named)), "{}", kind.kind);
        }
    }
}

/// kubectl makes a strategic merge patch only where it finds the format.
#[test]
fn the_formats_of_patches() {
    let document = document(Form::V3, &builtin(), &[], "v1.36.0");
    let path = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
    let formats = path["patch"]["requestBody"]["content"].as_object().expect("formats");
    assert_eq!(
        formats.keys().collect::<Vec<_>>(),
        [
            "application/apply-patch+yaml",
            "application/json-patch+json",
            "application/merge-patch+json",
            "application/strategic-merge-patch+json",
        ]
    );
}

#[test]
fn custom_resources_have_their_schema_as_written() {
    let definition = json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object", "description": "A widget.", "properties": {"spec": {
                    "type": "object", "properties": {
                        "size": {"type": "integer", "description": "How big it is.", "nullable": true},
                        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true,
                            "properties": {"a": {"type": "string"}}},
                    },
                }},
            }}}],
        },
        "status": {"conditions": [{"type": "Established", "status": "True"}]},
    });
    let catalog = Catalog::default().with(&Arc::new(Definition::load(&definition)), 1);
    let custom: Vec<KindRef> =
        catalog.kinds().filter(|kind| kind.resource().group == "example.com").collect();
    let spec = |form| {
        let document = document(form, &custom, std::slice::from_ref(&definition), "v1.36.0");
        let widget = schemas(form, &document)["com.example.v1.Widget"].clone();
        assert!(
            widget["properties"]["metadata"].is_object()
                && widget["properties"]["kind"].is_object()
        );
        let path = "/apis/example.com/v1/namespaces/{namespace}/widgets/{name}";
        let patch = document["paths"][path]["patch"].to_string();
        assert!(patch.contains("merge-patch+json") && !patch.contains("strategic"));
        widget["properties"]["spec"]["properties"].clone()
    };
    let written = definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone();
    assert_eq!(spec(Form::V3), written["properties"]["spec"]["properties"]);
    assert_eq!(
        spec(Form::V2),
        json!({"size": {"description": "How big it is."},
            "free": {"x-kubernetes-preserve-unknown-fields": true}})
    );
}

/// All tables that kinds are made of, by their names.
fn tables() -> BTreeMap<&'static str, Vec<&'static FieldTable>> {
    fn add(table: &'static FieldTable, all: &mut BTreeMap<&'static str, Vec<&'static FieldTable>>) {
        let known = all.entry(table.name).or_default();
        if known.iter().any(|known| std::ptr::eq(*known, table)) {
            return;
        }
        known.push(table);
        for field in table.fields {
            if let Shape::Object(below) | Shape::Objects(below) | Shape::ObjectMap(below) =
                field.shape
            {
                add(below, all);
            }
        }
    }
    let mut all = BTreeMap::new();
    kinds().iter().for_each(|kind| add(kind.fields, &mut all));
    all
}

#[test]
fn every_type_and_field_has_help() {
    let mut tables = tables();
    // The schema of a CRD comes from `custom::definition::fields`, not from these tables.
    tables.retain(|name, _| !name.starts_with("CustomResourceDefinition"));
    assert!(tables.contains_key("PodSpec"));
    for table in tables.values().flatten() {
        assert!(!table.help().is_empty(), "{} has no help", table.name);
        for (field, own) in table.fields_with_help() {
            let help = super::schemas::help(field.name, own);
            assert!(!help.is_empty(), "{}.{} has no help", table.name, field.name);
        }
    }
}

/// As `protoc --decode_raw` shows messages: field numbers, wire types and lengths must be whole.
fn fields(mut message: &[u8]) -> Vec<(u64, &[u8])> {
    fn varint(message: &mut &[u8]) -> u64 {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = message.split_first().expect("a whole number");
            *message = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return number;
            }
        }
        panic!("a number of more than 64 bits");
    }
    let mut fields = Vec::new();
    while !message.is_empty() {
        let tag = varint(&mut message);
        let length = match tag & 7 {
            0 => {
                varint(&mut message);
                0
            }
            1 => 8,
            2 => varint(&mut message) as usize,
            other => panic!("wire type {other}"),
        };
        let (value, rest) = message.split_at(length);
        message = rest;
        fields.push((tag >> 3, value));
    }
    fields
}

#[test]
fn version_2_as_protobuf() {
    let document = document(Form::V2, &builtin(), &[], "v1.36.0");
    let encoded = protobuf::encode(&document);
    let top = fields(&encoded);
    assert_eq!(top[0], (1, &b"2.0"[..]));
    let definitions = top.iter().find(|(field, _)| *field == 9).expect("definitions").1;
    let text = |field: &(u64, &[u8])| String::from_utf8_lossy(field.1).into_owned();
    let pairs: Vec<_> = fields(definitions).iter().map(|(_, pair)| fields(pair)).collect();
    assert_eq!(pairs.len(), document["definitions"].as_object().expect("definitions").len());
    let protocol = pairs.iter().find(|pair| text(&pair[0]) == "io.k8s.api.core.v1.EnvVar");
    let schema = fields(protocol.expect("EnvVar")[1].1);
    let numbers: Vec<u64> = schema.iter().map(|(field, _)| *field).collect();
    // Description, required, type, properties.
    assert_eq!(numbers, [4, 19, 22, 25]);
    assert_eq!(text(&schema[1]), "name");
    assert_eq!(text(&fields(schema[2].1)[0]), "object");
}
