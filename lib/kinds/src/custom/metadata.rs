//! The metadata of a custom object and of the resources embedded in it: read by the same field
//! table as every object's, and held to the same rules.

use serde_json::{Map, Value, json};
use skiff_proto::{FieldValidation, Status};

use super::errors::{Errors, shown};
use super::json;
use super::schema::Type;
use crate::builtin::shared::meta::{
    FinalizerRule, NameRule, OBJECT_META, validate_meta, validate_meta_with,
};
use crate::builtin::shared::names;
use crate::decode::{Identity, decode_as, decode_part};
use crate::field_table::{FieldTable, object, string, table};
use crate::path::Path;
use crate::{FieldError, size};

/// Unknown and repeated fields told of one document.
const MAX_WARNINGS: usize = 100;

/// What of a custom object is the same for all kinds.
pub(super) static RESOURCE: FieldTable = table(
    "ObjectMeta",
    "",
    &[string("apiVersion"), string("kind"), object("metadata", &OBJECT_META)],
);

/// A client's document, its identity and metadata read.
pub(super) struct Document {
    /// `apiVersion`, `kind` and `metadata`.
    pub resource: Value,
    pub rest: Map<String, Value>,
    /// Repeated fields, and unknown ones of the metadata.
    pub warnings: Vec<String>,
}

/// Reads a client's JSON as an object of this identity. Errors are in upstream's words.
pub(super) fn read_document(
    identity: Identity<'_>,
    bytes: &[u8],
    validation: FieldValidation,
) -> Result<Document, Status> {
    let lenient = match validation {
        FieldValidation::Ignore => FieldValidation::Ignore,
        // What is strict is put together by the caller.
        FieldValidation::Strict | FieldValidation::Warn => FieldValidation::Warn,
    };
    size::check(bytes)?;
    let (mut rest, repeated) = match json::read(&String::from_utf8_lossy(bytes)) {
        Ok((Value::Object(rest), repeated)) => (rest, repeated),
        other => {
            // What is no JSON or no object is told as for every kind.
            decode_as(identity, &RESOURCE, bytes, lenient)?;
            return Err(cannot_be_handled(identity, &other.err().unwrap_or_default()));
        }
    };
    let keys = ["apiVersion", "kind", "metadata"];
    let head: Map<String, Value> = keys.iter().filter_map(|key| rest.remove_entry(*key)).collect();
    let head = Value::Object(head).to_string();
    let (resource, found) = decode_as(identity, &RESOURCE, head.as_bytes(), lenient)?;
    let mut warnings = Vec::new();
    if validation != FieldValidation::Ignore {
        warnings.extend(repeated.iter().map(|path| format!("duplicate field \"{path}\"")));
        warnings.extend(found);
    }
    Ok(Document { resource, rest, warnings })
}

/// What comes out of reading: warnings are errors when strict, and nobody's when ignored.
pub(super) fn judge(
    identity: Identity<'_>,
    object: Value,
    mut warnings: Vec<String>,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), Status> {
    warnings.truncate(MAX_WARNINGS);
    match validation {
        FieldValidation::Ignore => Ok((object, Vec::new())),
        FieldValidation::Strict if !warnings.is_empty() => {
            let why = format!("strict decoding error: {}", warnings.join(", "));
            Err(cannot_be_handled(identity, &why))
        }
        FieldValidation::Strict | FieldValidation::Warn => Ok((object, warnings)),
    }
}

pub(super) fn cannot_be_handled(identity: Identity<'_>, why: &str) -> Status {
    let Identity { version, kind, .. } = identity;
    Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {kind}: {why}"
    ))
}

/// Reads the metadata at each embedded resource below `value` as an object's own is read. The
/// paths of fields that metadata does not have come into `unknown`, sorted.
pub(super) fn coerce_embedded(
    value: &mut Value,
    type_: &Type,
    unknown: &mut Vec<String>,
) -> Result<(), FieldError> {
    let mut found = Vec::new();
    coerce(value, type_, &Path::ROOT, Malformed::Refused, &mut found)?;
    found.sort_unstable();
    unknown.extend(found);
    Ok(())
}

