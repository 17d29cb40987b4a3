//! One request: find its Service, pass it to an endpoint, pass the answer back.

pub mod answer;
pub mod body;
pub mod direct;
mod exchange;
mod forward;
mod forwarded;
pub mod headers;
mod hops;
pub mod io;
mod pool;
mod tunnel;

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use http::header::{HOST, HeaderValue, ORIGIN};
use http::uri::{Authority, PathAndQuery};
use http::{Method, Request, Response, StatusCode, Uri, Version};
use hyper::body::{Body, Incoming};
use skiff_kit::panics;
use tokio_util::task::TaskTracker;

use self::body::ResponseBody;
use self::exchange::Exchange;
use self::headers::{Client, Overrides};
use self::pool::Pool;
use crate::access_log::{AccessLog, Line};
use crate::annotations::ToHttps;
use crate::config::{Limits, MAX_HEADERS};
use crate::edge::Shared;
use crate::edge::head::too_many;
use crate::path::normal;
use crate::route::RouteTable;
use crate::route::entry::{Route, https_url};
use crate::routes::Routes;
use crate::template::Variables;

/// Of one worker: what all workers count together would slow each of them down.
type OwnTable = Rc<Arc<RouteTable>>;

/// What the requests of one worker share. It lives on the worker's thread.
pub struct Proxy {
    routes: Arc<Routes>,
    /// The table in use, with its version, so that a request takes no lock.
    current: RefCell<(u64, OwnTable)>,
    limits: Limits,
    pool: Rc<Pool>,
    /// Where HTTPS is served, if it is.
    https_port: Option<u16>,
    /// Upgraded connections, which outlive their request.
    tunnels: TaskTracker,
    access_log: Arc<AccessLog>,
}

/// What is found out about a request on its way.
struct Asked<'t> {
    table: &'t RouteTable,
    route: Option<&'t Route>,
    line: Option<Box<Line>>,
}

impl Proxy {
    pub fn new(
        routes: Arc<Routes>,
        limits: Limits,
        https_port: Option<u16>,
        tunnels: TaskTracker,
        access_log: Arc<AccessLog>,
    ) -> Self {
        let (version, table) = routes.load();
        let current = RefCell::new((version, Rc::new(table)));
        let pool = Pool::new(&limits);
        Self { routes, current, limits, pool, https_port, tunnels, access_log }
    }

    /// Always an answer: what fails is told to the client.
    pub async fn serve(
        &self,
        client: &Client,
        shared: &Shared,
        request: Request<Incoming>,
    ) -> Response<ResponseBody> {
        let (begin, table) = (Instant::now(), self.table());
        let mut asked = Asked { table: &table, route: None, line: None };
        if let Some(refusal) = shared.refusal() {
            let line = |form| Box::new(Line::unread(form, client.ip));
            asked.line = table.settings.access_log.map(line);
            return self.over(answer::refused(refusal), begin, asked);
        }
        let settings = &table.settings;
        let behind = (settings.forwarded_headers && settings.trusts(client.ip))
            .then(|| forwarded::client(client, request.headers(), settings));
        let client = behind.as_ref().unwrap_or(client);
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let answered = {
            let answer = pin!(self.answer(client, request, &mut asked));
            panics::caught_in_place(answer).await
        };
        let response = answered.unwrap_or_else(|panicked| {
            panicked.tell("ingress", format_args!("{method} {uri}"));
            answer::internal_error()
        });
        shared.decide(response.status() == StatusCode::SWITCHING_PROTOCOLS);
        self.over(response, begin, asked)
    }

    /// The answer, which is counted and logged when its last byte has gone.
    fn over(
        &self,
        response: Response<ResponseBody>,
        begin: Instant,
        asked: Asked<'_>,
    ) -> Response<ResponseBody> {
        let Asked { table, route, line } = asked;
        let is_logged = route.is_none_or(|route| !route.policy.unlogged);
        let exchange = Exchange {
            begin,
            counts: route.map_or(&table.others, |route| &route.counts).clone(),
            status: response.status(),
            sent_bytes: 0,
            upstream: None,
            line: line.filter(|_| is_logged).map(|line| (line, self.access_log.clone())),
        };
        response.map(|body| body.of(exchange))
    }

