//! The one place where stored bytes become objects and back, and where objects change version.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use serde::Deserialize;
use serde_json::Value;
use skiff_client::scan;
use skiff_kinds::KindRef;
use skiff_kinds::custom::{CustomKind, Definition};
use skiff_kit::panics;
use skiff_proto::object::Index;
use skiff_proto::resource::IP_ADDRESSES;
use skiff_proto::{Object, Status};

use super::encryption::{Keyring, key_id};
use super::entry::{Entry, Fields, Prepared, build, fields_of};
use super::outline::outline;
use super::print::{Printed, print};
use super::splice::VersionSpan;
use super::{ip_address, key};

/// Limits of one call to a `Converter`. A larger object is a batch of its own.
pub(super) const BATCH_OBJECTS: usize = 256;
const BATCH_BYTES: usize = 512 << 10;

/// Why stored bytes cannot be an object.
#[derive(Debug, thiserror::Error)]
#[error("the stored {kind} {path} cannot be read: {why}")]
pub struct Unreadable {
    kind: String,
    path: String,
    pub why: String,
}

/// Converts custom objects whose CRD has a strategy other than `None`.
#[async_trait]
pub trait Converter: Send + Sync {
    /// True if this converter is responsible for the CRD. The watch cache calls it for every
    /// event, so it must be cheap and must not block.
    fn handles(&self, definition: &Definition) -> bool;

    /// Returns the objects in `api_version`, in the same order. The batch is not empty, and none
    /// of its objects has that version yet. The codec prunes and defaults the results.
    async fn convert(
        &self,
        definition: &Arc<Definition>,
        objects: Vec<Value>,
        api_version: &str,
    ) -> Result<Vec<Value>, Status>;
}

pub struct Codec {
    /// Stored values pass through it before `decode`, and after `encode`.
    pub(super) keyring: Keyring,
    converter: OnceLock<Box<dyn Converter>>,
}

impl Codec {
    pub fn new(keyring: Keyring) -> Self {
        Self { keyring, converter: OnceLock::new() }
    }

    /// Call it once, before any CRD is loaded.
    pub fn set_converter(&self, converter: Box<dyn Converter>) {
        self.converter.get_or_init(|| converter);
    }

    /// Reads stored bytes without calling a converter. A built-in object comes out in the version
    /// of `kind`. A custom object comes out in the storage version, or in the version that it was
    /// written in if only a converter can change that.
    pub fn decode(
        &self,
        kind: &KindRef,
        path: &str,
        bytes: &[u8],
        revision: i64,
    ) -> Result<Arc<Entry>, Unreadable> {
        // One damaged object must not make the others unreadable.
        let read = panics::catch(|| {
            panics::drill("apiserver-cache", format_args!("{}/{path}", kind.resource().plural));
            let of_service =
                kind.is(&IP_ADDRESSES).then(|| ip_address::of_service(path, bytes, revision));
            let entry =
                self.parse(kind, of_service.flatten().as_deref().unwrap_or(bytes), revision)?;
            check_path(&entry.object.index, path).map(|()| Arc::new(entry))
        });
        let read = read.unwrap_or_else(|panicked| {
            panicked.tell("apiserver", format_args!("stored {}/{path}", kind.resource().plural));
            Err(panicked.to_string())
        });
        read.map_err(|why| Unreadable { kind: kind.name().to_owned(), path: path.to_owned(), why })
    }