/// The same for what is stored already: what cannot be read is dropped.
pub(super) fn repair_embedded(value: &mut Value, type_: &Type) {
    // Nothing is refused.
    let _ = coerce(value, type_, &Path::ROOT, Malformed::Dropped, &mut Vec::new());
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Malformed {
    Refused,
    Dropped,
}

fn coerce(
    value: &mut Value,
    type_: &Type,
    path: &Path<'_>,
    malformed: Malformed,
    unknown: &mut Vec<String>,
) -> Result<(), FieldError> {
    if !type_.has_embedded {
        return Ok(());
    }
    match value {
        Value::Object(fields) => {
            if type_.embedded {
                coerce_resource(fields, path, malformed, unknown)?;
            }
            for (key, inner) in fields {
                if let Some(below) = type_.field(key) {
                    coerce(inner, below, &path.field(key), malformed, unknown)?;
                } else if let Some(below) = type_.additional_type() {
                    coerce(inner, below, &path.key(key), malformed, unknown)?;
                }
            }
        }
        Value::Array(list) => {
            let Some(items) = &type_.items else { return Ok(()) };
            for (at, inner) in list.iter_mut().enumerate() {
                coerce(inner, items, &path.index(at), malformed, unknown)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn coerce_resource(
    fields: &mut Map<String, Value>,
    path: &Path<'_>,
    malformed: Malformed,
    unknown: &mut Vec<String>,
) -> Result<(), FieldError> {
    for key in ["apiVersion", "kind"] {
        let Some(value) = fields.get(key).filter(|value| !value.is_string()) else { continue };
        if malformed == Malformed::Refused {
            return Err(invalid(&path.field(key), value, "must be a string"));
        }
        fields.remove(key);
    }
    let Some(metadata) = fields.get("metadata") else { return Ok(()) };
    let here = path.field("metadata");
    match read(metadata) {
        Ok((read, found)) => {
            unknown.extend(found.iter().map(|field| format!("{here}.{field}")));
            fields.insert("metadata".to_owned(), read);
        }
        Err(why) if malformed == Malformed::Refused => return Err(invalid(&here, metadata, &why)),
        Err(_) => drop(fields.remove("metadata")),
    }
    Ok(())
}

fn invalid(path: &Path<'_>, value: &Value, why: &str) -> FieldError {
    let message = format!("Invalid value: {}: {why}", shown(value));
    super::errors::error(path.to_string(), "FieldValueInvalid", message)
}

/// Metadata by itself, and the names of the fields in it that there are not.
fn read(metadata: &Value) -> Result<(Value, Vec<String>), String> {
    let (mut object, unknown) = decode_part(&RESOURCE, &json!({"metadata": metadata}).to_string())?;
    let unknown = unknown.iter().filter_map(|path| path.strip_prefix("metadata."));
    let unknown = unknown.map(str::to_owned).collect();
    let read = object.get_mut("metadata").map(Value::take);
    Ok((read.unwrap_or_else(|| json!({})), unknown))
}

/// The rules of an object's metadata. A finalizer without a domain is only warned about.
pub(super) fn validate_object(object: &Value, namespaced: bool) -> Vec<FieldError> {
    validate_meta_with(object, namespaced, NameRule::Subdomain, FinalizerRule::AnyName)
}

const STANDARD_FINALIZERS: [&str; 3] = ["orphan", "foregroundDeletion", "kubernetes"];

/// Warnings about the finalizers that `new` has and `old` had not.
pub fn finalizer_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let finalizers = |object: &Value| -> Vec<String> {
        let list = crate::lookup(object, "metadata.finalizers").and_then(Value::as_array);
        list.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let known = old.map(finalizers).unwrap_or_default();
    let mut added = finalizers(new);
    added.retain(|finalizer| !known.contains(finalizer));
    added.sort_unstable();
    added.dedup();
    let plain = |f: &&String| !f.contains('/') && !STANDARD_FINALIZERS.contains(&f.as_str());
    let warning = |finalizer: &String| {
        let path = if finalizer.contains('.') { " including a path (/)" } else { "" };
        format!(
            "metadata.finalizers: {finalizer:?}: prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers"
        )
    };
    added.iter().filter(plain).map(warning).collect()
}

/// The rules of the resources embedded at and below `value`, itself one if `root` says so.
pub(super) fn validate_embedded(value: &Value, type_: &Type, root: bool) -> Vec<FieldError> {
    let mut errors = Errors::default();
    embedded(&mut errors, &Path::ROOT, value, type_, root);
    errors.into_vec()
}

fn embedded(errors: &mut Errors, path: &Path<'_>, value: &Value, type_: &Type, root: bool) {
    if !root && !type_.has_embedded {
        return;
    }
    match value {
        Value::Object(fields) => {
            if root || type_.embedded {
                resource(errors, path, fields);
            }
            for (key, inner) in fields {
                if let Some(below) = type_.field(key) {
                    embedded(errors, &path.field(key), inner, below, false);
                } else if let Some(below) = type_.additional_type() {
                    embedded(errors, &path.key(key), inner, below, false);
                }
            }
        }
        Value::Array(list) => {
            let Some(items) = &type_.items else { return };
            for (at, inner) in list.iter().enumerate() {
                embedded(errors, &path.index(at), inner, items, false);
            }
        }
        _ => {}
    }
}

fn resource(errors: &mut Errors, path: &Path<'_>, fields: &Map<String, Value>) {
    for key in ["apiVersion", "kind"] {
        let here = path.field(key);
        match fields.get(key) {
            None => errors.required(here, ""),
            Some(Value::String(text)) if text.is_empty() => {
                errors.invalid_text(here, text, "must not be empty");
            }
            Some(Value::String(text)) if key == "kind" => {
                let faults = names::dns_1035_label(&text.to_lowercase());
                if !faults.is_empty() {
                    let why = "may have mixed case, but should otherwise match: ";
                    errors.invalid_text(here, text, &format!("{why}{}", faults.join(",")));
                }
            }
            Some(Value::String(text)) if text.matches('/').count() > 1 => {
                errors.invalid_text(here, text, &format!("unexpected GroupVersion string: {text}"));
            }
            Some(Value::String(_)) => {}
            Some(other) => errors.invalid(here, other, "must be a string"),
        }
    }
    let Some(metadata) = fields.get("metadata") else { return };
    let here = path.field("metadata");
    match read(metadata) {
        Err(why) => errors.invalid(here, metadata, &why),
        Ok((mut metadata, _)) => {
            let empty =
                |key: &str| metadata.get(key).and_then(Value::as_str).is_none_or(str::is_empty);
            let namespaced = !empty("namespace");
            if empty("name") {
                // An embedded resource may be without a name.
                metadata["name"] = json!("fakename");
            }
            let object = json!({"metadata": metadata});
            for error in validate_meta(&object, namespaced, NameRule::PathSegment) {
                let below = error.field.strip_prefix("metadata").unwrap_or(&error.field);
                let field = format!("{here}{below}");
                errors.push(FieldError { field, ..error });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::build::build;
    use super::*;

    fn holder() -> std::sync::Arc<Type> {
        build(&json!({"type": "object", "properties": {"list": {"type": "array", "items": {
            "type": "object", "x-kubernetes-embedded-resource": true,
            "x-kubernetes-preserve-unknown-fields": true}}}}))
    }

    #[test]
    fn embedded_metadata_is_read_like_any() {
        let mut object = json!({"list": [{"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "a", "foo": 1, "creationTimestamp": null}}]});
        let mut unknown = Vec::new();
        coerce_embedded(&mut object, &holder(), &mut unknown).expect("reads");
        assert_eq!(unknown, ["list[0].metadata.foo"]);
        assert_eq!(object["list"][0]["metadata"], json!({"name": "a"}));
    }

    #[test]
    fn what_is_malformed_is_refused_or_dropped() {
        let broken = json!({"list": [{"kind": 1, "metadata": {"labels": "x"}}]});
        let error = coerce_embedded(&mut broken.clone(), &holder(), &mut Vec::new());
        let error = error.expect_err("refused");
        assert_eq!(
            (error.field.as_str(), error.message.as_str()),
            ("list[0].kind", "Invalid value: 1: must be a string")
        );
        let mut stored = broken;
        repair_embedded(&mut stored, &holder());
        assert_eq!(stored, json!({"list": [{}]}));
    }

    #[test]
    fn embedded_resources_keep_the_rules() {
        let object = json!({"list": [
            {"metadata": {"name": "a/b"}},
            {"apiVersion": "a/b/c", "kind": "No kind", "metadata": {"labels": {"x": "-"}}},
            {"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "x-"}},
        ]});
        let errors = validate_embedded(&object, &holder(), false);
        let told: Vec<String> = errors
            .iter()
            .map(|e| format!("{}: {:.29}", e.field, e.message).trim_end().to_owned())
            .collect();
        assert_eq!(
            told,
            [
                "list[0].apiVersion: Required value",
                "list[0].kind: Required value",
                "list[0].metadata.name: Invalid value: \"a/b\": may not",
                "list[1].apiVersion: Invalid value: \"a/b/c\": unexp",
                "list[1].kind: Invalid value: \"No kind\": may",
                "list[1].metadata.labels: Invalid value: \"-\": a valid l",
            ]
        );
    }

    #[test]
    fn finalizers_without_a_domain_are_warned_about() {
        let new = json!({"metadata": {"finalizers": ["a", "b.c", "x.y/z", "orphan", "old"]}});
        let old = json!({"metadata": {"finalizers": ["old"]}});
        assert_eq!(
            finalizer_warnings(&new, Some(&old)),
            [
                "metadata.finalizers: \"a\": prefer a domain-qualified finalizer name to avoid accidental conflicts with other finalizer writers",
                "metadata.finalizers: \"b.c\": prefer a domain-qualified finalizer name including a path (/) to avoid accidental conflicts with other finalizer writers",
            ]
        );
        let object = json!({"metadata": {"name": "a", "finalizers": ["a"]}});
        assert_eq!(validate_object(&object, false), []);
    }
}
