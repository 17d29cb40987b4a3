//! The run-time form of a structural schema: what one value of a custom object may be. Built
//! once from a definition, then shared. Types of the same content are one `Arc` (see
//! `build::Interner`), and most of a real definition is a few dozen of them.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde_json::Value;

use super::formats::Format;
use super::pattern::Pattern;

/// Schemas nested deeper than this are refused. A type never holds itself, so this also
/// bounds every walk that is led by a type.
pub const MAX_DEPTH: usize = 60;

#[derive(Debug, PartialEq, Eq, Default)]
pub struct Type {
    /// Of all below, so that a type is looked up without a walk.
    pub(super) hash: u64,
    pub shape: Shape,
    pub nullable: bool,
    /// `x-kubernetes-int-or-string`.
    pub int_or_string: bool,
    /// `x-kubernetes-embedded-resource`: has `apiVersion`, `kind` and `metadata` of its own.
    pub embedded: bool,
    /// `x-kubernetes-preserve-unknown-fields`.
    pub keeps_unknown: bool,
    /// Whether a default stands at or below this type.
    pub has_defaults: bool,
    /// Whether an embedded resource stands at or below this type.
    pub has_embedded: bool,
    /// Whether a list whose elements must differ stands at or below this type.
    pub has_unique_lists: bool,
    /// Whether there are CEL rules at or below this type.
    pub has_rules: bool,
    pub list: ListType,
    pub map: MapType,
    /// Sorted by name.
    pub fields: Box<[Field]>,
    pub additional: Additional,
    pub items: Option<Arc<Type>>,
    pub default: Option<Box<Value>>,
    pub checks: Option<Box<Checks>>,
}

/// `type` of the schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Shape {
    /// No type is given.
    #[default]
    Any,
    String,
    Integer,
    Number,
    Boolean,
    Object,
    Array,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Field {
    pub name: Box<str>,
    pub type_: Arc<Type>,
}

/// `additionalProperties`: what fields besides the named ones there may be.
#[derive(Debug, PartialEq, Eq, Hash, Default)]
pub enum Additional {
    #[default]
    Unset,
    /// `true`
    Any,
    /// `false`
    Forbidden,
    Of(Arc<Type>),
}

/// `x-kubernetes-list-type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ListType {
    /// Not said: as atomic.
    #[default]
    Unset,
    Atomic,
    Set,
    /// The keys are in `Checks::list_keys`.
    Map,
}

/// `x-kubernetes-map-type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum MapType {
    /// Not said: as granular.
    #[default]
    Unset,
    Granular,
    Atomic,
}

/// What most types do not have.
#[derive(Debug, PartialEq, Eq, Hash, Default)]
pub struct Checks {
    pub format: Option<Format>,
    pub pattern: Option<Pattern>,
    /// `enum`
    pub values: Box<[Value]>,
    pub numbers: Option<Box<Numbers>>,
    pub sizes: Option<Box<Sizes>>,
    pub required: Box<[Box<str>]>,
    pub logic: Option<Box<Logic>>,
    /// `x-kubernetes-list-map-keys`
    pub list_keys: Box<[Box<str>]>,
    /// `x-kubernetes-validations`
    pub rules: Box<[Rule]>,
}

#[derive(Debug, PartialEq, Eq, Hash, Default)]
pub struct Numbers {
    pub maximum: Option<Bound>,
    pub minimum: Option<Bound>,
    pub multiple_of: Option<Float>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Bound {
    pub value: Float,
    pub exclusive: bool,
}

/// Counts of characters, items and properties.
#[derive(Debug, PartialEq, Eq, Hash, Default)]
pub struct Sizes {
    pub max_length: Option<i64>,
    pub min_length: Option<i64>,
    pub max_items: Option<i64>,
    pub min_items: Option<i64>,
    pub max_properties: Option<i64>,
    pub min_properties: Option<i64>,
}

#[derive(Debug, PartialEq, Eq, Hash, Default)]
pub struct Logic {
    pub any_of: Box<[Arc<Type>]>,
    pub one_of: Box<[Arc<Type>]>,
    pub all_of: Box<[Arc<Type>]>,
    pub not: Option<Arc<Type>>,
}

/// One rule in the Common Expression Language.
#[derive(Debug, PartialEq, Eq, Hash, Default)]
pub struct Rule {
    pub rule: Box<str>,
    pub message: Box<str>,
    pub message_expression: Box<str>,
    pub reason: Box<str>,
    /// As errors show it: `spec.limits[cpu]`.
    pub field_path: Box<str>,
    pub optional_old_self: Option<bool>,
}

/// A number that is compared by its bits, so that types can be looked up.
#[derive(Debug, Clone, Copy)]
pub struct Float(pub f64);

impl PartialEq for Float {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for Float {}

impl Hash for Float {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.to_bits().hash(state);
    }
}

impl Shape {
    /// The shape that `type` names.
    pub fn named(name: &str) -> Option<Self> {
        Some(match name {
            "string" => Self::String,
            "integer" => Self::Integer,
            "number" => Self::Number,
            "boolean" => Self::Boolean,
            "object" => Self::Object,
            "array" => Self::Array,
            _ => return None,
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Any => "",
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::Object => "object",
            Self::Array => "array",
        }
    }
}

impl Hash for Type {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

impl Type {
    pub fn field(&self, name: &str) -> Option<&Arc<Type>> {
        let at = self.fields.binary_search_by(|field| field.name.as_ref().cmp(name)).ok()?;
        Some(&self.fields[at].type_)
    }

