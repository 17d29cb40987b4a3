//! Schemas of types, each once, under its name.

use serde_json::{Map, Value, json};

use super::names::{INT_OR_STRING, META, Names, QUANTITY};
use super::{Form, definition};
use crate::Kind;
use crate::field_table::{
    Field, FieldDefault, FieldTable, ListType, MapType, Presence, Scalar, Shape,
};

const MAP_TYPE: &str = "x-kubernetes-map-type";

/// Always written by the server, and yet not asked of a client.
const OPTIONAL: &[(&str, &str)] = &[
    ("ContainerImage", "names"),
    ("EndpointSlice", "ports"),
    ("NetworkPolicySpec", "podSelector"),
    ("NodeRuntimeHandler", "name"),
    ("ProjectedVolumeSource", "sources"),
    ("StatefulSetOrdinals", "start"),
    ("StatefulSetStatus", "availableReplicas"),
];
/// Asked of a client, though validation tells it that they are missing, and not the decoder.
const ASKED_FOR: &[(&str, &str)] = &[("CronJobSpec", "schedule"), ("HTTPIngressPath", "pathType")];

pub struct Schemas {
    pub form: Form,
    names: Names,
    made: Map<String, Value>,
}

/// What the schemas of a kind and of its lists are called.
pub struct Named {
    pub one: String,
    pub list: String,
}

impl Schemas {
    pub fn new(form: Form) -> Self {
        Self { form, names: Names::new(), made: Map::new() }
    }

    pub fn finish(self) -> Map<String, Value> {
        self.made
    }

    /// A reference to what `make` makes, the first time somebody refers to it.
    pub fn reference(&mut self, name: &str, make: impl FnOnce(&mut Self) -> Value) -> Value {
        if !self.made.contains_key(name) {
            // In place first: a type may hold itself.
            self.made.insert(name.to_owned(), Value::Null);
            let schema = make(self);
            self.made.insert(name.to_owned(), schema);
        }
        self.form.reference(name)
    }

    /// The schema of a kind that is built in, and of its lists.
    pub fn kind(&mut self, kind: &'static Kind) -> Named {
        let one = self.names.of(kind.fields).to_owned();
        if definition::is_of(kind) {
            definition::add(self, kind, &one);
        } else {
            self.table(kind.fields);
        }
        self.mark(&one, &kind.resource, kind.kind);
        let list = format!("{one}List");
        self.list(&list, &one, &kind.resource, &format!("{}List", kind.kind));
        Named { one, list }
    }

    /// Which kind a schema is of.
    pub fn mark(&mut self, name: &str, resource: &skiff_proto::Resource, kind: &str) {
        if let Some(schema) = self.made.get_mut(name) {
            schema["x-kubernetes-group-version-kind"] = json!([gvk(resource, kind)]);
        }
    }

    /// Adds the schema `name` of the list kind `kind`, whose items are of the schema `one`.
    pub fn list(&mut self, name: &str, one: &str, resource: &skiff_proto::Resource, kind: &str) {
        self.reference(name, |schemas| {
            let items = json!({"type": "array", "items": schemas.form.reference(one),
                "description": "The objects in the list."});
            json!({
                "type": "object",
                "description": format!("{kind} holds the objects that a list request returns."),
                "required": ["items"],
                "properties": {
                    "apiVersion": schemas.common("apiVersion"),
                    "kind": schemas.common("kind"),
                    "metadata": schemas.meta("ListMeta"),
                    "items": items,
                },
            })
        });
        self.mark(name, resource, kind);
    }

    /// A field that every object has.
    pub fn common(&self, field: &str) -> Value {
        json!({"type": "string", "description": help(field, "")})
    }

    /// A type that only the server's answers and options have.
    pub fn meta(&mut self, name: &str) -> Value {
        self.reference(&format!("{META}.{name}"), |_| meta(name))
    }

