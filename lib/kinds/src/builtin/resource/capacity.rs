//! What devices provide and consume: capacities, and counters that several devices share.

use serde_json::Value;
use skiff_proto::Quantity;

use super::rules::{label, unique_items};
use crate::builtin::shared::names::dns_label;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, map, text};

const MAX_COUNTERS: usize = 32;
const MAX_VALID_VALUES: usize = 10;

tables! {
    /// An amount that a device provides.
    pub(super) static DEVICE_CAPACITY = "DeviceCapacity" {
        /// The total amount.
        1: quantity("value").required(),
        /// The amounts that one request can take. Only with allowMultipleAllocations.
        2: object("requestPolicy", &REQUEST_POLICY),
    }

    /// The amounts that one request can take from a capacity.
    static REQUEST_POLICY = "CapacityRequestPolicy" {
        /// The amount for a request that names none.
        1: quantity("default").always(),
        /// Up to 10 allowed amounts, in ascending order. Not allowed together with validRange.
        3: quantity_list("validValues"),
        /// The range of allowed amounts.
        4: object("validRange", &REQUEST_POLICY_RANGE),
    }

    /// A range of amounts.
    static REQUEST_POLICY_RANGE = "CapacityRequestPolicyRange" {
        /// The smallest amount.
        1: quantity("min"),
        /// The largest amount.
        2: quantity("max"),
        /// Amounts are min plus a multiple of this.
        3: quantity("step"),
    }

    /// Counters that the devices of a pool share, such as the memory of a partitioned GPU.
    pub(super) static COUNTER_SET = "CounterSet" {
        /// Name of the set, unique in its pool.
        1: string("name").required(),
        /// The available amounts by name.
        2: object_map("counters", &COUNTER).required(),
    }

    /// What a device takes from one set of counters.
    pub(super) static COUNTER_CONSUMPTION = "DeviceCounterConsumption" {
        /// Name of the set.
        1: string("counterSet").required(),
        /// The consumed amounts by name.
        2: object_map("counters", &COUNTER).required(),
    }

    /// An amount of a shared counter.
    static COUNTER = "Counter" {
        /// The amount.
        1: quantity("value").required(),
    }
}

/// Validates a counter set or a consumption. Its field `name_key` names the set.
pub fn counters(errors: &mut Errors, path: &Path<'_>, parent: &Value, name_key: &str) {
    match text(parent, name_key) {
        "" => errors.required(&path.field(name_key), ""),
        _ => label(errors, path, parent, name_key),
    }
    let path = path.field("counters");
    match map(parent, "counters").filter(|counters| !counters.is_empty()) {
        None => errors.required(&path, ""),
        Some(all) if all.len() > MAX_COUNTERS => errors.too_many(&path, all.len(), MAX_COUNTERS),
        Some(all) => all.keys().for_each(|name| errors.faults(&path, name, dns_label(name))),
    }
}

fn amount(value: &Value) -> Option<Quantity> {
    Quantity::parse(value.as_str()?)
}

/// Validates one capacity. `shared` is the device's `allowMultipleAllocations`.
pub fn validate(errors: &mut Errors, path: &Path<'_>, capacity: &Value, shared: bool) {
    let Some(policy) = capacity.get("requestPolicy") else { return };
    let path = path.field("requestPolicy");
    if !shared {
        return errors.forbidden(&path, "allowMultipleAllocations must be true");
    }
    let key = match (policy.get("validValues"), policy.get("validRange")) {
        (None, None) => return,
        (Some(_), None) => "validValues",
        (None, Some(_)) => "validRange",
        (Some(_), Some(_)) => {
            let why = r#"exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time"#;
            return errors.forbidden(&path, why);
        }
    };
    let Some(default) = amount(&policy["default"]) else {
        return errors.required(&path.field("default"), &format!("required when {key} is defined"));
    };
    let total = amount(&capacity["value"]).unwrap_or_else(|| Quantity::from_value(0));
    match policy.get("validRange") {
        Some(range) => valid_range(errors, &path.field(key), range, &default, &total),
        None => valid_values(errors, &path, policy, &default, &total),
    }
}

fn valid_values(
    errors: &mut Errors,
    path: &Path<'_>,
    policy: &Value,
    default: &Quantity,
    total: &Quantity,
) {
    const KEY: &str = "validValues";
    let values: Vec<Quantity> = list(policy, KEY).iter().filter_map(amount).collect();
    for (at, pair) in values.windows(2).enumerate().filter(|(_, pair)| pair[0] > pair[1]) {
        let why = "values must be sorted in ascending order";
        errors.invalid(&path.field(KEY).index(at + 1), pair[1].to_string(), why);
    }
    let whole = |value: &Value| amount(value).map(|amount| amount.value().to_string()).into();
    unique_items(errors, (path, policy), (KEY, MAX_VALID_VALUES), whole, |errors, path, value| {
        if amount(value).is_some_and(|amount| amount > *total) {
            let why = format!("option is larger than capacity value: {total}");
            errors.invalid(path, value.clone(), &why);
        }
    });
    if !values.iter().any(|value| value.nanos() == default.nanos()) {
        let why = "default value is not valid according to the requestPolicy";
        errors.invalid(&path.field(KEY), default.to_string(), why);
    }
}

fn valid_range(
    errors: &mut Errors,
    path: &Path<'_>,
    range: &Value,
    default: &Quantity,
    total: &Quantity,
) {
    let [min, max, step] = ["min", "max", "step"].map(|key| amount(&range[key]));
    let Some(min) = &min else {
        return errors.required(&path.field("min"), "required when validRange is defined");
    };
    let mut reject_if = |broken: bool, key: &str, value: &Quantity, why: String| {
        if broken {
            errors.invalid(&path.field(key), value.to_string(), &why);
        }
    };
    reject_if(min > total, "min", min, format!("min is larger than capacity value: {total}"));
    reject_if(default < min, "min", default, format!("default is less than min: {min}"));
    if let Some(max) = &max {
        reject_if(min > max, "max", min, format!("min is larger than max: {max}"));
        reject_if(max > total, "max", max, format!("max is larger than capacity value: {total}"));
        reject_if(default > max, "max", default, format!("default is more than max: {max}"));
    }
    let Some(step) = &step else { return };
    if step.value() == 0 {
        return reject_if(true, "step", step, "must not be zero".to_owned());
    }
    let first = min.plus(step);
    let why = format!("one step {first} is larger than capacity value: {total}");
    reject_if(first > *total, "step", step, why);
    for value in [Some(default), max.as_ref()].into_iter().flatten() {
        let distance = i128::from(value.value()) - i128::from(min.value());
        let why = format!("value is not a multiple of a given step ({step}) from ({min})");
        reject_if(distance % i128::from(step.value()) != 0, "step", value, why);
    }
}
