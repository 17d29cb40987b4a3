//! Sets of fields, as a tree of the steps that lead to them. A set may hold a field without what
//! is below it, and what is below without the field itself.
//!
//! As JSON (`fieldsV1`) each step is a key: `f:NAME` a field, `k:{"name":"web"}` the element of a
//! list that has these keys, `v:"a"` an element of a list of scalars, `i:0` a place in a list. `.`
//! says that a field is in the set and fields below it are, too.

use std::cmp::Ordering;
use std::fmt;

use serde_json::{Map, Value};

use crate::size::MAX_DEPTH;

/// In `fieldsV1`: the field itself is in the set, as well as what is below it.
pub const MEMBER: &str = ".";

/// What a step goes by, in upstream's order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum By {
    Field,
    Key,
    Value,
    Index,
}

/// One step of a path. The text of keys and values is JSON.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element {
    by: By,
    text: Box<str>,
}

impl Element {
    pub fn field(name: &str) -> Self {
        Self { by: By::Field, text: name.into() }
    }

    pub fn key(keys: Map<String, Value>) -> Self {
        Self { by: By::Key, text: Value::Object(keys).to_string().into() }
    }

    pub fn value(value: &Value) -> Self {
        Self { by: By::Value, text: value.to_string().into() }
    }

    /// Of a list whose elements are not told apart: only paths of errors have these.
    pub fn index(at: usize) -> Self {
        Self { by: By::Index, text: at.to_string().into() }
    }

    pub fn as_field(&self) -> Option<&str> {
        (self.by == By::Field).then_some(&*self.text)
    }

    pub fn is_key(&self) -> bool {
        self.by == By::Key
    }

    /// `None`: a kind of step that nobody knows, which is to be left out.
    fn read(text: &str) -> Result<Option<Self>, String> {
        let (by, rest) = text.split_once(':').ok_or_else(|| format!("missing colon: {text}"))?;
        let json = || -> Result<Value, String> {
            serde_json::from_str(rest).map_err(|error| format!("{text}: {error}"))
        };
        Ok(Some(match by {
            "f" => Self::field(rest),
            "v" => Self::value(&json()?),
            "k" => match json()? {
                Value::Object(keys) => Self::key(keys),
                other => return Err(format!("{text}: {other} is no object")),
            },
            "i" => Self::index(rest.parse::<usize>().map_err(|error| format!("{text}: {error}"))?),
            _ => return Ok(None),
        }))
    }

    /// Its key in `fieldsV1`.
    pub fn written(&self) -> String {
        self.by.key(&self.text)
    }
}

impl By {
    /// The key of such a step in `fieldsV1`.
    pub fn key(self, text: &str) -> String {
        let prefix = match self {
            Self::Field => "f:",
            Self::Key => "k:",
            Self::Value => "v:",
            Self::Index => "i:",
        };
        [prefix, text].concat()
    }
}

/// As errors tell it: `.spec`, `[name="web"]`, `[="a"]`, `[0]`.
impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.by {
            By::Field => write!(f, ".{}", self.text),
            By::Value => write!(f, "[={}]", self.text),
            By::Index => write!(f, "[{}]", self.text),
            By::Key => {
                let keys: Map<String, Value> = serde_json::from_str(&self.text).unwrap_or_default();
                let keys: Vec<String> = keys.iter().map(|(k, v)| format!("{k}={v}")).collect();
                write!(f, "[{}]", keys.join(","))
            }
        }
    }
}

/// Sorted by step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSet(Vec<Node>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub element: Element,
    /// The field itself is in the set.
    pub member: bool,
    pub below: FieldSet,
}

impl Node {
    fn new(element: &Element, member: bool, below: FieldSet) -> Option<Self> {
        let used = member || !below.is_empty();
        used.then(|| Self { element: element.clone(), member, below })
    }

    /// What stands at its key in `fieldsV1`.
    pub fn written(&self) -> Map<String, Value> {
        let mut below = self.below.written();
        if self.member && !below.is_empty() {
            below.insert(MEMBER.to_owned(), Value::Object(Map::new()));
        }
        below
    }
}

impl FieldSet {
    /// The fields at these paths of names.
    pub fn of(paths: &[&[&str]]) -> Self {
        paths.iter().fold(Self::default(), |set, path| {
            let one = path.iter().rev().fold(None, |below: Option<Self>, name| {
                let mut set = Self::default();
                set.add(Element::field(name), below.is_none(), below.unwrap_or_default());
                Some(set)
            });
            set.union(&one.unwrap_or_default())
        })
    }

