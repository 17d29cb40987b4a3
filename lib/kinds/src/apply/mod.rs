//! Server-side apply: a configuration is put on an object, and the object remembers who has which
//! of its fields. Rules and words are upstream's (structured merge and diff, `managedFields` v1).
//!
//! ```text
//! apply:   object + configuration ──▶ merged ──▶ without what its manager has no more, and
//!          nobody else has ──▶ changed fields of others? a conflict, or theirs no more by force
//! update:  old object, new object ──▶ what changed is the writer's now, and nobody else's
//! ```
//!
//! Those who apply the same value to a field share it. A list or map whose schema calls it atomic
//! has its owners as a whole.

mod compare;
mod config;
mod conflict;
mod created;
mod entries;
mod last_applied;
mod managers;
mod merge;
pub mod mutation;
mod schema;
mod set;
#[cfg(test)]
mod tests;
mod versions;

use std::borrow::Cow;
use std::sync::LazyLock;

use compare::{Changes, compare};
use entries::Entries;
pub use last_applied::{MANAGER, hand_over, record};
pub use managers::is_same;
use managers::{Entry, Manager, Managers, Operation};
use schema::Schema;
use serde_json::{Map, Value};
use set::{Element, FieldSet};
use skiff_proto::phrases::apiserver::INVALID_APPLY;
use skiff_proto::{Status, Timestamp};
use versions::{Versions, elsewhere, fields_here, knows};

use crate::KindRef;
use crate::custom::defaults::prune_nulls;

/// Who has the fields of an object that nobody kept account of until somebody applied to it.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// Who writes.
#[derive(Debug, Clone, Copy)]
pub struct Writer<'a> {
    /// Empty: nobody knows.
    pub manager: &'a str,
    /// `status`, `scale`, `finalize`; empty: the object itself.
    pub subresource: &'a str,
    pub now: Timestamp,
}

/// What nobody owns: the server sets it, or the object would be another one.
static UNOWNED: LazyLock<FieldSet> = LazyLock::new(|| {
    FieldSet::of(&[
        &["apiVersion"],
        &["kind"],
        &["metadata"],
        &["metadata", "name"],
        &["metadata", "namespace"],
        &["metadata", "creationTimestamp"],
        &["metadata", "selfLink"],
        &["metadata", "uid"],
        &["metadata", "clusterName"],
        &["metadata", "generation"],
        &["metadata", "managedFields"],
        &["metadata", "resourceVersion"],
    ])
});
static STATUS: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::of(&[&["status"]]));
static ALL_BUT_STATUS: LazyLock<FieldSet> =
    LazyLock::new(|| FieldSet::of(&[&["metadata"], &["spec"]]));
static NOTHING: LazyLock<FieldSet> = LazyLock::new(FieldSet::default);
static NO_OBJECT: LazyLock<Value> = LazyLock::new(|| Value::Object(Map::new()));

/// The `managedFields` of `new`, which comes in place of `old` by a create, an update or another
/// patch; those it came with are taken out of it. `None`: none. What nobody kept account of so far
/// stays so: until somebody applies.
pub fn update(
    kind: &KindRef,
    old: Option<&Value>,
    new: &mut Value,
    writer: &Writer<'_>,
) -> Option<Value> {
    let given = take_entries(new);
    let Some(old) = old else { return create(kind, new, writer) };
    let mut entries = Entries(known(old, given, writer));
    if entries.0.is_empty() {
        return None;
    }
    let versions = entries.0.iter().map(|entry| entries::text(entry, "apiVersion"));
    let changes = Versions::new(kind, Some(old), new, writer.subresource, versions);
    entries.lose(&changes);
    entries.0.retain(|entry| knows(kind, entries::text(entry, "apiVersion")));
    let manager = writer.updating(kind, writer.manager);
    entries.add(manager, writer.now, &changes.here.written.difference(&UNOWNED));
    entries.write()
}

/// The same of an object that was not there before.
fn create(kind: &KindRef, new: &Value, writer: &Writer<'_>) -> Option<Value> {
    let mut fields = created::fields_of(Schema::of(kind), new.as_object()?);
    entries::take(&mut fields, &reset(kind, writer.subresource));
    entries::take(&mut fields, &UNOWNED);
    if fields.is_empty() {
        return None;
    }
    let manager = writer.updating(kind, writer.manager);
    Some(Value::Array(vec![managers::written(&manager, &writer.now.to_string(), fields.into())]))
}

