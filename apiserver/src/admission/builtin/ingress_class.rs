//! Upstream's DefaultIngressClass: an Ingress that names no class gets the default one.

use serde_json::Value;
use skiff_kinds::admission;
use skiff_proto::resource::{INGRESS_CLASSES, INGRESSES};
use skiff_proto::{Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;

pub struct DefaultClass;

impl BuiltinPlugin for DefaultClass {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Mutate && request.creates(&INGRESSES)
    }

    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[INGRESS_CLASSES];
        READS
    }

    fn needs_fresh_cache(&self, _: &AdmissionRequest<'_>, object: &Value) -> bool {
        admission::wants_ingress_class(object)
    }

    fn mutate(
        &self,
        env: &Env,
        _: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        if !admission::wants_ingress_class(object) {
            return Ok(());
        }
        let mut classes = Vec::new();
        if let Some(cache) = env.cache(&INGRESS_CLASSES) {
            cache.visit("", |entry| classes.push(entry.object.clone()));
        }
        admission::admit_ingress(object, &classes);
        Ok(())
    }
}
