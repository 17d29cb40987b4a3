//! The scale subresource: how many replicas a workload shall have, in the same shape for all.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use skiff_client::{Patch, WriteOptions, Written};
use skiff_proto::{Object, Status};

use super::field_managers::{self, Ownership};
use super::patch::Parsed;
use super::stored::{Next, ObjectRef, Seen};
use super::update::{check_name, settle, wrong_uid};
use super::{Core, meta};
use skiff_kinds::scale;

const REPLICAS: &str = "/spec/replicas";

impl Core {
    pub(super) async fn get_scale(&self, target: ObjectRef<'_>) -> Result<Arc<Object>, Status> {
        scale_object(target, &self.read(target).await?.object)
    }

    pub(super) async fn update_scale(
        &self,
        target: ObjectRef<'_>,
        json: &[u8],
        options: &WriteOptions,
        manager: &str,
    ) -> Result<Written, Status> {
        let (scale, warnings) = scale::decode(json, options.field_validation)?;
        let changed = self
            .change(target, options.dry_run, |seen| set_replicas(target, seen, &scale, manager));
        let object = scale_object(target, &changed.await?.object)?;
        Ok(Written { object, warnings, created: false })
    }

    pub(super) async fn patch_scale(
        &self,
        target: ObjectRef<'_>,
        patch: &Patch,
        options: &WriteOptions,
        manager: &str,
    ) -> Result<Written, Status> {
        let mut warnings = Vec::new();
        let patch = Parsed::new(patch)?;
        let changed = self.change(target, options.dry_run, |seen| {
            let mut scale = target.kind.scale_to_patch(&seen.value)?;
            let had_replicas = scale.pointer(REPLICAS).is_some();
            meta::set(&mut scale, "resourceVersion", seen.entry.object.resource_version());
            match &patch {
                Parsed::Strategic(patch) => scale::strategic_merge(&mut scale, patch)?,
                other => other.apply(target.kind, &mut scale)?,
            }
            if !had_replicas && scale.pointer(REPLICAS).is_none() {
                return Err(Status::bad_request("the spec replicas field cannot be empty"));
            }
            let json = serde_json::to_vec(&scale).map_err(Status::internal)?;
            let (scale, decoding) = scale::decode(&json, options.field_validation)?;
            warnings = decoding;
            set_replicas(target, seen, &scale, manager)
        });
        let object = scale_object(target, &changed.await?.object)?;
        Ok(Written { object, warnings, created: false })
    }
}

/// The `Scale` must be of this object, in the state that its writer has seen.
pub fn check_identity(target: ObjectRef<'_>, seen: &Seen, scale: &Value) -> Result<(), Status> {
    check_name(scale, target.name)?;
    let (uid, version) = (meta::text(scale, "uid"), meta::text(scale, "resourceVersion"));
    let object = &seen.entry.object;
    if !uid.is_empty() && uid != object.uid() {
        return Err(wrong_uid(target.kind, target.name, uid, object.uid()));
    }
    if !version.is_empty() && version != object.resource_version() {
        return Err(Status::modified(target.kind.resource(), target.name));
    }
    Ok(())
}

fn set_replicas(
    target: ObjectRef<'_>,
    seen: &Seen,
    scale: &Value,
    manager: &str,
) -> Result<Next, Status> {
    check_identity(target, seen, scale)?;
    let mut new = seen.value.clone();
    target.kind.set_scale(&mut new, scale)?;
    let ownership = Ownership::Changes(manager);
    let entries = ownership.of_changed(target.kind, &seen.value, &mut new, "scale");
    field_managers::put(&mut new, entries);
    scaled(target, seen, new)
}

/// What to write for an object whose replicas have changed.
pub fn scaled(target: ObjectRef<'_>, seen: &Seen, mut new: Value) -> Result<Next, Status> {
    let errors = target.kind.validate_update(&new, &seen.value);
    if !errors.is_empty() {
        return Err(target.kind.invalid(target.name, &errors));
    }
    if target.kind.bumps_generation(&new, &seen.value) {
        let generation = meta::number(&seen.value, "generation").unwrap_or(0);
        meta::set(&mut new, "generation", generation + 1);
    }
    Ok(settle(target.kind, new, seen))
}

pub fn scale_object(target: ObjectRef<'_>, object: &Object) -> Result<Arc<Object>, Status> {
    let value: Value = object.parse().map_err(Status::internal)?;
    let json = serde_json::to_vec(&target.kind.scale(&value)?).map_err(Status::internal)?;
    let json = Bytes::from(json);
    Object::from_json(json).map(Arc::new).map_err(Status::internal)
}
