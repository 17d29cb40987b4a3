//! PersistentVolumes and their claims: which belongs to which, and what becomes of a volume whose
//! claim is gone.
//!
//! Each step is one write, and its event brings the next:
//!
//! ```text
//!   claim ─▶ the volume names the claim ─▶ the claim names the volume ─▶ both are Bound
//! ```
//!
//! Two claims never get one volume: the first step fails when the volume was changed meanwhile.

mod changes;
mod driver;
#[cfg(test)]
mod history_tests;
mod local;
mod plan;
mod reclaim;

pub use driver::VolumeController;
