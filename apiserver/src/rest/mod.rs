//! The REST face: what kubectl, client-go and every other client of Kubernetes speak. It reads a
//! request, calls the core as its user, and writes the answer; nothing is decided here.
//!
//! ```text
//! path ─┬▶ objects     verbs over `client::Api`: the same that gRPC calls
//!       ├▶ stream      exec, attach and port-forward of pods
//!       ├▶ proxy       what pods and services answer themselves
//!       ├▶ aggregated  groups that another API server serves
//!       ├▶ node_page   what a kubelet tells of itself
//!       ├▶ node_images image archives for a node to import
//!       ├▶ node_volumes backups of a node's volumes
//!       ├▶ discovery   which kinds there are
//!       ├▶ openapi     which fields they have
//!       └▶ server      health, version, metrics
//! ```

mod accept;
mod aggregated;
mod body;
pub(crate) mod client_socket;
mod discovery;
mod first_document;
mod lists;
mod metrics;
mod node_images;
mod node_page;
mod node_volumes;
mod objects;
mod openapi;
mod options;
mod path;
mod protobuf_cache;
mod proxy;
mod query;
mod reply;
mod request_info;
mod server;
mod stream;
mod view;
mod watch;

use std::sync::Arc;

use http::{Method, Request, Response};
use hyper::body::Incoming;
use skiff_proto::Status;
use skiff_proto::resource::{COMPONENT_STATUSES, ENDPOINTS};
use skiff_proto::status::reason;
use tonic::body::Body;

use crate::authn::{self, User};
use crate::authz;
use crate::context::RequestContext;
use crate::core::Core;
use crate::registry::Caller;
use path::Path;

pub use reply::{failure, warn};
pub use request_info::RequestInfo;

const ENDPOINTS_DEPRECATED: &str =
    "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";

type Answer = Result<Response<Body>, Status>;

/// One request, and who asks.
pub struct Asked {
    pub core: Arc<Core>,
    pub user: Arc<User>,
    pub request: Request<Incoming>,
}

pub async fn answer(
    core: &Arc<Core>,
    request: Request<Incoming>,
    info: RequestInfo,
    user: Arc<User>,
) -> Response<Body> {
    let asked = Asked { core: core.clone(), user, request };
    route(asked, info).await.unwrap_or_else(|status| failure(&status))
}

/// Objects are authorized by the core, as for every face; other paths by what they are.
async fn route(asked: Asked, info: RequestInfo) -> Answer {
    let RequestInfo { path, query, verb } = info;
    // Nothing that a stranger sends is read.
    if asked.user.is_anonymous() && !matches!(path, Path::Server) {
        return Err(authn::unauthorized());
    }
    if !matches!(path, Path::Objects(_)) {
        options::timeout(&query)?;
    }
    if matches!(&path, Path::Objects(target) if target.resource == ENDPOINTS) {
        asked.context().warn(ENDPOINTS_DEPRECATED);
    }
    if matches!(&path, Path::Objects(target) if target.resource == COMPONENT_STATUSES) {
        asked.context().warn("v1 ComponentStatus is deprecated in v1.19+");
    }
    match path {
        Path::Objects(target) if stream::is_meant(&target) => {
            stream::answer(&asked.core, asked.caller(), target, asked.request).await
        }
        Path::Objects(target) if node_images::is_meant(&target) => {
            node_images::answer(asked, target).await
        }
        Path::Objects(target) if node_volumes::is_meant(&target) => {
            node_volumes::answer(asked, target).await
        }
        Path::Objects(target) if proxy::is_meant(&target) => proxy::answer(asked, target).await,
        Path::Objects(target) if node_page::is_meant(&target) => {
            node_page::answer(asked, target).await
        }
        Path::Objects(target) => match asked.core.egress().extension(&target.resource).await? {
            Some(by) => aggregated::answer(asked, verb, target, by).await,
            None => objects::answer(asked, verb, target, query).await,
        },
        Path::Discovery(place) => {
            asked.may_read().await?;
            discovery::answer(asked, &place).await
        }
        Path::Server => {
            asked.may_read().await?;
            let (core, request) = (&asked.core, &asked.request);
            if !request.uri().path().starts_with("/openapi/") {
                return server::answer(&asked).await;
            }
            openapi::answer(core, &asked.user, request.method(), request.uri(), request.headers())
                .await
        }
    }
}

impl Asked {
    /// The context that the server attached to the request.
    fn context(&self) -> Arc<RequestContext> {
        let attached = self.request.extensions().get::<Arc<RequestContext>>().cloned();
        attached.unwrap_or_else(|| Arc::new(RequestContext::new(self.user.clone())))
    }

    fn caller(&self) -> Caller {
        self.core.caller(self.context())
    }

    /// Whether the user may read the path; nothing else can be done to one.
    async fn may_read(&self) -> Result<(), Status> {
        let (method, path) = (self.request.method(), self.request.uri().path());
        let reads = matches!(*method, Method::GET | Method::HEAD);
        let verb = if reads { "get".to_owned() } else { method.as_str().to_ascii_lowercase() };
        let wanted = authz::Request::Path { verb: &verb, path };
        self.core.gate().authorize(&self.user, &wanted, Some(&self.context())).await?;
        if reads { Ok(()) } else { Err(method_not_allowed()) }
    }
}

fn method_not_allowed() -> Status {
    let message = "the server does not allow this method on the requested resource";
    Status::new(reason::METHOD_NOT_ALLOWED, message)
}

fn not_found() -> Status {
    Status::not_served()
}
