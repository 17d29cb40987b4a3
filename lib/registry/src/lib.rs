//! Image references, manifests, credentials and the registry client. See README.md.

pub mod archive;
mod challenge;
pub mod client;
pub mod config;
pub mod config_file;
pub mod endpoint;
pub mod error;
#[cfg(test)]
mod fuzz;
pub mod keyring;
pub mod manifest;
pub mod options;
pub mod reference;
pub mod retry;
pub mod stored;
