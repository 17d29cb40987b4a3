//! JSON read as Go's encoding/json reads it, because that is what every runtime writes for.
//!
//! A key is known in any case (containerd's library sends `HostPort`), null leaves a field as it was, the last one of
//! several equal keys counts, and several equal objects are one. Reading gathers every fault with the path of the
//! field, not the first.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::error::CniError;

/// A document as it was written: keys in order, equal ones side by side.
#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    Null,
    Bool(bool),
    Integer(i64),
    /// A number that no integer field of Go takes.
    Float(f64),
    Text(String),
    List(Vec<Node>),
    Object(Vec<(String, Node)>),
}

impl Node {
    pub fn parse(bytes: &[u8]) -> Result<Node, CniError> {
        // Go puts the replacement character where the text is no UTF-8.
        let text = String::from_utf8_lossy(bytes);
        serde_json::from_str(&text).map_err(|error| CniError::Decode(error.to_string()))
    }

    fn kind(&self) -> &'static str {
        match self {
            Node::Null => "null",
            Node::Bool(_) => "a boolean",
            Node::Integer(_) | Node::Float(_) => "a number",
            Node::Text(_) => "a string",
            Node::List(_) => "an array",
            Node::Object(_) => "an object",
        }
    }

    /// The value as it would be written, cut short: for words about it.
    pub fn shown(&self) -> String {
        match self {
            Node::Null => "null".to_owned(),
            Node::Bool(on) => on.to_string(),
            Node::Integer(number) => number.to_string(),
            Node::Float(number) => number.to_string(),
            Node::Text(text) => format!("{:?}", cut(text)),
            Node::List(list) => format!("an array of {}", list.len()),
            Node::Object(fields) => format!("an object of {} keys", fields.len()),
        }
    }
}

/// Characters of a wrong text that an error repeats.
const SHOWN_CHARACTERS: usize = 80;

