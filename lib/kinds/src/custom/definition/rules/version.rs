//! The rules of one version: its schema, subresources, columns and selectable fields.

use serde_json::Value;

use super::{build, default_rules, schema_rules, structural};
use crate::custom::errors::{Errors, MAX_ERRORS};
use crate::custom::{cel, columns, field_path};
use crate::path::Path;
use crate::validation::{flag, list, text};

/// Upstream's limit on the selectable fields of a version.
const MAX_SELECTABLE_FIELDS: i64 = 8;

const COLUMN_FORMATS: [&str; 8] =
    ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];

/// `before` is the version of that name as it was.
pub(super) fn validate(
    errors: &mut Errors,
    version: &Value,
    before: Option<&Value>,
    path: &Path<'_>,
) {
    deprecation(errors, version, &path.field("deprecationWarning"));
    let schema_path = path.field("schema");
    let schema_path = schema_path.field("openAPIV3Schema");
    let schema = version.get("schema").and_then(|schema| schema.get("openAPIV3Schema"));
    match schema {
        Some(schema) => {
            // What was checked when it was written is not checked again.
            if before.and_then(|before| before.get("schema")) != version.get("schema")
                || has_status(before.unwrap_or(&Value::Null)) != has_status(version)
            {
                let old = before.map(|before| &before["schema"]["openAPIV3Schema"]);
                validate_schema(errors, schema, old, has_status(version), &schema_path);
            }
        }
        None => errors.required(schema_path, ""),
    }
    if let Some(scale) = version.get("subresources").and_then(|resources| resources.get("scale")) {
        scale_paths(errors, scale, &path.field("subresources"));
    }
    let columns = path.field("additionalPrinterColumns");
    for (at, column) in list(version, "additionalPrinterColumns").iter().enumerate() {
        validate_column(errors, column, &columns.index(at));
    }
    let fields = list(version, "selectableFields");
    let path = path.field("selectableFields");
    match schema {
        _ if fields.is_empty() => {}
        Some(schema) => selectable_fields(errors, fields, schema, &path),
        None => {
            errors.invalid_text(path, "", "may only be set when validations.schema is included")
        }
    }
}

fn has_status(version: &Value) -> bool {
    version.get("subresources").and_then(|resources| resources.get("status")).is_some()
}

fn deprecation(errors: &mut Errors, version: &Value, path: &Path<'_>) {
    let Some(warning) = version.get("deprecationWarning").and_then(Value::as_str) else { return };
    let mut invalid = |why: &str| errors.invalid_text(path, warning, why);
    if !flag(version, "deprecated") {
        return invalid("can only be set for deprecated versions");
    }
    if warning.len() > 256 {
        invalid("must be <= 256 characters long");
    }
    if warning.is_empty() {
        invalid("must not be an empty string");
    }
    // Of what is blank, only the space prints.
    let printable = |c: char| c == ' ' || !c.is_control() && !c.is_whitespace();
    if let Some((at, _)) = warning.char_indices().find(|(_, c)| !printable(*c)) {
        let why =
            "must only contain printable UTF-8 characters; non-printable character found at index";
        invalid(&format!("{why} {at}"));
    }
}

/// What may stand at the root of a schema whose status has a subresource of its own, since the
/// status' schema is taken out of it.
const AT_ROOT: [&str; 22] = [
    "description",
    "type",
    "format",
    "title",
    "maximum",
    "exclusiveMaximum",
    "minimum",
    "exclusiveMinimum",
    "maxLength",
    "minLength",
    "pattern",
    "maxItems",
    "minItems",
    "uniqueItems",
    "multipleOf",
    "required",
    "items",
    "properties",
    "externalDocs",
    "example",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-validations",
];
const AT_ROOT_TOLD: &str = "[Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example XPreserveUnknownFields XValidations]";

fn validate_schema(
    errors: &mut Errors,
    schema: &Value,
    old: Option<&Value>,
    status: bool,
    path: &Path<'_>,
) {
    let mut found = Errors::default();
    if status {
        root_of_status(&mut found, schema, path);
    }
    if flag(schema, "nullable") {
        found.forbidden(path.field("nullable"), "nullable cannot be true at the root");
    }
    let unsupported = structural::unsupported(schema);
    let type_ = build::build(schema);
    if unsupported.is_none() {
        let broken = structural::validate(schema, path);
        if broken.is_empty() {
            default_rules::validate(&mut found, &type_, path);
        }
        found.extend(broken);
    }
    schema_rules::validate(&mut found, schema, path);
    // These are mostly told above in better words.
    if let Some(why) = unsupported.filter(|_| found.is_empty()) {
        found.invalid_text(path, "", &why);
    }
    if found.is_empty() {
        let mut problems = cel::check(&type_, path);
        // An earlier release stored rules without checking them. Their problems do not block an
        // update, unless there are too many to tell whether one is new.
        if let Some(old) = old.filter(|_| (1..MAX_ERRORS).contains(&problems.len())) {
            let known = cel::check(&build::build(old), path);
            problems.retain(|problem| !known.contains(problem));
        }
        found.extend(problems);
    }
    errors.extend(found.into_vec());
}

