//! One device of a ResourceSlice.

use serde_json::{Map, Value};

use super::capacity::{self, COUNTER_CONSUMPTION, DEVICE_CAPACITY, counters};
use super::rules::{
    TAINT_EFFECTS, attribute_name, binding_conditions, by, items, label, max_bytes, unique_items,
};
use crate::builtin::shared::names::{label_value, qualified_name, subdomain};
use crate::builtin::shared::pod_spec::scheduling::{NODE_SELECTOR, node_selector};
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, flag, map, text};

pub const MAX_ATTRIBUTES_AND_CAPACITIES: usize = 32;
pub const MAX_ATTRIBUTE_BYTES: usize = 64;
const MAX_TAINTS: usize = 16;
const MAX_CONSUMPTIONS: usize = 2;

tables! {
    /// A piece of hardware that can be allocated.
    pub(super) static DEVICE = "Device" {
        /// Name of the device, unique in its pool.
        1: string("name").required(),
        /// Properties that selectors can test. A name without a domain is in the driver's domain.
        2: object_map("attributes", &DEVICE_ATTRIBUTE),
        /// Amounts that the device provides, such as memory.
        3: object_map("capacity", &DEVICE_CAPACITY),
        /// Shared counters that an allocation of the device consumes.
        4: objects("consumesCounters", &COUNTER_CONSUMPTION),
        /// The node that has the device. Only with perDeviceNodeSelection.
        5: string("nodeName").pointer(),
        /// Selects the nodes that can use the device. Only with perDeviceNodeSelection.
        6: object("nodeSelector", &NODE_SELECTOR),
        /// True if all nodes can use the device. Only with perDeviceNodeSelection.
        7: boolean("allNodes").pointer(),
        /// Taints that a request must tolerate.
        8: objects("taints", &DEVICE_TAINT),
        /// True if an allocation is limited to the node that was chosen for it.
        9: boolean("bindsToNode").pointer(),
        /// Device conditions that must be True before a pod is bound.
        10: strings("bindingConditions"),
        /// Device conditions that mean that binding failed.
        11: strings("bindingFailureConditions"),
        /// True if several requests can share the device's capacity.
        12: boolean("allowMultipleAllocations").pointer(),
    }

    /// The value of an attribute. Exactly one field is set.
    static DEVICE_ATTRIBUTE = "DeviceAttribute" {
        /// An integer.
        2: int64("int").pointer(),
        /// A boolean.
        3: boolean("bool").pointer(),
        /// A string of at most 64 bytes.
        4: string("string").pointer(),
        /// A semantic version of at most 64 bytes.
        5: string("version").pointer(),
    }

    /// Keeps requests away from a device unless they tolerate it.
    static DEVICE_TAINT = "DeviceTaint" {
        /// Key of the taint.
        1: string("key").required(),
        /// Value of the taint.
        2: string("value"),
        /// NoSchedule prevents allocation, NoExecute also evicts pods, and None only informs.
        3: text("effect", "DeviceTaintEffect").one_of(&TAINT_EFFECTS).required(),
        /// When the taint was added. Set by the server if it is missing.
        4: time("timeAdded"),
    }
}

/// `names_nodes` is the slice's `perDeviceNodeSelection`.
pub fn validate(errors: &mut Errors, path: &Path<'_>, device: &Value, names_nodes: bool) {
    label(errors, path, device, "name");
    let count = ["attributes", "capacity"].map(|key| map(device, key).map_or(0, Map::len));
    let (count, max) = (count.iter().sum::<usize>(), MAX_ATTRIBUTES_AND_CAPACITIES);
    if count > max {
        let why = format!("the total number of attributes and capacities must not exceed {max}");
        errors.invalid(path, count, &why);
    } else {
        entries(errors, &path.field("attributes"), &device["attributes"], attribute);
        entries(errors, &path.field("capacity"), &device["capacity"], |errors, path, entry| {
            capacity::validate(errors, path, entry, flag(device, "allowMultipleAllocations"));
        });
    }
    items(errors, (path, device), ("taints", MAX_TAINTS), taint);
    let limit = ("consumesCounters", MAX_CONSUMPTIONS);
    unique_items(errors, (path, device), limit, by("counterSet"), |errors, path, consumption| {
        counters(errors, path, consumption, "counterSet");
    });
    node_selection(errors, path, device, names_nodes);
    binding_conditions(errors, path, device);
}

