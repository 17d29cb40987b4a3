//! From Ingresses, classes, Services and EndpointSlices to a route table. Pure: the same
//! objects give the same table, in whatever order they came.
//!
//! ```text
//! an Ingress ─▶ reader ─▶ its claims ─▶ host by host, the oldest first ─▶ RouteTable
//! a Service, its slices ─▶ Target, which the routes lead to already
//! ```

mod classes;
pub mod entry;
mod host;
mod reader;
mod router;

use std::sync::Arc;

pub use self::classes::{CLASS_NAME, CONTROLLER, Classes, DEFAULT_CLASS_ANNOTATION};
pub use self::entry::Route;
pub use self::router::Router;
use crate::matcher::{Matcher, Path};
use crate::metrics::Counts;
use crate::settings::Settings;

/// Where requests go. What does not change is the same in the next one.
#[derive(Debug, Clone, Default)]
pub struct RouteTable {
    matcher: Matcher<Arc<Route>>,
    pub settings: Arc<Settings>,
    /// Of requests that no route is found for.
    pub others: Arc<Counts>,
}

impl RouteTable {
    pub fn find(&self, host: &str, path: &str) -> Option<&Arc<Route>> {
        self.matcher.find(host, path)
    }
}

/// What an Ingress asks for at one host.
#[derive(Debug)]
struct Claim {
    path: Path,
    route: Arc<Route>,
    role: Role,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Role {
    /// The path itself.
    Main,
    /// Some of the requests of whoever has the path.
    Canary,
    /// A host that nobody else has: its clients are sent to its twin with or without `www.`.
    Twin,
    /// The redirect of `/`, for an Ingress with `app-root` that has no rule for that path.
    AppRoot,
    /// Another name for the host with this key, unless an Ingress has a rule for the name.
    Alias(Arc<str>),
}
