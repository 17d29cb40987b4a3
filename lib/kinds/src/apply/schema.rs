//! What server-side apply knows of a place in an object: whether what stands there has one
//! writer, or each field or element its own. Of built-in kinds the field tables say it, of custom
//! ones their definition; where nobody does, the fields of objects are told apart, and the
//! elements of lists are not.

use std::sync::LazyLock;

use serde_json::{Map, Value};

use super::set::{Element, FieldSet, Node};
use crate::KindRef;
use crate::builtin::shared::meta::OBJECT_META;
use crate::custom::schema::{self, Additional, Type};
use crate::field_table::{
    Field, FieldDefault, FieldTable, ListType, MapType, Presence, Scalar, Shape, object, table,
};

/// How the values of several writers go together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// One writer has it whole.
    Leaf,
    /// Each field has its own writers.
    Map,
    /// Each element has its own writers.
    List,
}

#[derive(Debug, Clone, Copy)]
pub enum Schema<'s> {
    Struct(&'static FieldTable),
    Field(&'static Field),
    One(Scalar),
    Custom {
        type_: &'s Type,
        /// It has `apiVersion`, `kind` and `metadata`.
        resource: bool,
        /// Unknown fields may stand at or below it.
        loose: bool,
    },
    /// Nothing is known of it.
    Free,
}

/// Types whose values an object always has, if empty ones, since upstream holds them without a
/// pointer where the field does not say otherwise; beside those whose names end like this.
const STANDING: &[&str] = &[
    "ObjectMeta",
    "NodeSystemInfo",
    "NodeDaemonEndpoints",
    "DaemonEndpoint",
    "ContainerState",
    "EndpointConditions",
    "VolumeResourceRequirements",
    "EventSource",
    "IngressBackend",
    "CustomResourceDefinitionNames",
    "CrossVersionObjectReference",
];
const STANDING_ENDS: &[&str] = &["Spec", "Status", "Strategy"];

/// The table of a definition's spec lists no fields, but this one has a type in `STANDING`.
static DEFINITION_NAMES: Field = object("names", &NAMES);
static NAMES: FieldTable = table("CustomResourceDefinitionNames", "", &[]);

static NULL: Value = Value::Null;
static EMPTY: LazyLock<Value> = LazyLock::new(|| Value::Object(Map::new()));

impl<'s> Schema<'s> {
    pub fn of(kind: &'s KindRef) -> Self {
        match kind {
            KindRef::Builtin(kind) => Self::Struct(kind.fields),
            KindRef::Custom(kind) => Self::custom(kind.version().type_(), true, false),
        }
    }

    pub fn custom(type_: &'s Type, root: bool, loose: bool) -> Self {
        let (resource, loose) = (root || type_.embedded, loose || type_.keeps_unknown);
        Self::Custom { type_, resource, loose }
    }

    pub fn form(self, value: &Value) -> Form {
        match value {
            Value::Object(_) | Value::Null if self.tells_fields_apart() => Form::Map,
            Value::Array(_) | Value::Null if self.tells_elements_apart() => Form::List,
            _ => Form::Leaf,
        }
    }

    fn tells_fields_apart(self) -> bool {
        match self {
            Self::Free => true,
            Self::One(_) => false,
            Self::Struct(table) => table.map == MapType::Granular,
            Self::Field(field) => match field.shape {
                Shape::Object(table) => field.map.unwrap_or(table.map) == MapType::Granular,
                Shape::Map(_) | Shape::ObjectMap(_) => field.map != Some(MapType::Atomic),
                _ => false,
            },
            Self::Custom { type_, .. } => {
                matches!(type_.shape, schema::Shape::Object | schema::Shape::Any)
                    && type_.map != schema::MapType::Atomic
            }
        }
    }

    fn tells_elements_apart(self) -> bool {
        match self {
            Self::Field(field) => {
                matches!(field.shape, Shape::Objects(_) | Shape::Scalars(_))
                    && field.list != ListType::Atomic
            }
            Self::Custom { type_, .. } => {
                matches!(type_.shape, schema::Shape::Array | schema::Shape::Any)
                    && matches!(type_.list, schema::ListType::Set | schema::ListType::Map)
            }
            Self::Free | Self::One(_) | Self::Struct(_) => false,
        }
    }

    /// Whether it is a map, a struct or a list that has one writer.
    pub fn is_whole(self) -> bool {
        match self {
            Self::Free | Self::One(_) => false,
            Self::Field(Field { shape: Shape::One(_), .. }) => false,
            Self::Custom { type_, .. } if type_.shape == schema::Shape::Any => false,
            _ => !self.tells_fields_apart() && !self.tells_elements_apart(),
        }
    }

    fn table(self) -> Option<&'static FieldTable> {
        match self {
            Self::Struct(table) => Some(table),
            Self::Field(field) => match field.shape {
                Shape::Object(table) => Some(table),
                _ => None,
            },
            _ => None,
        }
    }

    pub fn is_metadata(self) -> bool {
        self.table().is_some_and(|table| std::ptr::eq(table, &OBJECT_META))
    }

    /// The schema of a field, and whether it is one by name, not an entry of a map. `None`: there
    /// is no such field.
    pub fn field(self, name: &str) -> Option<(Self, bool)> {
        if let Some(table) = self.table() {
            if table.name == "CustomResourceDefinitionSpec" && name == DEFINITION_NAMES.name {
                return Some((Self::Field(&DEFINITION_NAMES), true));
            }
            // Of definitions: see `builtin::apiextensions`.
            let free = || table.fields.is_empty().then_some((Self::Free, false));
            return table.get(name).map(|field| (Self::Field(field), true)).or_else(free);
        }
        match self {
            Self::Field(Field { shape: Shape::Map(scalar), .. }) => {
                Some((Self::One(*scalar), false))
            }
            Self::Field(Field { shape: Shape::ObjectMap(table), .. }) => {
                Some((Self::Struct(table), false))
            }
            Self::Custom { resource: true, .. } if name == "metadata" => {
                Some((Self::Struct(&OBJECT_META), true))
            }
            Self::Custom { resource: true, .. } if matches!(name, "apiVersion" | "kind") => {
                Some((Self::One(Scalar::String), true))
            }
            Self::Custom { type_, loose, .. } => {
                if let Some(type_) = type_.field(name) {
                    return Some((Self::custom(type_, false, loose), true));
                }
                match &type_.additional {
                    Additional::Of(type_) => Some((Self::custom(type_, false, loose), false)),
                    Additional::Any => Some((Self::Free, false)),
                    Additional::Unset if loose || type_.fields.is_empty() => {
                        Some((Self::Free, false))
                    }
                    Additional::Unset | Additional::Forbidden => None,
                }
            }
            Self::Free => Some((Self::Free, false)),
            Self::Struct(_) | Self::Field(_) | Self::One(_) => None,
        }
    }

    /// The same where what is not known may stand, as in what is stored already.
    pub fn below(self, name: &str) -> Self {
        self.field(name).map_or(Self::Free, |(schema, _)| schema)
    }

    /// Of the elements of a list.
    pub fn items(self) -> Self {
        match self {
            Self::Field(Field { shape: Shape::Objects(table), .. }) => Self::Struct(table),
            Self::Field(Field { shape: Shape::Scalars(scalar), .. }) => Self::One(*scalar),
            Self::Custom { type_, loose, .. } => {
                let items = type_.items.as_ref();
                items.map_or(Self::Free, |items| Self::custom(items, false, loose))
            }
            _ => Self::Free,
        }
    }

    /// What an object that does not show this field has there all the same.
    pub fn standing(self) -> Option<&'static Value> {
        let Self::Field(field) = self else { return None };
        match field.shape {
            Shape::Object(table) => {
                let ends = |end: &&str| table.name.ends_with(*end);
                let is_filled_in = field.presence == Presence::Required
                    && field.default == FieldDefault::EmptyObject;
                let stands = is_filled_in
                    || STANDING.contains(&table.name)
                    || STANDING_ENDS.iter().any(ends);
                (stands && field.presence != Presence::Pointer).then_some(&*EMPTY)
            }
            _ => (field.presence == Presence::Required).then_some(&NULL),
        }
    }

    /// What tells an element of this list from the others; else why nothing does, in upstream's
    /// words.
    pub fn element(self, item: &Value) -> Result<Element, String> {
        match self {
            Self::Field(Field { list: ListType::Map(keys), .. }) => self.keyed(keys, item),
            Self::Custom { type_, .. } if type_.list == schema::ListType::Map => {
                let names: Vec<&str> = type_.list_keys().iter().map(|key| &**key).collect();
                self.keyed(&names, item)
            }
            _ => match item {
                Value::Object(_) => {
                    Err("associative list without keys has an element that's a map type".to_owned())
                }
                Value::Array(_) => {
                    Err("not supported: associative list with lists as elements".to_owned())
                }
                Value::Null => {
                    Err("associative list without keys has an element that's an explicit null"
                        .to_owned())
                }
                scalar => Ok(Element::value(scalar)),
            },
        }
    }

    fn keyed(self, names: &[&str], item: &Value) -> Result<Element, String> {
        let item = match item {
            Value::Object(item) => item,
            Value::Null => {
                return Err("associative list with keys may not have a null element".to_owned());
            }
            _ => return Err("associative list with keys may not have non-map elements".to_owned()),
        };
        let items = self.items();
        let key = |name: &&str| {
            let value = item.get(*name).cloned().or_else(|| items.below(name).default())?;
            Some(((*name).to_owned(), value))
        };
        let keys: Map<String, Value> = names.iter().filter_map(key).collect();
        if keys.is_empty() {
            let names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
            return Err(format!(
                "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for any key fields)",
                names.join(" ")
            ));
        }
        Ok(Element::key(keys))
    }

    fn default(self) -> Option<Value> {
        match self {
            Self::Field(field) => match field.default {
                FieldDefault::Text(text) => Some(text.into()),
                FieldDefault::Int(number) => Some(number.into()),
                FieldDefault::Bool(on) => Some(on.into()),
                FieldDefault::None | FieldDefault::EmptyObject => None,
            },
            Self::Custom { type_, .. } => type_.default.as_deref().cloned(),
            _ => None,
        }
    }

    /// The set with the named fields that lead to its members: who has something below a field of
    /// a struct has the field, too.
    pub fn with_named(self, set: &FieldSet) -> FieldSet {
        set.map(|node| {
            let (below, named) = self.step(&node.element);
            Node {
                element: node.element.clone(),
                member: node.member || (named && !node.below.is_empty()),
                below: below.with_named(&node.below),
            }
        })
    }

    /// The set as it is meant today: of what has become one whole since, all of it.
    pub fn fitted(self, set: &FieldSet) -> FieldSet {
        set.map(|node| {
            let below = self.step(&node.element).0;
            let (member, inner) = if below.is_whole() {
                (true, FieldSet::default())
            } else {
                (node.member, below.fitted(&node.below))
            };
            Node { element: node.element.clone(), member, below: inner }
        })
    }

    fn step(self, element: &Element) -> (Self, bool) {
        match element.as_field() {
            Some(name) => self.field(name).unwrap_or((Self::Free, false)),
            None if element.is_key() => (self.items(), false),
            None => (Self::Free, false),
        }
    }
}
