//! Device selectors: CEL expressions over the variable `device`.

use serde_json::Value;
use skiff_cel::{CompileError, EXPRESSION_COST_LIMIT, Step, device};

use super::device::{MAX_ATTRIBUTE_BYTES, MAX_ATTRIBUTES_AND_CAPACITIES};
use super::rules::items;
use crate::builtin::storage::csi_driver::DRIVER_NAME_MAX;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, text};

const MAX_SELECTORS: usize = 32;
const MAX_EXPRESSION_BYTES: usize = 10 * 1024;

tables! {
    /// A condition that a device must meet.
    pub(super) static DEVICE_SELECTOR = "DeviceSelector" {
        /// The condition as a CEL expression.
        1: object("cel", &CEL_DEVICE_SELECTOR),
    }

    /// A CEL expression that selects devices.
    static CEL_DEVICE_SELECTOR = "CELDeviceSelector" {
        /// Returns true for a matching device. It can read device.driver, device.attributes,
        /// device.capacity and device.allowMultipleAllocations.
        1: string("expression").required(),
    }
}

/// Validates the list `selectors` of `parent`.
pub fn validate(errors: &mut Errors, path: &Path<'_>, parent: &Value) {
    items(errors, (path, parent), ("selectors", MAX_SELECTORS), |errors, path, selector| {
        let path = path.field("cel");
        match selector.get("cel") {
            Some(cel) => expression(errors, &path.field("expression"), text(cel, "expression")),
            None => errors.required(&path, ""),
        }
    });
}

fn expression(errors: &mut Errors, path: &Path<'_>, source: &str) {
    if source.len() > MAX_EXPRESSION_BYTES {
        return errors.too_long(path, MAX_EXPRESSION_BYTES);
    }
    match device::compile(source) {
        Ok(program) if program.estimate_cost(&max_size) > EXPRESSION_COST_LIMIT => {
            errors.forbidden(path, "too complex, exceeds cost limit");
        }
        Ok(_) => {}
        Err(CompileError::ResultType { found, .. }) => {
            let why = format!("must evaluate to bool or the unknown type, not {found}");
            errors.invalid(path, source, &why);
        }
        Err(error) => errors.invalid(path, source, &error.to_string()),
    }
}

/// The greatest length of the string or map at a path below `device`.
fn max_size(path: &[Step]) -> u64 {
    let [Step::Field(field), below @ ..] = path else { return 0 };
    let size = match (field.as_str(), below.len()) {
        _ if below.contains(&Step::Item) => 0,
        ("driver", 0) => DRIVER_NAME_MAX,
        ("attributes" | "capacity", 0 | 1) => MAX_ATTRIBUTES_AND_CAPACITIES,
        ("attributes", 2) => MAX_ATTRIBUTE_BYTES,
        _ => 0,
    };
    size as u64
}
