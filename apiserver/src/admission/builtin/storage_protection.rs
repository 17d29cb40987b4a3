//! StorageObjectInUseProtection: a new claim, volume or VolumeAttributesClass gets the finalizer
//! that keeps it while it is in use.

use serde_json::{Value, json};
use skiff_proto::Status;
use skiff_proto::resource::{
    PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_ATTRIBUTES_CLASSES,
};
use skiff_proto::storage::{ATTRIBUTES_CLASS_PROTECTION, CLAIM_PROTECTION, VOLUME_PROTECTION};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;
use crate::meta;

pub struct Protection;

fn finalizer_for(request: &AdmissionRequest<'_>) -> Option<&'static str> {
    if request.creates(&PERSISTENT_VOLUME_CLAIMS) {
        Some(CLAIM_PROTECTION)
    } else if request.creates(&PERSISTENT_VOLUMES) {
        Some(VOLUME_PROTECTION)
    } else if request.creates(&VOLUME_ATTRIBUTES_CLASSES) {
        Some(ATTRIBUTES_CLASS_PROTECTION)
    } else {
        None
    }
}

impl BuiltinPlugin for Protection {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Mutate && finalizer_for(request).is_some()
    }

    fn mutate(
        &self,
        _: &Env,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        let mut finalizers = meta::finalizers(object);
        if let Some(finalizer) = finalizer_for(request).filter(|name| !finalizers.contains(name)) {
            finalizers.push(finalizer);
            let finalizers = json!(finalizers);
            meta::set(object, "finalizers", finalizers);
        }
        Ok(())
    }
}
