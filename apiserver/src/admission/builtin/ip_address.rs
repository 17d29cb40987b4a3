//! Protects the IPAddress of a Service. It is the allocation itself, so deleting it would let a
//! second Service take the same address.

use serde_json::Value;
use skiff_proto::Status;
use skiff_proto::resource::IP_ADDRESSES;

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;
use crate::storage::ip_address::{ALLOCATOR, MANAGED_BY};

pub struct ServiceAddresses;

impl BuiltinPlugin for ServiceAddresses {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Validate && request.is_for(&IP_ADDRESSES)
    }

    fn validate(
        &self,
        _: &Env,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let is_managed = |object: &Value| object["metadata"]["labels"][MANAGED_BY] == ALLOCATOR;
        if is_managed(object) || request.old.is_some_and(is_managed) {
            return Err(request.forbidden(&format!(
                "an IPAddress with the label {MANAGED_BY}={ALLOCATOR} is created and deleted with its Service"
            )));
        }
        Ok(())
    }
}
