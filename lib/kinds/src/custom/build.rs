//! `JSONSchemaProps` to `Type`. Runs after the rules of structural schemas have passed; what
//! they refuse is left out here.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use serde_json::{Map, Value};

use super::field_path;
use super::formats::Format;
use super::pattern::Pattern;
use super::schema::*;
use crate::validation::{flag, list, map, number, text};

/// Types by their content, so that each is kept once. A server has one for all definitions:
/// those of one family have most of their parts in common.
#[derive(Default)]
pub struct Interner(HashSet<Arc<Type>>);

impl Interner {
    /// Forgets the types that nobody else holds.
    pub fn sweep(&mut self) {
        // A type that goes frees those below it.
        let mut before = usize::MAX;
        while self.0.len() < before {
            before = self.0.len();
            self.0.retain(|type_| Arc::strong_count(type_) > 1);
        }
    }

    fn share(&mut self, mut type_: Type) -> Arc<Type> {
        type_.has_defaults =
            type_.default.is_some() || structural_children(&type_).any(|child| child.has_defaults);
        type_.has_embedded =
            type_.embedded || structural_children(&type_).any(|child| child.has_embedded);
        let unique = matches!(type_.list, ListType::Set | ListType::Map);
        type_.has_unique_lists =
            unique || structural_children(&type_).any(|child| child.has_unique_lists);
        type_.has_rules =
            !type_.rules().is_empty() || structural_children(&type_).any(|child| child.has_rules);
        type_.hash = content_hash(&type_);
        match self.0.get(&type_) {
            Some(known) => known.clone(),
            None => {
                let type_ = Arc::new(type_);
                self.0.insert(type_.clone());
                type_
            }
        }
    }

    /// The type of a schema.
    pub fn build(&mut self, schema: &Value) -> Arc<Type> {
        self.type_of(schema, 0)
    }

    fn type_of(&mut self, schema: &Value, depth: usize) -> Arc<Type> {
        if depth > MAX_DEPTH {
            return self.share(Type::default());
        }
        let shape = Shape::named(text(schema, "type")).unwrap_or_default();
        let type_ = Type {
            shape,
            nullable: flag(schema, "nullable"),
            int_or_string: flag(schema, "x-kubernetes-int-or-string"),
            embedded: flag(schema, "x-kubernetes-embedded-resource"),
            keeps_unknown: flag(schema, "x-kubernetes-preserve-unknown-fields"),
            list: match text(schema, "x-kubernetes-list-type") {
                "atomic" => ListType::Atomic,
                "set" => ListType::Set,
                "map" => ListType::Map,
                _ => ListType::Unset,
            },
            map: match text(schema, "x-kubernetes-map-type") {
                "granular" => MapType::Granular,
                "atomic" => MapType::Atomic,
                _ => MapType::Unset,
            },
            fields: self.fields(map(schema, "properties"), depth),
            additional: match schema.get("additionalProperties") {
                Some(Value::Bool(true)) => Additional::Any,
                Some(Value::Bool(false)) => Additional::Forbidden,
                Some(schema @ Value::Object(_)) => Additional::Of(self.type_of(schema, depth + 1)),
                _ => Additional::Unset,
            },
            items: schema
                .get("items")
                .filter(|items| items.is_object())
                .map(|items| self.type_of(items, depth + 1)),
            default: schema.get("default").filter(|d| !d.is_null()).cloned().map(Box::new),
            checks: self.checks(schema, shape, depth),
            ..Type::default()
        };
        self.share(type_)
    }

    /// Sorted by name, since the map is.
    fn fields(&mut self, properties: Option<&Map<String, Value>>, depth: usize) -> Box<[Field]> {
        let properties = properties.into_iter().flatten();
        let field = |(name, schema): (&String, &Value)| Field {
            name: name.as_str().into(),
            type_: self.type_of(schema, depth + 1),
        };
        let mut fields: Vec<Field> = properties.map(field).collect();
        fields.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        fields.into()
    }

    fn checks(&mut self, schema: &Value, shape: Shape, depth: usize) -> Option<Box<Checks>> {
        let pattern = text(schema, "pattern");
        let checks = Checks {
            format: Format::named(shape, text(schema, "format")),
            pattern: (!pattern.is_empty()).then(|| Pattern::new(pattern)),
            values: list(schema, "enum").into(),
            numbers: numbers(schema),
            sizes: sizes(schema),
            required: texts(schema, "required"),
            logic: self.logic(schema, depth),
            list_keys: texts(schema, "x-kubernetes-list-map-keys"),
            rules: list(schema, "x-kubernetes-validations")
                .iter()
                .map(|r| rule(r, schema))
                .collect(),
        };
        (checks != Checks::default()).then(|| Box::new(checks))
    }

