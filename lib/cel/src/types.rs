//! Static types. A type also says how to read JSON: see [`crate::Bindings::bind_typed`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The type of a variable or an expression. Cloning is cheap.
#[derive(Debug, Clone, PartialEq)]
pub enum Type {
    /// Any value: it is checked at run time.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Timestamp,
    Duration,
    List(Arc<Type>, ListKind),
    Map(Arc<Type>, Arc<Type>),
    Optional(Arc<Type>),
    Object(Arc<ObjectType>),
    /// A type of a library, such as `kubernetes.Quantity`.
    #[doc(hidden)]
    Opaque(&'static str),
    /// The type of a type, as `type(1)` returns it.
    #[doc(hidden)]
    Meta(Arc<Type>),
    /// A type that the checker has yet to infer.
    #[doc(hidden)]
    Param(usize),
    /// The type of an expression whose error is already reported.
    #[doc(hidden)]
    Error,
}

/// `x-kubernetes-list-type`, which decides how a list is compared and concatenated.
#[derive(Debug, Clone, PartialEq)]
pub enum ListKind {
    Atomic,
    Set,
    /// With the names of its key fields.
    Map(Arc<[Box<str>]>),
}

#[derive(Debug)]
pub struct ObjectType {
    pub(crate) name: Box<str>,
    /// By their names in JSON. `None` allows any field.
    pub(crate) fields: Option<BTreeMap<Box<str>, Type>>,
}

impl PartialEq for ObjectType {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Type {
    pub fn list(items: Type) -> Self {
        Self::List(Arc::new(items), ListKind::Atomic)
    }

    /// A map with string keys.
    pub fn map(values: Type) -> Self {
        Self::Map(Arc::new(Self::String), Arc::new(values))
    }

    pub fn optional(value: Type) -> Self {
        Self::Optional(Arc::new(value))
    }

    /// An object with these fields, named as in JSON. Expressions use the escaped names, such as
    /// `x__dash__y`. Object types are the same type if their names are equal.
    pub fn object<N: Into<Box<str>>>(
        name: &str,
        fields: impl IntoIterator<Item = (N, Type)>,
    ) -> Self {
        let fields = fields.into_iter().map(|(name, type_)| (name.into(), type_)).collect();
        Self::Object(Arc::new(ObjectType { name: name.into(), fields: Some(fields) }))
    }

    /// The type of `Object{...}`: what an apply configuration must return.
    pub fn apply_configuration() -> Self {
        Self::open_object("Object")
    }

    /// The type of `JSONPatch{...}`. A JSON patch expression must return a list of these.
    pub fn json_patch() -> Self {
        let text = ["op", "path", "from"].map(|name| (name, Self::String));
        Self::object("JSONPatch", text.into_iter().chain([("value", Self::Dyn)]))
    }

    pub(crate) fn open_object(name: &str) -> Self {
        Self::Object(Arc::new(ObjectType { name: name.into(), fields: None }))
    }

    /// The type parameters, such as the item type of a list.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = &Type> {
        let (first, second) = match self {
            Self::List(inner, _) | Self::Optional(inner) | Self::Meta(inner) => (Some(inner), None),
            Self::Map(key, value) => (Some(key), Some(value)),
            _ => (None, None),
        };
        first.into_iter().chain(second).map(|inner| &**inner)
    }

    /// This type with each of its parameters replaced.
    pub(crate) fn map_parameters(&self, mut replace: impl FnMut(&Type) -> Type) -> Type {
        let mut replace = |inner: &Type| Arc::new(replace(inner));
        match self {
            Self::List(items, _) => Self::List(replace(items), ListKind::Atomic),
            Self::Map(key, value) => Self::Map(replace(key), replace(value)),
            Self::Optional(value) => Self::Optional(replace(value)),
            Self::Meta(inner) => Self::Meta(replace(inner)),
            other => other.clone(),
        }
    }

    /// The name without parameters, which is all that `type()` knows at run time.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Dyn | Self::Param(_) => "dyn",
            Self::Null => "null_type",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Timestamp => "google.protobuf.Timestamp",
            Self::Duration => "google.protobuf.Duration",
            Self::List(..) => "list",
            Self::Map(..) => "map",
            Self::Optional(_) => "optional_type",
            Self::Object(object) => &object.name,
            Self::Opaque(name) => name,
            Self::Meta(_) => "type",
            Self::Error => "!error!",
        }
    }

    /// Whether the types are equal, whatever the kinds of their lists.
    pub(crate) fn is_exactly(&self, other: &Type) -> bool {
        if matches!(self, Self::Param(_)) || matches!(other, Self::Param(_)) {
            return self == other;
        }
        self.name() == other.name()
            && self.parameters().zip(other.parameters()).all(|(a, b)| a.is_exactly(b))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, short: bool) -> fmt::Result {
        f.write_str(match self {
            Self::Null if short => "null",
            Self::Timestamp if short => "timestamp",
            Self::Duration if short => "duration",
            other => other.name(),
        })?;
        let mut separator = "(";
        for parameter in self.parameters() {
            f.write_str(std::mem::replace(&mut separator, ", "))?;
            parameter.write(f, short)?;
        }
        if separator == "(" { Ok(()) } else { f.write_str(")") }
    }
}

/// With `{:#}`, it uses the short names of the checker's messages, such as `timestamp`.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, f.alternate())
    }
}
