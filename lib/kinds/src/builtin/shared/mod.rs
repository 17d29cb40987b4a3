//! Types that kinds of several groups hold, each with its fields and its rules.

pub mod addresses;
pub mod conditions;
pub mod enums;
pub mod meta;
pub mod names;
pub mod pod_spec;
pub mod references;
pub mod replica_status;
pub mod resources;
pub mod selector;
pub mod workload;
