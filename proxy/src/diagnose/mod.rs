//! Reads and evaluates the rules of this host, for `skiff trace` and `skiff check`.

pub(crate) mod cluster_dns;
pub mod firewall;
pub mod live;
