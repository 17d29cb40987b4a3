//! Local clusters, envtest and the demo. README.md has the layers.

pub mod demo;
pub mod envtest;
pub mod local_cluster;
