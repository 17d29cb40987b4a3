//! The kinds of dynamic resource allocation. skiff stores and validates them, but allocates no
//! devices. Fields behind Kubernetes' alpha feature gates are unknown fields.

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
use skiff_proto::Resource;

pub const DEVICE_CLASSES: Resource = Resource::new(GROUP, "v1", "deviceclasses");
pub const RESOURCE_CLAIMS: Resource = Resource::new(GROUP, "v1", "resourceclaims");
pub const RESOURCE_CLAIM_TEMPLATES: Resource = Resource::new(GROUP, "v1", "resourceclaimtemplates");
pub const RESOURCE_SLICES: Resource = Resource::new(GROUP, "v1", "resourceslices");

const GROUP: &str = "resource.k8s.io";
