//! The phase that filters a response: error pages, headers and compression.

use std::cell::RefCell;
use std::time::SystemTime;

use http::header::{
    ACCEPT, CONTENT_LENGTH, DATE, HeaderMap, HeaderValue, LOCATION, ORIGIN, REFRESH, RETRY_AFTER,
    SET_COOKIE, STRICT_TRANSPORT_SECURITY, TRAILER, WWW_AUTHENTICATE,
};
use http::{Method, StatusCode, Version};

use super::compress::{self, Coding};
use super::{Context, backend, hops, rewrite};
use crate::dataplane::transport::body::{Body, Frame};
use crate::dataplane::transport::message::{Request, Response};
use crate::model::client::{Client, header};
use crate::model::cors::rules::is_preflight;
use crate::model::header_names::{HOPS, REQUEST_ID};
use crate::model::route::filters::HeaderEdits;
use crate::model::settings::Settings;
use crate::model::template::Variables;

/// What the filters need from the request, taken before it is rewritten.
pub struct ResponseFilters {
    /// The ingress itself responds to this CORS request.
    pub is_preflight: bool,
    allowed_origin: Option<HeaderValue>,
    cors_edits: Option<HeaderEdits>,
    /// The start of the backend's redirect URLs, and its replacement.
    redirects: Option<(String, String)>,
    error_page_request: Option<Box<Request>>,
    coding: Option<Coding>,
    is_head: bool,
}

impl ResponseFilters {
    pub fn new(variables: &Variables<'_>, version: Version, settings: &Settings) -> Self {
        let (policy, head) = (&variables.route.policy, &variables.head);
        let allowed_origin =
            policy.cors.as_ref().and_then(|cors| cors.allowed(head.headers.get(ORIGIN)));
        let cors_edits =
            policy.filters.as_ref().and_then(|filters| Some(filters.cors.as_ref()?.edits(head)));
        let redirects = policy.redirect_from.as_ref().zip(policy.redirect_to.as_ref());
        Self {
            is_preflight: allowed_origin.is_some() && head.method == Method::OPTIONS
                || cors_edits.is_some() && is_preflight(head),
            allowed_origin,
            cors_edits,
            redirects: redirects.map(|(from, to)| (from.expand(variables), to.expand(variables))),
            error_page_request: (!policy.custom_errors.is_empty())
                .then(|| error_page_request(variables)),
            coding: compress::negotiate(head, version, &settings.compression),
            is_head: head.method == Method::HEAD,
        }
    }

    /// `cookies` are those of the authentication service.
    pub async fn apply(
        self,
        context: &Context<'_>,
        cookies: Vec<HeaderValue>,
        mut response: Response,
    ) -> Response {
        let (policy, settings) = (&context.route.policy, &context.table.settings);
        if let (Some(request), Some(route)) = (self.error_page_request, &policy.default_backend)
            && policy.custom_errors.contains(&response.status)
        {
            response = Box::pin(error_page(&context.subrequest(route), request, response)).await;
        }
        if let Some((from, to)) = self.redirects.filter(|_| response.endpoint.is_some()) {
            replace_redirects(&mut response.headers, &from, &to);
        }
        let headers = &mut response.headers;
        headers.extend(cookies.into_iter().map(|cookie| (SET_COOKIE, cookie)));
        if let Some((cors, origin)) = policy.cors.as_ref().zip(self.allowed_origin) {
            cors.write(origin, headers);
        }
        let edits = self
            .cors_edits
            .iter()
            .chain(policy.filters.as_ref().map(|filters| &filters.response_headers));
        edits.for_each(|edits| edits.apply(headers));
        compress::compress(
            &mut response,
            self.coding,
            self.is_head,
            &settings.compression,
            &context.proxy.compressors,
            &context.route.source.namespace,
        );
        response
    }
}

/// The last step for every response, also without a route.
pub fn finish(response: &mut Response, method: &Method, client: &Client, settings: &Settings) {
    if !response.may_have_body(method) {
        response.body = Body::default();
    } else if let Body::Stream { .. } = response.body {
        response.body.filter(|mut frame| {
            if let Frame::Trailers(trailers) = &mut frame {
                rewrite::strip_hop_by_hop(trailers, |name| {
                    name == CONTENT_LENGTH || name == TRAILER
                });
            }
            Ok(frame)
        });
    }
    if matches!(response.status.as_u16(), ..200 | 204) {
        response.headers.remove(CONTENT_LENGTH);
    }
    response.headers.entry(DATE).or_insert_with(date);
    if let Some(hsts) = settings.hsts.as_ref().filter(|_| client.is_secure()) {
        response.headers.entry(STRICT_TRANSPORT_SECURITY).or_insert_with(|| hsts.clone());
    }
}

fn date() -> HeaderValue {
    thread_local! {
        static CACHED: RefCell<(u64, HeaderValue)> = const { RefCell::new((u64::MAX, HeaderValue::from_static(""))) };
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    CACHED.with_borrow_mut(|cached| {
        if cached.0 != now.as_secs() {
            *cached =
                (now.as_secs(), header(httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + now)));
        }
        cached.1.clone()
    })
}

/// `GET /`, with the headers that ingress-nginx's error backends read, and without the client's credentials.
fn error_page_request(variables: &Variables<'_>) -> Box<Request> {
    let (Variables { route, client, head }, mut request) = (variables, Box::<Request>::default());
    let headers = &mut request.headers;
    rewrite::to_upstream(headers, client, header(head.host), None);
    for (name, value) in [
        ("x-original-uri", variables.request_uri()),
        ("x-namespace", &route.source.namespace),
        ("x-ingress-name", &route.source.name),
        ("x-service-name", route.target.service.rsplit('/').next().unwrap_or_default()),
        ("x-service-port", &route.target.port()),
    ] {
        headers.insert(name, header(value));
    }
    for (name, from) in [
        ("x-format", ACCEPT),
        ("accept", ACCEPT),
        ("x-request-id", REQUEST_ID),
        ("x-skiff-hops", HOPS),
    ] {
        if let Some(value) = head.headers.get(from) {
            headers.insert(name, value.clone());
        }
    }
    request
}

/// Returns `error` itself if the error backend does not respond.
async fn error_page(context: &Context<'_>, mut request: Box<Request>, error: Response) -> Response {
    if error.status == StatusCode::LOOP_DETECTED || !hops::count(&mut request.headers) {
        return error;
    }
    request.headers.insert("x-code", error.status.as_u16().into());
    let mut page = backend::send(context, &mut request).await;
    if page.endpoint.is_none() {
        return error;
    }
    // A static file server must not turn an error into a success.
    if page.status < StatusCode::MULTIPLE_CHOICES {
        page.status = error.status;
    }
    for name in [WWW_AUTHENTICATE, RETRY_AFTER] {
        page.headers
            .extend(error.headers.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
    }
    page.closes = error.closes;
    page
}

/// Replaces the start of the URL in a backend's `Location` or `Refresh` header.
fn replace_redirects(headers: &mut HeaderMap, from: &str, to: &str) {
    for (name, marker) in [(LOCATION, ""), (REFRESH, "url=")] {
        let replaced = headers.get(&name).and_then(|value| {
            let text = value.to_str().ok()?;
            let (before, url) =
                text.split_at(text.to_ascii_lowercase().find(marker)? + marker.len());
            HeaderValue::try_from(format!("{before}{to}{}", url.strip_prefix(from)?).into_bytes())
                .ok()
        });
        headers.extend(replaced.map(|value| (Some(name), value)));
    }
}
