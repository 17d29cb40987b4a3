//! Cluster DNS: Services and pods by name, and everything else from the host's resolvers. It runs
//! on every node and answers at the cluster DNS address there, so that no question leaves the node
//! for a name of the cluster, and none needs the network's help to find a server.
//!
//! ```text
//! caches ─▶ zone ──────────┐
//! pods' search lists ──────┤ directory
//! ConfigMap skiff-dns ─────┘    │
//!                               ▼
//! socket ─▶ message ─▶ resolver ─▶ answer
//!                        │  ▲
//!                        ▼  │
//!                      forward ─▶ upstreams
//! ```
//!
//! `zone` decides what a name is and has, `wire` reads and writes messages, `resolver` brings both
//! together, `server` has the sockets, `host` the address and its rules.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod cache;
pub mod config;
pub mod directory;
mod driver;
pub mod error;
mod failed_lookups;
mod failures;
pub mod forward;
#[cfg(test)]
mod fuzz;
pub mod host;
pub mod metrics;
mod problem;
pub mod resolver;
pub mod rewrite;
mod run;
pub mod server;
pub mod settings;
pub mod wire;
pub mod zone;

pub use config::Config;
pub use error::DnsError;
pub use failed_lookups::FailedLookups;
pub use run::{resolver, run, serve};
pub use server::Sockets;
