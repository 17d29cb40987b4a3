//! The phase that decides whether a request is forwarded: source ranges, redirects, client
//! certificates, limits, passwords and external authentication. Every failure rejects the request.

use std::sync::Arc;

use http::header::{AUTHORIZATION, HOST, HeaderValue, SET_COOKIE, WWW_AUTHENTICATE};
use http::uri::PathAndQuery;
use http::{StatusCode, Uri};
use skiff_proto::model::gateway::RouteKind;

use super::{Context, answer, backend, hops, rewrite};
use crate::dataplane::transport::message::{Request, Response};
use crate::model::auth::basic::BasicAuthError;
use crate::model::auth::client::Rejection;
use crate::model::auth::external::ExternalAuth;
use crate::model::limits::{Exceeded, Slot};
use crate::model::path::normal;
use crate::model::route::conditions::RequestHead;
use crate::model::route::entry::{Route, https_url};
use crate::model::route::filters::{HeaderEdit, HeaderEdits};
use crate::model::route::policy::ToHttps;
use crate::model::template::Variables;

/// What the checks add to a request that they allow.
#[derive(Default)]
pub struct Allowed {
    /// The headers that identify the client to the backend.
    pub identity: HeaderEdits,
    /// Cookies of the authentication service, for the client.
    pub cookies: Vec<HeaderValue>,
    pub slot: Option<Arc<Slot>>,
}

impl Allowed {
    /// Drops the cookies if the backend has responded with an error, as ingress-nginx does.
    pub fn forwarded(&mut self, route: &Route, status: StatusCode) {
        let always =
            route.policy.external_auth.as_ref().is_some_and(|auth| auth.always_sets_cookie);
        if status >= StatusCode::BAD_REQUEST && !always {
            self.cookies.clear();
        }
    }
}

pub(super) async fn authorize(
    context: &Context<'_>,
    variables: &Variables<'_>,
    body_bytes: u64,
    is_preflight: bool,
    allowed: &mut Allowed,
) -> Result<(), Response> {
    if let Some(response) = stopped(context.proxy.https_port, variables, body_bytes) {
        return Err(response);
    }
    allowed.identity = check_certificate(variables)?;
    // Browsers send no credentials with a preflight request.
    if is_preflight {
        return Err(answer::with_body(StatusCode::NO_CONTENT, String::new()));
    }
    let policy = &variables.route.policy;
    if policy.limits.is_active() || policy.authenticates() {
        // Boxed: it would double the size of every request's future.
        Box::pin(check_access(context, variables, allowed)).await?;
    }
    Ok(())
}

/// What the route's policy answers in the pod's stead. `https_port` is where HTTPS is served, if it is.
pub fn stopped(
    https_port: Option<u16>,
    variables: &Variables<'_>,
    body_bytes: u64,
) -> Option<Response> {
    let Variables { route, client, head: RequestHead { host, uri, .. } } = *variables;
    let policy = &route.policy;
    if let Some(why) = &policy.fault {
        // gRPC clients report 503 as UNAVAILABLE, which the Gateway API requires for them.
        return Some(match route.kind {
            Some(RouteKind::Grpc) => answer::unavailable(why),
            _ => answer::text(StatusCode::INTERNAL_SERVER_ERROR, why.to_string()),
        });
    }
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
    if let Some(redirect) = policy.filters.as_ref().and_then(|filters| filters.redirect.as_ref()) {
        return Some(redirect.location(client, host, uri, &route.path).map_or_else(
            || answer::bad_request("cannot redirect: the request has no Host header"),
            |url| answer::moved(redirect.status, url),
        ));
    }
    let app_root = policy.app_root.as_ref().filter(|_| normal(uri.path()) == "/");
    if let Some(redirect) = app_root.or(policy.redirect.as_ref()) {
        return Some(answer::moved(redirect.status, redirect.location.expand(variables)));
    }
    if let Some(rewrite) = route.rewrite().filter(|rewrite| rewrite.is_redirect()) {
        return Some(answer::moved(StatusCode::FOUND, rewrite.expand(variables)));
    }
    policy.max_body_bytes.filter(|max| body_bytes > *max).map(answer::body_too_large)
}

/// Checks the client's certificate.
fn check_certificate(variables: &Variables<'_>) -> Result<HeaderEdits, Response> {
    let Some(auth) = &variables.route.policy.client_auth else { return Ok(HeaderEdits::default()) };
    auth.0.check(variables.client.tls.as_deref()).map_err(|rejection| {
        let bad_request = |message: String| answer::text(StatusCode::BAD_REQUEST, message);
        match (rejection, &auth.error_page) {
            (Rejection::NotRequested, _) => answer::misdirected(),
            (Rejection::WrongSubject, _) => {
                answer::text(StatusCode::FORBIDDEN, "the client certificate is not allowed".into())
            }
            (_, Some(page)) => answer::moved(StatusCode::FOUND, page.expand(variables)),
            (Rejection::Missing, None) => bad_request("a client certificate is required".into()),
            (Rejection::Invalid(why), None) => {
                bad_request(format!("the client certificate was rejected: {why}"))
            }
        }
    })
}

