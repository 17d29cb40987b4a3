//! `metadata.managedFields`: who has written which fields of an object, and when last.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use skiff_proto::Timestamp;

use super::entries::{order, text};
use super::set::FieldSet;

/// As upstream: more entries of updates than these are put together, the oldest first.
pub const MAX_UPDATERS: usize = 10;
const ANCIENT: &str = "ancient-changes";
const FIELDS: &str = "managedFields";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Apply,
    Update,
}

impl Operation {
    pub fn name(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

/// Who an entry is of.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Manager {
    pub name: String,
    pub operation: Operation,
    /// The version that the fields are of.
    pub api_version: String,
    /// Empty: the object itself.
    pub subresource: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub manager: Manager,
    /// RFC 3339, whole seconds; empty: nobody knows.
    pub time: String,
    pub fields: FieldSet,
}

impl Manager {
    /// Whoever applies is the same in every version.
    pub fn is(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }

    fn identity(&self) -> (&str, Operation, &str, &str) {
        let version = match self.operation {
            Operation::Apply => "",
            Operation::Update => &self.api_version,
        };
        (&self.name, self.operation, &self.subresource, version)
    }

    /// As conflicts tell it: `"kubectl" using apps/v1`.
    pub fn shown(&self) -> String {
        let mut shown = format!("{:?}", self.name);
        if !self.subresource.is_empty() {
            shown += &format!(" with subresource {:?}", self.subresource);
        }
        if self.operation == Operation::Update {
            shown += &format!(" using {}", self.api_version);
        }
        shown
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Managers(pub Vec<Entry>);

impl Managers {
    /// Reads the `managedFields` of an object.
    pub fn of(object: &Value) -> Result<Self, String> {
        let list = object.pointer("/metadata/managedFields").and_then(Value::as_array);
        Self::read(list.map_or(&[], Vec::as_slice))
    }

    pub fn read(list: &[Value]) -> Result<Self, String> {
        let entries = list.iter().enumerate().map(|(at, entry)| read(at, entry));
        let mut entries = entries.collect::<Result<Vec<Entry>, _>>()?;
        // Of two entries of one manager the last counts.
        entries.reverse();
        entries.sort_by(|a, b| a.manager.identity().cmp(&b.manager.identity()));
        entries.dedup_by(|b, a| a.manager.is(&b.manager));
        Ok(Self(entries))
    }

    /// Puts an entry in place of what its manager had. One without fields is none.
    pub fn put(&mut self, entry: Entry) {
        self.0.retain(|old| !old.manager.is(&entry.manager));
        if !entry.fields.is_empty() {
            self.0.push(entry);
        }
    }

    /// `None`: nobody has anything.
    pub fn write(self) -> Option<Value> {
        let mut entries: Vec<Value> = self.0.iter().map(Entry::write).collect();
        entries.sort_by(order);
        (!entries.is_empty()).then_some(Value::Array(entries))
    }

    /// Puts the oldest updates of each version together while there are too many.
    pub fn cap(&mut self) {
        let is_update = |entry: &Entry| entry.manager.operation == Operation::Update;
        let mut count = self.0.iter().filter(|entry| is_update(entry)).count();
        if count <= MAX_UPDATERS {
            return;
        }
        self.0.sort_by(|a, b| (&a.time, &a.manager).cmp(&(&b.time, &b.manager)));
        let mut kept: Vec<Entry> = Vec::new();
        // The first of each version, with what is put to it.
        let mut old: BTreeMap<String, Old> = BTreeMap::new();
        for entry in std::mem::take(&mut self.0) {
            if !is_update(&entry) {
                kept.push(entry);
                continue;
            }
            match old.get_mut(&entry.manager.api_version) {
                None => drop(old.insert(entry.manager.api_version.clone(), Old::of(entry))),
                Some(old) if count > MAX_UPDATERS || (old.is_ancient() && is_ancient(&entry)) => {
                    old.time = entry.time;
                    old.sets.push(entry.fields);
                    count -= 1;
                }
                Some(_) => kept.push(entry),
            }
        }
        kept.extend(old.into_values().map(Old::together));
        self.0 = kept;
    }
}

fn is_ancient(entry: &Entry) -> bool {
    entry.manager.name == ANCIENT && entry.manager.subresource.is_empty()
}

/// Updates of one version that become one entry.
struct Old {
    manager: Manager,
    time: String,
    sets: Vec<FieldSet>,
}

impl Old {
    fn of(entry: Entry) -> Self {
        Self { manager: entry.manager, time: entry.time, sets: vec![entry.fields] }
    }

    fn is_ancient(&self) -> bool {
        self.sets.len() > 1 || self.manager.name == ANCIENT
    }

    fn together(self) -> Entry {
        let Self { mut manager, time, sets } = self;
        if sets.len() > 1 {
            manager.name = ANCIENT.to_owned();
            manager.subresource.clear();
        }
        Entry { manager, time, fields: FieldSet::union_of(sets) }
    }
}

fn read(at: usize, entry: &Value) -> Result<Entry, String> {
    let operation = match text(entry, "operation") {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        _ => return Err("operation must be `Apply` or `Update`".to_owned()),
    };
    let api_version = text(entry, "apiVersion").to_owned();
    if api_version.is_empty() {
        return Err("apiVersion must not be empty".to_owned());
    }
    match text(entry, "fieldsType") {
        "FieldsV1" => {}
        "" => return Err(format!("missing fieldsType in managed fields entry {at}")),
        other => return Err(format!("invalid fieldsType {other:?} in managed fields entry {at}")),
    }
    let fields = FieldSet::read(entry.get("fieldsV1").unwrap_or(&Value::Null))
        .map_err(|why| format!("error decoding set: {why}"))?;
    let [name, subresource] = ["manager", "subresource"].map(|key| text(entry, key).to_owned());
    let manager = Manager { name, operation, api_version, subresource };
    // As it is printed, so that times compare as texts.
    let time =
        Timestamp::parse(text(entry, "time")).map(|time| time.to_string()).unwrap_or_default();
    Ok(Entry { manager, time, fields })
}

impl Entry {
    pub fn write(&self) -> Value {
        written(&self.manager, &self.time, self.fields.write())
    }
}

/// An entry, whose fields are `fieldsV1`.
pub fn written(manager: &Manager, time: &str, fields: Value) -> Value {
    let mut written = Map::new();
    let mut put = |key: &str, value: &str| {
        if !value.is_empty() {
            written.insert(key.to_owned(), value.into());
        }
    };
    put("manager", &manager.name);
    put("operation", manager.operation.name());
    put("apiVersion", &manager.api_version);
    put("subresource", &manager.subresource);
    put("time", time);
    put("fieldsType", "FieldsV1");
    written.insert("fieldsV1".to_owned(), fields);
    Value::Object(written)
}

/// Whether `new` is `old` but for the times of the entries, so that nothing is to be written.
pub fn is_same(new: &Value, old: &Value) -> bool {
    if new == old {
        return true;
    }
    let (Value::Object(new), Value::Object(old)) = (new, old) else { return false };
    let but = |name: &'static str| move |(key, _): &(&String, &Value)| *key != name;
    if !new.iter().filter(but("metadata")).eq(old.iter().filter(but("metadata"))) {
        return false;
    }
    match (new.get("metadata"), old.get("metadata")) {
        (Some(Value::Object(new)), Some(Value::Object(old))) => {
            new.iter().filter(but(FIELDS)).eq(old.iter().filter(but(FIELDS)))
                && same_but_times(new.get(FIELDS), old.get(FIELDS))
        }
        (new, old) => new == old,
    }
}

fn same_but_times(new: Option<&Value>, old: Option<&Value>) -> bool {
    let (Some(Value::Array(new)), Some(Value::Array(old))) = (new, old) else { return new == old };
    // They stand in the order of their times.
    fn sorted(entries: &[Value]) -> Vec<&Value> {
        let who = |entry: &Value| {
            ["operation", "manager", "apiVersion", "subresource"]
                .map(|key| text(entry, key).to_owned())
        };
        let mut entries: Vec<&Value> = entries.iter().collect();
        entries.sort_by_cached_key(|entry| who(entry));
        entries
    }
    fn rest(entry: &Value) -> impl Iterator<Item = (&String, &Value)> {
        entry.as_object().into_iter().flatten().filter(|(key, _)| *key != "time")
    }
    new.len() == old.len()
        && sorted(new).into_iter().zip(sorted(old)).all(|(a, b)| rest(a).eq(rest(b)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn update(name: &str, time: &str, field: &str) -> Entry {
        let manager = Manager {
            name: name.into(),
            operation: Operation::Update,
            api_version: "v1".into(),
            subresource: String::new(),
        };
        Entry { manager, time: time.into(), fields: FieldSet::of(&[&["data", field]]) }
    }

    #[test]
    fn entries_come_back_as_upstream_orders_them() {
        let entry = |manager: &str, operation: &str, time: &str| {
            json!({"manager": manager, "operation": operation, "apiVersion": "v1", "time": time,
                "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {"f:a": {}}}})
        };
        let (one, two) = ("2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z");
        let sorted = json!([
            entry("z", "Apply", one),
            entry("a", "Apply", two),
            entry("b", "Update", one),
            entry("a", "Update", two)
        ]);
        let mut reversed = sorted.clone();
        reversed.as_array_mut().expect("a list").reverse();
        let object = json!({"metadata": {"managedFields": reversed}});
        assert_eq!(Managers::of(&object).expect("reads").write(), Some(sorted.clone()));
        assert!(is_same(&object, &json!({"metadata": {"managedFields": sorted}})));
        assert!(!is_same(&object, &json!({"metadata": {"managedFields": sorted, "name": "x"}})));
        assert_eq!(Managers::default().write(), None);
    }

    #[test]
    fn more_than_ten_updaters_become_ten() {
        let mut managers = Managers::default();
        for at in 0..30 {
            managers.put(update(&format!("m{at:02}"), &format!("{at:02}"), &format!("f{at:02}")));
            managers.cap();
        }
        assert_eq!(managers.0.len(), 10);
        let ancient = managers.0.iter().find(|entry| is_ancient(entry)).expect("old changes");
        assert_eq!((ancient.manager.name.as_str(), ancient.time.as_str()), (ANCIENT, "20"));
        assert_eq!(ancient.fields.len(), 21);
    }

    #[test]
    fn what_is_no_entry_is_told() {
        for (entry, why) in [
            (json!({}), "operation must be `Apply` or `Update`"),
            (json!({"operation": "Apply"}), "apiVersion must not be empty"),
            (
                json!({"operation": "Apply", "apiVersion": "v1"}),
                "missing fieldsType in managed fields entry 0",
            ),
        ] {
            let object = json!({"metadata": {"managedFields": [entry]}});
            assert_eq!(Managers::of(&object), Err(why.to_owned()));
        }
    }
}
