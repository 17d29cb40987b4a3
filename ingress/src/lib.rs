//! The ingress: traffic from outside the cluster to pods, by Ingresses and the Gateway API.
//!
//! `objects` watches the API, and `driver` applies each change to the route model in `route`, into
//! which `route::reader` (with `annotations`) and `gateway` translate. `server` accepts connections,
//! `edge` rejects malformed requests, and `proxy` applies a route's filters and forwards requests
//! directly to pod addresses. `metrics`, `health`, `access_log` and `inspector` report on it.

mod access_log;
pub mod acme;
mod affinity;
pub mod annotations;
pub mod auth;
pub mod balancer;
mod canary;
pub mod certificates;
mod claims;
pub mod config;
mod cors;
mod descriptors;
mod driver;
pub mod edge;
mod error;
pub mod gateway;
mod health;
mod hosts;
mod http2;
mod inspector;
mod intern;
mod limits;
mod local;
pub mod matcher;
pub mod metrics;
mod named;
mod objects;
pub mod outside;
mod path;
pub mod pattern;
pub mod proxy;
pub mod range;
mod redirect;
mod restrictions;
mod rewrite;
pub mod route;
pub mod routes;
pub mod secret_data;
mod secrets;
pub mod server;
pub mod settings;
pub mod status;
pub mod target;
pub mod template;
pub mod told;

pub use certificates::own::{Remote, Signer};
pub use certificates::{Authority, Own, Reserved};
pub use config::{Config, LeaderApi, Limits, Tls};
pub use driver::{run, run_on};
pub use error::IngressError;
pub use inspector::Inspector;
pub use server::Server;
