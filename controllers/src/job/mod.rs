//! Job: runs pods until enough of them have succeeded, and counts every one of them once.

mod backoff;
mod driver;
#[cfg(test)]
mod history_tests;
mod indexes;
mod member;
mod per_index;
mod plan;
#[cfg(test)]
mod plan_tests;
mod policy;
mod scale;
mod tally;
mod template;
mod tracking;
mod verdict;

pub use driver::JobController;
pub use tracking::StrayPods;