    async fn answer(
        &self,
        client: &Client,
        mut request: Request<Incoming>,
        asked: &mut Asked<'_>,
    ) -> Response<ResponseBody> {
        let host = host_of(&request);
        let name = host.as_ref().and_then(|host| host.to_str().ok()).unwrap_or_default();
        if let Some(form) = asked.table.settings.access_log {
            asked.line = Some(Box::new(Line::new(form, client.ip, name, &request)));
        }
        let path = request.uri().path();
        panics::drill("ingress", path);
        if [Method::CONNECT, Method::TRACE].contains(request.method()) {
            return answer::method_not_allowed(request.method());
        }
        let Some(host) = &host else {
            return answer::bad_request("an HTTP/1.1 request must have one valid Host header");
        };
        if !is_ours(request.uri()) {
            return answer::bad_request("the request target is neither a path nor an http URI");
        }
        // Over HTTP/1.1 the guard has counted.
        if request.headers().len() > MAX_HEADERS {
            return answer::refused(too_many(MAX_HEADERS));
        }
        let Some(route) = asked.table.find(name, path) else {
            return answer::no_rule(name, path);
        };
        let route = route.of(request.headers());
        asked.route = Some(route);
        let length = request.body().size_hint().lower();
        let stopped = stopped(self.https_port, client, name, route, request.uri(), length);
        let cors = route.policy.cors.as_ref();
        let cors = cors.and_then(|cors| Some((cors, cors.allowed(request.headers().get(ORIGIN))?)));
        let mut response = match stopped {
            Some(answer) => answer,
            None if cors.is_some() && request.method() == Method::OPTIONS => answer::preflight(),
            None => match rewrite(route, client, name, &mut request) {
                Ok(()) => self.pass(client, host, route, request).await,
                Err(_) => answer::bad_request("the path cannot be rewritten"),
            },
        };
        if let Some((cors, allowed)) = cors {
            cors.write(allowed, response.headers_mut());
        }
        response
    }

    async fn pass(
        &self,
        client: &Client,
        host: &HeaderValue,
        route: &Route,
        mut request: Request<Incoming>,
    ) -> Response<ResponseBody> {
        if !hops::count(request.headers_mut()) {
            return answer::loop_detected(&route.target.service);
        }
        let to = route.target.backing();
        let found;
        let balancer = match &to.outside {
            None => to.balancer.as_ref(),
            // Boxed: it is rare, as in `connect`.
            Some(outside) => {
                found = Box::pin(outside.balancer()).await;
                found.as_deref()
            }
        };
        match balancer {
            Ok(balancer) => {
                let protocol = route.protocol(&to, client);
                self.forward(client, host.clone(), route, balancer, protocol, request).await
            }
            Err(why) => {
                route.counts.upstream_failed();
                answer::unavailable(why)
            }
        }
    }

    /// The one in use now.
    pub fn table(&self) -> OwnTable {
        let mut current = self.current.borrow_mut();
        if current.0 != self.routes.version() {
            let (version, table) = self.routes.load();
            *current = (version, Rc::new(table));
        }
        current.1.clone()
    }
}

/// Applies `rewrite-target`, and attaches the headers that annotations set.
fn rewrite(
    route: &Route,
    client: &Client,
    host: &str,
    request: &mut Request<Incoming>,
) -> Result<(), http::uri::InvalidUri> {
    let variables = Variables { route, uri: request.uri(), host, is_secure: client.is_secure() };
    let overrides = Overrides::of(&variables);
    if let Some(target) = route.rewrite().map(|rewrite| rewrite.expand(&variables)) {
        *request.uri_mut() = target.parse::<PathAndQuery>()?.into();
    }
    if let Some(overrides) = overrides {
        request.extensions_mut().insert(overrides);
    }
    Ok(())
}

