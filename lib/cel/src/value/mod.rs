//! Values at run time. JSON is borrowed, and converted only where an expression reads it.

mod collections;
mod compare;
mod json;

use std::fmt;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use ipnet::IpNet;
use time::OffsetDateTime;

pub(crate) use collections::{Entries, Key, List, Map};
pub(crate) use compare::{concatenate, equal, order};
pub(crate) use json::{from_json, to_json};

use crate::error::{EvalError, Result};
use crate::library::{authz, formats, network, quantity, version};
use crate::syntax::{Regex, Url, format_float};

/// How deeply an expression may nest the lists, maps and optionals that it creates.
const MAX_VALUE_LEVELS: usize = 100;

#[derive(Debug, Clone)]
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    Bytes(Arc<[u8]>),
    Timestamp(OffsetDateTime),
    /// In nanoseconds.
    Duration(i64),
    List(List<'a>),
    Map(Map<'a>),
    Optional(Option<Arc<Value<'a>>>),
    /// A type, by its name.
    Type(Arc<str>),
    Opaque(Arc<Opaque>),
    /// A string literal that is used as a pattern.
    Regex(Arc<Regex>),
}

#[derive(Debug, Clone)]
pub(crate) enum Text<'a> {
    Borrowed(&'a str),
    Shared(Arc<str>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

/// A value of one of Kubernetes' libraries.
#[derive(Debug, PartialEq)]
pub(crate) enum Opaque {
    Url(Box<Url>),
    Ip(IpAddr),
    Cidr(IpNet),
    Quantity(quantity::Quantity),
    Version(semver::Version),
    Format(&'static str),
    Authz(Box<authz::Step>),
}

impl From<Opaque> for Value<'_> {
    fn from(opaque: Opaque) -> Self {
        Self::Opaque(Arc::new(opaque))
    }
}

impl From<bool> for Value<'_> {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

/// The level of a value that contains values of these levels.
fn level_above(levels: impl Iterator<Item = usize>) -> Result<usize> {
    match levels.max().unwrap_or(0) + 1 {
        level @ ..=MAX_VALUE_LEVELS => Ok(level),
        _ => Err(EvalError::new(format!("value is nested more than {MAX_VALUE_LEVELS} levels"))),
    }
}

/// Defines a method that returns the content of one variant, or "no such overload".
macro_rules! accessor {
    ($name:ident, $pattern:pat => $content:expr, $type:ty) => {
        pub fn $name(&self) -> Result<$type> {
            match self {
                $pattern => Ok($content),
                _ => Err(EvalError::no_overload()),
            }
        }
    };
}

impl<'a> Value<'a> {
    accessor!(as_bool, Self::Bool(value) => *value, bool);
    accessor!(as_int, Self::Int(value) => *value, i64);
    accessor!(as_str, Self::String(text) => &**text, &str);
    accessor!(as_list, Self::List(list) => list, &List<'a>);
    accessor!(as_map, Self::Map(map) => map, &Map<'a>);
    accessor!(as_optional, Self::Optional(value) => value.as_deref(), Option<&Value<'a>>);
    accessor!(as_opaque, Self::Opaque(opaque) => &**opaque, &Opaque);

    pub fn owned(text: &str) -> Self {
        Self::String(Text::Shared(text.into()))
    }

    pub fn borrowed(text: &'a str) -> Self {
        Self::String(Text::Borrowed(text))
    }

    pub fn optional(value: Option<Self>) -> Result<Self> {
        level_above(value.iter().map(Self::level))?;
        Ok(Self::Optional(value.map(Arc::new)))
    }

    fn level(&self) -> usize {
        match self {
            Self::List(List::Built(list)) => list.level,
            Self::Map(Map::Built(map)) => map.level,
            Self::Optional(Some(value)) => value.level() + 1,
            _ => 0,
        }
    }

    /// The size that costs are calculated from.
    pub fn size(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::List(list) => list.len(),
            Self::Map(map) => map.len(),
            Self::Optional(Some(value)) => value.size(),
            Self::Regex(regex) => regex.source().len(),
            _ => 1,
        }
    }

    /// The Go type that some of kube-apiserver's messages show, if the value is a scalar.
    pub fn go_type_name(&self) -> &str {
        match self {
            Self::Null => "types.Null",
            Self::Bool(_) => "types.Bool",
            Self::Int(_) => "types.Int",
            Self::Uint(_) => "types.Uint",
            Self::Double(_) => "types.Double",
            Self::String(_) => "types.String",
            Self::Bytes(_) => "types.Bytes",
            Self::Timestamp(_) => "types.Timestamp",
            Self::Duration(_) => "types.Duration",
            other => other.type_name(),
        }
    }

    pub fn type_name(&self) -> &str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) | Self::Regex(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::List(_) => "list",
            Self::Map(map) => map.object_name().unwrap_or("map"),
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Opaque(opaque) => match &**opaque {
                Opaque::Url(_) => network::URL,
                Opaque::Ip(_) => network::IP,
                Opaque::Cidr(_) => network::CIDR,
                Opaque::Quantity(_) => quantity::QUANTITY,
                Opaque::Version(_) => version::SEMVER,
                Opaque::Format(_) => formats::FORMAT,
                Opaque::Authz(step) => step.type_name(),
            },
        }
    }
}

/// A key or an index, as error messages show it.
impl fmt::Display for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "{value}"),
            Self::Uint(value) => write!(f, "{value}"),
            Self::Double(value) => f.write_str(&format_float(*value)),
            Self::String(text) => f.write_str(text),
            other => f.write_str(other.type_name()),
        }
    }
}
