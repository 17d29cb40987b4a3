//! What `apply` notes in an object: the manifest, byte for byte as kubectl does, so that either takes
//! over from the other.

use clap::Args;
use serde_json::{Map, Value};

use crate::gojson;
use crate::manifest::LAST_APPLIED;
use crate::verbs::writing::Writer;

// Of verbs that make objects in another way than `apply`.
#[derive(Debug, Clone, Default, Args)]
pub struct Recording {
    /// Record the manifest in the last-applied-configuration annotation, for a later `apply`
    #[arg(long)]
    pub save_config: bool,
}

impl Recording {
    /// The same for an object of the command line, of which nothing is noted when it is only shown.
    pub fn of_sent(&self, writer: &Writer, object: Value) -> anyhow::Result<Value> {
        if writer.dry_run.is_client() { Ok(object) } else { self.of(object) }
    }

    /// The object with that note if it is wanted, or if it has one, which may be wrong by now.
    pub fn of(&self, object: Value) -> anyhow::Result<Value> {
        match self.save_config || last_applied(&object).is_some() {
            true => recorded(&object, ""),
            false => Ok(object),
        }
    }
}

/// The manifest with its namespace and a note of itself, for the next apply.
pub(crate) fn recorded(manifest: &Value, namespace: &str) -> anyhow::Result<Value> {
    let mut object = unrecorded(manifest, namespace)?;
    let note = gojson::text(&object) + "\n";
    annotations(&mut object)?.insert(LAST_APPLIED.to_owned(), note.into());
    Ok(object)
}

/// What is noted: the manifest with its namespace.
pub(crate) fn unrecorded(manifest: &Value, namespace: &str) -> anyhow::Result<Value> {
    let mut object = manifest.clone();
    if !namespace.is_empty()
        && let Some(meta) = object_at(&mut object, "metadata")
    {
        meta.insert("namespace".to_owned(), namespace.into());
    }
    annotations(&mut object)?.remove(LAST_APPLIED);
    Ok(object)
}

fn annotations(object: &mut Value) -> anyhow::Result<&mut Map<String, Value>> {
    let annotations = object_at(object, "metadata")
        .and_then(|meta| object_in(meta, "annotations"))
        .ok_or_else(|| anyhow::anyhow!("the manifest's metadata is not an object"))?;
    // `key:` without a value is an empty annotation to kubectl, and no wish to remove one.
    for value in annotations.values_mut().filter(|value| value.is_null()) {
        *value = "".into();
    }
    Ok(annotations)
}

/// The object at a key; one is made where nothing or null is.
fn object_at<'a>(value: &'a mut Value, key: &str) -> Option<&'a mut Map<String, Value>> {
    object_in(value.as_object_mut()?, key)
}

fn object_in<'a>(map: &'a mut Map<String, Value>, key: &str) -> Option<&'a mut Map<String, Value>> {
    let slot = map.entry(key).or_insert(Value::Null);
    if slot.is_null() {
        *slot = Value::Object(Map::new());
    }
    slot.as_object_mut()
}

/// The manifest that was applied last; `None`: none is noted. One that cannot be read says
/// nothing of what was applied.
pub(crate) fn last_applied(live: &Value) -> Option<Value> {
    let noted = live.get("metadata")?.get("annotations")?.get(LAST_APPLIED)?.as_str()?;
    Some(serde_json::from_str(noted).unwrap_or_default())
}
