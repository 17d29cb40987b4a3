//! The functions and operators. Each is one line of a table: signature, cost and body.

pub(crate) mod authz;
pub(crate) mod convert;
pub(crate) mod formats;
pub(crate) mod interpolate;
pub(crate) mod lists;
pub(crate) mod network;
pub(crate) mod operators;
pub(crate) mod quantity;
mod signature;
mod strings;
mod times;
pub(crate) mod version;

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::types::Type;
use crate::value::Value;

/// Of any function, counting its receiver.
pub(crate) const MAX_ARGUMENTS: usize = 4;

pub(crate) const SCALARS: [Type; 9] = [
    Type::Null,
    Type::Bool,
    Type::Int,
    Type::Uint,
    Type::Double,
    Type::String,
    Type::Bytes,
    Type::Timestamp,
    Type::Duration,
];

const TABLES: [&[Function]; 11] = [
    operators::FUNCTIONS,
    convert::FUNCTIONS,
    times::FUNCTIONS,
    lists::FUNCTIONS,
    strings::FUNCTIONS,
    interpolate::FUNCTIONS,
    network::FUNCTIONS,
    quantity::FUNCTIONS,
    version::FUNCTIONS,
    formats::FUNCTIONS,
    authz::FUNCTIONS,
];

/// The receiver of a method is the first argument.
type Body = for<'a> fn(&mut Context<'_>, &[Value<'a>]) -> Result<Value<'a>>;

/// See [`signature::parse`] for the syntax of the signature.
type Function = (&'static str, Cost, Body);

#[derive(Debug)]
pub(crate) struct Overload {
    pub name: &'static str,
    pub is_method: bool,
    pub parameters: Box<[Type]>,
    pub result: Type,
    /// The number of [`Type::Param`]s in the signature.
    pub type_parameters: usize,
    pub cost: Cost,
    body: Body,
}

/// kube-apiserver's cost of a call, by the sizes of its first two arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cost {
    Fixed(u64),
    /// This many passes over the first argument's text.
    Scan(u64),
    ScanSecond,
    ScanShorter,
    ScanBoth,
    Search,
    Match,
    /// One for each item of the first argument.
    Items,
    ItemsOfSecond,
    /// This much for each pair of an item of the first argument and one of the second.
    Pairs(u64),
    /// Two for each pair of items of the first argument.
    Square,
}

const UNIT: Cost = Cost::Fixed(1);

impl Cost {
    pub fn of(self, first: u64, second: u64) -> u64 {
        let scan = |size: u64| size.div_ceil(10);
        match self {
            Self::Fixed(cost) => cost,
            Self::Scan(passes) => scan(first.saturating_mul(passes)),
            Self::ScanSecond => scan(second),
            Self::ScanShorter => scan(first.min(second)),
            Self::ScanBoth => scan(first.saturating_add(second)),
            Self::Search => scan(first).saturating_mul(scan(second)),
            Self::Match => scan(first.saturating_add(1)).saturating_mul(second.div_ceil(4)),
            Self::Items => first,
            Self::ItemsOfSecond => second,
            Self::Pairs(each) => first.saturating_mul(second).saturating_mul(each),
            Self::Square => first.saturating_mul(first).saturating_mul(2),
        }
    }
}

/// The overloads of a function. The index is built when the first expression is compiled.
pub(crate) fn overloads(name: &str) -> &'static [Overload] {
    static BY_NAME: LazyLock<HashMap<&str, Vec<Overload>>> = LazyLock::new(|| {
        let mut by_name: HashMap<_, Vec<_>> = HashMap::new();
        for overload in TABLES.into_iter().flatten().filter_map(signature::parse).flatten() {
            by_name.entry(overload.name).or_default().push(overload);
        }
        by_name
    });
    BY_NAME.get(name).map_or(&[], Vec::as_slice)
}

/// Calls the first overload that accepts the arguments.
pub(crate) fn call<'a>(
    cx: &mut Context,
    overloads: &[&Overload],
    args: &[Value<'a>],
) -> Result<Value<'a>> {
    let first = overloads.first().ok_or_else(EvalError::no_overload)?;
    // All overloads of an operator have one body, which checks the types itself.
    let is_operator = !first.name.starts_with(|c: char| c.is_ascii_alphabetic());
    let found = match overloads {
        [only] if is_operator => Some(only),
        _ => overloads.iter().find(|overload| {
            overload.parameters.iter().zip(args).all(|(type_, arg)| has_type(cx, arg, type_))
        }),
    };
    let Some(overload) = found.or(is_operator.then_some(first)) else {
        let types: Vec<_> = args.iter().map(Value::type_name).collect();
        let message = format!("no such overload: {}({})", first.name, types.join(", "));
        return Err(EvalError::NoOverload(message));
    };
    let size = |index: usize| args.get(index).map_or(0, Value::size) as u64;
    cx.cost(overload.cost.of(size(0), size(1)))?;
    if !is_operator && overload.cost != Cost::ScanSecond {
        cx.scan(args.iter().map(text_bytes).sum())?;
    }
    (overload.body)(cx, args)
}

fn text_bytes(value: &Value<'_>) -> usize {
    match value {
        Value::String(_) | Value::Bytes(_) => value.size(),
        Value::Opaque(opaque) => opaque.bytes(),
        _ => 0,
    }
}

/// Only the first item of a list is looked at.
fn has_type(cx: &mut Context, value: &Value<'_>, type_: &Type) -> bool {
    match (type_, value) {
        (Type::Dyn | Type::Param(_), _) | (Type::Map(..), Value::Map(_)) => true,
        (Type::List(items, _), Value::List(list)) => {
            matches!(**items, Type::Dyn | Type::Param(_))
                || list.len() == 0
                || list.get(cx, 0).ok().is_none_or(|item| has_type(cx, &item, items))
        }
        _ => type_.name() == value.type_name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_signature_parses() {
        for function in TABLES.into_iter().flatten() {
            let overloads = signature::parse(function).unwrap_or_else(|| panic!("{}", function.0));
            assert!(overloads.iter().all(|overload| overload.parameters.len() <= MAX_ARGUMENTS));
        }
    }
}