    /// A reference to the type of a table.
    pub fn table(&mut self, table: &'static FieldTable) -> Value {
        let name = self.names.of(table).to_owned();
        self.reference(&name, |schemas| {
            let fields = table.fields_with_help();
            let properties: Map<String, Value> = fields
                .map(|(field, own)| (field.name.to_owned(), schemas.field(field, own)))
                .collect();
            let mut schema = json!({"type": "object"});
            describe(&mut schema, table.help());
            let required: Vec<&str> = table
                .fields
                .iter()
                .filter(|field| is_asked_for(table, field))
                .map(|field| field.name)
                .collect();
            if !required.is_empty() {
                schema["required"] = json!(required);
            }
            if !properties.is_empty() {
                schema["properties"] = properties.into();
            }
            if table.map == MapType::Atomic {
                schema[MAP_TYPE] = json!("atomic");
            }
            // Also in the documents of other kinds, which hold this one.
            if let Some(kind) = crate::kinds().iter().find(|k| std::ptr::eq(k.fields, table)) {
                schema["x-kubernetes-group-version-kind"] = json!([gvk(&kind.resource, kind.kind)]);
            }
            schema
        })
    }

    fn field(&mut self, field: &Field, own_help: &str) -> Value {
        let schema = match field.shape {
            Shape::One(scalar) => self.element(scalar, field),
            Shape::Object(table) => self.table(table),
            Shape::Scalars(scalar) => array(self.element(scalar, field)),
            Shape::Objects(table) => array(self.table(table)),
            Shape::ObjectMap(table) => {
                json!({"type": "object", "additionalProperties": self.table(table)})
            }
            Shape::Map(scalar) => {
                json!({"type": "object", "additionalProperties": self.scalar(scalar)})
            }
        };
        let mut more = json!({});
        describe(&mut more, help(field.name, own_help));
        match field.default {
            FieldDefault::None | FieldDefault::EmptyObject => {}
            FieldDefault::Text(text) => more["default"] = json!(text),
            FieldDefault::Int(number) => more["default"] = json!(number),
            FieldDefault::Bool(on) => more["default"] = json!(on),
        }
        merging(&mut more, field);
        self.with(schema, more)
    }

    /// A schema with more said of it. In OpenAPI 3.0 nothing may stand beside a reference.
    pub fn with(&self, mut schema: Value, more: Value) -> Value {
        let Value::Object(more) = more else { return schema };
        if more.is_empty() {
            return schema;
        }
        if self.form == Form::V3 && schema.get("$ref").is_some() {
            schema = json!({"allOf": [schema]});
        }
        if let Value::Object(schema) = &mut schema {
            schema.extend(more);
        }
        schema
    }

    /// What a field holds one of, or a list of.
    fn element(&mut self, scalar: Scalar, field: &Field) -> Value {
        let mut schema = self.scalar(scalar);
        if let Some(values) = field.values {
            let mut values = values.to_vec();
            values.sort_unstable();
            schema["enum"] = json!(values);
        }
        schema
    }

    pub fn scalar(&mut self, scalar: Scalar) -> Value {
        match scalar {
            Scalar::String => json!({"type": "string"}),
            Scalar::Int32 => json!({"type": "integer", "format": "int32"}),
            Scalar::Int64 => json!({"type": "integer", "format": "int64"}),
            Scalar::Bool => json!({"type": "boolean"}),
            Scalar::Bytes => json!({"type": "string", "format": "byte"}),
            Scalar::Any => json!({"type": "object"}),
            Scalar::Time => self.meta("Time"),
            Scalar::MicroTime => self.meta("MicroTime"),
            Scalar::Quantity => self.either(
                QUANTITY,
                "number",
                json!({"description":
                "A number with an optional suffix, such as 500m, 1.5, 128Mi or 2G."}),
            ),
            Scalar::IntOrString => self.either(
                INT_OR_STRING,
                "integer",
                json!({
                "description": "An integer or a string, such as 8080, \"http\" or \"25%\".",
                "format": "int-or-string"}),
            ),
        }
    }

    /// A string that may be written as a number; version 2 knows no alternatives.
    fn either(&mut self, name: &str, other: &str, mut schema: Value) -> Value {
        self.reference(name, |schemas| {
            match schemas.form {
                Form::V2 => schema["type"] = json!("string"),
                Form::V3 => schema["oneOf"] = json!([{"type": "string"}, {"type": other}]),
            }
            schema
        })
    }
}

pub fn gvk(resource: &skiff_proto::Resource, kind: &str) -> Value {
    json!({"group": resource.group, "version": resource.version, "kind": kind})
}

