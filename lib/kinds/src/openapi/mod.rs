//! OpenAPI documents out of the one schema: the field tables of the kinds that are built in, and
//! the schemas of custom resources as their definitions have them. Names, types and extensions
//! are upstream's, since kubectl, client-go and Helm look them up; the help is our own.
//!
//! A document is made when somebody asks, and kept nowhere here. `Form::V3` is a document for
//! each group and version, `Form::V2` one for all, which `protobuf` writes the way older clients
//! ask for it.

mod custom;
mod definition;
mod names;
mod operations;
mod parameters;
pub mod protobuf;
mod schemas;

#[cfg(test)]
mod tests;

use serde_json::{Value, json};

use crate::KindRef;
use schemas::Schemas;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    V2,
    V3,
}

impl Form {
    /// Where a schema of this name is found.
    fn reference(self, name: &str) -> Value {
        match self {
            Self::V2 => json!({"$ref": format!("#/definitions/{name}")}),
            Self::V3 => json!({"$ref": format!("#/components/schemas/{name}")}),
        }
    }
}

/// The document of `kinds`: those of one group and version, or all. `definitions` are the
/// CustomResourceDefinitions of the custom ones among them.
pub fn document(form: Form, kinds: &[KindRef], definitions: &[Value], version: &str) -> Value {
    let mut schemas = Schemas::new(form);
    let mut paths = serde_json::Map::new();
    for kind in kinds {
        let named = match kind {
            KindRef::Builtin(kind) => schemas.kind(kind),
            KindRef::Custom(kind) => custom::add(&mut schemas, kind, definitions),
        };
        operations::add(&mut paths, &mut schemas, kind, &named);
    }
    let info = json!({"title": "Kubernetes", "version": version});
    let schemas = schemas.finish();
    match form {
        Form::V2 => json!({
            "swagger": "2.0", "info": info, "paths": paths, "definitions": schemas,
        }),
        Form::V3 => json!({
            "openapi": "3.0.0", "info": info, "paths": paths, "components": {"schemas": schemas},
        }),
    }
}
