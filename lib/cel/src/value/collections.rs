//! Lists and maps: either views of JSON, or built by the expression.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value as Json;

use super::{Value, from_json, level_above, order};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::escape::{escape, unescape};
use crate::types::{ListKind, Type};

#[derive(Debug, Clone)]
pub(crate) enum List<'a> {
    /// With the type of the whole list.
    Json(&'a [Json], &'a Type),
    Built(Arc<BuiltList<'a>>),
}

#[derive(Debug)]
pub(crate) struct BuiltList<'a> {
    items: Vec<Value<'a>>,
    kind: ListKind,
    pub(super) level: usize,
}

#[derive(Debug, Clone)]
pub(crate) enum Map<'a> {
    /// With the type of the whole map or object.
    Json(&'a serde_json::Map<String, Json>, &'a Type),
    Built(Arc<BuiltMap<'a>>),
}

#[derive(Debug)]
pub(crate) struct BuiltMap<'a> {
    /// Sorted by key. A `BTreeMap` takes several times the memory for a few entries.
    entries: Vec<(Key<'a>, Value<'a>)>,
    object_name: Option<Arc<str>>,
    /// A missing key selects an empty map.
    has_default: bool,
    pub(super) level: usize,
}

/// The entries of a map that is being built.
pub(crate) type Entries<'a> = BTreeMap<Key<'a>, Value<'a>>;

impl<'a> Value<'a> {
    pub fn list(items: Vec<Self>) -> Result<Self> {
        Self::list_of_kind(items, ListKind::Atomic)
    }

    pub(super) fn list_of_kind(items: Vec<Self>, kind: ListKind) -> Result<Self> {
        let level = level_above(items.iter().map(Self::level))?;
        Ok(Self::List(List::Built(Arc::new(BuiltList { items, kind, level }))))
    }

    /// A map, or with a type name, an object.
    pub fn map(entries: Entries<'a>, object_name: Option<Arc<str>>) -> Result<Self> {
        Self::build_map(entries, object_name, false)
    }

    /// A map in which a missing key selects an empty map.
    pub fn map_of_maps(entries: Entries<'a>) -> Result<Self> {
        Self::build_map(entries, None, true)
    }

    fn build_map(
        entries: Entries<'a>,
        object_name: Option<Arc<str>>,
        has_default: bool,
    ) -> Result<Self> {
        let level = level_above(entries.values().map(Self::level))?;
        let entries = entries.into_iter().collect();
        Ok(Self::Map(Map::Built(Arc::new(BuiltMap { entries, object_name, has_default, level }))))
    }
}

impl<'a> List<'a> {
    pub fn len(&self) -> usize {
        match self {
            Self::Json(items, _) => items.len(),
            Self::Built(list) => list.items.len(),
        }
    }

    pub fn kind(&self) -> &ListKind {
        match self {
            Self::Json(_, Type::List(_, kind)) => kind,
            Self::Json(..) => &ListKind::Atomic,
            Self::Built(list) => &list.kind,
        }
    }

    pub fn get(&self, cx: &mut Context, index: usize) -> Result<Value<'a>> {
        cx.work(1)?;
        let item = match self {
            Self::Json(items, type_) => {
                let type_ = if let Type::List(items, _) = type_ { items } else { &Type::Dyn };
                items.get(index).map(|item| from_json(cx, item, type_))
            }
            Self::Built(list) => list.items.get(index).cloned().map(Ok),
        };
        item.unwrap_or_else(|| Err(EvalError::new(format!("index out of bounds: {index}"))))
    }

    pub fn to_vec(&self, cx: &mut Context) -> Result<Vec<Value<'a>>> {
        // With the work of `get`, this is the size of each value.
        cx.work(self.len() * 3)?;
        (0..self.len()).map(|index| self.get(cx, index)).collect()
    }
}

/// The type of the JSON at `key`, or `None` if expressions cannot see it.
fn member_type<'a>(type_: &'a Type, key: &str) -> Option<&'a Type> {
    match type_ {
        Type::Map(_, values) => Some(values),
        Type::Object(object) => object.fields.as_ref().map_or(Some(&Type::Dyn), |all| all.get(key)),
        _ => Some(&Type::Dyn),
    }
}

