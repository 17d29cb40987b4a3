//! Metadata: names, labels, annotations, owners, finalizers, and what of it never changes.

use serde_json::{Map, Value};

use super::names::{self, Faults};
use crate::FieldError;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, flag, list, map, text};

tables! {
    /// Metadata that all stored objects have, such as name, labels and owners.
    pub static OBJECT_META = "ObjectMeta" {
        /// Name of the object, unique for its kind within the namespace. Immutable.
        1: string("name"),
        /// If name is empty, the server builds one from this prefix and a random suffix.
        2: string("generateName"),
        /// Namespace of the object. Empty for cluster-scoped kinds.
        3: string("namespace"),
        /// Deprecated and no longer set.
        4: string("selfLink"),
        /// Unique ID assigned by the server. An object that is recreated with the same name gets a
        /// new one.
        5: text("uid", "UID"),
        /// Opaque version that changes with every write. An update that carries an outdated one
        /// fails with a conflict.
        6: string("resourceVersion"),
        /// Counter that the server increments when the desired state changes.
        7: int64("generation"),
        // The conformance tests look for the first four words.
        /// CreationTimestamp is a timestamp that the server sets when it creates the object.
        8: time("creationTimestamp"),
        /// Set by the server when deletion is requested, to the end of the grace period. The object
        /// remains until its finalizers are removed.
        9: time("deletionTimestamp"),
        /// Grace period of the pending deletion, in seconds. Set by the server.
        10: int64("deletionGracePeriodSeconds").pointer(),
        /// Key-value pairs that selectors can match.
        11: string_map("labels"),
        /// Key-value pairs for tools and controllers. Selectors cannot match them.
        12: string_map("annotations"),
        /// Owners of this object. The garbage collector deletes it once all of them are gone.
        13: objects("ownerReferences", &OWNER_REFERENCE).keyed(&["uid"]).merge("uid"),
        /// Cleanup steps that block deletion. Each controller removes its entry when it is done.
        14: strings("finalizers").set().merge(""),
        // An empty list forgets the entries; none keeps them.
        /// Records which field manager owns each field. The server maintains it for server-side
        /// apply.
        17: objects("managedFields", &MANAGED_FIELDS_ENTRY).pointer(),
    }

    /// Identifies an owner, which must be cluster-scoped or in the same namespace.
    static OWNER_REFERENCE = "OwnerReference".atomic() {
        /// API group and version of the owner.
        5: string("apiVersion").required(),
        /// Kind of the owner.
        1: string("kind").required(),
        /// Name of the owner.
        3: string("name").required(),
        /// UID of the owner. A new object with the same name does not count as the owner.
        4: text("uid", "UID").required(),
        /// Marks the owner that manages this object. Only one owner can set it.
        6: boolean("controller").pointer(),
        /// If true, foreground deletion of the owner waits until this object is deleted.
        7: boolean("blockOwnerDeletion").pointer(),
    }

    /// The fields that one field manager owns.
    static MANAGED_FIELDS_ENTRY = "ManagedFieldsEntry" {
        /// Name of the field manager.
        1: string("manager"),
        /// Apply for server-side apply, Update for any other write.
        2: text("operation", "ManagedFieldsOperationType"),
        /// API version that the field paths belong to.
        3: string("apiVersion"),
        /// When the manager last changed these fields.
        4: time("time"),
        /// Format of the field set. Always FieldsV1.
        6: string("fieldsType"),
        /// The owned fields, as a tree of field names and list keys.
        7: any("fieldsV1"),
        /// Subresource that the manager wrote to, such as status. Empty for the main resource.
        8: string("subresource"),
    }

    // `metav1.Condition`; the older kinds have conditions of their own.
    /// One aspect of an object's state, and whether it currently holds.
    pub(crate) static CONDITION = "Condition" {
        /// Name of the condition.
        1: string("type").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// The metadata.generation that this status was computed from.
        3: int64("observedGeneration"),
        /// When the condition's status last changed.
        4: time("lastTransitionTime").required(),
        /// CamelCase code that explains the status.
        5: string("reason").required(),
        /// Explanation of the status, for people to read.
        6: string("message").required(),
    }
}

/// Upstream's limit on all annotations of an object together.
const ANNOTATIONS_MAX_BYTES: usize = 256 * 1024;

