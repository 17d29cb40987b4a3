//! The data of a node's `skiff-local` volumes. See README.md.

pub mod clone;
pub mod config;
mod contents;
pub mod directory;
pub mod error;
pub mod folder_record;
pub mod inventory;
pub mod moves;
pub mod node_path;
pub mod quota;
pub mod transfer;
pub mod trash;
pub mod users;

pub use config::Config;