    /// The type of the fields that are not named.
    pub fn additional_type(&self) -> Option<&Arc<Type>> {
        match &self.additional {
            Additional::Of(type_) => Some(type_),
            _ => None,
        }
    }

    /// The type of what stands at `name`: a named field's, or that of the others.
    pub fn below(&self, name: &str) -> Option<&Arc<Type>> {
        self.field(name).or_else(|| self.additional_type())
    }

    pub fn list_keys(&self) -> &[Box<str>] {
        self.checks.as_ref().map_or(&[], |checks| &checks.list_keys)
    }

    pub fn format(&self) -> Option<Format> {
        self.checks.as_ref()?.format
    }

    pub fn rules(&self) -> &[Rule] {
        self.checks.as_ref().map_or(&[], |checks| &checks.rules)
    }

    /// Every type right below this one, those of `anyOf` and its like included.
    pub fn children(&self) -> impl Iterator<Item = &Arc<Type>> {
        let logic = self.checks.as_ref().and_then(|checks| checks.logic.as_ref());
        let nested = logic.into_iter().flat_map(|logic| {
            let lists = [&logic.any_of, &logic.one_of, &logic.all_of];
            lists.into_iter().flat_map(|list| list.iter()).chain(&logic.not)
        });
        let fields = self.fields.iter().map(|field| &field.type_);
        fields.chain(self.additional_type()).chain(&self.items).chain(nested)
    }

    fn count(self: &Arc<Self>, seen: &mut HashSet<*const Self>) -> usize {
        if !seen.insert(Arc::as_ptr(self)) {
            return 0;
        }
        let names: usize = self.fields.iter().map(|field| field.name.len()).sum();
        let own = size_of::<Self>() + 2 * size_of::<usize>() + size_of_val(&*self.fields) + names;
        let default = self.default.as_ref().map_or(0, |value| value_bytes(value));
        let checks = self.checks.as_ref().map_or(0, |checks| checks.bytes());
        own + default + checks + self.children().map(|child| child.count(seen)).sum::<usize>()
    }
}

/// Bytes on the heap of types and of all below them, what is shared counted once.
pub fn heap_bytes<'a>(types: impl IntoIterator<Item = &'a Arc<Type>>) -> usize {
    let mut seen = HashSet::new();
    types.into_iter().map(|type_| type_.count(&mut seen)).sum()
}

impl Checks {
    fn bytes(&self) -> usize {
        let texts = |list: &[Box<str>]| list.iter().map(|t| 16 + t.len()).sum::<usize>();
        let rules: usize = self
            .rules
            .iter()
            .map(|r| {
                size_of::<Rule>() + r.rule.len() + r.message.len() + r.message_expression.len()
            })
            .sum();
        size_of::<Self>()
            + self.pattern.as_ref().map_or(0, |pattern| pattern.text().len())
            + self.values.iter().map(value_bytes).sum::<usize>()
            + self.numbers.as_ref().map_or(0, |_| size_of::<Numbers>())
            + self.sizes.as_ref().map_or(0, |_| size_of::<Sizes>())
            + self.logic.as_ref().map_or(0, |_| size_of::<Logic>())
            + texts(&self.required)
            + texts(&self.list_keys)
            + rules
    }
}

fn value_bytes(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::String(text) => text.len(),
            Value::Array(list) => list.iter().map(value_bytes).sum(),
            Value::Object(map) => map.iter().map(|(k, v)| 48 + k.len() + value_bytes(v)).sum(),
            _ => 0,
        }
}
