//! The disk and network of the store's simulator, and the kubelet's fake runtime.
#![allow(dead_code)]

#[path = "../../../store/tests/sim/bugs.rs"]
mod bugs;
#[path = "../../../store/tests/sim/disk.rs"]
pub mod disk;
#[path = "../../../kubelet/tests/fakes/image_store.rs"]
mod image_store;
#[path = "../../../store/tests/sim/network.rs"]
pub mod network;
#[path = "../../../store/tests/sim/random.rs"]
pub mod random;
#[path = "../../../kubelet/tests/fakes/runtime.rs"]
pub mod runtime;
