//! Validation that several of the kinds share.

use std::collections::HashSet;

use serde_json::Value;

use crate::builtin::shared::names::{dns_label, qualified_name, subdomain};
use crate::builtin::storage::csi_driver;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, text};

pub const MAX_CONFIGS: usize = 32;
const MAX_BINDING_CONDITIONS: usize = 4;
const MAX_IDENTIFIER_BYTES: usize = 32;
const MAX_POOL_NAME_BYTES: usize = 253;
const MAX_OPAQUE_BYTES: usize = 10 * 1024;

pub const TAINT_EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];
const IDENTIFIER: &str = "a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName', regex used for validation is '[A-Za-z_][A-Za-z0-9_]*')";

tables! {
    /// Settings that only one driver understands.
    pub(super) static OPAQUE_CONFIGURATION = "OpaqueDeviceConfiguration" {
        /// Name of the driver that reads the parameters.
        1: string("driver").required(),
        /// A JSON object of at most 10 KiB.
        2: any("parameters").required(),
    }
}

/// Validates each item of the list at `key`. A list of more than `max` gets only that error, and
/// then no items are returned.
pub fn items<'a>(
    errors: &mut Errors,
    (path, parent): (&Path<'_>, &'a Value),
    (key, max): (&str, usize),
    mut validate: impl FnMut(&mut Errors, &Path<'_>, &'a Value),
) -> &'a [Value] {
    let (path, items) = (path.field(key), list(parent, key));
    if items.len() > max {
        errors.too_many(&path, items.len(), max);
        return &[];
    }
    for (at, item) in items.iter().enumerate() {
        validate(errors, &path.index(at), item);
    }
    items
}

/// Like [`items`], and no two items may have the same `identity`.
pub fn unique_items<'a>(
    errors: &mut Errors,
    (path, parent): (&Path<'_>, &'a Value),
    (key, max): (&str, usize),
    identity: impl Fn(&Value) -> Value,
    validate: impl FnMut(&mut Errors, &Path<'_>, &'a Value),
) -> &'a [Value] {
    let items = items(errors, (path, parent), (key, max), validate);
    let mut seen = HashSet::new();
    for (at, identity) in items.iter().map(identity).enumerate() {
        if let Some(duplicate) = seen.replace(identity) {
            errors.duplicate(&path.field(key).index(at), duplicate);
        }
    }
    items
}

/// Identifies the items of a list by one of their fields.
pub fn by(key: &str) -> impl Fn(&Value) -> Value {
    move |item| item[key].clone()
}

pub fn as_text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The field `key` must be a DNS label.
pub fn label(errors: &mut Errors, path: &Path<'_>, parent: &Value, key: &str) {
    errors.faults(&path.field(key), text(parent, key), dns_label(text(parent, key)));
}

pub fn max_bytes(errors: &mut Errors, path: &Path<'_>, value: &str, max: usize) {
    if value.len() > max {
        errors.too_long(path, max);
    }
}

pub fn driver_name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    match name {
        "" => errors.required(path, ""),
        name => csi_driver::driver_name(errors, path, name),
    }
}

/// DNS subdomains, separated by slashes.
pub fn pool_name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    if name.is_empty() {
        return errors.required(path, "");
    }
    if name.len() > MAX_POOL_NAME_BYTES {
        return errors.too_long(path, MAX_POOL_NAME_BYTES);
    }
    name.split('/').for_each(|part| errors.faults(path, part, subdomain(part)));
}

/// The name of an attribute or a capacity: an identifier, optionally after a domain and a slash.
pub fn attribute_name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    let identifier = match name.split_once('/') {
        None => name,
        Some((domain, identifier)) => {
            match domain {
                "" => errors.invalid(path, "", "the domain must not be empty"),
                domain => driver_name(errors, path, domain),
            }
            if identifier.is_empty() {
                return errors.invalid(path, "", "the name must not be empty");
            }
            identifier
        }
    };
    max_bytes(errors, path, identifier, MAX_IDENTIFIER_BYTES);
    let is_word = identifier.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    if !is_word || !identifier.starts_with(|c: char| !c.is_ascii_digit()) {
        errors.invalid(path, identifier, IDENTIFIER);
    }
}

/// An entry of a `config` list.
pub fn configuration(errors: &mut Errors, path: &Path<'_>, config: &Value) {
    let path = path.field("opaque");
    let Some(opaque) = config.get("opaque") else { return errors.required(&path, "") };
    driver_name(errors, &path.field("driver"), text(opaque, "driver"));
    opaque_object(errors, &path.field("parameters"), &opaque["parameters"]);
}

pub fn opaque_object(errors: &mut Errors, path: &Path<'_>, value: &Value) {
    if value.is_null() {
        errors.required(path, "");
    } else if value.to_string().len() > MAX_OPAQUE_BYTES {
        errors.too_long(path, MAX_OPAQUE_BYTES);
    } else if !value.is_object() {
        errors.invalid(path, "<value omitted>", "must be a valid JSON object");
    }
}

/// The two lists of binding conditions, of a device or of its allocation.
pub fn binding_conditions(errors: &mut Errors, path: &Path<'_>, device: &Value) {
    const SUCCESS: &str = "bindingConditions";
    const FAILURE: &str = "bindingFailureConditions";
    let [success, failure] = [SUCCESS, FAILURE].map(|key| {
        let limit = (key, MAX_BINDING_CONDITIONS);
        unique_items(errors, (path, device), limit, Value::clone, |errors, path, name| {
            errors.faults(path, as_text(name), qualified_name(as_text(name)));
        })
    });
    for (at, name) in failure.iter().enumerate().filter(|(_, name)| success.contains(name)) {
        let why = format!("{FAILURE} must not overlap with {SUCCESS}");
        errors.invalid(&path.field(FAILURE).index(at), name.clone(), &why);
    }
    for (key, other) in [(SUCCESS, FAILURE), (FAILURE, SUCCESS)] {
        if list(device, key).is_empty() && !list(device, other).is_empty() {
            let why = format!("{key} are required to use {other}");
            errors.invalid(&path.field(key), Value::Null, &why);
        }
    }
}
