//! One object as the cache keeps it: the shared object and, beside it, the values that field
//! selectors may ask for. Made once per write, from the value that the writer has anyway.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use skiff_client::scan::{Member, members_of};
use skiff_proto::object::Index;
use skiff_proto::{Object, Status};

use crate::storage::key;
use crate::storage::print::{Printed, print};
use crate::storage::splice::{self, VersionSpan, with_resource_version};
use skiff_kinds::KindRef;
use skiff_kinds::size::{self, MAX_DEPTH};

/// An object of the cache.
#[derive(Debug)]
pub struct Entry {
    pub object: Arc<Object>,
    /// The store's `mod_revision`; the object's resourceVersion.
    pub revision: i64,
    /// In the order of `KindRef::selectable`.
    pub fields: Fields,
    /// It would be stored otherwise today: the definition of its kind has changed since.
    pub outdated: bool,
}

/// The values of the selectable fields, concatenated to save allocations.
#[derive(Debug, Clone, Default)]
pub struct Fields {
    text: Box<str>,
    ends: Box<[u32]>,
}

impl Fields {
    pub fn get(&self, position: usize) -> Option<&str> {
        let end = *self.ends.get(position)? as usize;
        let start = position.checked_sub(1).map_or(0, |before| self.ends[before] as usize);
        self.text.get(start..end)
    }
}

/// An object about to be written, whose revision is not known yet. Writer and watch make
/// one `Entry` of it, whoever comes first.
#[derive(Debug)]
pub struct Prepared {
    kind: KindRef,
    /// What the store keeps: canonical JSON without resourceVersion.
    pub value: Bytes,
    /// The same as the kind shows it, which may be another version of it.
    json: Bytes,
    span: Option<VersionSpan>,
    stage: Mutex<Stage>,
}

#[derive(Debug)]
enum Stage {
    /// Not written yet.
    Parts(Box<Index>, Fields),
    Built(Arc<Entry>),
}

impl Entry {
    pub fn name(&self) -> &str {
        self.object.name()
    }

    /// Its place below the prefix of its resource.
    pub fn path(&self) -> String {
        key::path(self.object.namespace(), self.object.name())
    }

    /// The whole object, to be changed.
    pub fn parse(&self) -> Result<Value, Status> {
        serde_json::from_slice(&self.object.json.bytes()).map_err(Status::internal)
    }

    /// The same without `managedFields`.
    pub fn parse_unmanaged(&self) -> Result<Value, Status> {
        let json = &self.object.json.bytes();
        let Some(Member { start, value, .. }) = managers_of(json) else { return self.parse() };
        // With the comma, since a name follows.
        let rest = json.get(value.end + 1..).unwrap_or_default();
        serde_json::from_slice(&[&json[..start], rest].concat()).map_err(Status::internal)
    }

    /// The object's `managedFields`.
    pub fn managers(&self) -> Option<Value> {
        let json = &self.object.json.bytes();
        serde_json::from_slice(&json[managers_of(json)?.value]).ok()
    }

    /// The same object under another version: how a removal, or a step out of a selector, is told.
    pub fn object_at(&self, revision: i64) -> Arc<Object> {
        if revision == self.revision {
            return self.object.clone();
        }
        let mut index = self.object.index.clone();
        index.metadata.resource_version = revision.to_string();
        let json = with_resource_version(&self.object.json.bytes(), revision);
        Arc::new(Object { json: json.into(), index })
    }
}

impl Prepared {
    /// `object` must not carry a resourceVersion. `stored` is the same object in the storage
    /// version, if `kind` is another one.
    pub(super) fn new(
        kind: &KindRef,
        object: &Value,
        stored: Option<&Value>,
    ) -> Result<Self, Status> {
        let Printed { json, span, .. } = print_checked(kind, object)?;
        Ok(Self {
            kind: kind.clone(),
            span: span.or_else(|| VersionSpan::find(&json)),
            value: match stored {
                Some(stored) => print_checked(kind, stored)?.json,
                None => json.clone(),
            },
            json,
            stage: Mutex::new(Stage::Parts(
                Box::new(Index::deserialize(object).map_err(Status::internal)?),
                fields_of(kind, object),
            )),
        })
    }

    /// The entry as of `revision`, shared by all who ask.
    pub fn entry(&self, revision: i64) -> Arc<Entry> {
        let mut stage = self.stage.lock();
        let (index, fields) = match &mut *stage {
            Stage::Built(entry) if entry.revision == revision => return entry.clone(),
            Stage::Built(entry) => (entry.object.index.clone(), entry.fields.clone()),
            Stage::Parts(index, fields) => (std::mem::take(&mut **index), std::mem::take(fields)),
        };
        let entry = Arc::new(build(&self.json, self.span, index, fields, revision));
        *stage = Stage::Built(entry.clone());
        entry
    }

    /// The object as it would be, for a dry run: with the version that it has all the same. `None`:
    /// it is not there yet.
    pub fn object(&self, revision: Option<i64>) -> Arc<Object> {
        let mut index = match &*self.stage.lock() {
            Stage::Parts(index, _) => Index::clone(index),
            Stage::Built(entry) => entry.object.index.clone(),
        };
        let (version, json) = match revision {
            None => (String::new(), self.json.clone()),
            Some(revision) => (revision.to_string(), with_resource_version(&self.json, revision)),
        };
        index.metadata.resource_version = version;
        Arc::new(Object { json: json.into(), index })
    }

    /// The object as its kind shows it.
    pub fn parse(&self) -> Result<Value, Status> {
        serde_json::from_slice(&self.json).map_err(Status::internal)
    }

    /// `None`: not written yet.
    pub fn revision(&self) -> Option<i64> {
        match &*self.stage.lock() {
            Stage::Parts(..) => None,
            Stage::Built(entry) => Some(entry.revision),
        }
    }

    /// Whether what the store told is this object, seen as `kind` shows it.
    pub fn is(&self, kind: &KindRef, value: &[u8]) -> bool {
        self.value == value && self.kind.same(kind)
    }
}

/// Defaults, patches and conversion add to an object. The store limits its bytes.
fn print_checked(kind: &KindRef, object: &Value) -> Result<Printed, Status> {
    let printed = print(object);
    size::check_objects(&printed.json)?;
    if printed.depth > MAX_DEPTH {
        return Err(Status::bad_request(format!(
            "{} exceeded max depth: {} levels with its managedFields, at most {MAX_DEPTH} are stored",
            kind.name(),
            printed.depth
        )));
    }
    Ok(printed)
}

fn managers_of(json: &[u8]) -> Option<Member<'_>> {
    members_of(json, "metadata").find(|member| member.key == b"managedFields")
}

pub(super) fn build(
    json: &[u8],
    span: Option<VersionSpan>,
    mut index: Index,
    fields: Fields,
    revision: i64,
) -> Entry {
    index.metadata.resource_version = revision.to_string();
    // A list that was read from text has room for four.
    index.metadata.owner_references.shrink_to_fit();
    index.metadata.finalizers.shrink_to_fit();
    let json = match span {
        Some(span) => splice::fill(json, span, revision),
        None => Bytes::copy_from_slice(json),
    };
    Entry {
        object: Arc::new(Object { json: json.into(), index }),
        revision,
        fields,
        outdated: false,
    }
}

pub(super) fn fields_of(kind: &KindRef, object: &Value) -> Fields {
    let mut text = String::new();
    let ends = kind.selectable().map(|path| {
        text.push_str(&kind.field_text(object, path).unwrap_or_default());
        text.len() as u32
    });
    Fields { ends: ends.collect(), text: text.into() }
}
