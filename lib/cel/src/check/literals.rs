//! Checks literals: scalars, lists, maps and objects.

use std::sync::Arc;

use super::{Checker, Outcome, Typed};
use crate::EXPRESSION_COST_LIMIT;
use crate::ast::{Expr, Item, Node};
use crate::context::Context;
use crate::error::MAX_ISSUES;
use crate::library::SCALARS;
use crate::types::Type;
use crate::value::{Entries, Key, Value};

pub(super) fn scalar(value: &Value<'static>) -> Outcome {
    let type_ = SCALARS.into_iter().find(|scalar| scalar.name() == value.type_name());
    (Node::Constant(value.clone()), type_.unwrap_or(Type::Dyn))
}

/// The type of `variables.NAME`, which keeps only scalars, lists and maps of its expression's type.
pub(super) fn definition_type(type_: &Type) -> Type {
    match type_ {
        Type::List(..) | Type::Map(..) => type_.map_parameters(definition_type),
        _ if SCALARS.contains(type_) => type_.clone(),
        _ => Type::Dyn,
    }
}

fn constant(node: &Node) -> Option<Value<'static>> {
    if let Node::Constant(value) = node { Some(value.clone()) } else { None }
}

fn constant_item(item: &Item<Node>) -> Option<Value<'static>> {
    constant(&item.value).filter(|_| !item.is_optional)
}

fn constant_map(entries: &[(Node, Item<Node>)]) -> Option<Value<'static>> {
    let (mut cx, mut map) = (Context::new(EXPRESSION_COST_LIMIT, None), Entries::new());
    for (key, item) in entries {
        map.insert(Key::new(&mut cx, constant(key)?).ok()?, constant_item(item)?);
    }
    Value::map(map, None).ok()
}

impl<'c> Checker<'c> {
    /// Checks an item, and adds the type of its value to `types`.
    fn item(&mut self, item: &'c Item<Expr<'c>>, types: &mut Vec<(usize, Type)>) -> Item<Node> {
        let Typed { node, mut type_, offset } = self.check(&item.value);
        match &type_ {
            _ if !item.is_optional => {}
            Type::Optional(inner) => type_ = Type::clone(inner),
            Type::Dyn | Type::Error => {}
            other => self.mismatch(offset, &Type::optional(other.clone()), other),
        }
        types.push((offset, type_));
        Item { value: node, is_optional: item.is_optional }
    }

    fn common_type(&mut self, items: Vec<(usize, Type)>) -> Type {
        let mut types = items.iter().map(|(_, type_)| type_);
        let first = types.next().cloned().unwrap_or_else(|| self.state.types.fresh());
        let common = types.fold(first, |common, next| self.state.types.join(&common, next));
        if self.state.format_depth == 0 {
            self.state.aggregates.push(items);
        }
        common
    }

    pub(super) fn list(&mut self, items: &'c [Item<Expr<'c>>]) -> Outcome {
        let (mut nodes, mut types) = (Vec::new(), Vec::new());
        for item in items {
            nodes.push(self.item(item, &mut types));
        }
        let values: Option<Vec<_>> = nodes.iter().map(constant_item).collect();
        let folded = values.and_then(|values| Value::list(values).ok());
        let node = folded.map_or_else(|| Node::List(nodes.into()), Node::Constant);
        (node, Type::list(self.common_type(types)))
    }

    pub(super) fn map(&mut self, entries: &'c [(Expr<'c>, Item<Expr<'c>>)]) -> Outcome {
        let (mut nodes, mut keys, mut values) = (Vec::new(), Vec::new(), Vec::new());
        for (key, item) in entries {
            let key = self.check(key);
            keys.push((key.offset, key.type_));
            nodes.push((key.node, self.item(item, &mut values)));
        }
        let node =
            constant_map(&nodes).map_or_else(|| Node::Map(None, nodes.into()), Node::Constant);
        (node, Type::Map(self.common_type(keys).into(), self.common_type(values).into()))
    }

    pub(super) fn object(
        &mut self,
        offset: usize,
        name: &str,
        fields: &'c [(usize, &'c str, Item<Expr<'c>>)],
    ) -> Outcome {
        let type_ = match name.split('.').next() {
            Some("Object") if self.env.has_patch_types => Type::open_object(name),
            _ if name == "JSONPatch" && self.env.has_patch_types => Type::json_patch(),
            _ => return self.undeclared(offset, name),
        };
        let (mut nodes, mut types) = (Vec::new(), Vec::new());
        for (_, field, item) in fields {
            nodes.push((Node::Constant(Value::owned(field)), self.item(item, &mut types)));
        }
        for ((offset, field, _), (_, found)) in fields.iter().zip(&types) {
            self.check_field(*offset, &type_, field, found);
        }
        (Node::Map(Some(Arc::from(name)), nodes.into()), type_)
    }

    fn check_field(&mut self, offset: usize, object: &Type, field: &str, found: &Type) {
        let Type::Object(object) = object else { return };
        let message = match object.fields.as_ref().map(|fields| fields.get(field)) {
            Some(None) => format!("undefined field '{field}'"),
            Some(Some(expected)) if !self.state.types.unify(expected, found) => format!(
                "expected type of field '{field}' is '{expected:#}' but provided type is '{found:#}'"
            ),
            _ => return,
        };
        self.report(offset, message);
    }

    /// Reports invalid constant arguments, and lists and maps that mix types.
    pub(super) fn validate_literals(&mut self) {
        self.state.issues = std::mem::take(&mut self.state.literal_issues);
        self.state.issues.truncate(MAX_ISSUES);
        for items in std::mem::take(&mut self.state.aggregates) {
            let types = &mut self.state.types;
            let mut items = items.iter().map(|(offset, type_)| (*offset, types.finish(type_)));
            if let Some((_, first)) = items.next()
                && let Some((offset, other)) = items.find(|(_, other)| !other.is_exactly(&first))
            {
                self.mismatch(offset, &first, &other);
            }
        }
    }
}
