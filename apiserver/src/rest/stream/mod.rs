//! Streams to pods for Kubernetes' clients: exec, attach and port-forward. A request becomes a
//! WebSocket or a SPDY connection, and what that carries becomes a call of the API.
//!
//! ```text
//! kubectl exec          WebSocket, v5.channel.k8s.io ── channels ─┐
//! older, or fallback    SPDY/3.1 ── session ──────────────────────┴─ command ── Api::exec
//! kubectl port-forward  SPDY/3.1, plain or in a WebSocket ── session ── forward ── Api::port_forward
//! client libraries      WebSocket, v4.channel.k8s.io ── channels ───────┘
//! ```
//!
//! Every queue is short and bounded: who reads slowly slows the other side down.

mod channels;
mod command;
mod forward;
#[cfg(test)]
mod fuzz;
pub mod logs;
mod protocol;
mod spdy;
pub mod upgrade;

use std::future::Future;
use std::sync::{Arc, LazyLock};

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use skiff_client::Target;
use skiff_client::upgraded::Wire;
use skiff_client::websocket::Speaker;
use skiff_kit::fair::{Slot, Slots};
use skiff_kit::panics;
use skiff_proto::Status;
use skiff_proto::resource::PODS;
use skiff_proto::status::reason;
use tonic::body::Body;

use crate::audit::Record;
use crate::context::RequestContext;
use crate::core::Core;
use crate::join::revoked::Shown;
use crate::registry::Caller;
use crate::registry::edge::Edge;
use skiff_kit::connections::Connection;
use upgrade::Upgrade;

/// Limits the connections that leave HTTP for one purpose.
pub struct Bound {
    slots: LazyLock<Slots>,
    /// For the error.
    of: &'static str,
}

/// Of all clients. Each may hold some 200 KiB on its way.
const MAX_CONNECTIONS: usize = 1024;

impl Bound {
    pub const fn new(of: &'static str) -> Self {
        Self { slots: LazyLock::new(|| Slots::new(MAX_CONNECTIONS)), of }
    }

    fn acquire<B>(&self, request: &Request<B>) -> Result<Slot, Status> {
        let context = request.extensions().get::<Arc<RequestContext>>();
        let tenant = context.map_or("", |context| context.user.tenant());
        self.slots.try_acquire(tenant).ok_or_else(|| {
            let why = format!("too many {}, please try again later", self.of);
            Status::new(reason::TOO_MANY_REQUESTS, why)
        })
    }
}

static STREAMS: Bound = Bound::new("exec, attach and port-forward connections");

/// This side of a WebSocket.
const WEB_SOCKET: Wire = Wire::WebSocket(Speaker::Server);

/// Subresources of pods that are answered here.
const SUBRESOURCES: &[&str] = &["exec", "attach", "portforward"];

pub fn is_meant(target: &Target) -> bool {
    target.resource == PODS && SUBRESOURCES.contains(&target.subresource.as_str())
}

/// Answers a request for `target`, whose subresource is one of `SUBRESOURCES`.
pub async fn answer(
    core: &Arc<Core>,
    caller: Caller,
    target: Target,
    request: Request<Incoming>,
) -> Result<Response<Body>, Status> {
    // Before the request's options are checked, so that a forbidden request always gets 403.
    caller.authorize_stream(&target).await?;
    if !matches!(*request.method(), http::Method::GET | http::Method::POST) {
        return Err(super::method_not_allowed());
    }
    let caller = Edge::new(caller);
    match target.subresource.as_str() {
        "portforward" => forward::answer(core, caller, target, request).await,
        _ => command::answer(core, caller, target, request).await,
    }
}

/// Answers that the protocol changes, and has `work` go on with the connection: until it is done,
/// the client is gone, its certificate is revoked, or the server stops.
pub fn switch<W, F>(
    core: &Core,
    bound: &'static Bound,
    upgrade: &Upgrade,
    request: Request<Incoming>,
    work: W,
) -> Result<Response<Body>, Status>
where
    W: FnOnce(TokioIo<Upgraded>) -> F + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let permit = bound.acquire(&request)?;
    let path = request.uri().path().to_owned();
    let connection = request.extensions().get::<Arc<Connection>>().cloned();
    let audit = request.extensions().get::<Arc<Record>>().cloned();
    let shown = request.extensions().get::<Arc<Shown>>().cloned();
    let client_failed = super::client_socket::failed(&request);
    let revoked = core.revoked().clone();
    let revocation = async move {
        match shown {
            // Revoked while the protocol changed.
            Some(shown) if revoked.check(&shown).is_err() => {}
            Some(shown) => revoked.revocation(&shown).await,
            None => std::future::pending().await,
        }
    };
    let work = async move {
        // It counts as one until the end.
        let _held = (permit, connection, audit);
        match hyper::upgrade::on(request).await {
            Ok(connection) => tokio::select! {
                () = work(TokioIo::new(connection)) => {}
                () = revocation => {}
                () = client_failed => {}
            },
            Err(why) => tracing::debug!("connection upgrade failed: {why}"),
        }
    };
    let shutdown = core.config().shutdown.clone();
    skiff_kit::spawn(shutdown.run_until_cancelled_owned(async move {
        if let Err(panicked) = panics::caught(work).await {
            panicked.tell("apiserver", path);
        }
    }));
    Ok(upgrade.answer())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authn::User;

    #[test]
    fn the_accounts_of_one_namespace_get_half_of_the_upgraded_connections() {
        let bound = Bound::new("streams");
        let open = |account: &str| {
            let user = User::new(&format!("system:serviceaccount:{account}"), &[]);
            let mut request = Request::new(());
            request.extensions_mut().insert(Arc::new(RequestContext::new(Arc::new(user))));
            bound.acquire(&request)
        };
        let held: Vec<Slot> = (0..).map_while(|n| open(&format!("shop:a{n}")).ok()).collect();
        assert_eq!(held.len(), 512);
        assert_eq!(open("shop:late").expect_err("is rejected").code, 429);
        assert!(open("bank:app").is_ok());
    }
}
