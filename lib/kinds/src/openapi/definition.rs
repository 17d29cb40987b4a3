//! CustomResourceDefinitions, whose fields have tables of their own since schemas hold schemas.

use serde_json::{Map, Value, json};

use super::schemas::{Schemas, array, describe, help};
use crate::Kind;
use crate::builtin::apiextensions::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use crate::builtin::shared::meta::OBJECT_META;
use crate::custom::definition::fields::{DEFINITION, Shape, Table};
use crate::field_table::Scalar;

/// What a client has to write.
const REQUIRED: &[(&str, &[&str])] = &[
    ("CustomResourceDefinition", &["spec"]),
    ("CustomResourceDefinitionSpec", &["group", "names", "scope", "versions"]),
    ("CustomResourceDefinitionNames", &["kind", "plural"]),
    ("CustomResourceDefinitionVersion", &["name", "served", "storage"]),
    ("CustomResourceColumnDefinition", &["name", "type", "jsonPath"]),
    ("CustomResourceConversion", &["strategy"]),
    ("CustomResourceSubresourceScale", &["specReplicasPath", "statusReplicasPath"]),
    ("SelectableField", &["jsonPath"]),
    ("ServiceReference", &["name", "namespace"]),
    ("ValidationRule", &["rule"]),
    ("WebhookConversion", &["conversionReviewVersions"]),
];

const JSON: (&str, &str) = ("JSON", "Any JSON value.");
const SCHEMA_OR_BOOL: (&str, &str) =
    ("JSONSchemaPropsOrBool", "A schema, or a boolean that allows or forbids any value.");
const SCHEMA_OR_SCHEMAS: (&str, &str) =
    ("JSONSchemaPropsOrArray", "A schema or a list of schemas.");
const SCHEMA_OR_TEXTS: (&str, &str) =
    ("JSONSchemaPropsOrStringArray", "A schema or a list of field names.");

pub fn is_of(kind: &Kind) -> bool {
    std::ptr::eq(kind.fields, &CUSTOM_RESOURCE_DEFINITION)
}

pub fn add(schemas: &mut Schemas, _: &Kind, name: &str) {
    let package = name.trim_end_matches(DEFINITION.name);
    schemas.reference(name, |schemas| {
        let mut schema = object(schemas, package, &DEFINITION);
        for field in ["apiVersion", "kind"] {
            schema["properties"][field] = schemas.common(field);
        }
        schema["properties"]["metadata"] = schemas.table(&OBJECT_META);
        schema
    });
}

fn object(schemas: &mut Schemas, package: &str, table: &'static Table) -> Value {
    let mut schema = json!({"type": "object"});
    describe(&mut schema, table.help);
    if let Some((_, required)) = REQUIRED.iter().find(|(name, _)| *name == table.name) {
        schema["required"] = json!(required);
    }
    let mut properties = Map::new();
    for field in table.fields {
        let mut more = json!({});
        describe(&mut more, help(field.name, field.help));
        let field_schema = shape(schemas, package, &field.shape);
        properties.insert(field.name.to_owned(), schemas.with(field_schema, more));
    }
    if !properties.is_empty() {
        schema["properties"] = properties.into();
    }
    schema
}

fn shape(schemas: &mut Schemas, package: &str, shape: &Shape) -> Value {
    let mut one = |table: &'static Table| {
        let name = format!("{package}{}", table.name);
        schemas.reference(&name, |schemas| object(schemas, package, table))
    };
    match shape {
        Shape::Object(table) => one(table),
        Shape::Objects(table) => atomic(one(table)),
        Shape::MapOf(table) => json!({"type": "object", "additionalProperties": one(table)}),
        Shape::Text => json!({"type": "string"}),
        Shape::Texts => atomic(json!({"type": "string"})),
        Shape::Float => json!({"type": "number", "format": "double"}),
        Shape::Bool => schemas.scalar(Scalar::Bool),
        Shape::Int32 => schemas.scalar(Scalar::Int32),
        Shape::Int64 => schemas.scalar(Scalar::Int64),
        Shape::Bytes => schemas.scalar(Scalar::Bytes),
        Shape::Time => schemas.scalar(Scalar::Time),
        Shape::Any => several(schemas, package, &JSON),
        Shape::Anys => atomic(several(schemas, package, &JSON)),
        Shape::SchemaOrBool => several(schemas, package, &SCHEMA_OR_BOOL),
        Shape::SchemaOrSchemas => several(schemas, package, &SCHEMA_OR_SCHEMAS),
        Shape::MapOfSchemaOrTexts => {
            let value = several(schemas, package, &SCHEMA_OR_TEXTS);
            json!({"type": "object", "additionalProperties": value})
        }
    }
}

fn atomic(items: Value) -> Value {
    let mut list = array(items);
    list["x-kubernetes-list-type"] = json!("atomic");
    list
}

/// What may be of several types has a schema that names none.
fn several(schemas: &mut Schemas, package: &str, (name, help): &(&str, &str)) -> Value {
    schemas.reference(&format!("{package}{name}"), |_| json!({"description": help}))
}
