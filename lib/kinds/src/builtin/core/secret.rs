//! Secrets.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::config_map::{self, DATA_MAX_BYTES, decoded_length};
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::config_key;
use crate::columns::{Column, Columns, age, name, size};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, map, text};
use crate::warnings::tls;
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::SECRETS,
    kind: "Secret",
    singular: "secret",
    namespaced: true,
    fields: &SECRET,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::Edit,
    selectable: &["type"],
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    validate,
    validate_change,
    warnings: |secret, _| tls::warn(secret).into_iter().collect(),
    ..Rules::DEFAULT
};

tables! {
    /// Sensitive data, up to 1 MiB, such as passwords, tokens and keys. It is encrypted at rest
    /// only if the cluster has Secrets encryption enabled.
    static SECRET = "Secret" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// If true, the data cannot be changed. This cannot be undone.
        5: boolean("immutable").pointer(),
        /// Base64-encoded values by key. Keys can contain letters, digits, '-', '_' and '.'.
        2: bytes_map("data"),
        /// Plain-text values by key. Write-only: the server encodes them into data, replacing keys
        /// of the same name.
        4: string_map("stringData"),
        /// Decides which keys are required, such as Opaque (default), kubernetes.io/tls or
        /// kubernetes.io/dockerconfigjson. Immutable.
        3: text("type", "SecretType").or("Opaque"),
    }
}

/// `stringData` is for writing only: it becomes part of `data`.
fn defaults(secret: &mut Value) {
    let Some(secret) = secret.as_object_mut() else { return };
    let Some(Value::Object(texts)) = secret.remove("stringData") else { return };
    let data = secret.entry("data").or_insert_with(|| json!({}));
    for (key, text) in texts {
        data[key] = json!(STANDARD.encode(text.as_str().unwrap_or("")));
    }
}

fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("data");
    let data = map(object, "data");
    let mut bytes = 0;
    for (key, value) in data.into_iter().flatten() {
        errors.faults(&path.key(key), key, config_key(key));
        bytes += decoded_length(value.as_str().unwrap_or(""));
    }
    if bytes > DATA_MAX_BYTES {
        errors.too_long(&path, DATA_MAX_BYTES);
    }
    let has = |key: &str| data.is_some_and(|d| d.contains_key(key));
    let needed: &[&str] = match text(object, "type") {
        "kubernetes.io/tls" => &["tls.crt", "tls.key"],
        "kubernetes.io/dockerconfigjson" => &[".dockerconfigjson"],
        "kubernetes.io/dockercfg" => &[".dockercfg"],
        "kubernetes.io/ssh-auth" => &["ssh-privatekey"],
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
            &["username", "password"]
        }
        _ => &[],
    };
    for key in needed.iter().filter(|key| !has(key)) {
        errors.required(&path.key(key), "");
    }
    docker_config(&mut errors, &path, object);
    if text(object, "type") == "kubernetes.io/service-account-token" {
        let key = "kubernetes.io/service-account.name";
        if text(&object["metadata"]["annotations"], key).is_empty() {
            errors.required(&root.field("metadata").field("annotations").key(key), "");
        }
    }
    errors.into_vec()
}

fn docker_config(errors: &mut Errors, path: &Path<'_>, object: &Value) {
    let key = match text(object, "type") {
        "kubernetes.io/dockerconfigjson" => ".dockerconfigjson",
        "kubernetes.io/dockercfg" => ".dockercfg",
        _ => return,
    };
    let Some(value) = object["data"].get(key).and_then(Value::as_str) else { return };
    let Ok(bytes) = STANDARD.decode(value) else { return };
    if let Err(error) = serde_json::from_slice::<Value>(&bytes) {
        // In the words of Go's decoder, for a text that is cut off or is no JSON from its start.
        let why = match bytes.trim_ascii_start().first() {
            _ if error.is_eof() => "unexpected end of JSON input".to_owned(),
            Some(first) if !b"{[\"-0123456789tfn".contains(first) => {
                format!("invalid character {:?} looking for beginning of value", char::from(*first))
            }
            _ => error.to_string(),
        };
        errors.invalid(&path.key(key), "<secret contents redacted>", &why);
    }
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    errors.immutable(&root.field("type"), new.get("type"), old.get("type"));
    let mut errors = errors.into_vec();
    errors.extend(config_map::validate_change(new, old));
    errors
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Type", "Type of the Secret."),
        Column::text("Data", "Number of keys."),
        Column::AGE,
    ],
    cells: |o, now| vec![name(o), text(o, "type").into(), size(&o["data"]).into(), age(o, now)],
};
