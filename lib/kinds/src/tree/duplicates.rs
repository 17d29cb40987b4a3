//! Finds the keys that a YAML mapping has more than once.

use std::collections::HashSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;

use super::{Tree, key_text};

const MAX_REPORTED: usize = 100;

/// A message for each duplicate key below a YAML node, in go-yaml's format.
#[derive(Default)]
pub(super) struct DuplicateKeys(pub Vec<String>);

impl DuplicateKeys {
    fn extend(&mut self, more: impl IntoIterator<Item = String>) {
        let room = MAX_REPORTED - self.0.len();
        self.0.extend(more.into_iter().take(room));
    }
}

impl<'de> Deserialize<'de> for DuplicateKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty)),*) => {
        $(fn $method<E: Error>(self, _: $type) -> Result<Self, E> {
            Ok(self)
        })*
    };
}

impl<'de> Visitor<'de> for DuplicateKeys {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    scalars!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_i128(i128));
    scalars!(visit_u128(u128), visit_f64(f64), visit_str(&str));

    fn visit_unit<E: Error>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_none<E: Error>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while let Some(Self(found)) = items.next_element()? {
            self.extend(found);
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        let mut seen = HashSet::new();
        while let Some(key) = entries.next_key::<Spanned<Tree<false>>>()? {
            let line = key.referenced.line();
            let key = key_text(key.value.0).map_err(A::Error::custom)?;
            self.extend(entries.next_value::<Self>()?.0);
            if let Some(key) = seen.replace(key) {
                self.extend([format!("line {line}: key {key:?} already set in map")]);
            }
        }
        Ok(self)
    }
}
