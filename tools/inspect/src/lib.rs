//! Explains a cluster from what its API serves: `why`, `trace`, `describe` and `history`. The command
//! line and the console both show these results, so nothing here prints.

mod advice;
pub mod backups;
pub mod change;
mod checks;
pub mod claim_data;
pub mod columns;
pub mod copies;
pub mod describe;
pub mod drain;
pub mod errors;
pub mod expiry;
pub mod fields;
mod finding;
pub mod forward;
pub mod gateway;
pub mod goyaml;
pub mod history;
pub mod local;
mod phrases;
pub mod quorum;
pub mod rules;
pub mod snapshot;
pub mod tabs;
pub mod trace;
pub mod undo;
pub mod why;
pub mod workloads;
