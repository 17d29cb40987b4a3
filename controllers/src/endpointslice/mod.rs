//! EndpointSlice: which pods stand behind a Service, in slices of bounded size.

mod driver;
pub mod members;
mod plan;

pub use driver::{EndpointSliceController, wake};
pub use plan::{Content, MANAGED_BY_LABEL, ports_json, same_ports};
