//! The ingress: HTTP from outside the cluster to pods, by the rules of Ingress objects.
//!
//! `route` with `matcher`, `path`, `pattern`, `claims`, `hosts` and `target`, `annotations` with `canary`, `cors`,
//! `range`, `redirect`, `restrictions`, `rewrite` and `template`, `settings`, `balancer`, `certificates::table`, `edge::framing`, `edge::head`,
//! `edge::proxy_protocol`, and `proxy::direct`'s `request` and `response` are pure. `objects` and `secrets` are what
//! the API shows, `driver` takes each change into the route table, `server` runs the threads, `certificates` are shown to
//! who speaks TLS, `edge` refuses what is no request, `proxy` passes requests straight to pod addresses, not
//! through the Service's; `metrics`, `health`, `access_log` and `inspector` tell of it. `outside` asks name servers
//! for what is no Service's pods.

mod access_log;
mod affinity;
pub mod annotations;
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
mod health;
mod hosts;
mod http2;
mod inspector;
mod intern;
mod local;
pub mod matcher;
pub mod metrics;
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
mod secrets;
pub mod server;
pub mod settings;
pub mod status;
pub mod target;
pub mod template;
pub mod told;

pub use certificates::{Authority, Own, Reserved};
pub use config::{Config, Limits, Tls};
pub use driver::{run, run_on};
pub use error::IngressError;
pub use inspector::Inspector;
pub use server::Server;