/// Fails if `entries` is neither null nor a valid value of `metadata.managedFields`.
pub fn check_managed_fields(entries: &Value) -> Result<(), String> {
    match entries {
        Value::Null => Ok(()),
        Value::Array(list) => Managers::read(list).map(drop),
        _ => Err("managedFields is not a list".to_owned()),
    }
}

fn take_entries(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

/// The entries of the object, or those that the writer puts in their place.
fn known(old: &Value, given: Option<Value>, writer: &Writer<'_>) -> Vec<Value> {
    let live = old["metadata"].get("managedFields");
    match given {
        // Nearly always: who changes an object sends back what was read.
        Some(Value::Array(given)) if live.and_then(Value::as_array) == Some(&given) => {
            return given;
        }
        Some(Value::Array(given)) if writer.subresource.is_empty() => {
            // Upstream's two ways to forget them all.
            if given.is_empty() || matches!(&given[..], [Value::Object(one)] if one.is_empty()) {
                return Vec::new();
            }
            if let Ok(Some(Value::Array(given))) = Managers::read(&given).map(Managers::write) {
                return given;
            }
        }
        _ => {}
    }
    live.and_then(Value::as_array).cloned().unwrap_or_default()
}

fn changes_of(kind: &KindRef, old: Option<&Value>, new: &Value, subresource: &str) -> Changes {
    let old = old.unwrap_or(&NO_OBJECT);
    compare(Schema::of(kind), old, new).without(&reset(kind, subresource))
}

/// The fields that a request cannot change, whatever it says of them.
fn reset(kind: &KindRef, subresource: &str) -> Cow<'static, FieldSet> {
    match (subresource, kind) {
        ("", _) if kind.serves("status") => Cow::Borrowed(&STATUS),
        ("status", KindRef::Builtin(kind)) => {
            let mut kept = FieldSet::default();
            for key in kind.rules.status_keeps {
                kept.add(Element::field(key), true, FieldSet::default());
            }
            let mut reset = FieldSet::default();
            reset.add(Element::field("metadata"), false, kept);
            reset.add(Element::field("spec"), true, FieldSet::default());
            Cow::Owned(reset)
        }
        ("status", KindRef::Custom(_)) => Cow::Borrowed(&ALL_BUT_STATUS),
        _ => Cow::Borrowed(&NOTHING),
    }
}

