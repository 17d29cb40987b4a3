//! The data of a node's `skiff-local` volumes. See README.md.

pub mod config;
pub mod error;

pub use config::Config;
