//! Reads the signatures in the tables of functions.

use super::{Function, Overload, SCALARS, authz, formats, network, quantity, version};
use crate::types::Type;

const ORDERED: &str = "int uint double bool duration timestamp string bytes";

/// Parses `name(type, type) -> type` or `type.name(type) -> type`.
///
/// `A` and `B` are type parameters. With ` for int uint` at the end, there is one overload for each
/// of those types in place of `T`, and ` for ordered` stands for all types that have an order.
pub(super) fn parse(&(signature, cost, body): &Function) -> Option<Vec<Overload>> {
    let (signature, choices) = signature.split_once(" for ").unwrap_or((signature, "dyn"));
    let (call, result) = signature.split_once(") -> ")?;
    let (head, parameters) = call.split_once('(')?;
    let method = head.split_once('.').filter(|(receiver, _)| type_of(receiver, "dyn").is_some());
    let parameters = parameters.split(", ").filter(|parameter| !parameter.is_empty());
    let parameters = method.map(|(receiver, _)| receiver).into_iter().chain(parameters);
    let overload = |choice| {
        let parameters: Box<[Type]> =
            parameters.clone().map(|text| type_of(text, choice)).collect::<Option<_>>()?;
        let result = type_of(result, choice)?;
        let type_parameters = parameters.iter().chain([&result]).map(count_parameters).max()?;
        let name = method.map_or(head, |(_, name)| name);
        Some(Overload {
            name,
            is_method: method.is_some(),
            parameters,
            result,
            type_parameters,
            cost,
            body,
        })
    };
    (if choices == "ordered" { ORDERED } else { choices }).split(' ').map(overload).collect()
}

fn count_parameters(type_: &Type) -> usize {
    match type_ {
        Type::Param(index) => index + 1,
        _ => type_.parameters().map(count_parameters).max().unwrap_or(0),
    }
}

fn type_of(text: &str, choice: &str) -> Option<Type> {
    if let Some((outer, inner)) = text.strip_suffix('>').and_then(|text| text.split_once('<')) {
        return Some(match outer {
            "list" => Type::list(type_of(inner, choice)?),
            "optional" => Type::optional(type_of(inner, choice)?),
            "type" => Type::Meta(type_of(inner, choice)?.into()),
            _ => {
                let (key, value) = inner.split_once(',')?;
                Type::Map(type_of(key, choice)?.into(), type_of(value, choice)?.into())
            }
        });
    }
    let opaque = [
        network::URL,
        network::IP,
        network::CIDR,
        quantity::QUANTITY,
        version::SEMVER,
        formats::FORMAT,
    ];
    match text {
        "T" => type_of(choice, "dyn"),
        "A" => Some(Type::Param(0)),
        "B" => Some(Type::Param(1)),
        "dyn" => Some(Type::Dyn),
        "timestamp" => Some(Type::Timestamp),
        "duration" => Some(Type::Duration),
        // A library's type is written without its package.
        _ => SCALARS.into_iter().find(|scalar| scalar.name() == text).or_else(|| {
            let mut names = opaque.into_iter().chain(authz::TYPES);
            names.find(|name| name.rsplit('.').next() == Some(text)).map(Type::Opaque)
        }),
    }
}
