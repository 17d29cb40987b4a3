//! Domain-free parts: the accept loop, TCP keepalive, the health endpoint, addresses and their ranges, service graph, backoff, clock steps, caught panics, tasks, PKI and TLS, connection and tar header limits, corked streams, HTTP clients, metrics, telemetry, text decoding, versions.

pub mod accept;
pub mod address;
pub mod amount;
pub mod backoff;
#[cfg(target_os = "linux")]
pub mod bounded;
pub mod causes;
pub mod cidr;
pub mod clock;
pub mod connections;
pub mod cork;
#[cfg(target_os = "linux")]
pub mod dial;
pub mod edge;
pub mod fair;
pub mod graph;
pub mod header_limit;
pub mod health;
pub mod http;
#[cfg(target_os = "linux")]
pub mod inotify;
pub mod intern;
#[cfg(target_os = "linux")]
pub mod manifest_dir;
#[cfg(all(target_os = "linux", feature = "memory"))]
pub mod memory;
pub mod metrics;
pub mod panics;
pub mod pki;
#[cfg(target_os = "linux")]
pub mod process_log;
pub mod redact;
pub mod soft_limit;
pub mod task;
pub mod tcp;
pub mod telemetry;
pub mod text;
pub mod tls;
pub mod version;

pub use task::spawn;