/// The beginning of a text that somebody else wrote.
pub fn cut(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARACTERS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

impl From<&Value> for Node {
    fn from(value: &Value) -> Node {
        match value {
            Value::Null => Node::Null,
            Value::Bool(on) => Node::Bool(*on),
            Value::Number(number) => match number.as_i64() {
                Some(number) => Node::Integer(number),
                None => Node::Float(number.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(text) => Node::Text(text.clone()),
            Value::Array(list) => Node::List(list.iter().map(Node::from).collect()),
            Value::Object(fields) => Node::Object(
                fields.iter().map(|(key, value)| (key.clone(), value.into())).collect(),
            ),
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, on: bool) -> Result<Node, E> {
        Ok(Node::Bool(on))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Node, E> {
        Ok(Node::Integer(number))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Node, E> {
        Ok(i64::try_from(number).map_or(Node::Float(number as f64), Node::Integer))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Node, E> {
        Ok(Node::Float(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Node, E> {
        Ok(Node::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Node, A::Error> {
        let mut list = Vec::new();
        while let Some(node) = seq.next_element()? {
            list.push(node);
        }
        Ok(Node::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = map.next_entry()? {
            fields.push(field);
        }
        Ok(Node::Object(fields))
    }
}

/// What is wrong with a document, gathered.
#[derive(Debug, Default)]
pub struct Faults {
    list: Vec<String>,
    undecodable: bool,
}

impl Faults {
    /// A value that was read and is not right.
    pub fn push(&mut self, fault: String) {
        self.list.push(fault);
    }

    /// A value of another type than the field's.
    fn wrong_type(&mut self, path: &str, wanted: &str, found: &Node) {
        self.undecodable = true;
        self.list.push(format!("{path} must be {wanted}, not {}", found.kind()));
    }

    /// The error of the specification for all of it: decoding comes before what the values mean.
    pub fn into_result(self) -> Result<(), CniError> {
        match (self.list.is_empty(), self.undecodable) {
            (true, _) => Ok(()),
            (false, true) => Err(CniError::Decode(self.list.join("; "))),
            (false, false) => Err(CniError::BadConfig(self.list)),
        }
    }
}

/// An object under reading; one that is not there has no fields.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    path: String,
    entries: Vec<&'a (String, Node)>,
}

impl<'a> Fields<'a> {
    /// The fields of a whole document. As in Go, null has none and is no fault.
    pub fn of(root: &'a Node, what: &str, faults: &mut Faults) -> Fields<'a> {
        Fields::at(root, what.to_owned(), faults)
    }

    fn at(node: &'a Node, path: String, faults: &mut Faults) -> Fields<'a> {
        let entries = match node {
            Node::Object(fields) => fields.iter().collect(),
            Node::Null => Vec::new(),
            other => {
                faults.wrong_type(&path, "an object", other);
                Vec::new()
            }
        };
        Fields { path, entries }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    fn all(&self, key: &str) -> impl Iterator<Item = &'a Node> {
        let matches =
            |entry: &&&'a (String, Node)| same_key(&entry.0, key) && entry.1 != Node::Null;
        self.entries.iter().filter(matches).map(|entry| &entry.1).collect::<Vec<_>>().into_iter()
    }

    /// The value of a key, unless it is missing or null.
    pub fn get(&self, key: &str) -> Option<&'a Node> {
        self.all(key).last()
    }

    /// Whether a key is there at all, null included.
    pub fn has(&self, key: &str) -> bool {
        self.entries.iter().any(|entry| same_key(&entry.0, key))
    }

    /// Whether a key has no value, or the empty text.
    pub fn is_blank(&self, key: &str) -> bool {
        self.get(key).is_none_or(|node| *node == Node::Text(String::new()))
    }

    pub fn object(&self, key: &str, faults: &mut Faults) -> Fields<'a> {
        let path = self.path_of(key);
        let mut merged = Fields { path: path.clone(), entries: Vec::new() };
        for node in self.all(key) {
            merged.entries.extend(Fields::at(node, path.clone(), faults).entries);
        }
        merged
    }

    pub fn text(&self, key: &str, faults: &mut Faults) -> Option<&'a str> {
        match self.get(key)? {
            Node::Text(text) => Some(text),
            other => {
                faults.wrong_type(&self.path_of(key), "a string", other);
                None
            }
        }
    }

    pub fn flag(&self, key: &str, faults: &mut Faults) -> bool {
        match self.get(key) {
            None => false,
            Some(Node::Bool(on)) => *on,
            Some(other) => {
                faults.wrong_type(&self.path_of(key), "a boolean", other);
                false
            }
        }
    }

    pub fn integer(&self, key: &str, faults: &mut Faults) -> Option<i64> {
        match self.get(key)? {
            Node::Integer(number) => Some(*number),
            Node::Float(number) => {
                faults.undecodable = true;
                faults.push(format!("{} must be a whole number, not {number}", self.path_of(key)));
                None
            }
            other => {
                faults.wrong_type(&self.path_of(key), "a whole number", other);
                None
            }
        }
    }

    /// An integer within bounds; a fault says which.
    pub fn bounded<T: TryFrom<i64> + Copy>(
        &self,
        key: &str,
        range: std::ops::RangeInclusive<i64>,
        faults: &mut Faults,
    ) -> Option<T> {
        let number = self.integer(key, faults)?;
        let fits = T::try_from(number).ok().filter(|_| range.contains(&number));
        if fits.is_none() {
            let (path, low, high) = (self.path_of(key), range.start(), range.end());
            faults.push(format!("{path}: {number} is not between {low} and {high}"));
        }
        fits
    }

    /// The elements of a list with their paths.
    pub fn list(&self, key: &str, faults: &mut Faults) -> Vec<(String, &'a Node)> {
        self.get(key).map_or(Vec::new(), |node| elements(node, &self.path_of(key), faults))
    }

    /// The objects of a list.
    pub fn objects(&self, key: &str, faults: &mut Faults) -> Vec<Fields<'a>> {
        let list = self.list(key, faults);
        list.into_iter().map(|(path, node)| Fields::at(node, path, faults)).collect()
    }

    /// The objects of a list of lists.
    pub fn nested(&self, key: &str, faults: &mut Faults) -> Vec<Vec<Fields<'a>>> {
        let outer = self.list(key, faults);
        let inner = outer.into_iter().map(|(path, node)| elements(node, &path, faults));
        let inner: Vec<_> = inner.collect();
        let of = |list: Vec<(String, &'a Node)>, faults: &mut Faults| {
            list.into_iter().map(|(path, node)| Fields::at(node, path, faults)).collect()
        };
        inner.into_iter().map(|list| of(list, faults)).collect()
    }

    /// A list of strings; null elements are empty ones, as in Go.
    pub fn texts(&self, key: &str, faults: &mut Faults) -> Vec<String> {
        let mut texts = Vec::new();
        for (path, node) in self.list(key, faults) {
            match node {
                Node::Text(text) => texts.push(text.clone()),
                Node::Null => texts.push(String::new()),
                other => faults.wrong_type(&path, "a string", other),
            }
        }
        texts
    }

    /// Text that must parse where it is given; the empty one counts as not given.
    pub fn parsed<T: std::str::FromStr>(
        &self,
        key: &str,
        what: &str,
        faults: &mut Faults,
    ) -> Option<T> {
        let text = self.text(key, faults).filter(|text| !text.is_empty())?;
        let parsed = text.parse().ok();
        if parsed.is_none() {
            faults.push(format!("{}: {:?} is not a valid {what}", self.path_of(key), cut(text)));
        }
        parsed
    }

    /// The path of a field of this object, for a fault about its value.
    pub fn place(&self, key: &str) -> String {
        self.path_of(key)
    }

    /// The path of the object itself.
    pub fn path(&self) -> &str {
        &self.path
    }
}

fn elements<'a>(node: &'a Node, path: &str, faults: &mut Faults) -> Vec<(String, &'a Node)> {
    match node {
        Node::List(list) => {
            let place = |(index, node)| (format!("{path}[{index}]"), node);
            list.iter().enumerate().map(place).collect()
        }
        Node::Null => Vec::new(),
        other => {
            faults.wrong_type(path, "an array", other);
            Vec::new()
        }
    }
}

/// Go's folding of keys: letters in either case, the long s and the Kelvin sign too.
fn same_key(written: &str, field: &str) -> bool {
    let fold = |c: char| match c {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        c => c.to_ascii_lowercase(),
    };
    written == field || written.chars().map(fold).eq(field.chars().map(fold))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T>(text: &str, of: impl FnOnce(&Fields<'_>, &mut Faults) -> T) -> (T, Faults) {
        let (node, mut faults) = (Node::parse(text.as_bytes()).unwrap(), Faults::default());
        let fields = Fields::of(&node, "", &mut faults);
        let value = of(&fields, &mut faults);
        (value, faults)
    }

    #[test]
    fn keys_in_any_case_and_the_last_one_counts() {
        let text = r#"{"HOSTPORT":1,"hostPort":2,"HostPort":null,"hoſtport":3}"#;
        assert_eq!(read(text, |fields, faults| fields.integer("hostPort", faults)).0, Some(3));
        let text = r#"{"hoſtPort":3,"HostPort":null}"#;
        assert_eq!(read(text, |fields, faults| fields.integer("hostPort", faults)).0, Some(3));
    }

    #[test]
    fn equal_objects_are_one() {
        let text = r#"{"ipam":{"type":"a","x":1},"IPAM":{"Type":"b"},"ipam":null}"#;
        let ((kind, x), faults) = read(text, |fields, faults| {
            let ipam = fields.object("ipam", faults);
            (ipam.text("type", faults).map(str::to_owned), ipam.integer("x", faults))
        });
        assert_eq!((kind.as_deref(), x), (Some("b"), Some(1)));
        faults.into_result().unwrap();
    }

    #[test]
    fn every_wrong_type_is_named_with_its_path() {
        let text = r#"{"a":[],"b":{"c":1.5},"d":[[{"e":"x"}, 7]],"f":"on","g":["x",1]}"#;
        let ((), faults) = read(text, |fields, faults| {
            fields.text("a", faults);
            fields.object("b", faults).integer("c", faults);
            for range in &fields.nested("d", faults)[0] {
                range.parsed::<std::net::IpAddr>("e", "IP address", faults);
            }
            fields.flag("f", faults);
            fields.texts("g", faults);
        });
        let Err(CniError::Decode(text)) = faults.into_result() else { panic!("accepted") };
        let expect = "a must be a string, not an array; b.c must be a whole number, not 1.5; \
            d[0][1] must be an object, not a number; d[0][0].e: \"x\" is not a valid IP address; \
            f must be a boolean, not a string; g[1] must be a string, not a number";
        assert_eq!(text, expect);
    }

    #[test]
    fn bytes_that_are_no_text_are_replaced() {
        let node = Node::parse(b"{\"name\":\"a\xff\"}").unwrap();
        let Node::Object(fields) = node else { panic!("no object") };
        assert_eq!(fields[0].1, Node::Text("a\u{fffd}".to_owned()));
    }
}
