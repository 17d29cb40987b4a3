//! Upstream's DefaultStorageClass and PersistentVolumeClaimResize: a claim that names no class gets
//! the default one, and only volumes whose class says so can grow.
//! What older manifests say of a volume by annotations becomes the fields that took their place.

use serde_json::Value;
use skiff_proto::model::StorageClass;
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, STORAGE_CLASSES};
use skiff_proto::storage::default_class;
use skiff_proto::{Quantity, Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::{AdmissionRequest, Operation};

const CLASS: &str = "volume.beta.kubernetes.io/storage-class";
const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

pub struct Claims;

fn names_no_class(object: &Value) -> bool {
    object["spec"].get("storageClassName").is_none_or(Value::is_null)
}

fn size(claim: &Value) -> Option<Quantity> {
    claim["spec"]["resources"]["requests"]["storage"].as_str().and_then(Quantity::parse)
}

/// The fields are all that is looked at later.
fn give_fields(request: &AdmissionRequest<'_>, object: &mut Value) {
    let is_volume = request.is_for(&PERSISTENT_VOLUMES);
    let said = |key: &str| object["metadata"]["annotations"][key].as_str();
    let class = said(CLASS).filter(|_| names_no_class(object)).map(Value::from);
    let options = said(MOUNT_OPTIONS).filter(|_| is_volume);
    let options = options.map(|options| options.split(',').map(Value::from).collect());
    let Some(spec) = object["spec"].as_object_mut() else { return };
    spec.extend(class.map(|class| ("storageClassName".to_owned(), class)));
    spec.extend(options.map(|options| ("mountOptions".to_owned(), options)));
}

impl BuiltinPlugin for Claims {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        match phase {
            Phase::Mutate => {
                request.creates(&PERSISTENT_VOLUME_CLAIMS) || request.creates(&PERSISTENT_VOLUMES)
            }
            Phase::Validate => {
                request.is_for(&PERSISTENT_VOLUME_CLAIMS)
                    && request.operation == Operation::Update
                    && request.subresource.is_empty()
            }
        }
    }

    fn reads(&self, request: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[STORAGE_CLASSES];
        if request.is_for(&PERSISTENT_VOLUME_CLAIMS) { READS } else { &[] }
    }

    fn needs_fresh_cache(&self, request: &AdmissionRequest<'_>, object: &Value) -> bool {
        request.operation == Operation::Create
            && request.is_for(&PERSISTENT_VOLUME_CLAIMS)
            && names_no_class(object)
    }

    fn mutate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        give_fields(request, object);
        if !self.needs_fresh_cache(request, object) {
            return Ok(());
        }
        let mut classes: Vec<StorageClass> = Vec::new();
        if let Some(cache) = env.cache(&STORAGE_CLASSES) {
            cache.visit("", |entry| classes.extend(entry.object.parse().ok()));
        }
        let default = default_class(&classes);
        if let (Some(class), Some(spec)) = (default, object["spec"].as_object_mut()) {
            spec.insert("storageClassName".to_owned(), class.metadata.name.as_str().into());
        }
        Ok(())
    }

    fn validate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let Some(old) = request.old else { return Ok(()) };
        if size(object) <= size(old) {
            return Ok(());
        }
        let class = object["spec"]["storageClassName"].as_str().unwrap_or("");
        let class = env.look(&STORAGE_CLASSES, "", class);
        let class: Option<StorageClass> = class.and_then(|class| class.object.parse().ok());
        if class.is_some_and(|class| class.allow_volume_expansion) {
            return Ok(());
        }
        Err(request.forbidden("only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize"))
    }
}