/// What the conditions of the Ingress answer in the pod's stead. `https_port` is where HTTPS is served, if it is.
pub fn stopped(
    https_port: Option<u16>,
    client: &Client,
    host: &str,
    route: &Route,
    uri: &Uri,
    body_bytes: u64,
) -> Option<Response<ResponseBody>> {
    let policy = &route.policy;
    if let Some(why) = policy.closed {
        return Some(answer::unavailable(why));
    }
    if !policy.admits(client.ip) {
        return Some(answer::forbidden());
    }
    // A forced redirect also applies when a load balancer in front terminates TLS.
    let https_port = https_port.or((policy.to_https == ToHttps::Always).then_some(443));
    if let Some(port) = https_port.filter(|_| !client.is_secure() && route.requires_https(host)) {
        let url = https_url(host, uri, port);
        return Some(url.map_or_else(
            || answer::bad_request("cannot redirect to HTTPS: the request has no Host header"),
            |url| answer::moved(StatusCode::PERMANENT_REDIRECT, url),
        ));
    }
    let variables = Variables { route, uri, host, is_secure: client.is_secure() };
    let app_root = policy.app_root.as_ref().filter(|_| normal(uri.path()) == "/");
    if let Some(redirect) = app_root.or(policy.redirect.as_ref()) {
        return Some(answer::moved(redirect.status, redirect.location.expand(&variables)));
    }
    if let Some(rewrite) = route.rewrite().filter(|rewrite| rewrite.is_redirect()) {
        return Some(answer::moved(StatusCode::FOUND, rewrite.expand(&variables)));
    }
    policy.max_body_bytes.filter(|max| body_bytes > *max).map(answer::body_too_large)
}

/// The host asked for: that of an absolute target, else the Host header (RFC 9112 section
/// 3.2), and in HTTP/2 `:authority`, which a Host header may only repeat (RFC 9113 section
/// 8.3.1). HTTP/1.0 may have none, which is the empty host.
fn host_of(request: &Request<Incoming>) -> Option<HeaderValue> {
    let mut hosts = request.headers().get_all(HOST).iter();
    match (request.uri().authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => None,
        (Some(authority), host, None) if request.version() == Version::HTTP_2 => {
            let same = |host: &HeaderValue| {
                host.as_bytes().eq_ignore_ascii_case(authority.as_str().as_bytes())
            };
            let value = HeaderValue::from_str(authority.as_str()).ok();
            value.filter(|value| is_host(value) && host.is_none_or(same))
        }
        (_, None, _) if request.version() >= Version::HTTP_11 => None,
        (_, Some(host), None) if !is_host(host) => None,
        (Some(authority), ..) => HeaderValue::from_str(authority.as_str()).ok().filter(is_host),
        (None, Some(host), None) => Some(host.clone()),
        (None, None, None) => Some(HeaderValue::from_static("")),
    }
}

/// `uri-host [ ":" port ]`, and not empty: what has a name or a password before it, or a path
/// behind it, would be read in different ways by different programs.
fn is_host(value: &HeaderValue) -> bool {
    let text = value.to_str().unwrap_or_default();
    is_plain_host(text) || {
        let authority = text.parse::<Authority>();
        authority.is_ok_and(|authority| !authority.host().is_empty() && !text.contains('@'))
    }
}

/// Most hosts are letters, digits, dots and hyphens: these need no parser, which would allocate.
pub fn is_plain_host(text: &str) -> bool {
    let (name, port) = text.split_once(':').unwrap_or((text, "80"));
    let in_name = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.' || byte == b'-';
    let is_port = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    !name.is_empty() && name.bytes().all(in_name) && is_port
}

/// A path, or a whole URI (RFC 9112 section 3.2.2). `*` and what only CONNECT may ask for name
/// nothing that an Ingress could have.
fn is_ours(uri: &Uri) -> bool {
    let scheme = uri.scheme_str().is_none_or(|scheme| ["http", "https"].contains(&scheme));
    let authority_form = uri.scheme().is_none() && uri.authority().is_some();
    scheme && !authority_form && uri.path().starts_with('/')
}
