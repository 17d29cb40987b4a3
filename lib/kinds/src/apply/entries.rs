//! The entries of an object as they are written, for updates: most writes change a few fields,
//! and whose they are is known already. So the sets, which are large, are edited where they stand.

use std::cmp::Ordering;

use serde_json::{Map, Value};
use skiff_proto::Timestamp;

use super::managers::{Entry, MAX_UPDATERS, Manager, Managers, Operation};
use super::set::{FieldSet, MEMBER};
use super::versions::Versions;
pub use crate::validation::text;

/// `metadata.managedFields`.
#[derive(Debug, Default)]
pub struct Entries(pub Vec<Value>);

impl Entries {
    /// Nobody has any more what a change wrote or removed. Entries left with nothing go.
    pub fn lose(&mut self, changes: &Versions) {
        self.0.retain_mut(|entry| {
            let changes = changes.of(text(entry, "apiVersion"));
            let Some(Value::Object(fields)) = entry.get_mut("fieldsV1") else { return false };
            take(fields, &changes.written);
            take(fields, &changes.removed);
            !fields.is_empty()
        });
    }

    /// The manager has these fields, too, since now.
    pub fn add(&mut self, manager: Manager, now: Timestamp, fields: &FieldSet) {
        if fields.is_empty() {
            return;
        }
        match self.0.iter_mut().find(|entry| is_of(entry, &manager)) {
            Some(entry) => {
                entry["time"] = now.to_string().into();
                if let Some(Value::Object(known)) = entry.get_mut("fieldsV1") {
                    give(known, fields);
                }
            }
            None => {
                let entry = Entry { manager, time: now.to_string(), fields: fields.clone() };
                self.0.push(entry.write());
            }
        }
    }

    /// `None`: nobody has anything.
    pub fn write(mut self) -> Option<Value> {
        let updaters = self.0.iter().filter(|entry| text(entry, "operation") == "Update").count();
        if updaters > MAX_UPDATERS {
            let mut managers = Managers::read(&self.0).unwrap_or_default();
            managers.cap();
            return managers.write();
        }
        self.0.sort_by(order);
        (!self.0.is_empty()).then_some(Value::Array(self.0))
    }
}

fn is_of(entry: &Value, manager: &Manager) -> bool {
    text(entry, "manager") == manager.name
        && text(entry, "operation") == manager.operation.name()
        && text(entry, "subresource") == manager.subresource
        && (manager.operation == Operation::Apply
            || text(entry, "apiVersion") == manager.api_version)
}

/// Upstream's.
pub fn order(a: &Value, b: &Value) -> Ordering {
    let keys = ["operation", "time", "manager", "apiVersion", "subresource"];
    keys.map(|key| text(a, key)).cmp(&keys.map(|key| text(b, key)))
}

type Fields = Map<String, Value>;

/// Takes the fields of `gone` out of a set. Below one that went as a whole nobody has anything.
pub fn take(fields: &mut Fields, gone: &FieldSet) {
    for node in gone.nodes() {
        let key = node.element.written();
        if node.below.is_empty() {
            fields.remove(&key);
            continue;
        }
        let Some(Value::Object(below)) = fields.get_mut(&key) else { continue };
        let member = take_member(below) && !node.member;
        take(below, &node.below);
        put_member(below, member);
        if !member && below.is_empty() {
            fields.remove(&key);
        }
    }
}

/// Puts the fields of `more` into a set.
fn give(fields: &mut Fields, more: &FieldSet) {
    for node in more.nodes() {
        let key = node.element.written();
        if let Some(Value::Object(below)) = fields.get_mut(&key) {
            let member = take_member(below) || node.member;
            give(below, &node.below);
            put_member(below, member);
        } else {
            fields.insert(key, Value::Object(node.written()));
        }
    }
}

/// Whether the field itself is in the set. It says so only where something is below it.
fn take_member(below: &mut Fields) -> bool {
    below.is_empty() || below.remove(MEMBER).is_some()
}

fn put_member(below: &mut Fields, member: bool) {
    if member && !below.is_empty() {
        below.insert(MEMBER.to_owned(), Value::Object(Map::new()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn edited(fields: &Value, edit: fn(&mut Fields, &FieldSet), set: &Value) -> Value {
        let mut fields = fields.as_object().expect("an object").clone();
        edit(&mut fields, &FieldSet::read(set).expect("a set"));
        Value::Object(fields)
    }

    #[test]
    fn to_give_is_to_unite_what_is_written() {
        let sets = [
            json!({}),
            json!({"f:a": {}}),
            json!({"f:a": {".": {}, "f:x": {}}}),
            json!({"f:a": {"f:x": {}}, "f:b": {}}),
            json!({"f:a": {"f:x": {".": {}, "f:y": {}}, "f:z": {}}}),
            json!({"f:a": {"f:x": {"f:y": {}}}, "f:c": {"k:{\"n\":1}": {".": {}, "f:n": {}}}}),
            json!({"f:c": {"k:{\"n\":1}": {}, "v:2": {}}}),
        ];
        for (a, b) in sets.iter().flat_map(|a| sets.iter().map(move |b| (a, b))) {
            let [left, right] = [a, b].map(|set| FieldSet::read(set).expect("a set"));
            assert_eq!(edited(a, give, b), left.union(&right).write(), "{a} + {b}");
        }
    }

    #[test]
    fn to_take_leaves_no_empty_way() {
        let had = json!({"f:a": {".": {}, "f:x": {".": {}, "f:y": {}}}, "f:b": {"f:z": {}}});
        for (gone, left) in [
            (json!({"f:c": {}, "f:a": {"f:q": {}}}), had.clone()),
            (json!({"f:a": {}}), json!({"f:b": {"f:z": {}}})),
            (json!({"f:b": {"f:z": {}}, "f:a": {"f:x": {}}}), json!({"f:a": {}})),
            (
                json!({"f:a": {".": {}, "f:x": {"f:y": {}}}}),
                json!({"f:a": {"f:x": {}}, "f:b": {"f:z": {}}}),
            ),
            (json!({"f:a": {".": {}, "f:x": {".": {}, "f:y": {}}}}), json!({"f:b": {"f:z": {}}})),
        ] {
            assert_eq!(edited(&had, take, &gone), left, "{gone}");
        }
    }
}
