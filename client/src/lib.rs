//! Talking to the API server: the `Api` trait, over gRPC and over Kubernetes' REST, and what
//! components build on it (watcher, cache, work queue, event recorder).

pub mod api;
pub mod cache;
pub mod dial;
pub mod election;
pub mod event;
#[cfg(test)]
mod fuzz;
pub mod grpc;
pub mod kubeconfig;
pub mod pool;
mod proxy;
pub mod queue;
pub mod rest;
pub mod scan;
#[cfg(feature = "testing")]
pub mod testing;
pub mod transport;
pub mod tunnel;
pub mod upgraded;
pub mod warnings;
pub mod watcher;
pub mod websocket;
pub mod wire;

pub use api::*;
pub use cache::{Cache, Change};
pub use grpc::GrpcApi;
pub use kubeconfig::Kubeconfig;
pub use queue::Queue;
pub use rest::RestApi;
