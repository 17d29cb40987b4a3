//! The integration tests of this crate, in one program.

#![allow(clippy::unwrap_used)]

mod abuse;
mod bandwidth;
mod bridge;
mod differential;
mod hostport;
mod lab;
mod nftables;
mod options;
mod plan;
mod standard;
