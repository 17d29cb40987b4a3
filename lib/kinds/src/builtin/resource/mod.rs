//! The kinds of dynamic resource allocation. Fields behind Kubernetes' alpha feature gates are
//! unknown fields.

mod capacity;
mod claim_spec;
mod claim_status;
mod device;
pub mod device_class;
pub mod resource_claim;
pub mod resource_claim_template;
pub mod resource_slice;
mod rules;
mod selector;

pub use claim_status::drivers_with_changed_status;
pub use skiff_proto::resource::{
    DEVICE_CLASSES, RESOURCE_CLAIM_TEMPLATES, RESOURCE_CLAIMS, RESOURCE_SLICES,
};
