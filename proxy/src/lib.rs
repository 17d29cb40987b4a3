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
//! `driver` follows the API and sets the pace; `writer` holds the table; `backend` says what a mode is; `monitor` hears
//! of others who flush our rules; `conntrack` forgets UDP flows to where they must not go any more; `health_check` tells
//! load balancers which nodes have endpoints.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod addresses;
pub mod announcer;
pub mod backend;
pub mod config;
pub mod conntrack;
pub mod counters;
pub mod driver;
pub mod error;
mod escape;
pub mod firewall;
mod health_check;
pub mod host;
pub mod iptables;
pub mod ipvs;
pub mod live;
pub mod model;
pub mod monitor;
mod netfilter;
pub mod nftables;
pub mod pod_network;
pub mod policy;
mod range;
pub mod reserved;
pub mod settings;
pub mod table;
pub mod tracer;
pub mod tracker;
mod userspace;
mod writer;

pub use config::{Config, Mode};
pub use counters::Counters;
pub use driver::{cleanup, run};
pub use error::ProxyError;
pub use ipvs::plan::Scheduler;
