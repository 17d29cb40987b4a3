//! A fake runtime and network, for this crate's tests and the simulation of the control plane.

mod image_store;
pub mod runtime;
