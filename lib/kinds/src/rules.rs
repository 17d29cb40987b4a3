//! The rules of a kind beyond its field table, as a table of functions: a kind names only what is
//! special about it. They are asked after decoding and defaulting; common metadata (name, uid,
//! resourceVersion, timestamps, generation) is the caller's.

mod requests;

use serde_json::Value;
use skiff_proto::{FieldValidation, Status, Timestamp};

use super::{FieldError, Kind, decode};
use crate::builtin::shared::meta::{NameRule, validate_meta, validate_meta_update};

/// Reads a client's JSON; returns the object and the warnings.
type Decode = fn(&Kind, &[u8], FieldValidation) -> Result<(Value, Vec<String>), Status>;

/// Between a version of a kind and the one that the store keeps.
pub struct Conversion {
    pub to_stored: fn(&mut Value),
    pub from_stored: fn(&mut Value),
}

/// For `Rules::status_keeps`: all of the metadata that a client writes.
pub const ALL_METADATA: &[&str] = &["labels", "annotations", "ownerReferences", "finalizers"];

pub struct Rules {
    pub name: NameRule,
    /// Clients write `spec`, controllers write `status`, each through its own subresource.
    pub has_status: bool,
    /// The keys of `metadata` that a write to `status` cannot change. Most kinds let it change
    /// all: flannel and Calico write their annotations of a Node that way.
    pub status_keeps: &'static [&'static str],
    /// A node registers itself together with its first status.
    pub keeps_status_on_create: bool,
    /// What the status of a new object says: the fields that upstream never leaves out.
    pub first_status: fn() -> Value,
    /// `metadata.generation` counts changes of the spec.
    pub has_generation: bool,
    /// Whether a change from the second `metadata` to the first counts too.
    pub metadata_bumps_generation: fn(&Value, &Value) -> bool,
    pub decode: Decode,
    pub prepare_create: fn(&mut Value),
    pub prepare_update: fn(&mut Value, &Value),
    /// Runs on a write to `status`, with the old object.
    pub prepare_status: fn(&mut Value, &Value),
    /// Rules of one object, on create and on update.
    pub validate: fn(&Value) -> Vec<FieldError>,
    /// Rules of a new object alone.
    pub validate_new: fn(&Value) -> Vec<FieldError>,
    /// Rules between the old and the new object.
    pub validate_change: fn(&Value, &Value) -> Vec<FieldError>,
    pub validate_status: fn(&Value, &Value) -> Vec<FieldError>,
    pub warnings: fn(&Value, Option<&Value>) -> Vec<String>,
    /// Asked of an object that is new (`true`) or whose spec has changed: who only changes a label is
    /// not told again.
    pub spec_warnings: fn(&Value, bool) -> Vec<String>,
    pub grace_seconds: fn(&Value, Option<i64>) -> Option<i64>,
    /// The first request to delete it has come.
    pub begin_deletion: fn(&mut Value, Timestamp),
    /// `None`: this version is the one that the store keeps.
    pub conversion: Option<Conversion>,
}

impl Rules {
    pub const DEFAULT: Self = Self {
        name: NameRule::Subdomain,
        has_status: false,
        status_keeps: &[],
        keeps_status_on_create: false,
        first_status: || Value::Object(serde_json::Map::new()),
        has_generation: false,
        metadata_bumps_generation: |_, _| false,
        decode: decode::decode,
        prepare_create: |_| {},
        prepare_update: |_, _| {},
        prepare_status: |_, _| {},
        validate: |_| Vec::new(),
        validate_new: |_| Vec::new(),
        validate_change: |_, _| Vec::new(),
        validate_status: |_, _| Vec::new(),
        warnings: |_, _| Vec::new(),
        spec_warnings: |_, _| Vec::new(),
        grace_seconds: |_, _| None,
        begin_deletion: |_, _| {},
        conversion: None,
    };
}

impl Kind {
    /// Reads a client's JSON: wrong types and, when strict, unknown and duplicate fields are
    /// a `BadRequest` in upstream's words. Returns the object and the warnings.
    pub fn decode(
        &self,
        json: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        (self.rules.decode)(self, json, validation)
    }

    /// Drops what a client may not set on create (such as `status`), sets what follows.
    pub fn prepare_for_create(&self, object: &mut Value) {
        if self.rules.has_status && !self.rules.keeps_status_on_create {
            put(object, "status", Some((self.rules.first_status)()));
        }
        (self.rules.prepare_create)(object);
    }

