//! Kernel interfaces that all proxy modes share.

pub(crate) mod addresses;
pub mod conntrack;
pub mod monitor;
pub mod sysctl;
