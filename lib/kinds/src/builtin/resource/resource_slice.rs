//! ResourceSlices: the devices that a driver offers.

use serde_json::Value;

use super::capacity::{COUNTER_SET, counters};
use super::device::{self, DEVICE};
use super::rules::{by, driver_name, pool_name, unique_items};
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::scheduling::NODE_SELECTOR;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, flag, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: super::RESOURCE_SLICES,
    kind: "ResourceSlice",
    singular: "resourceslice",
    namespaced: false,
    fields: &RESOURCE_SLICE,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    selectable: &["spec.nodeName", "spec.driver"],
    ..Kind::DEFAULT
};

static RULES: Rules =
    Rules { has_generation: true, validate, validate_change, warnings, ..Rules::DEFAULT };

const MAX_DEVICES: usize = 128;
/// If any device has taints or consumes counters.
const MAX_LARGE_DEVICES: usize = 64;
const MAX_COUNTER_SETS: usize = 8;

tables! {
    /// Devices that a driver offers, as part of a pool.
    static RESOURCE_SLICE = "ResourceSlice" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &RESOURCE_SLICE_SPEC).required(),
    }

    /// The contents of a slice. It sets one of nodeName, nodeSelector, allNodes and
    /// perDeviceNodeSelection.
    static RESOURCE_SLICE_SPEC = "ResourceSliceSpec" {
        /// Name of the driver. Immutable.
        1: string("driver").required(),
        /// The pool that the slice belongs to.
        2: object("pool", &RESOURCE_POOL).required(),
        /// The node that has the devices. Immutable.
        3: string("nodeName").pointer(),
        /// Selects the nodes that can use the devices, with exactly one term.
        4: object("nodeSelector", &NODE_SELECTOR),
        /// True if all nodes can use the devices.
        5: boolean("allNodes").pointer(),
        /// The devices. At most 128, or 64 if any has taints or consumes counters.
        6: objects("devices", &DEVICE),
        /// True if each device names its own nodes.
        7: boolean("perDeviceNodeSelection").pointer(),
        /// Counters that the pool's devices consume. Not allowed together with devices.
        8: objects("sharedCounters", &COUNTER_SET),
    }

    /// Identifies a pool of devices, which may span several slices.
    static RESOURCE_POOL = "ResourcePool" {
        /// Name of the pool, unique for its driver. Immutable.
        1: string("name").required(),
        /// Increases with each change to the pool. Only slices with the highest value count.
        2: int64("generation").required(),
        /// Number of slices that the pool has at this generation.
        3: int64("resourceSliceCount").required(),
    }
}

fn validate(slice: &Value) -> Vec<FieldError> {
    let mut all = Errors::default();
    let errors = &mut all;
    let (path, spec) = (Path::ROOT.field("spec"), &slice["spec"]);
    driver_name(errors, &path.field("driver"), text(spec, "driver"));
    pool(errors, &path.field("pool"), &spec["pool"]);
    node_selection(errors, &path, spec);
    if spec.get("sharedCounters").is_some() && spec.get("devices").is_some() {
        errors.invalid(&path, "", "only one of `sharedCounters` or `devices` is allowed");
    }
    let is_large =
        |device: &Value| device.get("taints").or(device.get("consumesCounters")).is_some();
    let max =
        if list(spec, "devices").iter().any(is_large) { MAX_LARGE_DEVICES } else { MAX_DEVICES };
    unique_items(errors, (&path, spec), ("devices", max), by("name"), |errors, path, device| {
        device::validate(errors, path, device, flag(spec, "perDeviceNodeSelection"));
    });
    let limit = ("sharedCounters", MAX_COUNTER_SETS);
    unique_items(errors, (&path, spec), limit, by("name"), |errors, path, set| {
        counters(errors, path, set, "name");
    });
    all.into_vec()
}

fn pool(errors: &mut Errors, path: &Path<'_>, pool: &Value) {
    pool_name(errors, &path.field("name"), text(pool, "name"));
    for (key, min, why) in [
        ("resourceSliceCount", 1, "must be greater than zero"),
        ("generation", 0, "must be greater than or equal to zero"),
    ] {
        let value = number(pool, key).unwrap_or(0);
        if value < min {
            errors.invalid(&path.field(key), value, why);
        }
    }
}

fn node_selection(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    const ONE_OF: &str = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let if_empty = "must be either unset or set to a non-empty string";
    let set = device::node_fields(errors, path, spec, if_empty);
    if let Some(selector) = spec.get("nodeSelector")
        && list(selector, "nodeSelectorTerms").len() != 1
    {
        errors.invalid(
            &path.field("nodeSelector").field("nodeSelectorTerms"),
            selector["nodeSelectorTerms"].clone(),
            "must have exactly one node selector term",
        );
    }
    match set.len() {
        0 => errors.required(path, ONE_OF),
        1 => {}
        _ => {
            let why = format!("{ONE_OF}, but multiple fields are set");
            errors.invalid(path, format!("{{{}}}", set.join(", ")), &why);
        }
    }
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (path, new, old) = (Path::ROOT.field("spec"), &new["spec"], &old["spec"]);
    let pool = path.field("pool");
    errors.immutable(&pool.field("name"), new["pool"].get("name"), old["pool"].get("name"));
    for key in ["driver", "nodeName"] {
        errors.immutable(&path.field(key), new.get(key), old.get(key));
    }
    errors.into_vec()
}

fn warnings(slice: &Value, _old: Option<&Value>) -> Vec<String> {
    let driver = text(&slice["spec"], "driver");
    let warning = || {
        format!(
            "spec.driver: driver names should be lowercase; {driver:?} contains uppercase characters"
        )
    };
    driver.contains(char::is_uppercase).then(warning).into_iter().collect()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Node", "The node that has the devices."),
        Column::text("Driver", "The driver that offers the devices."),
        Column::text("Pool", "The pool that the devices belong to."),
        Column::AGE,
    ],
    cells: |slice, now| {
        let spec = &slice["spec"];
        let (node, driver) = (text(spec, "nodeName"), text(spec, "driver"));
        let pool = text(&spec["pool"], "name");
        vec![name(slice), node.into(), driver.into(), pool.into(), age(slice, now)]
    },
};