    pub fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = validate_meta(object, self.namespaced, self.rules.name);
        errors.extend((self.rules.validate)(object));
        errors.extend((self.rules.validate_new)(object));
        errors
    }

    /// `new` is about to replace `old`: keeps what only a subresource may change (such as `status`).
    pub fn prepare_for_update(&self, new: &mut Value, old: &Value) {
        if self.rules.has_status {
            put(new, "status", old.get("status").cloned());
        }
        (self.rules.prepare_update)(new, old);
    }

    pub fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = validate_meta(new, self.namespaced, self.rules.name);
        errors.extend(validate_meta_update(new, old));
        let (mut of_new, mut of_change) =
            ((self.rules.validate)(new), (self.rules.validate_change)(new, old));
        if (!of_new.is_empty() || !of_change.is_empty())
            && let Some(old) = self.as_written_today(old)
        {
            // An earlier version may have stored `old`, with fewer defaults and fewer rules. What
            // the writer leaves as it is must not be refused, or no finalizer could be removed.
            let known = (self.rules.validate)(&old);
            of_new.retain(|error| !known.contains(error));
            of_change = (self.rules.validate_change)(new, &old);
        }
        errors.extend(of_new.into_iter().chain(of_change));
        errors
    }

    /// A stored object with today's defaults; `None`: it is damaged.
    fn as_written_today(&self, stored: &Value) -> Option<Value> {
        let json = stored.to_string();
        let (mut object, _) = self.decode(json.as_bytes(), FieldValidation::Ignore).ok()?;
        self.apply_defaults(&mut object);
        Some(object)
    }

    /// As `prepare_for_update`, for the subresource `status`: all else but metadata stays as it was.
    pub fn prepare_for_status_update(&self, new: &mut Value, old: &Value) {
        let is_taken = |key: &str| matches!(key, "metadata" | "status");
        let (Some(members), Some(old_members)) = (new.as_object_mut(), old.as_object()) else {
            return;
        };
        // Most writers send the rest back as it is, and comparing costs less than copying.
        members.retain(|key, value| is_taken(key) || old_members.get(key) == Some(value));
        for (key, value) in old_members {
            if !is_taken(key) && !members.contains_key(key) {
                members.insert(key.clone(), value.clone());
            }
        }
        (self.rules.prepare_status)(new, old);
        let Some(metadata) = new.get_mut("metadata") else { return };
        for &key in self.rules.status_keeps {
            let before = old.get("metadata").and_then(|m| m.get(key));
            if metadata.get(key) != before {
                put(metadata, key, before.cloned());
            }
        }
    }

    pub fn validate_status_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = validate_meta_update(new, old);
        let changes = |key: &&str| new["metadata"].get(*key) != old["metadata"].get(*key);
        if ALL_METADATA.iter().any(changes) {
            errors.extend(validate_meta(new, self.namespaced, self.rules.name));
        }
        errors.extend((self.rules.validate_status)(new, old));
        errors
    }

    /// Whether `metadata.generation` counts at all: 1 on create when it does.
    pub fn tracks_generation(&self) -> bool {
        self.rules.has_generation
    }

    /// Whether the change from `old` to `new` raises `metadata.generation`.
    pub fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        self.rules.has_generation
            && (!same_but_meta_and_status(new, old)
                || (self.rules.metadata_bumps_generation)(&new["metadata"], &old["metadata"]))
    }

    /// Seconds between the request to delete and the removal, `None`: at once.
    pub fn deletion_grace_seconds(&self, object: &Value, asked: Option<i64>) -> Option<i64> {
        (self.rules.grace_seconds)(object, asked)
    }

    /// What the writer of an object is to be told; `old` is what it replaces.
    pub fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = (self.rules.warnings)(new, old);
        if old.is_none_or(|old| !same_but_meta_and_status(new, old)) {
            warnings.extend((self.rules.spec_warnings)(new, old.is_none()));
        }
        warnings
    }

    pub fn begin_deletion(&self, object: &mut Value, now: Timestamp) {
        (self.rules.begin_deletion)(object, now);
    }
}

/// The entries of the map at `key`, which may be missing.
pub(super) fn entries<'v>(
    object: &'v Value,
    key: &str,
) -> impl Iterator<Item = (&'v String, &'v Value)> + use<'v> {
    object[key].as_object().into_iter().flatten()
}

/// Sets or, with `None`, removes a key of an object.
pub(super) fn put(object: &mut Value, key: &str, value: Option<Value>) {
    let Some(object) = object.as_object_mut() else { return };
    match value {
        Some(value) => drop(object.insert(key.to_owned(), value)),
        None => drop(object.remove(key)),
    }
}

fn same_but_meta_and_status(new: &Value, old: &Value) -> bool {
    fn rest(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
        let members = object.as_object().into_iter().flatten();
        members.filter(|(key, _)| !matches!(key.as_str(), "metadata" | "status"))
    }
    rest(new).eq(rest(old))
}
