//! Kubernetes-style configuration files: one YAML or JSON document, decoded strictly.

use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_json::Value;
use skiff_kinds::tree::{self, Duplicates};
use skiff_kinds::validation::Errors;
use skiff_kit::text;

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("cannot parse the file: {0}")]
    Syntax(String),
    #[error("the file must have apiVersion {api_version} and kind {kind}")]
    WrongKind { api_version: &'static str, kind: &'static str },
    #[error("{}", .0.join("; "))]
    Invalid(Vec<String>),
}

pub(crate) fn read(path: &Path) -> Result<String, ConfigError> {
    text::read(path, text::Format::Commented)
        .map_err(|error| ConfigError::Read { path: path.to_owned(), error })
}

/// Decodes all fields except `apiVersion` and `kind`. The current version comes first.
pub(crate) fn decode<T: DeserializeOwned>(
    text: &str,
    api_versions: &[&'static str],
    kind: &'static str,
) -> Result<T, ConfigError> {
    let mut document = tree::from_yaml(text, Duplicates::Refused).map_err(ConfigError::Syntax)?;
    let mut take = |key| document.as_object_mut().and_then(|map| map.remove(key));
    let (found_version, found_kind) = (take("apiVersion").unwrap_or_default(), take("kind"));
    if !api_versions.iter().any(|version| found_version == *version)
        || found_kind.is_none_or(|found| found != kind)
    {
        let api_version = api_versions.first().copied().unwrap_or_default();
        return Err(ConfigError::WrongKind { api_version, kind });
    }
    remove_nulls(&mut document);
    serde_json::from_value(document).map_err(|error| ConfigError::Syntax(error.to_string()))
}

/// A key without a value counts as absent, as in Go.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, value| !value.is_null());
            map.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

pub(crate) fn check(errors: Errors) -> Result<(), ConfigError> {
    let messages = errors.into_vec().into_iter().map(|e| format!("{}: {}", e.field, e.message));
    let messages: Vec<String> = messages.collect();
    if messages.is_empty() { Ok(()) } else { Err(ConfigError::Invalid(messages)) }
}
