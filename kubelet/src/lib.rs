//! The node agent: runs pods through containerd and calls the pod network's plugins.
//!
//! [`run`] is the whole kubelet over [`ports::Runtime`], [`ports::Network`] and the API. The
//! crate's README lists its layers.

pub mod admission;
pub mod backup;
pub mod config;
mod cri;
pub mod device;
mod device_claims;
pub mod eviction;
pub mod host;
pub mod image;
pub mod metrics;
pub mod network;
pub mod node;
mod orphans;
pub mod pod;
pub mod ports;
pub mod probe;
mod run;
pub mod runtime;
pub mod server;
pub mod setup;
mod shutdown;
pub mod static_pod;
pub mod stats;
#[cfg(feature = "testing")]
pub mod testing;
pub mod volume;
pub mod worker;

pub use config::Config;
pub use run::{KubeletError, remove_everything, run};
pub use server::NodeServer;