/// Validates a map of attributes or capacities.
fn entries(
    errors: &mut Errors,
    path: &Path<'_>,
    entries: &Value,
    validate: impl Fn(&mut Errors, &Path<'_>, &Value),
) {
    for (name, entry) in entries.as_object().into_iter().flatten() {
        attribute_name(errors, path, name);
        validate(errors, &path.key(name), entry);
    }
}

fn attribute(errors: &mut Errors, path: &Path<'_>, attribute: &Value) {
    if let Some(version) = attribute["version"].as_str().filter(|version| !is_semver(version)) {
        let why = "must be a string compatible with semver.org spec 2.0.0";
        errors.invalid(&path.field("version"), version, why);
    }
    for key in ["string", "version"] {
        max_bytes(errors, &path.field(key), text(attribute, key), MAX_ATTRIBUTE_BYTES);
    }
    match attribute.as_object().map_or(0, Map::len) {
        1 => {}
        0 => errors.invalid(path, "", "exactly one value must be specified"),
        _ => errors.invalid(path, attribute.clone(), "exactly one value must be specified"),
    }
}

/// `MAJOR.MINOR.PATCH[-PRERELEASE][+BUILD]`
fn is_semver(version: &str) -> bool {
    let is_word = |part: &str| {
        !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    let is_number = |part: &str| part.bytes().all(|b| b.is_ascii_digit());
    let is_padded = |part: &str| is_number(part) && part.len() > 1 && part.starts_with('0');
    let (version, build) = version.split_once('+').unwrap_or((version, "0"));
    let (core, prerelease) = version.split_once('-').unwrap_or((version, "0"));
    core.split('.').map(is_number).eq([true; 3])
        && core
            .split('.')
            .chain(prerelease.split('.'))
            .all(|part| is_word(part) && !is_padded(part))
        && build.split('.').all(is_word)
}

fn taint(errors: &mut Errors, path: &Path<'_>, taint: &Value) {
    let (key, value) = (text(taint, "key"), text(taint, "value"));
    errors.faults(&path.field("key"), key, qualified_name(key));
    errors.faults(&path.field("value"), value, label_value(value));
    errors.required_one_of(&path.field("effect"), text(taint, "effect"), TAINT_EFFECTS);
}

fn node_selection(errors: &mut Errors, path: &Path<'_>, device: &Value, names_nodes: bool) {
    const ONE_OF: &str = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    if !names_nodes {
        if ["nodeName", "nodeSelector", "allNodes"].iter().any(|key| device.get(key).is_some()) {
            let why = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
            errors.invalid(path, Value::Null, why);
        }
        return;
    }
    let set = node_fields(errors, path, device, "must not be empty");
    match set.len() {
        0 => errors.required(path, ONE_OF),
        1 => {}
        _ => errors.invalid(path, format!("{{{}}}", set.join(", ")), ONE_OF),
    }
}

/// Validates the fields that choose the nodes of a slice or of a device. Returns the names of
/// those in use, in backquotes. `if_empty` is the message for an empty node name.
pub fn node_fields(
    errors: &mut Errors,
    path: &Path<'_>,
    parent: &Value,
    if_empty: &str,
) -> Vec<String> {
    let mut set = Vec::new();
    for key in ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"] {
        let path = path.field(key);
        match &parent[key] {
            Value::Null => continue,
            Value::String(name) if name.is_empty() => {
                errors.invalid(&path, "", if_empty);
                continue;
            }
            Value::Bool(false) => {
                errors.invalid(&path, false, "must be either unset or set to true");
                continue;
            }
            Value::Bool(true) => {}
            Value::String(name) => errors.faults(&path, name, subdomain(name)),
            selector => node_selector(errors, &path, selector),
        }
        set.push(format!("`{key}`"));
    }
    set
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn semantic_versions() {
        for version in ["0.0.0", "1.20.3-rc.1", "1.2.3-0a.x-y+007.b", "1.2.3+a-b"] {
            assert!(is_semver(version), "{version}");
        }
        for version in ["", "1.2", "1.2.3.4", "v1.2.3", "1..3", "01.2.3", "1.2.3-01", "1.2.3+"] {
            assert!(!is_semver(version), "{version}");
        }
    }
}
