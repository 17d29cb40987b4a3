//! JSON read into models. serde's way compiles two functions and more for each struct and each
//! source; here a struct has one, which says into which of its fields a value belongs.

mod reader;

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error};
use serde_json::Value;

use crate::{
    Condition, IntOrString, LabelSelector, ObjectMeta, ObjectReference, OwnerReference, Quantity,
    Timestamp,
};
pub use reader::{Next, Reader, Syntax, plain_end};

/// What takes its content from JSON. `null` leaves it as it is, as in Go.
pub trait Read {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax>;
}

/// A struct of `model!`.
pub trait Fields {
    /// Reads the value of the field of this name. One that is not known is read over.
    fn field(&mut self, name: &str, from: &mut Reader<'_>) -> Result<(), Syntax>;
}

/// What can be made of an object's JSON.
pub trait Model: Read + Default {
    fn from_json(json: &[u8]) -> Result<Self, serde_json::Error> {
        let mut model = Self::default();
        document(json, &mut model)?;
        Ok(model)
    }

    fn from_value(value: &Value) -> Result<Self, serde_json::Error> {
        Self::from_json(&serde_json::to_vec(value)?)
    }
}

impl<T: Read + Default> Model for T {}

fn document(json: &[u8], into: &mut dyn Read) -> Result<(), serde_json::Error> {
    let text = std::str::from_utf8(json).map_err(Error::custom)?;
    let mut reader = Reader::new(text);
    into.read(&mut reader).and_then(|()| reader.end()).map_err(Error::custom)
}

/// For what reads by serde, with a model somewhere in it.
pub(crate) fn by_serde<'de, T: Model, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::from_value(&Value::deserialize(from)?).map_err(Error::custom)
}

/// Reads an object into its fields.
pub(crate) fn object(from: &mut Reader<'_>, into: &mut dyn Fields) -> Result<(), Syntax> {
    if !begins(from, Next::Object)? {
        return Ok(());
    }
    from.enter()?;
    let mut first = true;
    while let Some(name) = from.key(first)? {
        into.field(&name, from).map_err(|why| format!("{name}: {why}"))?;
        first = false;
    }
    Ok(())
}

/// Whether such a value begins here. If it is `null`, that is read.
fn begins(from: &mut Reader<'_>, wanted: Next) -> Result<bool, Syntax> {
    match from.peek()? {
        Next::Null => from.literal().map(|_| false),
        found if found == wanted => Ok(true),
        found => Err(format!("cannot read {} as {}", found.name(), wanted.name())),
    }
}

/// Calls `one` before each element of a list.
fn elements(
    from: &mut Reader<'_>,
    one: &mut dyn FnMut(&mut Reader<'_>) -> Result<(), Syntax>,
) -> Result<(), Syntax> {
    if !begins(from, Next::Array)? {
        return Ok(());
    }
    from.enter()?;
    let mut first = true;
    while from.element(first)? {
        one(from)?;
        first = false;
    }
    Ok(())
}

/// Calls `one` with each key of a map, before its value.
fn entries(
    from: &mut Reader<'_>,
    one: &mut dyn FnMut(&str, &mut Reader<'_>) -> Result<(), Syntax>,
) -> Result<(), Syntax> {
    if !begins(from, Next::Object)? {
        return Ok(());
    }
    from.enter()?;
    let mut first = true;
    while let Some(key) = from.key(first)? {
        one(&key, from)?;
        first = false;
    }
    Ok(())
}

impl<T: Read + Default> Read for Vec<T> {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        self.clear();
        elements(from, &mut |from| {
            let mut element = T::default();
            element.read(from)?;
            // Most lists have one element, and `push` would make room for four large ones.
            if self.is_empty() {
                self.reserve_exact(1);
            }
            self.push(element);
            Ok(())
        })
    }
}

impl<K: FromStr + Ord, V: Read + Default> Read for BTreeMap<K, V> {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        self.clear();
        entries(from, &mut |key, from| {
            let mut value = V::default();
            value.read(from).map_err(|why| format!("{key}: {why}"))?;
            let key = key.parse().map_err(|_| format!("{key:?} cannot be a key here"))?;
            self.insert(key, value);
            Ok(())
        })
    }
}

impl<T: Read + Default> Read for Option<T> {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        if from.peek()? == Next::Null {
            *self = None;
            return from.literal().map(drop);
        }
        self.get_or_insert_default().read(from)
    }
}

impl<T: Read> Read for Box<T> {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        (**self).read(from)
    }
}

impl Read for String {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        if begins(from, Next::String)? {
            *self = from.string()?.into_owned();
        }
        Ok(())
    }
}

impl Read for bool {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        if begins(from, Next::Bool)? {
            *self = from.literal()? == Some(true);
        }
        Ok(())
    }
}