impl<'a> Map<'a> {
    pub fn len(&self) -> usize {
        match self {
            Self::Json(members, _) => members.len(),
            Self::Built(map) => map.entries.len(),
        }
    }

    pub fn object_name(&self) -> Option<&str> {
        match self {
            Self::Json(..) => None,
            Self::Built(map) => map.object_name.as_deref(),
        }
    }

    pub fn get(&self, cx: &mut Context, key: &Value<'_>) -> Result<Option<Value<'a>>> {
        cx.scan(key.size())?;
        match (self, key) {
            (Self::Json(members, type_), Value::String(key)) => {
                // In an object of a schema, names are escaped and null is the same as absent.
                let found = match type_ {
                    Type::Object(_) => unescape(key)
                        .and_then(|name| members.get_key_value(&*name))
                        .filter(|(_, member)| !member.is_null()),
                    _ => members.get_key_value(&**key),
                };
                let Some((name, member)) = found else { return Ok(None) };
                member_type(type_, name).map(|type_| from_json(cx, member, type_)).transpose()
            }
            (Self::Json(..), _) => Ok(None),
            (Self::Built(map), _) => {
                let found = map.entries.binary_search_by(|(other, _)| order_keys(&other.0, key));
                Ok(found.ok().map(|index| map.entries[index].1.clone()))
            }
        }
    }

    /// What a missing key selects.
    pub fn default_value(&self) -> Option<Value<'a>> {
        match self {
            Self::Built(map) if map.has_default => Value::map(Entries::new(), None).ok(),
            _ => None,
        }
    }

    /// The keys and values that an expression iterates over.
    pub fn entries(&self, cx: &mut Context) -> Result<Vec<(Value<'a>, Value<'a>)>> {
        let Self::Json(members, type_ @ Type::Object(_)) = self else { return self.members(cx) };
        cx.allocate_values(members.len())?;
        let mut entries = Vec::new();
        for (name, member) in members.iter().filter(|(_, member)| !member.is_null()) {
            if let Some(type_) = member_type(type_, name) {
                entries.push((cx.string(&escape(name))?, from_json(cx, member, type_)?));
            }
        }
        Ok(entries)
    }

    /// All keys and values in the order of the keys, with the names and the fields of the JSON.
    pub fn members(&self, cx: &mut Context) -> Result<Vec<(Value<'a>, Value<'a>)>> {
        cx.allocate_values(self.len())?;
        match self {
            Self::Json(members, type_) => {
                let mut entries = Vec::with_capacity(members.len());
                for (name, member) in *members {
                    let type_ = member_type(type_, name).unwrap_or(&Type::Dyn);
                    entries.push((Value::borrowed(name), from_json(cx, member, type_)?));
                }
                Ok(entries)
            }
            Self::Built(map) => {
                Ok(map.entries.iter().map(|(key, value)| (key.0.clone(), value.clone())).collect())
            }
        }
    }
}

/// A scalar as the key of a map. Equal numbers of different types are the same key.
#[derive(Debug, Clone)]
pub(crate) struct Key<'a>(Value<'a>);

impl<'a> Key<'a> {
    pub fn new(cx: &mut Context, value: Value<'a>) -> Result<Self> {
        cx.work(16)?;
        cx.scan(value.size())?;
        match order(&value, &value) {
            Ok(_) => Ok(Self(value)),
            Err(_) => Err(EvalError::new(format!("unsupported key type: {}", value.type_name()))),
        }
    }
}

fn order_keys(left: &Value<'_>, right: &Value<'_>) -> Ordering {
    fn class<'v>(value: &'v Value<'_>) -> &'v str {
        match value {
            Value::Double(number) if number.is_nan() => "NaN",
            Value::Int(_) | Value::Uint(_) | Value::Double(_) => "number",
            other => other.type_name(),
        }
    }
    class(left).cmp(class(right)).then_with(|| order(left, right).unwrap_or(Ordering::Less))
}

impl Ord for Key<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        order_keys(&self.0, &other.0)
    }
}

impl PartialOrd for Key<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key<'_> {}
