//! Admission control: the checks and mutations of a request beyond the rules of its own kind.

mod cluster;
mod informer;
pub mod matcher;
pub mod matching;
mod plugin;
mod request;
pub mod webhook;

pub use cluster::Cluster;
pub use informer::Informer;
pub use plugin::{Phase, Plugin, Reinvocation};
pub use request::{AdmissionRequest, ObjectKind, Operation, Options};