/// Applies the limits, and checks the password and the authentication service.
async fn check_access(
    context: &Context<'_>,
    variables: &Variables<'_>,
    allowed: &mut Allowed,
) -> Result<(), Response> {
    let (route, policy) = (variables.route, &*variables.route.policy);
    if policy.limits.is_active() {
        let (ip, now) = (variables.client.ip, context.proxy.now());
        let admitted = context.proxy.common.limiter.admit(
            &policy.limits,
            &(&route.source, route.kind),
            ip,
            now,
        );
        allowed.slot = admitted.map_err(|exceeded| {
            let (status, message) = match exceeded {
                Exceeded::Rate => (context.table.settings.rate_limit_status, "too many requests"),
                Exceeded::Connections => {
                    (context.table.settings.connection_limit_status, "too many concurrent requests")
                }
            };
            let status = status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
            answer::text(status, format!("{message} from your IP address"))
        })?;
    }
    if let Some(auth) = &policy.basic_auth {
        let checked = context
            .proxy
            .common
            .passwords
            .check(
                auth,
                &context.route.source.namespace,
                variables.client.ip,
                variables.head.headers,
            )
            .await;
        checked.map_err(|error| match error {
            BasicAuthError::Unauthorized => unauthorized([&auth.challenge].into_iter()),
            BasicAuthError::Overloaded => answer::unavailable("too many password checks"),
        })?;
    }
    if let Some(auth) = &policy.external_auth {
        check_externally(context, auth, variables, allowed).await?;
    }
    if policy.basic_auth.is_some() {
        // First, because the authentication service may have supplied another one.
        allowed.identity.0.insert(0, HeaderEdit::Remove(AUTHORIZATION));
    }
    Ok(())
}

async fn check_externally(
    context: &Context<'_>,
    auth: &ExternalAuth,
    variables: &Variables<'_>,
    allowed: &mut Allowed,
) -> Result<(), Response> {
    let failed = |why: &str| {
        let message = format!("the authentication service failed: {why}");
        answer::text(StatusCode::INTERNAL_SERVER_ERROR, message)
    };
    if let Some(why) = auth.why_unavailable() {
        return Err(failed(&why));
    }
    let response =
        ask_service(context, auth, variables, &allowed.identity).await.map_err(failed)?;
    let (status, headers) = (response.status, &response.headers);
    allowed.cookies.extend(headers.get_all(SET_COOKIE).iter().cloned());
    if status.is_success() {
        allowed.identity.0.extend(auth.backend_edits(headers).0);
        return Ok(());
    }
    Err(match (status, auth.sign_in_url(variables)) {
        (StatusCode::UNAUTHORIZED, Some(url)) => answer::moved(StatusCode::FOUND, url),
        (StatusCode::UNAUTHORIZED, None) => unauthorized(headers.get_all(WWW_AUTHENTICATE).iter()),
        (StatusCode::FORBIDDEN, _) => answer::text(status, "access denied".into()),
        _ => failed(&format!("status {status}")),
    })
}

async fn ask_service(
    context: &Context<'_>,
    auth: &ExternalAuth,
    variables: &Variables<'_>,
    identity: &HeaderEdits,
) -> Result<Response, &'static str> {
    let Variables { client, head, .. } = *variables;
    let invalid = "auth-url expands to an invalid URL";
    let parse = |text: String| text.parse::<PathAndQuery>().map(Uri::from).map_err(|_| invalid);
    let (uri, mut rewritten) = (parse(auth.path.expand(variables))?, None);
    let host = HeaderValue::try_from(head.host).map_err(|_| invalid)?;
    let mut edits = auth.request_edits(variables);
    let route = match &auth.service {
        Some((route, host)) => {
            edits.0.push(HeaderEdit::Set(HOST, host.clone()));
            route
        }
        None => {
            let route = context.table.find_beside(head.host, head.uri.path(), uri.path());
            let route = route.ok_or("no rule of this host has the path of auth-url")?;
            let head = RequestHead { method: &auth.method, uri: &uri, ..head };
            let variables = Variables { route, client, head };
            // Otherwise the protected application itself could approve the request.
            let policy = &route.policy;
            if policy.external_auth.is_some() || policy.basic_auth.is_some() {
                return Err(
                    "the path of auth-url needs a rule that does not require authentication",
                );
            }
            if stopped(None, &variables, 0).is_some() {
                return Err("the rule for the path of auth-url does not forward requests");
            }
            edits.0.extend(rewrite::edits_of(&variables).0);
            rewritten = route.new_target(&variables).map(parse).transpose()?;
            route
        }
    };
    let (method, uri) = (auth.method.clone(), rewritten.unwrap_or_else(|| uri.clone()));
    let mut request = Request { method, uri, headers: head.headers.clone(), ..Request::default() };
    if !hops::count(&mut request.headers) {
        return Err("the request is in a loop");
    }
    rewrite::remove_lookalikes(&mut request.headers, identity);
    rewrite::to_upstream(&mut request.headers, client, host, None);
    identity.apply(&mut request.headers);
    edits.apply(&mut request.headers);
    Ok(backend::send(&context.subrequest(route), &mut request).await)
}

fn unauthorized<'v>(challenges: impl Iterator<Item = &'v HeaderValue>) -> Response {
    let mut response = answer::text(StatusCode::UNAUTHORIZED, "authentication required".into());
    response.headers.extend(challenges.map(|value| (WWW_AUTHENTICATE, value.clone())));
    response
}