/// A port. Nobody checks that of a node on its way in, and a node must not become unreadable by
/// it: what is no port is read as 0, none.
impl Read for u16 {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        let mut number = i64::from(*self);
        number.read(from)?;
        *self = Self::try_from(number).unwrap_or(0);
        Ok(())
    }
}

macro_rules! read_numbers {
    ($($number:ty),*) => {
        $(
            impl Read for $number {
                fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
                    if begins(from, Next::Number)? {
                        let text = from.number()?;
                        let wrong = |_| format!("{text} is no {}", stringify!($number));
                        *self = text.parse().map_err(wrong)?;
                    }
                    Ok(())
                }
            }
        )*
    };
}

read_numbers!(i32, i64, u32, u64, f64);

impl Read for Value {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        *self = from.any()?;
        Ok(())
    }
}

impl Read for IntOrString {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        *self = if from.peek()? == Next::String {
            Self::String(from.string()?.into_owned())
        } else {
            let mut number = 0;
            number.read(from)?;
            Self::Int(number)
        };
        Ok(())
    }
}

/// Manifests write both `cpu: "1"` and `cpu: 1`.
impl Read for Quantity {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        let text = match from.peek()? {
            Next::Number => from.number()?.into(),
            _ if begins(from, Next::String)? => from.string()?,
            _ => return Ok(()),
        };
        *self = Self::parse(&text).ok_or_else(|| Self::refusal(&text))?;
        Ok(())
    }
}

impl Read for Timestamp {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
        if begins(from, Next::String)? {
            let text = from.string()?;
            *self = Self::parse(&text).ok_or_else(|| Self::refusal(&text))?;
        }
        Ok(())
    }
}

/// Those that are read by themselves as well, with serde.
macro_rules! read_by_serde {
    ($($name:ty),*) => {
        $(
            impl Read for $name {
                fn read(&mut self, from: &mut Reader<'_>) -> Result<(), Syntax> {
                    by_itself(from, self)
                }
            }
        )*
    };
}

read_by_serde!(ObjectMeta, ObjectReference, OwnerReference, Condition, LabelSelector);

fn by_itself<T: DeserializeOwned>(from: &mut Reader<'_>, into: &mut T) -> Result<(), Syntax> {
    if begins(from, Next::Object)? {
        *into = serde_json::from_str(from.raw()?).map_err(|error| error.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::{Container, ContainerPort, Node, Pod, PodSpec};

    #[test]
    fn reads_every_shape() {
        let pod = Pod::from_json(
            br#"{"metadata": {"name": "web", "managedFields": [{"fieldsV1": {"k:{\"a\"}": {}}}]},
                "spec": {
                    "nodeName": "n1", "containers": [{"name": "a", "ports": [{"containerPort": 80}]}],
                    "overhead": {"cpu": 1, "memory": "1Ki"}, "priority": -3, "hostPID": true,
                    "setHostnameAsFQDN": false, "unknown": {"a": [1, "\"", null, {}]}
                }}"#,
        );
        let pod = pod.expect("a pod");
        let port = ContainerPort { container_port: 80, ..ContainerPort::default() };
        let container = Container { name: "a".into(), ports: vec![port], ..Container::default() };
        let amounts = [("cpu", "1"), ("memory", "1Ki")];
        let amounts =
            amounts.map(|(name, text)| (name.to_owned(), Quantity::parse(text).expect("a number")));
        let spec = PodSpec {
            node_name: "n1".into(),
            containers: vec![container],
            overhead: amounts.into(),
            priority: Some(-3),
            host_pid: true,
            set_hostname_as_fqdn: Some(false),
            ..PodSpec::default()
        };
        assert_eq!((pod.metadata.name.as_str(), pod.spec), ("web", spec));
    }

    #[test]
    fn null_is_absent() {
        let all_null = json!({"metadata": null, "spec": {
            "containers": null, "nodeName": null, "overhead": null, "priority": null, "hostPID": null,
        }});
        assert_eq!(Pod::from_value(&all_null).expect("a pod"), Pod::default());
    }

    #[test]
    fn failures_name_the_field() {
        for (json, why) in [
            (r#"{"spec": {"containers": {}}}"#, "spec: containers: cannot read object as array"),
            (r#"{"spec": {"priority": 1.5}}"#, "spec: priority: 1.5 is no i32"),
            (r#"{"spec": {"priority": 1}"#, "unexpected end of JSON input"),
            ("{} x", "invalid character 'x' after top-level value"),
            ("[]", "cannot read array as object"),
        ] {
            assert_eq!(Pod::from_json(json.as_bytes()).expect_err(json).to_string(), why);
        }
    }

    #[test]
    fn is_found_within_what_serde_reads() {
        let nodes: Vec<Node> =
            serde_json::from_value(json!([{"spec": {"podCIDR": "10.0.0.0/24"}}])).expect("a list");
        assert_eq!(nodes[0].spec.pod_cidr, "10.0.0.0/24");
    }
}
