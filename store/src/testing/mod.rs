//! The simulated disk and network, for this crate's simulation and that of the control plane.

#![allow(clippy::unwrap_used, reason = "only tests use this module")]

pub mod bugs;
pub mod disk;
pub mod network;
pub mod random;
