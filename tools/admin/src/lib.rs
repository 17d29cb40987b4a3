//! The commands that administer a cluster or its host. README.md has the layers.

pub mod backup;
pub mod cert;
pub mod check;
pub mod cleanup;
pub mod confirm;
pub mod flags;
pub mod image;
mod image_pull;
pub mod image_store;
pub mod member;
pub mod node_dirs;
pub mod output;
pub mod registries;
mod restored_settings;
pub mod s3;
pub mod secrets_encrypt;
pub mod snapshot;
pub mod status;
pub mod store_client;
pub mod token;
pub mod user;
pub mod volume;
