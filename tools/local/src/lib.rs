//! Local clusters, envtest and the demo. README.md has the layers.

pub mod cache;
pub mod demo;
pub mod envtest;
pub mod hints;
pub mod local_cluster;
pub mod registry;
