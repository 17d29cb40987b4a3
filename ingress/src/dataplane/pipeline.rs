//! The phases of a request, which are the same for every protocol and every kind of route.
//! `Proxy::serve` runs them in order, and README.md describes them.

mod answer;
mod attempts;
mod authorize;
mod backend;
mod compress;
mod filter;
mod forward;
mod forwarded;
mod hops;
mod log;
mod normalize;
mod replay;
mod rewrite;
mod route;
mod stream;

use std::cell::RefCell;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use skiff_kit::fair::Slots;
use skiff_kit::panics;

use self::authorize::Allowed;
pub use self::authorize::stopped;
use self::filter::ResponseFilters;
use self::log::{AccessLog, Record};
use super::Limits;
use super::pool::{Leases, Pool};
use super::transport::message::{Rejection, Request, Response};
use crate::model::affinity;
use crate::model::auth::basic::PasswordChecker;
use crate::model::balancer::Moment;
use crate::model::client::Client;
use crate::model::limits::Limiter;
use crate::model::route::conditions::RequestHead;
use crate::model::route::{Route, RouteTable};
use crate::model::routes::Routes;
use crate::model::template::Variables;

/// A worker's own reference, because a count that all workers share would slow them down.
type OwnTable = Rc<Arc<RouteTable>>;

/// What all workers share.
#[derive(Default)]
pub struct Common {
    access_log: AccessLog,
    limiter: Arc<Limiter>,
    passwords: PasswordChecker,
}

/// What the requests of one worker share. It lives on the worker's thread.
pub struct Proxy {
    routes: Arc<Routes>,
    /// The table in use, with its version, so that a request takes no lock.
    current: RefCell<(u64, OwnTable)>,
    pub(super) limits: Limits,
    pool: Rc<Pool>,
    /// Where HTTPS is served, if it is.
    https_port: Option<u16>,
    common: Arc<Common>,
    /// For mirrored requests, which outlive the original.
    this: Weak<Self>,
    mirrored: Slots,
    compressors: Slots,
}

/// Where a request comes from.
#[derive(Clone, Copy)]
pub(super) struct Downstream<'d> {
    pub client: &'d Client,
    pub leases: &'d Leases,
    /// Sends a 103 response with these headers.
    pub send_hints: Option<&'d dyn Fn(HeaderMap)>,
}

/// What the phases after routing work with.
#[derive(Clone, Copy)]
struct Context<'c> {
    proxy: &'c Proxy,
    table: &'c RouteTable,
    downstream: Downstream<'c>,
    route: &'c Route,
    /// The value of `upstream-hash-by`.
    hash: Option<u64>,
}

impl<'c> Context<'c> {
    /// The context for a request that the ingress makes for this one.
    fn subrequest(&self, route: &'c Route) -> Self {
        Self {
            route,
            hash: None,
            downstream: Downstream { send_hints: None, ..self.downstream },
            ..*self
        }
    }
}

impl Proxy {
    pub fn new(
        routes: Arc<Routes>,
        limits: Limits,
        https_port: Option<u16>,
        common: Arc<Common>,
    ) -> Rc<Self> {
        let (version, table) = routes.load();
        Rc::new_cyclic(|this| Self {
            routes,
            current: RefCell::new((version, Rc::new(table))),
            pool: Pool::new(&limits),
            limits,
            https_port,
            common,
            this: this.clone(),
            mirrored: Slots::new(attempts::MAX_MIRRORED),
            compressors: Slots::new(compress::MAX_COMPRESSORS),
        })
    }

    pub fn now(&self) -> Moment {
        self.routes.now()
    }

    /// The table that is in use now.
    pub fn table(&self) -> OwnTable {
        let mut current = self.current.borrow_mut();
        if current.0 != self.routes.version() {
            let (version, table) = self.routes.load();
            *current = (version, Rc::new(table));
        }
        current.1.clone()
    }

    /// Returns the response, and the record that logs the request when it is dropped. Dropping the
    /// future cancels the request.
    pub(super) async fn serve(
        &self,
        downstream: Downstream<'_>,
        request: Result<&mut Request, &Rejection>,
    ) -> (Response, Record<'_>) {
        let (table, peer) = (self.table(), downstream.client);
        let mut record = Record::new(&table, &self.common.access_log, peer.ip);
        let method = request.as_ref().map(|request| request.method.clone()).unwrap_or_default();
        let proxied = request
            .as_ref()
            .ok()
            .and_then(|request| normalize::proxied_client(peer, request, &table.settings));
        let downstream = Downstream { client: proxied.as_deref().unwrap_or(peer), ..downstream };
        let mut response = match request {
            Err(rejection) => answer::rejected(rejection),
            Ok(request) => {
                let result = panics::caught_in_place(pin!(self.run(
                    &table,
                    downstream,
                    request,
                    &mut record
                )))
                .await;
                match result {
                    Ok(Ok(response) | Err(response)) => response,
                    Err(panicked) => {
                        panicked.tell("ingress", format_args!("{method} {}", request.uri));
                        answer::internal_error()
                    }
                }
            }
        };
        filter::finish(&mut response, &method, downstream.client, &table.settings);
        response.client_timeout = response.client_timeout.max(self.limits.idle_timeout);
        record.set_response(&response);
        (response, record)
    }

    /// A phase ends the request by returning the response as its error.
    async fn run(
        &self,
        table: &RouteTable,
        downstream: Downstream<'_>,
        request: &mut Request,
        record: &mut Record<'_>,
    ) -> Result<Response, Response> {
        let client = downstream.client;
        let host = normalize::normalize(request, &table.settings);
        record.set_request(client.ip, host.as_ref().ok(), request);
        let host = host?;

        let route = route::route(table, client, &host, request)?;
        record.set_route(route);
        let variables = Variables { route, client, head: head_of(request, &host) };
        let hash = route.policy.hash_by.as_ref().map(|key| affinity::id(key.expand(&variables)));
        let context = Context { proxy: self, table, downstream, route, hash };
        let filters = ResponseFilters::new(&variables, request.version, &table.settings);

        let (mut allowed, body_bytes) = (Allowed::default(), request.body.length().unwrap_or(0));
        let authorized = authorize::authorize(
            &context,
            &variables,
            body_bytes,
            filters.is_preflight,
            &mut allowed,
        )
        .await;
        record.slot = allowed.slot.take();

        let response = match authorized
            .and_then(|()| rewrite::rewrite(&context, &host, &allowed.identity, request))
        {
            Ok(()) => {
                let response = attempts::forward(&context, request).await;
                allowed.forwarded(route, response.status);
                response
            }
            Err(response) => response,
        };
        Ok(filters.apply(&context, allowed.cookies, response).await)
    }
}

fn head_of<'r>(request: &'r Request, host: &'r HeaderValue) -> RequestHead<'r> {
    let Request { method, uri, headers, .. } = request;
    RequestHead { method, uri, headers, host: host.to_str().unwrap_or_default() }
}
