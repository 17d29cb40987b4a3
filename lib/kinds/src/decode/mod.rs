//! Client JSON to an object, in one pass over the text and led by the field table: unknown
//! and repeated fields and wrong types are told in upstream's words; nulls and zero values
//! that mean "absent" are not kept.

mod scalar;
mod walk;

use std::borrow::Cow;

use data_encoding::HEXLOWER;
use serde_json::{Map, Value};
use skiff_proto::FieldValidation;
use skiff_proto::Status;

use super::field_table::FieldTable;
use super::{Kind, size};
pub use scalar::canonical_quantity;
use walk::Decoder;

/// Reads an object of `kind`. See `Kind::decode`.
pub(super) fn decode(
    kind: &Kind,
    json: &[u8],
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), Status> {
    let identity =
        Identity { group: &kind.resource.group, version: &kind.resource.version, kind: kind.kind };
    decode_as(identity, kind.fields, json, validation)
}

/// What a document is expected to be.
#[derive(Debug, Clone, Copy)]
pub struct Identity<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
}

/// Reads a document that is no stored kind of its own, such as a `Scale` or a `Binding`.
pub fn decode_as(
    identity: Identity<'_>,
    table: &'static FieldTable,
    json: &[u8],
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), Status> {
    size::check(json)?;
    let text = match std::str::from_utf8(json) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => Cow::Owned(with_replacements(json)),
    };
    let mut decoder = Decoder::new(&text, validation != FieldValidation::Ignore);
    let mut object = decoder.document(table).map_err(|syntax| {
        unrecognized(
            &identity,
            &format!("couldn't get version/kind; json parse error: {syntax}"),
            json,
        )
    })?;
    check_identity(&identity, &mut object)?;
    if let Some(wrong) = decoder.wrong {
        return Err(cannot_be_handled(&identity, &wrong));
    }
    let found: Vec<String> = decoder.strict.iter().flatten().map(ToString::to_string).collect();
    if validation == FieldValidation::Strict && !found.is_empty() {
        let message = format!("strict decoding error: {}", found.join(", "));
        return Err(cannot_be_handled(&identity, &message));
    }
    Ok((Value::Object(object), found))
}

/// Reads a part of a document. Returns it with the paths of its unknown fields, or the first error.
pub(crate) fn decode_part(
    table: &'static FieldTable,
    json: &str,
) -> Result<(Map<String, Value>, Vec<String>), String> {
    size::check(json.as_bytes()).map_err(|status| status.message)?;
    let mut decoder = Decoder::new(json, true);
    let object = decoder.document(table)?;
    if let Some(wrong) = decoder.wrong {
        return Err(wrong);
    }
    let unknown = decoder.strict.into_iter().flatten().filter_map(|error| match error {
        walk::StrictError::Unknown(path) => Some(path),
        walk::StrictError::Duplicate(_) => None,
    });
    Ok((object, unknown.collect()))
}

/// As Go has it: each byte that is no text becomes a replacement character of its own.
fn with_replacements(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}

fn cannot_be_handled(identity: &Identity<'_>, why: &str) -> Status {
    let Identity { version, kind, .. } = identity;
    Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {kind}: {why}"
    ))
}

/// A document that is no JSON or no object; upstream shows how it begins.
fn unrecognized(identity: &Identity<'_>, why: &str, json: &[u8]) -> Status {
    const SHOWN: usize = 30;
    let summary = if json.is_empty() {
        "<empty>".to_owned()
    } else if json.first() == Some(&b'{') {
        let dots = if json.len() > SHOWN { " ..." } else { "" };
        String::from_utf8_lossy(&json[..json.len().min(SHOWN)]).into_owned() + dots
    } else {
        let dots = if json.len() > SHOWN { " ..." } else { "" };
        HEXLOWER.encode(&json[..json.len().min(SHOWN)]) + dots
    };
    Status::bad_request(format!(
        "the object provided is unrecognized (must be of type {}): {why} ({summary})",
        identity.kind
    ))
}

/// Fills in an absent `apiVersion` and `kind`; others than expected are refused.
fn check_identity(identity: &Identity<'_>, object: &mut Map<String, Value>) -> Result<(), Status> {
    let expected = group_version(identity.group, identity.version);
    let is = |key: &str, wanted: &str| object.get(key).is_some_and(|given| given == wanted);
    if is("apiVersion", &expected) && is("kind", identity.kind) {
        return Ok(());
    }
    let given = |object: &Map<String, Value>, key: &str| {
        object.get(key).and_then(Value::as_str).map(str::to_owned)
    };
    let api_version = given(object, "apiVersion").unwrap_or_else(|| expected.clone());
    let kind = given(object, "kind").unwrap_or_else(|| identity.kind.to_owned());
    // Clients that join a group and a version write `/v1` for the core group.
    let is_core = identity.group.is_empty() && api_version.strip_prefix('/') == Some(&expected);
    if (api_version == expected || is_core) && kind == identity.kind {
        object.insert("apiVersion".to_owned(), Value::String(expected));
        object.insert("kind".to_owned(), Value::String(kind));
        return Ok(());
    }
    let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
    let known = super::kinds()
        .iter()
        .any(|k| k.kind == kind && k.resource.group == group && k.resource.version == version);
    let why = if known {
        format!(
            "converting (v1.{kind}) to ({}.{}): unknown conversion",
            internal_package(identity.group),
            identity.kind
        )
    } else {
        format!("no kind {kind:?} is registered for version {api_version:?}")
    };
    Err(Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {}: {why}",
        identity.kind
    )))
}

fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// The package of upstream's internal types, which its conversion errors name.
fn internal_package(group: &str) -> &str {
    match group {
        "" => "core",
        group => group.split('.').next().unwrap_or(group),
    }
}

#[cfg(test)]
mod tests;