    fn parse(&self, kind: &KindRef, json: &[u8], revision: i64) -> Result<Entry, String> {
        if let Some(id) = key_id(json) {
            return Err(format!("its encryption key {id:?} is missing, or its data is damaged"));
        }
        // An index would also deserialize from a list.
        if json.iter().find(|b| !b.is_ascii_whitespace()) != Some(&b'{') {
            return Err("it is not a JSON object".to_owned());
        }
        let broken = |error: serde_json::Error| error.to_string();
        if !kind.converts() && kind.selectable().next().is_none() {
            let index = serde_json::from_slice(json).map_err(broken)?;
            return Ok(build(json, VersionSpan::find(json), index, Fields::default(), revision));
        }
        if !kind.converts() {
            let text = str::from_utf8(json).map_err(|error| error.to_string())?;
            let index = serde_json::from_str(text).map_err(broken)?;
            let value = outline(text)?;
            let is_malformed = |part: &&str| !value[*part].is_object() && !value[*part].is_null();
            if let Some(part) = ["spec", "status"].into_iter().find(is_malformed) {
                return Err(format!("its {part} is not an object"));
            }
            let fields = fields_of(kind, &value);
            return Ok(build(json, VersionSpan::find(json), index, fields, revision));
        }
        let mut value: Value = serde_json::from_slice(json).map_err(broken)?;
        let outdated = match kind {
            KindRef::Builtin(_) => kind.present(&mut value),
            KindRef::Custom(custom) => {
                apply_schema(custom.definition(), &mut value, self.has_converter(kind))
            }
        };
        let index = Index::deserialize(&value).map_err(broken)?;
        let Printed { json, span, .. } = print(&value);
        let span = span.or_else(|| VersionSpan::find(&json));
        Ok(Entry { outdated, ..build(&json, span, index, fields_of(kind, &value), revision) })
    }

    /// Serializes an object of `kind`, without a resourceVersion, in the storage version.
    pub async fn encode(&self, kind: &KindRef, object: &Value) -> Result<Prepared, Status> {
        if matches!(kind, KindRef::Builtin(_)) {
            return Prepared::new(kind, object, kind.stored(object).as_ref());
        }
        let storage = storage_kind(kind);
        let (KindRef::Custom(custom), false) = (&storage, storage.is(kind.resource())) else {
            return Prepared::new(kind, object, None);
        };
        let mut stored = [object.clone()];
        self.call_converter(&mut stored, &storage).await?;
        let [mut stored] = stored;
        custom.version().convert(&mut stored);
        // The client gets what a read would return. Converting back before the write means that a
        // failure changes nothing.
        let mut read = stored.clone();
        custom.version().present(&mut read);
        Prepared::new(kind, &self.convert_one(read, kind).await?, Some(&stored))
    }

