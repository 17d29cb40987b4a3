//! The API server: the core that gives the Kubernetes API its meaning, and the faces over it.

// `Status` is upstream's, with everything a client may want to know; failures are rare and
// boxing it would only move the cost to every reader.
#![allow(clippy::result_large_err)]

pub mod admission;
pub mod authn;
pub mod authz;
pub mod cache;
mod caught_body;
pub mod context;
pub mod conversion_webhook;
pub mod core;
pub mod egress;
pub mod grpc;
pub mod join;
pub mod json_patches;
pub mod rest;
pub mod server;
pub mod storage;
pub mod tunnels;
pub mod webhook_client;

pub use crate::core::{Config, Core, CoreError};
pub use server::{ServeError, serve};
