//! What all controllers share that make pods: claiming, creating and removing them, with the
//! Events that tell of it, and the expectations that keep a late cache from causing any twice.

mod burst;
mod claim;
mod control;
pub mod rank;
pub mod template;

pub use burst::{BURST_PODS, burst};
pub use claim::{Claimed, claim};
pub use control::{PodControl, Told};
pub use template::new_pod;