pub fn array(items: Value) -> Value {
    json!({"type": "array", "items": items})
}

/// A field's own sentence, or else that of the field of this name that every object has.
pub fn help<'a>(field: &str, own: &'a str) -> &'a str {
    match field {
        _ if !own.is_empty() => own,
        // The conformance tests look for the first words of this text and of that for metadata.
        "apiVersion" => "APIVersion defines the group and version of the object, such as apps/v1.",
        "kind" => "Kind of the object, such as Pod or Deployment.",
        "metadata" => "Standard object's metadata: name, namespace, labels and more.",
        "spec" => "The desired state of the object.",
        "status" => "The actual state of the object, as the cluster last reported it.",
        _ => "",
    }
}

pub fn describe(schema: &mut Value, help: &str) {
    if !help.is_empty() {
        schema["description"] = json!(help);
    }
}

fn is_asked_for(table: &FieldTable, field: &Field) -> bool {
    let named = (table.name, field.name);
    ASKED_FOR.contains(&named)
        || field.presence == Presence::Required
            && !matches!(field.default, FieldDefault::Text(_))
            && !OPTIONAL.contains(&named)
}

/// How two writers' lists become one: for server-side apply, and for strategic merge patches.
fn merging(more: &mut Value, field: &Field) {
    if matches!(field.shape, Shape::Scalars(_) | Shape::Objects(_)) {
        more["x-kubernetes-list-type"] = match field.list {
            ListType::Atomic => json!("atomic"),
            ListType::Set => json!("set"),
            ListType::Map(keys) => {
                more["x-kubernetes-list-map-keys"] = json!(keys);
                json!("map")
            }
        };
    }
    match field.map {
        None => {}
        Some(MapType::Atomic) => more[MAP_TYPE] = json!("atomic"),
        Some(MapType::Granular) => more[MAP_TYPE] = json!("granular"),
    }
    let strategy = match (field.merge, field.retain_keys) {
        _ if field.replace => "replace",
        (true, true) => "merge,retainKeys",
        (true, false) => "merge",
        (false, true) => "retainKeys",
        (false, false) => return,
    };
    more["x-kubernetes-patch-strategy"] = json!(strategy);
    if !field.merge_key.is_empty() {
        more["x-kubernetes-patch-merge-key"] = json!(field.merge_key);
    }
}

fn meta(name: &str) -> Value {
    let text = |help: &str| json!({"type": "string", "description": help});
    match name {
        "Time" => json!({"type": "string", "format": "date-time",
            "description": "An RFC 3339 timestamp in whole seconds, such as 2026-01-31T12:00:00Z."}),
        "MicroTime" => json!({"type": "string", "format": "date-time",
            "description": "An RFC 3339 timestamp with microseconds."}),
        "ListMeta" => json!({"type": "object",
        "description": "The version and paging state of a list.",
        "properties": {
            "resourceVersion": text("Version of the list. Start a watch from it to get later changes."),
            "continue": text("Token for the next page. Empty on the last page."),
            "remainingItemCount": {"type": "integer", "format": "int64",
                "description": "Number of objects after this page, if known."},
            "selfLink": text("Deprecated and no longer set."),
        }}),
        "DeleteOptions" => json!({"type": "object",
        "description": "Options for a delete request.",
        "properties": {
            "apiVersion": text("API version of these options."),
            "kind": text("DeleteOptions"),
            "gracePeriodSeconds": {"type": "integer", "format": "int64",
                "description": "Grace period in seconds. 0 deletes immediately."},
            "propagationPolicy": text("How dependents are handled: Background, Foreground or Orphan."),
            "orphanDependents": {"type": "boolean", "description": "Deprecated. Use propagationPolicy."},
            "dryRun": {"type": "array", "items": {"type": "string"},
                "description": "All validates the request without deleting anything."},
            "preconditions": {"type": "object",
                "description": "UID and resourceVersion that the object must have.",
                "properties": {"uid": text("Required UID."), "resourceVersion": text("Required version.")}},
        }}),
        // What is left is `Patch`: any of the forms.
        _ => {
            json!({"type": "object", "description": "A patch in the format that Content-Type names."})
        }
    }
}