    /// Replaces the objects that are not in the version `to`, converting them in batches.
    pub async fn convert_objects(
        &self,
        objects: &mut [Arc<Object>],
        to: &KindRef,
    ) -> Result<(), Status> {
        if !to.converts() {
            return Ok(());
        }
        let api_version = format!("\"{}\"", to.resource().api_version());
        let differs = |object: &Arc<Object>| {
            scan::member(&object.json.bytes(), "apiVersion") != Some(api_version.as_bytes())
        };
        let slots: Vec<&mut Arc<Object>> = objects.iter_mut().filter(|o| differs(o)).collect();
        let mut slots = slots.into_iter().peekable();
        while slots.peek().is_some() {
            let (mut batch, mut values, mut bytes) = (Vec::new(), Vec::<Value>::new(), 0);
            while batch.len() < BATCH_OBJECTS
                && let Some(slot) =
                    slots.next_if(|o| bytes == 0 || bytes + o.json.len() <= BATCH_BYTES)
            {
                bytes += slot.json.len();
                values.push(slot.parse().map_err(Status::internal)?);
                batch.push(slot);
            }
            self.convert(&mut values, to).await?;
            for (slot, value) in batch.into_iter().zip(values) {
                let index = Index::deserialize(&value).map_err(Status::internal)?;
                *slot = Arc::new(Object { json: print(&value).json.into(), index });
            }
            if slots.peek().is_some() {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// True if a `Converter` changes the versions of this kind.
    pub fn has_converter(&self, kind: &KindRef) -> bool {
        self.converter(kind).is_some()
    }

    /// Converts an object of any version of a resource to the version `to`.
    pub async fn convert_one(&self, object: Value, to: &KindRef) -> Result<Value, Status> {
        let mut objects = [object];
        self.convert(&mut objects, to).await?;
        let [object] = objects;
        Ok(object)
    }

    /// Like `convert_one`, with at most one call to the converter.
    async fn convert(&self, objects: &mut [Value], to: &KindRef) -> Result<(), Status> {
        self.call_converter(objects, to).await?;
        for object in objects {
            match to {
                KindRef::Custom(kind) => kind.version().present(object),
                KindRef::Builtin(_) => convert_builtin(object, to),
            }
        }
        Ok(())
    }

    fn converter(&self, kind: &KindRef) -> Option<&dyn Converter> {
        let KindRef::Custom(kind) = kind else { return None };
        Some(&**self.converter.get()?).filter(|converter| converter.handles(kind.definition()))
    }

    /// Replaces the objects of other versions with the converter's results, if `to` has one.
    async fn call_converter(&self, objects: &mut [Value], to: &KindRef) -> Result<(), Status> {
        let (Some(converter), KindRef::Custom(kind)) = (self.converter(to), to) else {
            return Ok(());
        };
        let api_version = to.resource().api_version();
        let mut slots: Vec<&mut Value> =
            objects.iter_mut().filter(|object| object["apiVersion"] != *api_version).collect();
        if slots.is_empty() {
            return Ok(());
        }
        let batch = slots.iter_mut().map(|slot| slot.take()).collect();
        let converted = converter.convert(kind.definition(), batch, &api_version).await?;
        if converted.len() != slots.len() || !converted.iter().all(Value::is_object) {
            return Err(Status::internal(format!(
                "conversion to {api_version} did not return one object for each of {}",
                slots.len()
            )));
        }
        slots.into_iter().zip(converted).for_each(|(slot, object)| *slot = object);
        Ok(())
    }
}

/// The version of a kind that the store and the watch cache hold.
pub(super) fn storage_kind(kind: &KindRef) -> KindRef {
    let storage = match kind {
        KindRef::Builtin(_) if kind.converts() => builtin_versions(kind).find(|k| !k.converts()),
        KindRef::Custom(custom) if !custom.version().storage => {
            CustomKind::stored_of(custom.definition(), custom.revision).map(KindRef::Custom)
        }
        _ => None,
    };
    storage.unwrap_or_else(|| kind.clone())
}

/// Prunes and defaults a stored custom object, whose CRD may have changed since it was written.
/// Returns true if it would be stored differently now.
fn apply_schema(definition: &Definition, object: &mut Value, keep_version: bool) -> bool {
    let version = match keep_version {
        true => definition.versions.iter().find(|v| object["apiVersion"] == *v.api_version()),
        false => definition.versions.iter().find(|version| version.storage),
    };
    let Some(version) = version else { return true };
    let before = object.clone();
    version.present(object);
    !version.storage || *object != before
}

fn check_path(index: &Index, path: &str) -> Result<(), String> {
    // Nobody could ask for it, nor delete it.
    if index.metadata.name.is_empty() {
        return Err("it has no name".to_owned());
    }
    let own = key::path(&index.metadata.namespace, &index.metadata.name);
    if own == path { Ok(()) } else { Err(format!("its metadata identifies it as {own:?}")) }
}

/// All versions of a built-in kind. They share a prefix in the store.
pub(super) fn builtin_versions(kind: &KindRef) -> impl Iterator<Item = KindRef> {
    let all = skiff_kinds::kinds().iter().filter(move |other| {
        other.resource.plural == kind.resource().plural
            && key::segment(&other.resource) == key::segment(kind.resource())
    });
    all.map(|other| KindRef::Builtin(other))
}

/// Built-in kinds convert through their storage version.
fn convert_builtin(object: &mut Value, to: &KindRef) {
    let is_source = |kind: &KindRef| object["apiVersion"] == *kind.resource().api_version();
    let from = builtin_versions(to).find(is_source);
    if from.as_ref().is_some_and(|from| from.same(to)) {
        return;
    }
    if let Some(stored) = from.and_then(|from| from.stored(object)) {
        *object = stored;
    }
    to.present(object);
}
