//! API Priority and Fairness: the two kinds, their default objects, and what they have in common.

pub mod default_objects;
pub mod flow_schema;
pub mod priority_level_configuration;

use std::collections::HashSet;

use serde_json::Value;
use skiff_proto::Resource;

use crate::FieldError;
use crate::path::Path;
use crate::validation::{Errors, list, text};

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
pub const FLOW_SCHEMAS: Resource = Resource::new(GROUP, "v1", "flowschemas");
pub const PRIORITY_LEVELS: Resource = Resource::new(GROUP, "v1", "prioritylevelconfigurations");

/// The names of the mandatory objects. Each kind has one of each.
const EXEMPT: &str = "exempt";
const CATCH_ALL: &str = "catch-all";

fn validate_status(new: &Value, _old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let status = root.field("status");
    let path = status.field("conditions");
    let mut seen = HashSet::new();
    for (at, condition) in list(&new["status"], "conditions").iter().enumerate() {
        let name = text(condition, "type");
        if !seen.insert(name) {
            errors.duplicate(&path.index(at).field("type"), name);
        }
        if name.is_empty() {
            errors.required(&path.index(at).field("type"), "");
        }
    }
    errors.into_vec()
}
