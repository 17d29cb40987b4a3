//! The way from client-side apply, which keeps the last configuration in an annotation, to
//! server-side apply. Only kubectl goes it; another manager does not want to.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::compare::compare;
use super::config;
use super::conflict::Conflicts;
use super::managers::{Entry, Manager, Managers, Operation};
use super::schema::Schema;
use super::set::FieldSet;
use crate::KindRef;

/// Whom the annotation is of.
pub const MANAGER: &str = "kubectl";
const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// As upstream: of all annotations of an object.
const MAX_BYTES: usize = 256 << 10;

/// Leaves out the conflicts about fields that are as client-side apply has left them.
pub fn forgive(kind: &KindRef, live: &Value, conflicts: &mut Conflicts) {
    let Some(last) = annotation(live).and_then(|text| serde_json::from_str::<Value>(text).ok())
    else {
        return;
    };
    let schema = Schema::of(kind);
    let api_version = kind.resource().api_version();
    if last.get("apiVersion").and_then(Value::as_str) != Some(api_version.as_str())
        || config::check(schema, &last, config::Values::Hidden).is_err()
    {
        return;
    }
    let changes = compare(schema, &last, live);
    let unchanged =
        config::fields_of(schema, &last).difference(&changes.written).difference(&changes.removed);
    for (_, fields) in conflicts.iter_mut() {
        *fields = std::mem::take(fields).difference(&unchanged);
    }
    conflicts.retain(|(_, fields)| !fields.is_empty());
}

/// An object that has the annotation gets that of the new configuration, so that client-side
/// apply may come again.
pub fn renew(object: &mut Value, config: &Value) {
    if annotation(object).is_none() {
        return;
    }
    let mut config = config.clone();
    if let Some(annotations) = annotations_mut(&mut config) {
        annotations.remove(ANNOTATION);
    }
    if let Some(annotations) = annotations_mut(object) {
        annotations.insert(ANNOTATION.to_owned(), format!("{config}\n").into());
        let bytes =
            |(key, value): (&String, &Value)| key.len() + value.as_str().map_or(0, str::len);
        if annotations.iter().map(bytes).sum::<usize>() > MAX_BYTES {
            annotations.remove(ANNOTATION);
        }
    }
}

/// A configuration of the annotation alone: who applies it keeps it when client-side apply hands
/// its fields over. `None`: there is no annotation, or somebody applies it already.
pub fn record(object: &Value) -> Option<Value> {
    let text = annotation(object)?;
    let managers = Managers::of(object).ok()?.0;
    if managers.iter().any(|entry| entry.manager.operation == Operation::Apply && has_record(entry))
    {
        return None;
    }
    let metadata = object.get("metadata")?;
    let mut record = json!({
        "apiVersion": object.get("apiVersion"), "kind": object.get("kind"),
        "metadata": {"name": metadata.get("name"), "annotations": {ANNOTATION: text}},
    });
    if let Some(namespace) = metadata.get("namespace") {
        record["metadata"]["namespace"] = namespace.clone();
    }
    Some(record)
}

fn has_record(entry: &Entry) -> bool {
    let record = FieldSet::of(&[&["metadata", "annotations", ANNOTATION]]);
    record.is_within(&entry.fields)
}

/// The entries of an object in which `manager` applies what client-side apply has written, as
/// those know who wrote the annotation. `None`: there is nothing to hand over.
pub fn hand_over(object: &Value, manager: &str) -> Option<Value> {
    let managers = Managers::of(object).ok()?.0;
    let updates = |entry: &Entry| {
        entry.manager.operation == Operation::Update && entry.manager.subresource.is_empty()
    };
    let wrote = managers.iter().filter(|entry| updates(entry) && has_record(entry));
    let names: BTreeSet<String> = wrote.map(|entry| entry.manager.name.clone()).collect();
    let is_old = |entry: &Entry| updates(entry) && names.contains(&entry.manager.name);
    let (old, others): (Vec<Entry>, Vec<Entry>) = managers.into_iter().partition(is_old);
    let last = old.iter().max_by(|a, b| a.time.cmp(&b.time))?.clone();
    let me = Manager { name: manager.to_owned(), operation: Operation::Apply, ..last.manager };
    let mut managers = Managers(others);
    let mine = managers.0.iter().find(|entry| entry.manager.is(&me)).cloned();
    let mine = mine.unwrap_or(Entry { manager: me, time: last.time, fields: FieldSet::default() });
    let sets = old.into_iter().map(|entry| entry.fields).chain([mine.fields]);
    let fields = FieldSet::union_of(sets.collect());
    managers.put(Entry { fields, ..mine });
    managers.write()
}

fn annotation(object: &Value) -> Option<&str> {
    let annotation = object.get("metadata")?.get("annotations")?.get(ANNOTATION)?.as_str()?;
    Some(annotation).filter(|text| !text.is_empty())
}

fn annotations_mut(object: &mut Value) -> Option<&mut Map<String, Value>> {
    object.get_mut("metadata")?.get_mut("annotations")?.as_object_mut()
}
