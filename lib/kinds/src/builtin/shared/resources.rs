//! Requests and limits.

use serde_json::Value;
use skiff_proto::Quantity;

use super::names::qualified_name;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, map};

tables! {
    /// Resource requests and limits.
    pub(crate) static RESOURCE_REQUIREMENTS = "ResourceRequirements" {
        /// Upper bounds by resource name. CPU use above the limit is throttled, and memory use
        /// above it gets the container killed.
        1: quantities("limits"),
        /// Amounts that the scheduler reserves on the node. A request that is omitted defaults to
        /// the limit.
        2: quantities("requests"),
        /// Entries of spec.resourceClaims that the container uses.
        3: objects("claims", &RESOURCE_CLAIM).keyed(&["name"]),
    }

    /// Refers to an entry of the pod's resourceClaims.
    static RESOURCE_CLAIM = "ResourceClaim" {
        /// Name of the entry.
        1: string("name").required(),
        /// Restricts the container to one request of the claim.
        2: string("request"),
    }
}

const STANDARD: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

pub(crate) fn validate(errors: &mut Errors, path: &Path<'_>, resources: &Value) {
    let quantity = |value: &Value| value.as_str().and_then(Quantity::parse);
    let (limits, requests) = (map(resources, "limits"), map(resources, "requests"));
    for (key, entries) in [("limits", limits), ("requests", requests)] {
        let path = path.field(key);
        for (name, value) in entries.into_iter().flatten() {
            let here = path.key(name);
            self::name(errors, &here, name);
            if let Some(value) = quantity(value).filter(Quantity::is_negative) {
                let why = "must be greater than or equal to 0";
                errors.invalid(&here, value.to_string(), why);
            }
        }
    }
    for (name, value) in requests.into_iter().flatten() {
        let limit = limits.and_then(|l| l.get(name));
        let (Some(request), limit) = (quantity(value), limit.and_then(quantity)) else { continue };
        let (path, limits_path) = (path.field("requests"), path.field("limits"));
        // What cannot be shared cannot be overcommitted.
        let whole = name.contains('/') || name.starts_with("hugepages-");
        match limit {
            Some(limit) if whole && request != limit => {
                let why = format!("must be equal to {name} limit of {limit}");
                errors.invalid(&path, request.to_string(), &why);
            }
            Some(limit) if request > limit => {
                let why = format!("must be less than or equal to {name} limit of {limit}");
                errors.invalid(&path, request.to_string(), &why);
            }
            None if whole => {
                errors.required(&limits_path, "Limit must be set for non overcommitable resources");
            }
            _ => {}
        }
    }
}

/// What containers can ask for.
pub(crate) fn name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    let faults = qualified_name(name);
    let is_qualified = faults.is_empty();
    errors.faults(path, name, faults);
    if !name.contains('/') && !STANDARD.contains(&name) && !name.starts_with("hugepages-") {
        if is_qualified {
            errors.invalid(path, name, "must be a standard resource type or fully qualified");
        }
        errors.invalid(path, name, "must be a standard resource for containers");
    }
}
