//! The service proxy: Services and EndpointSlices become rules in the kernel; and, in `policy`, NetworkPolicies do.
//!
//! Source: the Kubernetes documentation of Services ("Virtual IPs and Service Proxies") and kube-proxy's iptables
//! mode for what each field means. How the rules are written is our own.
//!
//! ```text
//! caches -> tracker -> table -> Backend of the mode
//!           (what      (pure)     nftables    constant rules, and a few elements of maps, through netlink
//!            changed)             iptables    whole chains, by difference, through iptables-restore
//!                                 ipvs        virtual servers, with rules of the nftables mode in front
//!                                 userspace   a relay in this process
//! ```
//!
//! The crate's README lists the modules and their layers.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod announcer;
pub mod backend;
pub mod config;
pub mod diagnose;
pub mod driver;
pub mod error;
pub mod kernel;
pub mod listeners;
pub mod model;
mod node_warning;
mod pace;
pub mod pod_network;
pub mod policy;
mod service;

pub use config::Config;
pub use driver::{cleanup, run};
pub use error::ProxyError;
pub use model::counters::Counters;
pub use model::mode::{Mode, Scheduler};
pub use service::sysctls::keep_sysctls;