    fn logic(&mut self, schema: &Value, depth: usize) -> Option<Box<Logic>> {
        let mut nested = |key: &str| {
            list(schema, key).iter().map(|schema| self.type_of(schema, depth + 1)).collect()
        };
        let (any_of, one_of, all_of) = (nested("anyOf"), nested("oneOf"), nested("allOf"));
        let not =
            schema.get("not").filter(|not| not.is_object()).map(|not| self.type_of(not, depth + 1));
        let logic = Logic { any_of, one_of, all_of, not };
        (logic != Logic::default()).then(|| Box::new(logic))
    }
}

/// The types of what may stand below a value, without the conditions on it.
fn structural_children(type_: &Type) -> impl Iterator<Item = &Arc<Type>> {
    let fields = type_.fields.iter().map(|field| &field.type_);
    fields.chain(type_.additional_type()).chain(&type_.items)
}

/// Those below have theirs already.
fn content_hash(type_: &Type) -> u64 {
    let Type { shape, nullable, int_or_string, embedded, keeps_unknown, list, map, .. } = type_;
    let mut hasher = DefaultHasher::new();
    (shape, nullable, int_or_string, embedded, keeps_unknown, list, map).hash(&mut hasher);
    (&type_.fields, &type_.additional, &type_.items).hash(&mut hasher);
    (&type_.default, &type_.checks).hash(&mut hasher);
    hasher.finish()
}

fn numbers(schema: &Value) -> Option<Box<Numbers>> {
    let float = |key: &str| schema.get(key).and_then(Value::as_f64).map(Float);
    let bound = |key: &str, exclusive: &str| {
        float(key).map(|value| Bound { value, exclusive: flag(schema, exclusive) })
    };
    let numbers = Numbers {
        maximum: bound("maximum", "exclusiveMaximum"),
        minimum: bound("minimum", "exclusiveMinimum"),
        multiple_of: float("multipleOf"),
    };
    (numbers != Numbers::default()).then(|| Box::new(numbers))
}

fn sizes(schema: &Value) -> Option<Box<Sizes>> {
    let sizes = Sizes {
        max_length: number(schema, "maxLength"),
        min_length: number(schema, "minLength"),
        max_items: number(schema, "maxItems"),
        min_items: number(schema, "minItems"),
        max_properties: number(schema, "maxProperties"),
        min_properties: number(schema, "minProperties"),
    };
    (sizes != Sizes::default()).then(|| Box::new(sizes))
}

fn texts(schema: &Value, key: &str) -> Box<[Box<str>]> {
    list(schema, key).iter().filter_map(Value::as_str).map(Box::from).collect()
}

fn rule(rule: &Value, schema: &Value) -> Rule {
    let field_path = field_path::resolve(text(rule, "fieldPath"), schema, true);
    Rule {
        rule: text(rule, "rule").into(),
        message: text(rule, "message").into(),
        message_expression: text(rule, "messageExpression").into(),
        reason: text(rule, "reason").into(),
        field_path: field_path.map(|(path, _)| path.into()).unwrap_or_default(),
        optional_old_self: rule.get("optionalOldSelf").and_then(Value::as_bool),
    }
}

/// The type of a schema by itself.
pub fn build(schema: &Value) -> Arc<Type> {
    Interner::default().build(schema)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn equal_types_are_one() {
        let text = json!({"type": "string", "maxLength": 5});
        let pair = json!({"type": "object", "properties": {"a": text, "b": text}});
        let root = build(&json!({"type": "object", "properties": {
            "one": pair, "two": pair, "list": {"type": "array", "items": pair},
        }}));
        let one = root.field("one").expect("a field");
        assert!(Arc::ptr_eq(one, root.field("two").expect("a field")));
        let list = root.field("list").expect("a field");
        assert!(Arc::ptr_eq(one, list.items.as_ref().expect("items")));
        assert!(Arc::ptr_eq(one.field("a").expect("a"), one.field("b").expect("b")));
    }

    #[test]
    fn what_nobody_holds_is_forgotten() {
        let mut interner = Interner::default();
        let list = |max: u64| json!({"type": "array", "items": {"type": "array", "items": {"type": "string", "maxLength": max}}});
        let kept = interner.build(&list(1));
        drop(interner.build(&list(2)));
        assert_eq!(interner.0.len(), 6);
        interner.sweep();
        assert_eq!(interner.0.len(), 3);
        assert!(Arc::ptr_eq(&kept, &interner.build(&list(1))));
    }

    #[test]
    fn a_node_is_small() {
        assert!(size_of::<Type>() <= 80, "{}", size_of::<Type>());
        assert!(size_of::<Field>() <= 24);
        assert!(size_of::<Checks>() <= 168, "{}", size_of::<Checks>());
    }

    #[test]
    fn what_stands_below_is_known_above() {
        let root = build(&json!({"type": "object", "properties": {
            "plain": {"type": "string"},
            "deep": {"type": "array", "items": {"type": "object", "properties": {
                "a": {"type": "integer", "default": 1},
                "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
            }}},
        }}));
        assert!(root.has_defaults && root.has_unique_lists && !root.has_embedded);
        assert!(!root.field("plain").expect("a field").has_defaults);
    }
}