fn root_of_status(errors: &mut Errors, schema: &Value, path: &Path<'_>) {
    let type_ = text(schema, "type");
    if !type_.is_empty() && type_ != "object" {
        let why = "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
        errors.invalid_text(path.field("type"), type_, why);
    }
    let other = |key: &String| !AT_ROOT.contains(&key.as_str());
    if schema.as_object().is_some_and(|schema| schema.keys().any(other)) {
        let why = format!(
            "only {AT_ROOT_TOLD} fields are allowed at the root of the schema if the status subresource is enabled"
        );
        errors.invalid(path, schema, &why);
    }
}

fn simple_path<'p>(
    errors: &mut Errors,
    path: &'p str,
    at: impl std::fmt::Display,
) -> Option<&'p str> {
    if path.starts_with('.') {
        return Some(path);
    }
    errors.invalid_text(at, path, "must be a simple json path starting with .");
    None
}

fn scale_paths(errors: &mut Errors, scale: &Value, path: &Path<'_>) {
    for (key, root) in [("specReplicasPath", ".spec."), ("statusReplicasPath", ".status.")] {
        let (found, at) = (text(scale, key), format!("{path}.scale.{key}"));
        if found.is_empty() {
            errors.required(&at, "");
        } else if simple_path(errors, found, &at).is_some_and(|found| !found.starts_with(root)) {
            let why = format!("should be a json path under {}", root.trim_end_matches('.'));
            errors.invalid_text(&at, found, &why);
        }
    }
    let (found, at) = (text(scale, "labelSelectorPath"), format!("{path}.scale.labelSelectorPath"));
    let below = |found: &str| [".spec.", ".status."].iter().any(|root| found.starts_with(root));
    if !found.is_empty() && simple_path(errors, found, &at).is_some_and(|found| !below(found)) {
        let why = "should be a json path under either .spec or .status";
        errors.invalid_text(&at, found, why);
    }
}

fn validate_column(errors: &mut Errors, column: &Value, path: &Path<'_>) {
    if text(column, "name").is_empty() {
        errors.required(path.field("name"), "");
    }
    let kinds = columns::KINDS.map(|(name, _)| name);
    let one_of = |names: &[&str]| format!("must be one of {}", names.join(","));
    match text(column, "type") {
        "" => errors.required(path.field("type"), &one_of(&kinds)),
        kind if kinds.contains(&kind) => {}
        other => errors.invalid_text(path.field("type"), other, &one_of(&kinds)),
    }
    let format = text(column, "format");
    if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
        errors.invalid_text(path.field("format"), format, &one_of(&COLUMN_FORMATS));
    }
    // Upstream spells the field like this here.
    let at = path.field("JSONPath");
    match text(column, "jsonPath") {
        "" => errors.required(at, ""),
        found => drop(simple_path(errors, found, at)),
    }
}

fn selectable_fields(errors: &mut Errors, fields: &[Value], schema: &Value, path: &Path<'_>) {
    let mut known: Vec<String> = Vec::new();
    for (at, field) in fields.iter().enumerate() {
        let here = path.index(at);
        let here = here.field("jsonPath");
        let found = text(field, "jsonPath");
        if found.is_empty() {
            errors.required(here, "");
            continue;
        }
        let (resolved, schema) = match field_path::resolve(found, schema, false) {
            Ok(resolved) => resolved,
            Err(why) => {
                errors.invalid_text(here, found, &format!("is an invalid path: {why}"));
                continue;
            }
        };
        if resolved.split(['.', '[']).next() == Some("metadata") {
            errors.invalid_text(here, found, "must not point to fields in metadata");
        }
        if !["string", "boolean", "integer"].contains(&text(schema, "type")) {
            let why = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
            errors.invalid_text(here, found, why);
        }
        if known.contains(&resolved) {
            errors.duplicate(here, &found.into());
        } else if known.len() <= fields.len() {
            known.push(resolved);
        }
    }
    if known.len() as i64 > MAX_SELECTABLE_FIELDS {
        errors.too_many(path, known.len(), MAX_SELECTABLE_FIELDS);
    }
}
