//! A ValidatingAdmissionPolicy is type-checked in the write that changes it, so no controller has
//! to watch policies.

use std::sync::Arc;

use serde_json::Value;
use skiff_kinds::KindRef;
use skiff_kinds::builtin::admissionregistration::policy::type_check::update_status;
use skiff_proto::Status;

use super::Hooks;
use crate::storage::Storage;

pub struct TypeChecker(pub Arc<Storage>);

impl Hooks for TypeChecker {
    fn prepare_for_create(&self, _kind: &KindRef, policy: &mut Value) {
        update_status(policy, &self.0.catalog());
    }

    fn finish_update(&self, _subresource: &str, policy: &mut Value) -> Result<(), Status> {
        update_status(policy, &self.0.catalog());
        Ok(())
    }
}
