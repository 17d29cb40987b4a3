//! Admission control: the checks and mutations of a request beyond the rules of its own kind.

mod cluster;
mod informer;
mod plugin;
mod request;

pub use cluster::Cluster;
pub use informer::Informer;
pub use plugin::{Phase, Plugin, Reinvocation};
pub use request::{AdmissionRequest, ObjectKind, Operation, Options};
