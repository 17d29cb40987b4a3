//! Decodes settings as kustomize's Go decoders do: field names are case-insensitive, and a missing
//! value is the zero value of its type.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Map, Value};

use crate::out::errln;

/// Decodes a kustomization or a configuration file. Unknown fields are errors.
pub fn strict<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    T::deserialize(Node { value, field: String::new(), lenient: false })
}

/// Decodes the settings of a built-in transformer or generator. Unknown fields cause a warning,
/// and numbers and booleans are accepted as strings.
pub fn lenient<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    T::deserialize(Node { value, field: String::new(), lenient: true })
}

struct Node {
    value: Value,
    /// The key that holds the value, for error messages.
    field: String,
    lenient: bool,
}

impl IntoDeserializer<'_, Error> for Node {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Node {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let Self { value, field, lenient } = self;
        let node = |field: &String, value| Self { value, field: field.clone(), lenient };
        match value {
            Value::Array(items) => {
                let items = items.into_iter().map(|item| node(&field, item));
                SeqDeserializer::new(items).deserialize_any(visitor)
            }
            Value::Object(entries) => {
                let entries =
                    entries.into_iter().map(|(key, value)| (key.clone(), node(&key, value)));
                MapDeserializer::new(entries).deserialize_any(visitor)
            }
            scalar => scalar.deserialize_any(visitor).map_err(|error| match field.as_str() {
                "" => error,
                field => Error::custom(format!("{field}: {error}")),
            }),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let entries = match self.value {
            Value::Object(entries) => entries,
            Value::Null => Map::new(),
            Value::Array(_) => {
                let message = format!("{}: expected a map, found a list", self.field);
                return Err(Error::custom(message.trim_start_matches(": ")));
            }
            _ => return self.deserialize_any(visitor),
        };
        let mut known = Map::new();
        for (key, value) in entries {
            match fields.iter().find(|field| field.eq_ignore_ascii_case(&key)) {
                Some(_) if value.is_null() => {}
                Some(field) => drop(known.insert((*field).to_owned(), value)),
                None if self.lenient => errln!("Warning: ignoring unknown field {key:?}"),
                None => return Err(Error::unknown_field(&key, fields)),
            }
        }
        Self { value: known.into(), ..self }.deserialize_any(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match &self.value {
            Value::Null => visitor.visit_str(""),
            Value::Number(_) | Value::Bool(_) if self.lenient => {
                visitor.visit_string(self.value.to_string())
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_bool(false) } else { self.deserialize_any(visitor) }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.value.deserialize_enum(name, variants, visitor)
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}
