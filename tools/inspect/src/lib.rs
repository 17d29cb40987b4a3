//! Explains a cluster from what its API serves: `trace`, `describe` and `why`. The command line and
//! the console both show these results, so nothing here prints.

#![allow(clippy::result_large_err)]

pub mod backups;
pub mod columns;
pub mod describe;
pub mod drain;
pub mod errors;
pub mod fields;
pub mod forward;
pub mod gateway;
pub mod goyaml;
pub mod kept;
pub mod list;
pub mod local;
pub mod objects;
pub mod quorum;
pub mod rules;
pub mod tabs;
pub mod trace;
pub mod why;
pub mod workloads;
