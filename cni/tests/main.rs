//! The integration tests of this crate, in one program.

#![allow(clippy::unwrap_used)]

mod abuse;
mod bridge;
mod differential;
mod hostport;
mod lab;
mod options;
mod plan;
mod standard;