/// What comes out when `config` is applied to `live`, with its `managedFields`. Conflicts with
/// other managers are an error, unless `force` takes the fields from them.
pub fn apply(
    kind: &KindRef,
    live: Option<&Value>,
    config: &Value,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, Status> {
    let schema = Schema::of(kind);
    check(kind, schema, config)?;
    let mut managers = match live {
        Some(live) => managers_of(kind, live, writer)?,
        None => Managers::default(),
    };
    let live = live.unwrap_or(&NO_OBJECT);
    let mut object = live.clone();
    take_entries(&mut object);
    merge::merge(schema, &mut object, config);
    let me = writer.applying(kind);
    let before = managers.remove(&me).map(|entry| fields_here(kind, &object, &entry));
    let others = managers.0.iter().map(|entry| fields_here(kind, &object, entry));
    let mine = config::fields_of(schema, config).without(&reset(kind, writer.subresource));
    let gone = given_up(schema, &object, &before.unwrap_or_default(), &mine, others);
    if !gone.is_empty() {
        object = merge::remove(schema, object, &gone);
        // A list or map that lost its last entry is as the configuration has it, if that has it.
        merge::merge(schema, &mut object, config);
    }

    let versions = managers.0.iter().map(|entry| &*entry.manager.api_version);
    let changes = Versions::new(kind, Some(live), &object, writer.subresource, versions);
    if !force {
        let mut conflicts = conflict::with(&managers, &changes);
        if writer.manager == last_applied::MANAGER && !conflicts.is_empty() {
            last_applied::forgive(kind, live, &mut conflicts);
        }
        if !conflicts.is_empty() {
            return Err(conflict::status(&conflicts));
        }
    }
    managers.keep(kind, |version, fields| {
        let changes = changes.of(version);
        fields.difference(&changes.written).difference(&changes.removed)
    });
    managers.put(Entry {
        manager: me,
        time: writer.now.to_string(),
        fields: mine.difference(&UNOWNED),
    });
    if let KindRef::Custom(kind) = kind
        && !gone.is_empty()
    {
        // Removal leaves a null where a map or list became empty. Validation must see only the
        // nulls that the configuration itself contains.
        prune_nulls(&mut object, kind.version().type_());
        merge::merge(schema, &mut object, config);
    }
    if writer.manager == last_applied::MANAGER {
        last_applied::renew(&mut object, config);
    }
    if let Some(managers) = managers.write() {
        object["metadata"]["managedFields"] = managers;
    }
    Ok(object)
}

/// Who has the fields of an object, as its kind has them today.
fn managers_of(kind: &KindRef, live: &Value, writer: &Writer<'_>) -> Result<Managers, Status> {
    let mut managers = Managers::of(live)
        .map_err(|why| Status::new(("", 500), format!("failed to decode managed fields: {why}")))?;
    if managers.0.is_empty() {
        let fields = changes_of(kind, None, live, writer.subresource).written.difference(&UNOWNED);
        let manager = writer.updating(kind, BEFORE_FIRST_APPLY);
        managers.put(Entry { manager, time: writer.now.to_string(), fields });
    }
    managers.keep(kind, |version, fields| match elsewhere(kind, version) {
        None => Schema::of(kind).fitted(&fields),
        Some(there) => Schema::of(&there).fitted(&fields),
    });
    Ok(managers)
}

/// Whether it is a configuration of this kind, in upstream's words.
fn check(kind: &KindRef, schema: Schema<'_>, config: &Value) -> Result<(), Status> {
    let text = |at: &str| config.pointer(at).and_then(Value::as_str).unwrap_or("");
    let api_version = text("/apiVersion");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let shown = format!("{group}/{version}, Kind={}", text("/kind"));
    if api_version != kind.resource().api_version() || text("/kind") != kind.name() {
        return Err(Status::bad_request(format!("invalid object type: {shown}")));
    }
    if config.pointer("/metadata/managedFields").is_some_and(|fields| !fields.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    // Unlike upstream, the error does not quote the values of a Secret.
    let values =
        if kind.name() == "Secret" { config::Values::Hidden } else { config::Values::Quoted };
    config::check(schema, config, values).map_err(|why| {
        let (namespace, name) = (text("/metadata/namespace"), text("/metadata/name"));
        let object = format!("{namespace}/{name}; {shown}");
        Status::new(("", 500), format!("{INVALID_APPLY} ({object}): {why}"))
    })
}

/// What the manager applied before and does not any more, unless somebody else has it. What stands
/// below such a field and was never anybody's goes with it.
fn given_up(
    schema: Schema<'_>,
    merged: &Value,
    before: &FieldSet,
    mine: &FieldSet,
    others: impl Iterator<Item = FieldSet>,
) -> FieldSet {
    let before = schema.with_named(before);
    if before.is_within(&schema.with_named(mine)) {
        return FieldSet::default();
    }
    let fields = |value: &Value| schema.with_named(&config::fields_of(schema, value));
    let all = fields(merged);
    let held = others.chain([mine.clone()]);
    let held = schema.with_named(&FieldSet::union_of(held.collect()));
    let left = fields(&merge::remove(schema, merged.clone(), &before));
    let gone = all.clone().difference(&left.union(&held));
    let left = fields(&merge::remove(schema, merged.clone(), &gone));
    all.difference(&left).intersection(&before)
}

impl Writer<'_> {
    fn updating(&self, kind: &KindRef, name: &str) -> Manager {
        Manager {
            name: if name.is_empty() { "unknown" } else { name }.to_owned(),
            operation: Operation::Update,
            api_version: kind.resource().api_version(),
            subresource: self.subresource.to_owned(),
        }
    }

    fn applying(&self, kind: &KindRef) -> Manager {
        Manager { operation: Operation::Apply, ..self.updating(kind, self.manager) }
    }
}

impl Managers {
    /// Changes what the entries have. Those left with nothing go, and so do those of versions that
    /// there are no more.
    fn keep(&mut self, kind: &KindRef, change: impl Fn(&str, FieldSet) -> FieldSet) {
        self.0.retain_mut(|entry| {
            let fields = std::mem::take(&mut entry.fields);
            entry.fields = change(&entry.manager.api_version, fields);
            !entry.fields.is_empty() && knows(kind, &entry.manager.api_version)
        });
    }

    /// What the manager had.
    fn remove(&mut self, manager: &Manager) -> Option<Entry> {
        let found = self.0.iter().position(|entry| entry.manager.is(manager))?;
        Some(self.0.swap_remove(found))
    }
}
