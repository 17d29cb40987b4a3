//! The `scale` subresource. Admission sees the `Scale`, not the object that has it.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::Patch;
use skiff_kinds::{apply, scale};
use skiff_proto::{Object, Status};

use super::Registry;
use super::field_managers::{self, writer};
use super::guaranteed_update::{Next, Reads, Seen};
use super::patch::{Parsed, undecodable};
use super::request::WriteRequest;
use super::update::{check_name, wrong_uid};
use crate::admission::{AdmissionRequest, ObjectKind, Operation};
use crate::meta;
use crate::storage::ObjectRef;

const REPLICAS: &str = "/spec/replicas";

/// The client's input, from which every attempt starts.
enum Input {
    Replace(Value),
    Patch(Parsed),
    Apply { scale: Value, force: bool },
}

impl Registry {
    pub(super) async fn get_scale(&self, target: ObjectRef<'_>) -> Result<Arc<Object>, Status> {
        scale_object(target, &self.storage.read(target).await?.object)
    }

    pub(super) async fn update_scale(
        &self,
        request: WriteRequest<'_>,
        json: &[u8],
    ) -> Result<Arc<Object>, Status> {
        self.write_scale(request, Input::Replace(decode(request, json)?)).await
    }

    pub(super) async fn patch_scale(
        &self,
        request: WriteRequest<'_>,
        patch: &Patch,
    ) -> Result<Arc<Object>, Status> {
        let (patch, problems) = Parsed::new(patch, &request)?;
        if !problems.is_empty() {
            return Err(super::patch::not_strict(&problems));
        }
        self.write_scale(request, Input::Patch(patch)).await
    }

    pub(super) async fn apply_scale(
        &self,
        request: WriteRequest<'_>,
        config: &Value,
        force: bool,
    ) -> Result<Arc<Object>, Status> {
        let scale = decode(request, config.to_string().as_bytes())?;
        self.write_scale(request, Input::Apply { scale, force }).await
    }

    async fn write_scale(
        &self,
        request: WriteRequest<'_>,
        input: Input,
    ) -> Result<Arc<Object>, Status> {
        let mut update = self
            .begin_update(
                request.target,
                request.options.dry_run,
                Reads::All,
                request.context.fence(),
            )
            .await?
            .by(Some(request.author()));
        loop {
            let plan = self.plan_scale(request, &input, update.current()).await;
            if let Some(changed) = update.commit(plan).await? {
                return scale_object(request.target, &changed.object);
            }
        }
    }

    async fn plan_scale(
        &self,
        request: WriteRequest<'_>,
        input: &Input,
        seen: &Seen,
    ) -> Result<Next, Status> {
        let (target, kind) = (request.target, request.target.kind);
        let mut old = kind.scale_to_patch(&seen.value)?;
        meta::set(&mut old, "resourceVersion", seen.entry.object.resource_version());
        let mut scale = match input {
            Input::Replace(scale) | Input::Apply { scale, .. } => scale.clone(),
            Input::Patch(patch) => patched(request, &old, patch)?,
        };
        check_identity(target, seen, &scale)?;
        for key in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
            meta::keep(&mut scale, &old, key);
        }
        let admission = request.admission(Operation::Update, ObjectKind::Scale);
        let admission = AdmissionRequest { old: Some(&old), ..admission };
        self.admission.chain.mutate(&admission, &mut scale).await?;
        check_identity(target, seen, &scale)?;

        let mut new = scaled(request, input, &scale, seen)?;
        let errors = kind.validate_update(&new, &seen.value);
        if !errors.is_empty() {
            return Err(kind.invalid(target.name, &errors));
        }
        meta::bump_generation(kind, &mut new, &seen.value);
        self.admission.chain.validate(&admission, &scale).await?;
        Ok(self.settle(kind, new, seen))
    }
}

fn decode(request: WriteRequest<'_>, json: &[u8]) -> Result<Value, Status> {
    let (scale, warnings) = scale::decode(json, request.options.field_validation)?;
    request.context.warn_all(warnings);
    Ok(scale)
}

fn patched(request: WriteRequest<'_>, old: &Value, patch: &Parsed) -> Result<Value, Status> {
    let mut scale = old.clone();
    match patch {
        Parsed::Strategic(patch) => scale::strategic_merge(&mut scale, patch)?,
        other => other.apply(request.target.kind, &mut scale)?,
    }
    if old.pointer(REPLICAS).is_none() && scale.pointer(REPLICAS).is_none() {
        return Err(Status::bad_request("the spec replicas field cannot be empty"));
    }
    decode(request, scale.to_string().as_bytes()).map_err(undecodable)
}

/// The object with the replicas of `scale`, and its `managedFields`.
fn scaled(
    request: WriteRequest<'_>,
    input: &Input,
    scale: &Value,
    seen: &Seen,
) -> Result<Value, Status> {
    let ObjectRef { kind, name, .. } = request.target;
    if let Input::Apply { force, .. } = input {
        let mut config = json!({
            "apiVersion": kind.resource().api_version(), "kind": kind.name(),
            "metadata": {"name": name}, "spec": {},
        });
        kind.set_scale(&mut config, scale)?;
        let writer = writer(&request.options.field_manager, "scale");
        return apply::apply(kind, Some(&seen.value), &config, &writer, *force);
    }
    let mut new = seen.value.clone();
    kind.set_scale(&mut new, scale)?;
    let entries = request.ownership.of_changed(kind, &seen.value, &mut new, "scale");
    field_managers::put(&mut new, entries);
    Ok(new)
}

/// The name, uid and resourceVersion of a `Scale` are preconditions.
fn check_identity(target: ObjectRef<'_>, seen: &Seen, scale: &Value) -> Result<(), Status> {
    check_name(scale, target.name)?;
    let (uid, version) = (meta::text(scale, "uid"), meta::text(scale, "resourceVersion"));
    let object = &seen.entry.object;
    if !uid.is_empty() && uid != object.uid() {
        return Err(wrong_uid(target.kind, target.name, uid, object.uid()));
    }
    if !matches!(version, "" | "0") && version != object.resource_version() {
        return Err(Status::modified(target.kind.resource(), target.name));
    }
    Ok(())
}

fn scale_object(target: ObjectRef<'_>, object: &Object) -> Result<Arc<Object>, Status> {
    let value: Value = object.parse().map_err(Status::internal)?;
    let json = serde_json::to_vec(&target.kind.scale(&value)?).map_err(Status::internal)?;
    Object::from_json(Bytes::from(json)).map(Arc::new).map_err(Status::internal)
}