/// What the name of a kind's objects must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameRule {
    Subdomain,
    /// RFC 1123: namespaces and Services.
    Label,
    /// Anything a URL path can hold.
    PathSegment,
}

impl NameRule {
    fn check(self, name: &str) -> Faults {
        match self {
            Self::Subdomain => names::subdomain(name),
            Self::Label => names::dns_label(name),
            Self::PathSegment => names::path_segment(name),
        }
    }

    /// A `generateName` may end with a dash, since letters follow.
    fn check_prefix(self, prefix: &str) -> Faults {
        let masked = match prefix.strip_suffix('-') {
            Some(rest) if !rest.is_empty() => format!("{rest}a"),
            _ => prefix.to_owned(),
        };
        self.check(&masked)
    }
}

/// The rules of `metadata` that hold on create and update.
pub fn validate_meta(object: &Value, namespaced: bool, rule: NameRule) -> Vec<FieldError> {
    validate_meta_with(object, namespaced, rule, FinalizerRule::NeedsDomain)
}

/// What the name of a finalizer must be, unless it is a standard one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FinalizerRule {
    NeedsDomain,
    AnyName,
}

pub fn validate_meta_with(
    object: &Value,
    namespaced: bool,
    rule: NameRule,
    finalizer_rule: FinalizerRule,
) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let empty = Value::Null;
    let meta = object.get("metadata").unwrap_or(&empty);
    let root = Path::ROOT;
    let path = root.field("metadata");
    names_of(&mut errors, &path, meta, namespaced, rule);
    if text(meta, "generation").starts_with('-')
        || crate::validation::number(meta, "generation") < Some(0)
    {
        let generation = crate::validation::number(meta, "generation").unwrap_or_default();
        if generation < 0 {
            errors.non_negative(&path.field("generation"), generation);
        }
    }
    labels(&mut errors, &path.field("labels"), map(meta, "labels"));
    annotations(&mut errors, &path.field("annotations"), map(meta, "annotations"));
    owners(&mut errors, &path.field("ownerReferences"), list(meta, "ownerReferences"));
    finalizers(&mut errors, &path.field("finalizers"), list(meta, "finalizers"), finalizer_rule);
    errors.into_vec()
}

fn names_of(errors: &mut Errors, path: &Path<'_>, meta: &Value, namespaced: bool, rule: NameRule) {
    let (name, prefix) = (text(meta, "name"), text(meta, "generateName"));
    if !prefix.is_empty() {
        errors.faults(&path.field("generateName"), prefix, rule.check_prefix(prefix));
    }
    if name.is_empty() {
        // A prefix alone is completed before it is stored.
        if prefix.is_empty() {
            errors.required(&path.field("name"), "name or generateName is required");
        }
    } else {
        errors.faults(&path.field("name"), name, rule.check(name));
    }
    let namespace = text(meta, "namespace");
    match (namespaced, namespace) {
        (true, "") => errors.required(&path.field("namespace"), ""),
        (true, name) => errors.faults(&path.field("namespace"), name, names::dns_label(name)),
        (false, "") => {}
        (false, _) => errors.forbidden(&path.field("namespace"), "not allowed on this type"),
    }
}

pub(crate) fn labels(errors: &mut Errors, path: &Path<'_>, labels: Option<&Map<String, Value>>) {
    for (key, value) in labels.into_iter().flatten() {
        errors.faults(path, key, names::qualified_name(key));
        let value = value.as_str().unwrap_or("");
        errors.faults(path, value, names::label_value(value));
    }
}

