//! Shared by the controllers that write Endpoints and EndpointSlices.

pub mod builtin_dns;
pub mod builtin_ingress;
pub mod members;
mod queue;
pub mod slice;
mod writer;

pub use queue::ServiceQueue;
pub use writer::{SliceWriter, endpoints};
