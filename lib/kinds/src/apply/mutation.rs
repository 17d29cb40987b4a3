//! The apply configurations of mutating admission policies. They are merged as in server-side
//! apply, but without field managers.

use serde_json::Value;

use super::schema::Schema;
use super::{config, merge};
use crate::KindRef;
use crate::protobuf::table_of;
use crate::validation::text;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MutationError {
    #[error("failed to convert patch object to typed object: {0}")]
    Schema(String),
    /// Merging would replace these fields, and so drop what the policy did not mention.
    #[error("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}", .0.join(", "))]
    Atomic(Vec<String>),
}

/// Merges `configuration` into `object`. `kind` is `None` for the body of a subresource, such as a
/// Scale. After an error, `object` is unchanged.
pub fn merge_configuration(
    kind: Option<&KindRef>,
    object: &mut Value,
    mut configuration: Value,
) -> Result<(), MutationError> {
    let table = || table_of(text(object, "apiVersion"), text(object, "kind")).map(Schema::Struct);
    let schema = kind.map(Schema::of).or_else(table).unwrap_or(Schema::Free);
    if let Some(fields) = configuration.as_object_mut() {
        fields.retain(|name, _| name != "apiVersion" && name != "kind");
    }
    config::check(schema, &configuration, config::Values::Quoted).map_err(MutationError::Schema)?;
    let mut atomic = Vec::new();
    find_atomic(schema, &configuration, "", &mut atomic);
    if !atomic.is_empty() {
        return Err(MutationError::Atomic(atomic));
    }
    merge::merge(schema, object, &configuration);
    Ok(())
}

const MAX_REPORTED_FIELDS: usize = 100;

fn find_atomic(schema: Schema<'_>, value: &Value, path: &str, found: &mut Vec<String>) {
    if !(value.is_object() || value.is_array()) || found.len() >= MAX_REPORTED_FIELDS {
        return;
    }
    if schema.is_whole() {
        found.push(path.to_owned());
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        // As in Kubernetes, the entries of a map can be replaced whatever their type.
        if let Some((schema, true)) = schema.field(name) {
            find_atomic(schema, value, &format!("{path}.{name}"), found);
        }
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        find_atomic(schema.items(), item, &format!("{path}[{index}]"), found);
    }
}
