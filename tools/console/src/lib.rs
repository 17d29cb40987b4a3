//! The server behind `skiff console`. It serves the page on loopback, and computes each view with
//! the user's own credentials. README.md describes the protocol.

mod actions;
mod assets;
mod certificates;
mod cluster;
mod edit;
mod forwards;
mod guard;
mod live;
mod rights;
mod secrets;
mod server;
mod socket;
mod views;

pub use cluster::{Cluster, Settings};
pub use server::{Console, StartError};
