//! How large values can be, by their schema or else by the size of a request.

use skiff_cel::Step;

use crate::custom::formats::Format;
use crate::custom::schema::{Shape, Sizes, Type};

const MAX_REQUEST_BYTES: u64 = 3 * 1024 * 1024;

fn declared(schema: &Type, limit: fn(&Sizes) -> Option<i64>) -> Option<u64> {
    Some(limit(schema.checks.as_ref()?.sizes.as_ref()?)?.max(0).unsigned_abs())
}

/// `maxItems` or `maxProperties`.
pub(super) fn declared_elements(schema: &Type) -> Option<u64> {
    match schema.shape {
        Shape::Array => declared(schema, |sizes| sizes.max_items),
        _ => declared(schema, |sizes| sizes.max_properties),
    }
}

/// How many values of this schema fit in a request.
pub(super) fn max_count(schema: &Type) -> u64 {
    MAX_REQUEST_BYTES / (min_json_bytes(schema) + 1)
}

/// The greatest length of the string, list or map at `path`. Anything else has 0.
pub(super) fn max_size(root: &Type, path: &[Step]) -> u64 {
    let found = path.iter().try_fold(root, |schema, step| match step {
        Step::Field(name) => schema.below(name).map(|below| &**below),
        Step::Item => schema.items.as_deref(),
        Step::Value => schema.additional_type().map(|values| &**values),
    });
    let Some(schema) = found else { return 0 };
    let fitting = |bytes: u64| (MAX_REQUEST_BYTES - 2) / bytes;
    match (&schema.items, schema.additional_type()) {
        (Some(items), _) => {
            declared_elements(schema).unwrap_or_else(|| fitting(min_json_bytes(items) + 1))
        }
        (_, Some(values)) => {
            declared_elements(schema).unwrap_or_else(|| fitting(min_json_bytes(values) + 6))
        }
        _ if schema.shape == Shape::String || schema.int_or_string => max_string_bytes(schema),
        _ => 0,
    }
}

fn max_string_bytes(schema: &Type) -> u64 {
    let choices = schema.checks.iter().flat_map(|checks| &checks.values);
    let longest = choices.map(|choice| choice.as_str().map_or(0, str::len) as u64).max();
    match (schema.format(), declared(schema, |sizes| sizes.max_length)) {
        (Some(Format::Date | Format::DateTime | Format::Duration), _) => 12,
        (Some(Format::Byte), Some(length)) => length,
        (_, Some(chars)) => chars.saturating_mul(4),
        (_, None) => longest.unwrap_or(MAX_REQUEST_BYTES - 2),
    }
}

fn min_json_bytes(schema: &Type) -> u64 {
    match (schema.shape, schema.format()) {
        (Shape::Any | Shape::Integer | Shape::Number, _) => 1,
        (Shape::Boolean, _) => 4,
        (Shape::String, Some(Format::Duration)) => 3,
        (Shape::String, Some(Format::Date)) => 12,
        (Shape::String, Some(Format::DateTime)) => 21,
        (Shape::String | Shape::Array, _) => 2,
        (Shape::Object, _) => {
            let mut required: Vec<_> =
                schema.checks.iter().flat_map(|checks| &checks.required).collect();
            required.sort_unstable();
            required.dedup();
            let fields = required.into_iter().filter_map(|name| {
                let field = schema.field(name).filter(|field| field.default.is_none())?;
                Some(name.len() as u64 + 4 + min_json_bytes(field))
            });
            2 + fields.sum::<u64>()
        }
    }
}
