//! Entries about other versions of the kind than the request's. Custom kinds have their fields at
//! the same places in all versions. A built-in kind may have them elsewhere: then the object is
//! looked at as the entry's version shows it.

use serde_json::Value;

use super::compare::Changes;
use super::config::fields_of;
use super::managers::Entry;
use super::schema::Schema;
use super::set::FieldSet;
use super::{NO_OBJECT, UNOWNED, changes_of, merge};
use crate::KindRef;

/// Whether there is such a version of the kind.
pub fn knows(kind: &KindRef, api_version: &str) -> bool {
    match kind {
        KindRef::Builtin(here) => {
            here.resource.api_version() == api_version || elsewhere(kind, api_version).is_some()
        }
        KindRef::Custom(kind) => api_version.split_once('/').is_some_and(|(group, version)| {
            *group == *kind.resource.group && kind.definition().version(version).is_some()
        }),
    }
}

/// The kind in another version, if that has fields elsewhere.
pub fn elsewhere(kind: &KindRef, api_version: &str) -> Option<KindRef> {
    let KindRef::Builtin(here) = kind else { return None };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = &here.resource;
    if group != resource.group || version == resource.version || version.is_empty() {
        return None;
    }
    crate::find(group, version, &resource.plural).map(KindRef::Builtin)
}

pub fn convert(from: &KindRef, to: &KindRef, object: &Value) -> Value {
    let mut converted = from.stored(object).unwrap_or_else(|| object.clone());
    to.present(&mut converted);
    converted
}

/// What the entry is about, as fields of `kind`.
pub fn fields_here(kind: &KindRef, object: &Value, entry: &Entry) -> FieldSet {
    let Some(there) = elsewhere(kind, &entry.manager.api_version) else {
        return entry.fields.clone();
    };
    let shown = convert(kind, &there, object);
    let part = merge::only(Schema::of(&there), &shown, &entry.fields);
    let mut part = convert(&there, kind, &part);
    if let Value::Object(fields) = &mut part {
        // Conversion looks for them, and leaves a null where they are not.
        fields.retain(|_, value| !value.is_null());
    }
    fields_of(Schema::of(kind), &part).difference(&UNOWNED)
}

/// A change of an object as each version of the kind sees it.
pub struct Versions {
    pub here: Changes,
    elsewhere: Vec<(String, Changes)>,
}

impl Versions {
    /// `entries`: the versions that the object's entries are of.
    pub fn new<'e>(
        kind: &KindRef,
        old: Option<&Value>,
        new: &Value,
        subresource: &str,
        entries: impl Iterator<Item = &'e str>,
    ) -> Self {
        let mut changed =
            Self { here: changes_of(kind, old, new, subresource), elsewhere: Vec::new() };
        for version in entries {
            if changed.elsewhere.iter().any(|(known, _)| known == version) {
                continue;
            }
            if let Some(there) = elsewhere(kind, version) {
                let [old, new] =
                    [old.unwrap_or(&NO_OBJECT), new].map(|object| convert(kind, &there, object));
                let changes = changes_of(&there, Some(&old), &new, subresource);
                changed.elsewhere.push((version.to_owned(), changes));
            }
        }
        changed
    }

    pub fn of(&self, api_version: &str) -> &Changes {
        let found = self.elsewhere.iter().find(|(version, _)| version == api_version);
        found.map_or(&self.here, |(_, changes)| changes)
    }
}
