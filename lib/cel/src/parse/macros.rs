//! Recognizes the calls that are macros.

use super::{Parsed, build};
use crate::ast::{Expr, ExprKind, Macro, MacroKind, Selection};
use crate::error::Issue;

/// `name(args)`
pub(super) fn function<'s>(offset: usize, name: &'s str, mut args: Vec<Expr<'s>>) -> Parsed<'s> {
    if name == "has"
        && args.len() == 1
        && let Some(argument) = args.pop()
    {
        let ExprKind::Select(operand, field, Selection::Value) = argument.kind else {
            return Err(Issue::new(argument.offset, "invalid argument to has() macro"));
        };
        return build(offset, ExprKind::Select(operand, field, Selection::Presence));
    }
    build(offset, ExprKind::Call { name, is_method: false, args })
}

/// `target.name(args)`
pub(super) fn method<'s>(
    offset: usize,
    mut target: Expr<'s>,
    name: &'s str,
    mut args: Vec<Expr<'s>>,
    has_bind: bool,
) -> Parsed<'s> {
    let is_bind = has_bind && matches!(target.kind, ExprKind::Name("cel"));
    let found = match (name, args.len()) {
        ("all", count @ (2 | 3)) => Some((MacroKind::All, count - 1)),
        ("exists", count @ (2 | 3)) => Some((MacroKind::Exists, count - 1)),
        ("exists_one", count @ (2 | 3)) | ("existsOne", count @ 3) => {
            Some((MacroKind::ExistsOne, count - 1))
        }
        ("filter", 2) => Some((MacroKind::Filter, 1)),
        ("map", 2 | 3) => Some((MacroKind::Map, 1)),
        ("transformList", 3 | 4) => Some((MacroKind::Map, 2)),
        ("transformMap", 3 | 4) => Some((MacroKind::TransformMap, 2)),
        ("transformMapEntry", 3 | 4) => Some((MacroKind::TransformMapEntry, 2)),
        ("sortBy", 2) => Some((MacroKind::SortBy, 1)),
        ("optMap", 2) => Some((MacroKind::OptMap, 1)),
        ("optFlatMap", 2) => Some((MacroKind::OptFlatMap, 1)),
        ("bind", 3) if is_bind => Some((MacroKind::Bind, 1)),
        _ => None,
    };
    let Some((kind, count)) = found else {
        args.insert(0, target);
        return build(offset, ExprKind::Call { name, is_method: true, args });
    };
    if kind == MacroKind::SortBy
        && matches!(target.kind, ExprKind::Literal(_) | ExprKind::Map(_) | ExprKind::Object(..))
    {
        let message = "sortBy can only be applied to a list, identifier, comprehension, call or select expression";
        return Err(Issue::new(target.offset, message));
    }
    let mut variables = Vec::new();
    for argument in args.drain(..count) {
        let ExprKind::Name(variable) = argument.kind else {
            return Err(Issue::new(argument.offset, "argument must be a simple name"));
        };
        if variables.contains(&variable) {
            return Err(Issue::new(
                argument.offset,
                format!("duplicate variable name: {variable}"),
            ));
        }
        variables.push(variable);
    }
    if kind == MacroKind::Bind {
        target = args.remove(0);
    }
    let body = args.remove(args.len() - 1);
    let call = Macro { kind, target, has_two_variables: count == 2, filter: args.pop(), body };
    build(offset, ExprKind::Macro(Box::new(call), variables))
}
