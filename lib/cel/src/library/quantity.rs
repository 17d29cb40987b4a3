//! Resource quantities, such as `500m` and `1.5Gi`.

use super::Cost::Scan;
use super::{Function, UNIT};
use crate::error::{EvalError, Result};
use crate::value::{Opaque, Value};

pub(crate) const QUANTITY: &str = "kubernetes.Quantity";

const NANOS_PER_UNIT: i128 = 1_000_000_000;

pub(super) const FUNCTIONS: &[Function] = &[
    ("isQuantity(string) -> bool", Scan(1), |_, a| Ok(parse(a[0].as_str()?).is_some().into())),
    ("quantity(string) -> Quantity", Scan(1), |_, a| match parse(a[0].as_str()?) {
        Some(quantity) => Ok(Opaque::Quantity(quantity).into()),
        None => Err(EvalError::new(
            "quantities must match the regular expression \
             '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
        )),
    }),
    ("sign(Quantity) -> int", UNIT, |_, a| Ok(Value::Int(operand(&a[0])?.nanos.signum() as i64))),
    ("Quantity.isGreaterThan(Quantity) -> bool", UNIT, |_, a| Ok((compare(a)? > 0).into())),
    ("Quantity.isLessThan(Quantity) -> bool", UNIT, |_, a| Ok((compare(a)? < 0).into())),
    ("Quantity.compareTo(Quantity) -> int", UNIT, |_, a| compare(a).map(Value::Int)),
    ("Quantity.isInteger() -> bool", UNIT, |_, a| Ok(operand(&a[0])?.integer().is_some().into())),
    ("Quantity.asInteger() -> int", UNIT, |_, a| {
        let integer = operand(&a[0])?.integer();
        integer.map(Value::Int).ok_or_else(|| EvalError::new("cannot convert value to integer"))
    }),
    ("Quantity.asApproximateFloat() -> double", UNIT, |_, a| {
        Ok(Value::Double(operand(&a[0])?.nanos as f64 / NANOS_PER_UNIT as f64))
    }),
    ("Quantity.add(T) -> Quantity for Quantity int", UNIT, |_, a| add(a, 1)),
    ("Quantity.sub(T) -> Quantity for Quantity int", UNIT, |_, a| add(a, -1)),
];

#[derive(Debug, Clone, Copy)]
pub(crate) struct Quantity {
    nanos: i128,
    /// Kubernetes decides this by how the quantity is written: `1k` is an integer, `1000m` is not.
    is_integral: bool,
    /// True for the result of `add` or `sub`.
    is_sum: bool,
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.nanos == other.nanos
    }
}

impl Quantity {
    fn integer(self) -> Option<i64> {
        i64::try_from(self.nanos / NANOS_PER_UNIT).ok().filter(|_| self.is_integral)
    }
}

fn parse(text: &str) -> Option<Quantity> {
    let quantity = skiff_proto::Quantity::parse(text)?;
    let unsigned = text.trim_start_matches(['+', '-']);
    let suffix = unsigned.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number = &unsigned[..unsigned.len() - suffix.len()];
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = whole.trim_start_matches('0').len().max(1) + fraction.len();
    let is_integral = match suffix.strip_suffix('i') {
        Some(unit) => fraction.is_empty() && digits + 3 * "KMGTPE".find(unit)? <= 11,
        None => {
            let position = "num kMGTPE".find(if suffix.is_empty() { " " } else { suffix });
            let exponent = position.map(|position| 3 * position as i64 - 9);
            digits <= 18 && exponent.or_else(|| suffix[1..].parse().ok())? >= fraction.len() as i64
        }
    };
    Some(Quantity {
        nanos: quantity.nanos(),
        is_integral: is_integral && !quantity.is_capped(),
        is_sum: false,
    })
}

pub(crate) fn value_of(quantity: &skiff_proto::Quantity) -> Result<Value<'static>> {
    let parsed = parse(&quantity.to_string());
    let parsed = parsed.ok_or_else(|| EvalError::new(format!("invalid quantity {quantity}")))?;
    Ok(Opaque::Quantity(parsed).into())
}

fn operand(value: &Value<'_>) -> Result<Quantity> {
    match (value, value.as_opaque()) {
        (Value::Int(units), _) => Ok(Quantity {
            nanos: i128::from(*units) * NANOS_PER_UNIT,
            is_integral: true,
            is_sum: false,
        }),
        (_, Ok(Opaque::Quantity(quantity))) => Ok(*quantity),
        _ => Err(EvalError::no_overload()),
    }
}

/// In Kubernetes, `==` fails and `!=` is true if the right quantity comes from `add` or `sub`.
pub(super) fn is_compared_to_sum(args: &[Value<'_>]) -> bool {
    matches!(args, [Value::Opaque(_), Value::Opaque(right)]
        if matches!(**right, Opaque::Quantity(Quantity { is_sum: true, .. })))
}

fn compare(args: &[Value<'_>]) -> Result<i64> {
    Ok(operand(&args[0])?.nanos.cmp(&operand(&args[1])?.nanos) as i64)
}

fn add(args: &[Value<'_>], sign: i128) -> Result<Value<'static>> {
    let (left, right) = (operand(&args[0])?, operand(&args[1])?);
    let nanos = left.nanos.saturating_add(right.nanos.saturating_mul(sign));
    let is_integral = match (left.nanos, right.nanos) {
        (_, 0) => left.is_integral,
        (0, _) => right.is_integral,
        _ => left.is_integral && right.is_integral,
    };
    Ok(Opaque::Quantity(Quantity { nanos, is_integral, is_sum: true }).into())
}
