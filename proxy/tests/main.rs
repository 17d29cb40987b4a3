//! The integration tests of this crate, in one program.

#![allow(clippy::unwrap_used)]

#[macro_use]
mod modes;

mod agree;
mod announcer;
mod bypass;
mod conformance;
mod drills;
mod early;
mod faults;
mod hung_nft;
mod ipvs;
mod kernel;
mod lab;
mod nftables;
mod node_health;
mod other_nodes;
mod plan;
mod pod_network;
mod policies;
mod policy;
mod probe;
mod restart;
mod rules;
mod sequence;
mod sysctls;
mod ways;
