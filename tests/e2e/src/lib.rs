//! Whole-cluster tests: the real binary with real containerd, in a host of its own.
//!
//! A host is a network namespace with its own address, ports and rules, and its own folders,
//! so that tests touch nothing of the machine's and several may run side by side.

pub mod booted;
pub mod cluster;
pub mod host;
pub mod images;
pub mod kubectl;
pub mod load;
pub mod machines;
pub mod programs;
pub mod reboot;
pub mod reservation;
pub mod store;
pub mod traffic;
pub mod watch;

pub use skiff_test_support::wait::{TIMEOUT, eventually};

/// The `--eviction-hard` of test nodes. Builds fill the disk that they share, and the default
/// threshold would then reject every pod.
pub const EVICTION_HARD: &str = "nodefs.available<16Mi";
