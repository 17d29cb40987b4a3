//! Resource claims: creates them from templates, reserves them for pods that were not scheduled,
//! and releases and deletes them when their pods end.

mod claims;
mod plan;
mod pods;

pub use claims::ClaimReleaser;
pub use pods::ClaimCreator;
