//! PodDisruptionBudget: how many pods may be evicted now. The API server's eviction spends it.

mod driver;
#[cfg(test)]
mod history_tests;
mod plan;
mod stale_targets;

pub use driver::DisruptionController;
pub use stale_targets::StaleTargets;
