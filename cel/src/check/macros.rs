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
        let type_ = self.result_type(offset, kind, first, body_type);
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
            Type::Map(keys, values) if kind != MacroKind::SortBy => {
                vec![Type::clone(keys), Type::clone(values)]
            }
            type_ => {
                let message = format!(
                    "expression of type '{type_:#}' cannot be range of a comprehension (must be \
                     list, map, or dynamic)"
                );
                vec![self.report(target.offset, message).1; 2]
            }
        };
        self.locals.extend(variables.iter().copied().zip(types));
    }

    /// `first` is the type of the first variable.
    fn result_type(&mut self, offset: usize, kind: MacroKind, first: Type, body: Type) -> Type {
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
                let lists = [Type::list(first), Type::list(body)];
                if library::overloads("sort").iter().any(|s| types.apply(s, &lists[1..]).is_some())
                {
                    return lists[0].clone();
                }
                return self.no_overload(offset, "@sortByAssociatedKeys", true, &lists).1;
            }
            MacroKind::TransformMapEntry => Type::Map(types.fresh().into(), types.fresh().into()),
            MacroKind::OptFlatMap => Type::optional(types.fresh()),
        };
        if !types.unify(&body, &expected) {
            let expected = types.finish(&expected);
            self.mismatch(offset, &expected, &body);
        }
        expected
    }
}
