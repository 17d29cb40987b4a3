//! The API server. `README.md` lists the modules in layers; each imports only those below it.

pub mod admission;
mod attributes;
pub mod audit;
pub mod authn;
pub mod authz;
mod caught_body;
pub mod config;
pub mod config_file;
pub mod context;
mod controllers;
mod conversion_webhook;
pub mod core;
pub mod egress;
pub mod flowcontrol;
pub mod grpc;
mod history;
pub mod join;
pub mod json_patches;
pub mod meta;
pub mod metrics;
pub mod registry;
pub mod rest;
pub mod server;
pub mod service_cidrs;
pub mod storage;
pub mod tunnels;
mod webhook_client;

pub use crate::core::{Config, Core, CoreError};
pub use server::{ServeError, serve};
