//! Manages the keys that encrypt Secrets at rest. The API server's storage does the encryption.
//!
//! ```text
//! generate a key ─▶ send it to all running servers ─▶ activate ─▶ rewrite the Secrets ─▶ defragment
//! ```

pub mod controller;
pub mod files;
pub mod migration;
pub mod plan;
pub mod state;
mod transfer;
