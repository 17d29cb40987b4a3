//! ConfigMaps.

use serde_json::Value;

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::config_key;
use crate::columns::{Column, Columns, age, name, size};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, flag, map, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CONFIG_MAPS,
    kind: "ConfigMap",
    singular: "configmap",
    short_names: &["cm"],
    namespaced: true,
    fields: &CONFIG_MAP,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, validate_change, spec_warnings, ..Rules::DEFAULT };

/// Guides for other distributions configure DNS in ConfigMaps that skiff does not read.
fn spec_warnings(config_map: &Value, _is_new: bool) -> Vec<String> {
    let (metadata, mut warnings) = (&config_map["metadata"], Vec::new());
    let is_for_dns = ["coredns", "coredns-custom", "kube-dns"].contains(&text(metadata, "name"));
    if is_for_dns && text(metadata, "namespace") == "kube-system" {
        warnings.push(
            "skiff's built-in DNS server does not read this ConfigMap; unless you run your own DNS server, set hosts, rewrites, stubDomains or upstreamNameservers in kube-system/skiff-dns"
                .to_owned(),
        );
    }
    warnings
}

tables! {
    /// Non-secret configuration, up to 1 MiB, that pods can read as files or environment variables.
    pub(crate) static CONFIG_MAP = "ConfigMap" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// If true, the data cannot be changed. This cannot be undone.
        4: boolean("immutable").pointer(),
        /// UTF-8 values by key. Keys can contain letters, digits, '-', '_' and '.'.
        2: string_map("data"),
        /// Base64-encoded values by key. A key cannot also be in data.
        3: bytes_map("binaryData"),
    }
}

/// Upstream's limit on the data of a ConfigMap or a Secret.
pub(crate) const DATA_MAX_BYTES: usize = 1024 * 1024;

fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (data, binary) = (map(object, "data"), map(object, "binaryData"));
    let mut bytes = 0;
    for (key, value) in data.into_iter().flatten() {
        let (path, here) = (root.field("data"), config_key(key));
        errors.faults(&path.key(key), key, here);
        if binary.is_some_and(|b| b.contains_key(key)) {
            let why = format!("duplicate of key present in {}", root.field("binaryData"));
            errors.invalid(&path.key(key), key.as_str(), &why);
        }
        bytes += value.as_str().map_or(0, str::len);
    }
    for (key, value) in binary.into_iter().flatten() {
        errors.faults(&root.field("binaryData").key(key), key, config_key(key));
        bytes += decoded_length(value.as_str().unwrap_or(""));
    }
    if bytes > DATA_MAX_BYTES {
        errors.too_long(&root.key(""), DATA_MAX_BYTES);
    }
    errors.into_vec()
}

/// The bytes that a base64 text stands for.
pub(crate) fn decoded_length(text: &str) -> usize {
    text.len() / 4 * 3 - text.bytes().rev().take_while(|b| *b == b'=').count().min(text.len() / 4)
}

/// An immutable ConfigMap or Secret stays so, and so does what it holds.
pub(crate) fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    if !flag(old, "immutable") {
        return Vec::new();
    }
    let why = "field is immutable when `immutable` is set";
    if !flag(new, "immutable") {
        errors.forbidden(&root.field("immutable"), why);
    }
    for key in ["data", "binaryData"] {
        if new.get(key) != old.get(key) {
            errors.forbidden(&root.field(key), why);
        }
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[Column::NAME, Column::text("Data", "Number of keys."), Column::AGE],
    cells: |o, now| vec![name(o), (size(&o["data"]) + size(&o["binaryData"])).into(), age(o, now)],
};
