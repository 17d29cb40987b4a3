//! What makes a schema structural: the type of every value is said once, outside of the
//! conditions on values (`allOf`, `anyOf`, `oneOf`, `not`), which add no structure of their own.

use std::collections::HashSet;

use serde_json::{Map, Value, json};

use crate::FieldError;
use crate::custom::errors::Errors;
use crate::custom::pattern::Pattern;
use crate::custom::schema::MAX_DEPTH;
use crate::path::Path;
use crate::validation::{flag, list, map, text};

#[derive(Default)]
struct Found {
    errors: Errors,
    /// Expressions that are known to be fine: the same few stand all over a schema.
    patterns: HashSet<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Where a schema has what no structural schema can have, as an error that has no path.
pub(super) fn unsupported(schema: &Value) -> Option<String> {
    unsupported_at(schema, 0)
}

fn unsupported_at(schema: &Value, depth: usize) -> Option<String> {
    if depth > MAX_DEPTH {
        return Some(format!("schemas may not be nested deeper than {MAX_DEPTH} levels"));
    }
    let keys = [
        "id",
        "$schema",
        "$ref",
        "patternProperties",
        "dependencies",
        "additionalItems",
        "definitions",
    ];
    if let Some(key) = keys.iter().find(|key| schema.get(**key).is_some()) {
        let name = if *key == "$schema" { "schema" } else { key };
        return Some(format!("OpenAPIV3Schema '{name}' is not supported"));
    }
    if schema.get("items").is_some_and(Value::is_array) {
        return Some("OpenAPIV3Schema 'items' must be a schema, but is an array".to_owned());
    }
    let preserved = schema.get("x-kubernetes-preserve-unknown-fields");
    if preserved == Some(&Value::Bool(false)) {
        let key = "x-kubernetes-preserve-unknown-fields";
        return Some(format!("internal error: '{key}' must be true or undefined"));
    }
    children(schema).find_map(|child| unsupported_at(child, depth + 1))
}

/// Every schema right below one.
pub(super) fn children(schema: &Value) -> impl Iterator<Item = &Value> {
    let lists = ["allOf", "anyOf", "oneOf", "items"].into_iter().flat_map(|key| list(schema, key));
    let maps = ["properties", "patternProperties", "definitions", "dependencies"];
    let maps = maps.into_iter().flat_map(|key| map(schema, key)).flat_map(Map::values);
    let single = ["items", "not", "additionalProperties", "additionalItems"];
    let single = single.into_iter().filter_map(|key| schema.get(key));
    lists.chain(maps).chain(single).filter(|schema| schema.is_object())
}

/// The rules that a schema breaks, sorted. `unsupported` has found nothing.
pub(super) fn validate(schema: &Value, path: &Path<'_>) -> Vec<FieldError> {
    let mut found = Found::default();
    invariants(&mut found, schema, Level::Root, path);
    complete_values(&mut found, schema, Some(schema), path, path);
    let mut errors = found.errors.into_vec();
    errors.sort_by(|a, b| (&a.field, &a.message).cmp(&(&b.field, &b.message)));
    errors
}

fn is_int_or_string(list: &[Value]) -> bool {
    list == [json!({"type": "integer"}), json!({"type": "string"})]
}

fn invariants(found: &mut Found, schema: &Value, level: Level, path: &Path<'_>) {
    let type_ = text(schema, "type");
    let embedded = flag(schema, "x-kubernetes-embedded-resource");
    let int_or_string = flag(schema, "x-kubernetes-int-or-string");
    let preserves = flag(schema, "x-kubernetes-preserve-unknown-fields");
    let additional = schema.get("additionalProperties");
    match schema.get("items") {
        Some(items) => invariants(found, items, Level::Item, &path.field("items")),
        None if type_ == "array" => found.errors.required(path.field("items"), "must be specified"),
        None => {}
    }
    let properties = path.field("properties");
    for (name, field) in map(schema, "properties").into_iter().flatten() {
        invariants(found, field, Level::Field, &properties.key(name));
    }
    let additional_path = path.field("additionalProperties");
    if let Some(additional) = additional {
        if level == Level::Root {
            found.errors.forbidden(additional_path, "must not be used at the root");
        }
        if additional.is_object() {
            invariants(found, additional, Level::Field, &additional_path);
        }
    }
    if int_or_string {
        for (key, on) in [
            ("x-kubernetes-preserve-unknown-fields", preserves),
            ("x-kubernetes-embedded-resource", embedded),
        ] {
            if on {
                let why = "must be false if x-kubernetes-int-or-string is true";
                found.errors.invalid(path.field(key), &true.into(), why);
            }
        }
    }
    let first_all_of = list(schema, "allOf").first().map(|first| list(first, "anyOf"));
    let skip = Skip {
        any_of: is_int_or_string(list(schema, "anyOf")),
        first_all_of: first_all_of.is_some_and(is_int_or_string),
    };
    values(found, schema, skip, path);
    let type_path = path.field("type");
    if embedded && type_ != "object" {
        let why = "must be object if x-kubernetes-embedded-resource is true";
        if type_.is_empty() {
            found.errors.required(type_path, why);
        } else {
            found.errors.invalid_text(type_path, type_, why);
        }
    } else if type_.is_empty() && !int_or_string && !preserves {
        found.errors.required(
            type_path,
            match level {
                Level::Root => "must not be empty at the root",
                Level::Item => "must not be empty for specified array items",
                Level::Field => "must not be empty for specified object fields",
            },
        );
    }
    if embedded && additional.is_some() {
        let why = "must not be used if x-kubernetes-embedded-resource is set";
        found.errors.forbidden(additional_path, why);
    }
    if level == Level::Root && !type_.is_empty() && type_ != "object" {
        found.errors.invalid_text(type_path, type_, "must be object at the root");
    }
    metadata(found, schema, level, embedded, &properties);
    if embedded && !preserves && map(schema, "properties").is_none() {
        let why = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        found.errors.required(properties, why);
    }
}

/// What a schema may say of `apiVersion`, `kind` and `metadata`.
fn metadata(found: &mut Found, schema: &Value, level: Level, embedded: bool, path: &Path<'_>) {
    let Some(fields) = map(schema, "properties") else { return };
    let resource = level == Level::Root || embedded;
    let wanted = [("kind", "string"), ("apiVersion", "string"), ("metadata", "object")];
    for (key, expected) in wanted.into_iter().filter(|_| resource) {
        let type_ = fields.get(key).map(|field| text(field, "type"));
        if let Some(type_) = type_.filter(|type_| *type_ != expected) {
            let why = format!("must be {expected}");
            found.errors.invalid_text(path.key(key).field("type"), type_, &why);
        }
    }
    let Some(Value::Object(metadata)) = fields.get("metadata").filter(|_| level == Level::Root)
    else {
        return;
    };
    let names = |fields: &Value| {
        let fields = fields.as_object();
        fields.is_some_and(|fields| fields.keys().all(|key| key == "name" || key == "generateName"))
    };
    let known = |(key, value): (&String, &Value)| match key.as_str() {
        "type" | "default" => true,
        "properties" => names(value),
        _ => false,
    };
    if !metadata.iter().all(known) {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        found.errors.forbidden(path.key("metadata"), why);
    }
}

/// The conditions that only say that a value is an integer or a text.
#[derive(Clone, Copy, Default)]
struct Skip {
    any_of: bool,
    first_all_of: bool,
}

fn values(found: &mut Found, schema: &Value, skip: Skip, path: &Path<'_>) {
    for key in ["anyOf", "allOf", "oneOf"] {
        if key == "anyOf" && skip.any_of {
            continue;
        }
        let here = path.field(key);
        for (at, schema) in list(schema, key).iter().enumerate() {
            let any_of = key == "allOf" && skip.first_all_of && at == 0;
            nested(found, schema, Skip { any_of, first_all_of: false }, &here.index(at));
        }
    }
    if let Some(not) = schema.get("not") {
        nested(found, not, Skip::default(), &path.field("not"));
    }
    let pattern = text(schema, "pattern");
    if pattern.is_empty() || found.patterns.contains(pattern) {
        return;
    }
    if let Err(why) = Pattern::check(pattern) {
        let why = format!("must be a valid regular expression, but isn't: {why}");
        found.errors.invalid_text(path.field("pattern"), pattern, &why);
    } else {
        found.patterns.insert(pattern.to_owned());
    }
}

/// A schema inside of a condition: it must not give structure.
fn nested(found: &mut Found, schema: &Value, skip: Skip, path: &Path<'_>) {
    values(found, schema, skip, path);
    if let Some(items) = schema.get("items") {
        nested(found, items, Skip::default(), &path.field("items"));
    }
    let properties = path.field("properties");
    for (name, field) in map(schema, "properties").into_iter().flatten() {
        nested(found, field, Skip::default(), &properties.key(name));
    }
    let additional = schema.get("additionalProperties");
    if additional.is_some_and(|additional| *additional != Value::Bool(false)) {
        let why = "must be undefined to be structural";
        found.errors.forbidden(path.field("additionalProperties"), why);
    }
    for (key, state) in [
        ("type", "empty"),
        ("default", "undefined"),
        ("title", "empty"),
        ("description", "empty"),
        ("nullable", "false"),
        ("x-kubernetes-preserve-unknown-fields", "false"),
        ("x-kubernetes-embedded-resource", "false"),
        ("x-kubernetes-int-or-string", "false"),
        ("x-kubernetes-list-map-keys", "empty"),
        ("x-kubernetes-list-type", "undefined"),
        ("x-kubernetes-map-type", "undefined"),
        ("x-kubernetes-validations", "empty"),
    ] {
        if schema.get(key).is_some_and(|value| *value != Value::Bool(false)) {
            found.errors.forbidden(path.field(key), &format!("must be {state} to be structural"));
        }
    }
    if map(schema, "properties").is_some_and(|fields| fields.contains_key("metadata")) {
        found
            .errors
            .forbidden(properties.key("metadata"), "must not be specified in a nested context");
    }
}

/// Every field and item that a condition at the root speaks of must be in the structure, as
/// upstream checks it: `structure` is that of the value, at `path`, that `schema`, at `from`,
/// speaks of.
fn complete_values(
    found: &mut Found,
    schema: &Value,
    structure: Option<&Value>,
    path: &Path<'_>,
    from: &Path<'_>,
) {
    if let Some(not) = schema.get("not") {
        complete(found, not, structure, path, &from.field("not"));
    }
    for key in ["allOf", "anyOf", "oneOf"] {
        let here = from.field(key);
        for (at, schema) in list(schema, key).iter().enumerate() {
            complete(found, schema, structure, path, &here.index(at));
        }
    }
}

fn complete(
    found: &mut Found,
    schema: &Value,
    structure: Option<&Value>,
    path: &Path<'_>,
    from: &Path<'_>,
) {
    let Some(known) = structure else {
        found.errors.required(path, &format!("because it is defined in {from}"));
        return;
    };
    complete_values(found, schema, structure, path, from);
    if let Some(items) = schema.get("items") {
        let (path, from) = (path.field("items"), from.field("items"));
        complete(found, items, known.get("items"), &path, &from);
    }
    let (path, from) = (path.field("properties"), from.field("properties"));
    for (name, field) in map(schema, "properties").into_iter().flatten() {
        let known = map(known, "properties").and_then(|fields| fields.get(name));
        complete(found, field, known, &path.key(name), &from.key(name));
    }
}