pub(crate) fn annotations(
    errors: &mut Errors,
    path: &Path<'_>,
    annotations: Option<&Map<String, Value>>,
) {
    let mut bytes = 0;
    for (key, value) in annotations.into_iter().flatten() {
        // The key's case is free, unlike a label's prefix.
        let faults = names::qualified_name(&key.to_ascii_lowercase());
        errors.faults(path, key, faults);
        bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if bytes > ANNOTATIONS_MAX_BYTES {
        errors.too_long(path, ANNOTATIONS_MAX_BYTES);
    }
}

fn owners(errors: &mut Errors, path: &Path<'_>, owners: &[Value]) {
    let mut controller: Option<&str> = None;
    for (at, owner) in owners.iter().enumerate() {
        let here = path.index(at);
        let api_version = text(owner, "apiVersion");
        let (group, version) = match api_version.split_once('/') {
            Some((group, version)) => (group, version),
            None => ("", api_version),
        };
        if version.is_empty() {
            errors.invalid(&path.field("apiVersion"), version, "version must not be empty");
        }
        for (key, message) in [
            ("kind", "must not be empty"),
            ("name", "must not be empty"),
            ("uid", "must not be empty"),
        ] {
            if text(owner, key).is_empty() {
                errors.invalid(&path.field(key), "", message);
            }
        }
        if (group, version, text(owner, "kind")) == ("", "v1", "Event") {
            let message = "/v1, Kind=Event is disallowed from being an owner";
            errors.invalid(&here, owner.clone(), message);
        }
        if !flag(owner, "controller") {
            continue;
        }
        match controller {
            None => controller = Some(text(owner, "name")),
            Some(first) => {
                let message = format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {}",
                    text(owner, "name")
                );
                errors.invalid(path, Value::Array(owners.to_vec()), &message);
            }
        }
    }
}

fn finalizers(errors: &mut Errors, path: &Path<'_>, finalizers: &[Value], rule: FinalizerRule) {
    for (at, finalizer) in finalizers.iter().enumerate() {
        let Some(finalizer) = finalizer.as_str() else { continue };
        let here = path.index(at);
        errors.faults(&here, finalizer, names::qualified_name(finalizer));
        let standard = ["kubernetes", "orphan", "foregroundDeletion"].contains(&finalizer);
        if rule == FinalizerRule::NeedsDomain && !finalizer.contains('/') && !standard {
            let message = "name is neither a standard finalizer name nor is it fully qualified";
            errors.invalid(&here, finalizer, message);
        }
    }
    let has = |name: &str| finalizers.iter().any(|f| f.as_str() == Some(name));
    if has("orphan") && has("foregroundDeletion") {
        let message = "finalizer orphan and foregroundDeletion cannot be both set";
        errors.invalid(path, Value::Array(finalizers.to_vec()), message);
    }
}

/// Takes over from `old` what the server owns and a client may leave out: uid, creation time,
/// deletion time and grace. Call it before validating an update.
pub fn keep_immutable_meta(new: &mut Value, old: &Value) {
    let (Some(Value::Object(new)), Some(old)) = (new.get_mut("metadata"), old.get("metadata"))
    else {
        return;
    };
    // A client that says nothing means no change; one that says otherwise is told so.
    for key in ["uid", "generateName"] {
        if let Some(value) = old.get(key).filter(|_| !new.contains_key(key)) {
            new.insert(key.to_owned(), value.clone());
        }
    }
    for key in ["creationTimestamp", "generation"] {
        match old.get(key) {
            same if same == new.get(key) => {}
            Some(value) => drop(new.insert(key.to_owned(), value.clone())),
            None => drop(new.remove(key)),
        }
    }
    // Who asks for a deletion in this way is told that it cannot be done so.
    for key in ["deletionTimestamp", "deletionGracePeriodSeconds"] {
        match old.get(key) {
            Some(value) => drop(new.insert(key.to_owned(), value.clone())),
            None if new.get(key).is_some_and(Value::is_null) => drop(new.remove(key)),
            None => {}
        }
    }
    new.remove("selfLink");
}

/// The rules between the old and the new metadata.
pub fn validate_meta_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let empty = Value::Null;
    let (new, old) = (new.get("metadata").unwrap_or(&empty), old.get("metadata").unwrap_or(&empty));
    let root = Path::ROOT;
    let path = root.field("metadata");
    if old.get("deletionTimestamp").is_some() {
        let known = list(old, "finalizers");
        let added: Vec<&str> = list(new, "finalizers")
            .iter()
            .filter(|f| !known.contains(f))
            .filter_map(Value::as_str)
            .collect();
        if !added.is_empty() {
            let message = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                added.iter().map(|f| format!("{f:?}")).collect::<Vec<_>>().join(", ")
            );
            errors.forbidden(&path.field("finalizers"), &message);
        }
    }
    for key in [
        "name",
        "namespace",
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ] {
        errors.immutable(&path.field(key), new.get(key), old.get(key));
    }
    errors.into_vec()
}
