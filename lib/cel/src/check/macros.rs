//! Checks macros.

use super::{Checker, Outcome, Typed};
use crate::ast::{Expr, Macro, MacroKind, Node};
use crate::library;
use crate::types::Type;

impl<'c> Checker<'c> {
    pub(super) fn expand(
        &mut self,
        offset: usize,
        call: &'c Macro<Expr<'c>>,
        variables: &[&'c str],
    ) -> Outcome {
        let Macro { kind, has_two_variables, .. } = *call;
        let target = self.check(&call.target);
        let scope = self.locals.len();
        self.declare(offset, kind, &target, variables);
        let filter = call.filter.as_ref().map(|filter| self.condition(filter));
        let (body, body_type) = match kind {
            MacroKind::All | MacroKind::Exists | MacroKind::ExistsOne | MacroKind::Filter => {
                (self.condition(&call.body), Type::Bool)
            }
            _ => {
                let body = self.check(&call.body);
                (body.node, body.type_)
            }
        };
        let first = self.locals[scope].1.clone();
        self.locals.truncate(scope);
        let type_ = self.result_type(offset, kind, target.type_, first, body_type);
        let call = Macro { kind, target: target.node, has_two_variables, filter, body };
        (Node::Macro(Box::new(call)), type_)
    }

    fn declare(&mut self, offset: usize, kind: MacroKind, target: &Typed, variables: &[&'c str]) {
        let is_optional = matches!(kind, MacroKind::OptMap | MacroKind::OptFlatMap);
        let types = match &target.type_ {
            type_ if kind == MacroKind::Bind => vec![type_.clone()],
            type_ @ (Type::Dyn | Type::Error | Type::Param(_)) => {
                self.state.types.unify(&Type::Dyn, type_);
                vec![Type::Dyn; 2]
            }
            Type::Optional(value) if is_optional => vec![Type::clone(value)],
            type_ if is_optional => {
                vec![self.no_overload(offset, "hasValue", true, std::slice::from_ref(type_)).1]
            }
            Type::List(items, _) if variables.len() == 1 => vec![Type::clone(items)],
            Type::List(items, _) => vec![Type::Int, Type::clone(items)],
            Type::Map(keys, values) => vec![Type::clone(keys), Type::clone(values)],
            type_ => {
                let message = format!(
                    "expression of type '{type_:#}' cannot be range of a comprehension (must be \
                     list, map, or dynamic)"
                );
                let offset = if kind == MacroKind::SortBy { offset } else { target.offset };
                vec![self.report(offset, message).1; 2]
            }
        };
        self.locals.extend(variables.iter().copied().zip(types));
    }

    /// `first` is the type of the first variable.
    fn result_type(
        &mut self,
        offset: usize,
        kind: MacroKind,
        target: Type,
        first: Type,
        body: Type,
    ) -> Type {
        let types = &mut self.state.types;
        let expected = match kind {
            MacroKind::All | MacroKind::Exists | MacroKind::ExistsOne | MacroKind::Bind => {
                return body;
            }
            MacroKind::Filter => return Type::list(first),
            MacroKind::Map => return Type::list(body),
            MacroKind::TransformMap => return Type::Map(first.into(), body.into()),
            MacroKind::OptMap => return Type::optional(body),
            MacroKind::SortBy => {
                let (sorted, lists) = (Type::list(first), [target, Type::list(body)]);
                let sorts = library::overloads("sort").iter();
                return match sorts.filter_map(|sort| types.apply(sort, &lists[1..])).count() {
                    2.. if lists[0] == Type::Dyn => Type::Dyn,
                    1.. if types.unify(&lists[0], &sorted) => sorted,
                    _ => self.no_overload(offset, "@sortByAssociatedKeys", true, &lists).1,
                };
            }
            MacroKind::TransformMapEntry => Type::Map(types.fresh().into(), types.fresh().into()),
            MacroKind::OptFlatMap => {
                let operands = [Type::Bool, body, Type::optional(types.fresh())];
                let joined =
                    library::overloads("_?_:_").iter().find_map(|s| types.apply(s, &operands));
                return joined
                    .unwrap_or_else(|| self.no_overload(offset, "_?_:_", false, &operands).1);
            }
        };
        if !types.unify(&body, &expected) {
            let expected = types.finish(&expected);
            self.mismatch(offset, &expected, &body);
        }
        expected
    }
}
