//! Chooses devices for resource claims. Pure.
//!
//! An [`Inventory`] has the DeviceClasses, the pools of the ResourceSlices (`pool.rs`), and what
//! the allocated claims use of them (`usage.rs`). For one node, it lists the devices that each
//! request could get (`candidates.rs`), searches for a combination (`search.rs`), and turns that
//! into allocations (`result.rs`). [`extended`] writes the claim for a pod's extended resources.

mod budget;
mod candidates;
mod capacity;
pub mod extended;
mod failure;
mod inventory;
mod pool;
mod result;
mod search;
mod selectors;
#[cfg(test)]
mod tests;
mod usage;

pub use budget::Budget;
pub use failure::Failure;
pub use inventory::{Inventory, Match};
pub use pool::{Node, is_available_on};
pub use result::Selection;
