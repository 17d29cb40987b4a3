//! Device selectors: expressions over the variable `device`.

use std::collections::BTreeMap;

use skiff_proto::model::device::{Device, DeviceAttribute};

use crate::context::Context;
use crate::error::{CompileError, EvalError, Result};
use crate::library::{quantity, version};
use crate::value::{Entries, Key, Value};
use crate::{Bindings, Budget, EXPRESSION_COST_LIMIT, Env, Program, Type};

pub fn compile(source: &str) -> Result<Program, CompileError> {
    // By domain, then by name.
    let qualified = |value| Type::map(Type::map(value));
    let fields = [
        ("driver", Type::String),
        ("allowMultipleAllocations", Type::Bool),
        ("attributes", qualified(Type::Dyn)),
        ("capacity", qualified(Type::Opaque(quantity::QUANTITY))),
    ];
    let env =
        Env::new().with_bind().variable("device", Type::object("kubernetes.DRADevice", fields));
    // An attribute's type is known only at run time.
    env.compile(source, &[Type::Bool, Type::Dyn])
}

/// Evaluates a program of [`compile`] for one device of a driver.
pub fn matches(
    selector: &Program,
    driver: &str,
    device: &Device,
    budget: &mut Budget,
) -> Result<bool> {
    let cx = &mut Context::new(EXPRESSION_COST_LIMIT, None);
    let attributes = device.attributes.iter().map(|(name, value)| (name, attribute(value)));
    let capacity =
        device.capacity.iter().map(|(name, amount)| (name, quantity::value_of(&amount.value)));
    let fields = [
        ("driver", Value::borrowed(driver)),
        ("allowMultipleAllocations", device.allow_multiple_allocations.into()),
        ("attributes", by_domain(cx, driver, attributes)?),
        ("capacity", by_domain(cx, driver, capacity)?),
    ];
    let device = Value::map(entries(cx, fields)?, None)?;
    selector.run(&mut Bindings::new().bind_value("device", &device), budget, |_, result| {
        let not_bool =
            |_| EvalError::new(format!("the result is a {}, not a bool", result.type_name()));
        result.as_bool().map_err(not_bool)
    })
}

fn attribute(attribute: &DeviceAttribute) -> Result<Value<'_>> {
    match attribute {
        DeviceAttribute { int: Some(value), .. } => Ok(Value::Int(*value)),
        DeviceAttribute { bool: Some(value), .. } => Ok(Value::Bool(*value)),
        DeviceAttribute { string: Some(text), .. } => Ok(Value::borrowed(text)),
        DeviceAttribute { version: Some(text), .. } => version::parse(&[Value::borrowed(text)]),
        _ => Err(EvalError::new("an attribute has no value")),
    }
}

/// A name without a domain belongs to the driver's. Every other domain reads as empty.
fn by_domain<'a>(
    cx: &mut Context,
    driver: &'a str,
    values: impl Iterator<Item = (&'a String, Result<Value<'a>>)>,
) -> Result<Value<'a>> {
    let mut domains: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (name, value) in values {
        let (domain, name) = name.split_once('/').unwrap_or((driver, name));
        domains.entry(domain).or_default().push((name, value?));
    }
    let mut maps = Vec::new();
    for (domain, values) in domains {
        maps.push((domain, Value::map(entries(cx, values)?, None)?));
    }
    Value::map_of_maps(entries(cx, maps)?)
}

fn entries<'a>(
    cx: &mut Context,
    pairs: impl IntoIterator<Item = (&'a str, Value<'a>)>,
) -> Result<Entries<'a>> {
    pairs
        .into_iter()
        .map(|(name, value)| Ok((Key::new(cx, Value::borrowed(name))?, value)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_proto::Model;

    use super::*;

    fn check(source: &str) -> Result<bool> {
        let device = json!({
            "name": "a",
            "attributes": {"cores": {"int": 8}, "firmware": {"version": "1.10.0"}, "bus.test/root": {"string": "x"}},
            "capacity": {"memory": {"value": "16Gi"}},
        });
        let device = Device::from_value(&device).expect("a device");
        matches(&compile(source).expect("compiles"), "gpu.test", &device, &mut Budget::default())
    }

    #[test]
    fn attributes_and_capacities_have_their_types_and_domains() {
        for source in [
            "device.driver == 'gpu.test' && !device.allowMultipleAllocations",
            "device.attributes['gpu.test'].cores == 8 && device.attributes['bus.test'].root == 'x'",
            "device.attributes['gpu.test'].firmware.isGreaterThan(semver('1.9.0'))",
            "device.capacity['gpu.test'].memory.compareTo(quantity('10Gi')) > 0",
            "!has(device.attributes['other.test'].cores) && !('other.test' in device.attributes)",
            "cel.bind(own, device.attributes['gpu.test'], own.cores > 4)",
        ] {
            assert_eq!(check(source), Ok(true), "{source}");
        }
    }

    #[test]
    fn a_missing_attribute_or_another_result_type_is_an_error() {
        assert!(check("device.attributes['other.test'].cores == 8").is_err());
        assert!(check("device.attributes['gpu.test'].cores").is_err());
    }
}
