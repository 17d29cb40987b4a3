//! The one place where stored bytes become objects and back, and where objects change version.

use std::sync::{Arc, OnceLock, Weak};

use async_trait::async_trait;
use serde_json::Value;
use skiff_kinds::KindRef;
use skiff_kinds::custom::Definition;
use skiff_proto::Status;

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

#[derive(Default)]
pub struct Codec {
    /// Weak, because a converter reads Services from the storage that owns this codec.
    converter: OnceLock<Weak<dyn Converter>>,
}

impl Codec {
    /// Call it once, before any CRD is loaded. The caller keeps the converter alive.
    pub fn set_converter(&self, converter: &Arc<dyn Converter>) {
        self.converter.get_or_init(|| Arc::downgrade(converter));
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

    fn converter(&self, kind: &KindRef) -> Option<Arc<dyn Converter>> {
        let KindRef::Custom(kind) = kind else { return None };
        self.converter.get()?.upgrade().filter(|converter| converter.handles(kind.definition()))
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

/// All versions of a built-in kind. They share a prefix in the store.
pub(super) fn builtin_versions(kind: &KindRef) -> impl Iterator<Item = KindRef> {
    let all = skiff_kinds::kinds().iter().filter(move |other| {
        other.resource.plural == kind.resource().plural
            && super::key::segment(&other.resource) == super::key::segment(kind.resource())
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