    /// All that is in any of the sets. They are put together in pairs: one after the other, the
    /// first ones would be copied each time.
    pub fn union_of(mut sets: Vec<Self>) -> Self {
        while sets.len() > 1 {
            let pairs = sets.chunks(2);
            sets =
                pairs.map(|pair| pair[0].union(pair.get(1).unwrap_or(&Self(Vec::new())))).collect();
        }
        sets.pop().unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn nodes(&self) -> &[Node] {
        &self.0
    }

    /// Fields in the set.
    pub fn len(&self) -> usize {
        self.0.iter().map(|node| usize::from(node.member) + node.below.len()).sum()
    }

    /// Whether `other` has all of its fields.
    pub fn is_within(&self, other: &Self) -> bool {
        self.0.iter().all(|node| {
            other.get(&node.element).is_some_and(|other| {
                other.member >= node.member && node.below.is_within(&other.below)
            })
        })
    }

    /// The same nodes, changed one by one.
    pub fn map(&self, change: impl Fn(&Node) -> Node) -> Self {
        Self(self.0.iter().map(change).collect())
    }

    /// Adds a field, or what of the set is below it.
    pub fn add(&mut self, element: Element, member: bool, below: FieldSet) {
        if !member && below.is_empty() {
            return;
        }
        // Nearly always in order.
        if self.0.last().is_none_or(|last| last.element < element) {
            return self.0.push(Node { element, member, below });
        }
        match self.0.binary_search_by(|node| node.element.cmp(&element)) {
            Err(at) => self.0.insert(at, Node { element, member, below }),
            Ok(at) => {
                let node = &mut self.0[at];
                node.member |= member;
                node.below = node.below.union(&below);
            }
        }
    }

    pub fn get(&self, element: &Element) -> Option<&Node> {
        let at = self.0.binary_search_by(|node| node.element.cmp(element)).ok()?;
        Some(&self.0[at])
    }

    pub fn field(&self, name: &str) -> Option<&Node> {
        let at = |node: &Node| (node.element.by, &*node.element.text).cmp(&(By::Field, name));
        Some(&self.0[self.0.binary_search_by(at).ok()?])
    }

    pub fn union(&self, other: &Self) -> Self {
        if other.is_empty() {
            return self.clone();
        }
        self.zip(other, |a, b| match (a, b) {
            (Some(a), Some(b)) => {
                Node::new(&a.element, a.member || b.member, a.below.union(&b.below))
            }
            (a, b) => a.or(b).cloned(),
        })
    }

    pub fn intersection(&self, other: &Self) -> Self {
        self.zip(other, |a, b| {
            let (a, b) = (a?, b?);
            Node::new(&a.element, a.member && b.member, a.below.intersection(&b.below))
        })
    }

    /// Without the fields of `other`. What is below them stays.
    pub fn difference(self, other: &Self) -> Self {
        self.thinned(other, |node, gone| {
            node.member &= !gone.member;
            node.below = std::mem::take(&mut node.below).difference(&gone.below);
        })
    }

    /// Without the fields of `other` and all that is below them.
    pub fn without(self, other: &Self) -> Self {
        self.thinned(other, |node, gone| {
            node.member &= !gone.member;
            let below = std::mem::take(&mut node.below);
            node.below = if gone.member { Self::default() } else { below.without(&gone.below) };
        })
    }

    fn thinned(mut self, other: &Self, thin: impl Fn(&mut Node, &Node)) -> Self {
        if !other.is_empty() {
            self.0.retain_mut(|node| {
                if let Some(gone) = other.get(&node.element) {
                    thin(node, gone);
                }
                node.member || !node.below.is_empty()
            });
        }
        self
    }

    fn zip(
        &self,
        other: &Self,
        pick: impl Fn(Option<&Node>, Option<&Node>) -> Option<Node>,
    ) -> Self {
        let (mut left, mut right) = (self.0.iter().peekable(), other.0.iter().peekable());
        let mut nodes = Vec::with_capacity(self.0.len());
        loop {
            let order = match (left.peek(), right.peek()) {
                (None, None) => return Self(nodes),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(a), Some(b)) => a.element.cmp(&b.element),
            };
            let a = if order.is_le() { left.next() } else { None };
            let b = if order.is_ge() { right.next() } else { None };
            nodes.extend(pick(a, b));
        }
    }

    /// The paths as errors tell them: those of one level first, then what is below. No more than
    /// fit into `room` bytes, which they use up.
    pub fn paths(&self, room: &mut usize) -> Vec<String> {
        let mut paths = Vec::new();
        self.tell("", &mut paths, room);
        paths
    }

    fn tell(&self, above: &str, paths: &mut Vec<String>, room: &mut usize) {
        for node in self.0.iter().filter(|node| node.member) {
            let path = format!("{above}{}", node.element);
            *room = room.saturating_sub(path.len());
            if *room == 0 {
                return;
            }
            paths.push(path);
        }
        for node in self.0.iter().filter(|node| !node.below.is_empty()) {
            if *room == 0 {
                return;
            }
            node.below.tell(&format!("{above}{}", node.element), paths, room);
        }
    }

    /// Reads `fieldsV1`.
    pub fn read(fields: &Value) -> Result<Self, String> {
        match fields {
            Value::Object(fields) => Ok(read(fields, 0)?.unwrap_or_default()),
            Value::Null => Ok(Self::default()),
            other => Err(format!("{other} is no object")),
        }
    }

    /// As `fieldsV1`.
    pub fn write(&self) -> Value {
        Value::Object(self.written())
    }

    fn written(&self) -> Map<String, Value> {
        let entry = |node: &Node| (node.element.written(), Value::Object(node.written()));
        self.0.iter().map(entry).collect()
    }
}

/// `None`: nothing below is in the set, so that the field itself must be.
fn read(fields: &Map<String, Value>, depth: usize) -> Result<Option<FieldSet>, String> {
    if depth > MAX_DEPTH {
        return Err("exceeded max depth".to_owned());
    }
    let mut set = None;
    for (key, value) in fields.iter().filter(|(key, _)| *key != MEMBER) {
        let Some(element) = Element::read(key)? else { continue };
        let Value::Object(below) = value else { return Err(format!("{key}: it is no object")) };
        let inner = read(below, depth + 1)?;
        let member = inner.is_none() || below.contains_key(MEMBER);
        set.get_or_insert_with(FieldSet::default).add(element, member, inner.unwrap_or_default());
    }
    Ok(set)
}
