//! Answers of the proxy itself, in words that name the object to look at.

use http::header::{ALLOW, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LOCATION};
use http::{Method, StatusCode};

use super::hops::MAX_HOPS;
use crate::dataplane::transport::body::{Body, BodyError};
use crate::dataplane::transport::message::{Rejection, Response, ResponseParts};
use crate::model::route::listener::Listener;

pub fn with_body(status: StatusCode, body: String) -> Response {
    let headers = [(CONTENT_LENGTH, body.len().into())].into_iter().collect();
    Box::new(ResponseParts { status, headers, body: Body::Full(body.into()), ..Default::default() })
}

pub fn text(status: StatusCode, message: String) -> Response {
    let mut response = with_body(status, message + "\n");
    response.headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

pub fn no_rule(host: &str, path: &str) -> Response {
    // Debug quoting: what a client sent is not echoed raw.
    text(StatusCode::NOT_FOUND, format!("no Ingress rule matches host {host:?} path {path:?}"))
}

pub fn no_route(host: &str, path: &str, listener: &Listener) -> Response {
    let Listener { gateway, name, .. } = listener;
    let message = format!(
        "no route of Gateway {gateway}, listener {name}, matches host {host:?} path {path:?}"
    );
    text(StatusCode::NOT_FOUND, message)
}

pub fn misdirected() -> Response {
    text(StatusCode::MISDIRECTED_REQUEST, "this host needs a TLS connection of its own".into())
}

pub fn unavailable(why: &str) -> Response {
    text(StatusCode::SERVICE_UNAVAILABLE, why.to_owned())
}

pub fn bad_request(why: &str) -> Response {
    closing(text(StatusCode::BAD_REQUEST, why.to_owned()))
}

/// What is left of the request is not read.
fn closing(mut response: Response) -> Response {
    response.closes = true;
    response
}

pub fn rejected(rejection: &Rejection) -> Response {
    closing(text(rejection.status, rejection.message.clone()))
}

pub fn method_not_allowed(method: &Method) -> Response {
    let words = format!("{method} is not supported: this is not a forward proxy");
    let mut response = closing(text(StatusCode::METHOD_NOT_ALLOWED, words));
    let allow = HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS");
    response.headers.insert(ALLOW, allow);
    response
}

pub fn moved(status: StatusCode, url: String) -> Response {
    let Ok(location) = HeaderValue::from_bytes(url.as_bytes()) else {
        return bad_request("the request cannot be redirected to a valid URL");
    };
    let mut response = text(status, format!("redirecting to {url}"));
    response.headers.insert(LOCATION, location);
    response
}

pub fn forbidden() -> Response {
    text(StatusCode::FORBIDDEN, "the Ingress does not allow your IP address".to_owned())
}

pub fn body_too_large(max_bytes: u64) -> Response {
    let words = format!("the Ingress accepts request bodies of at most {max_bytes} bytes");
    closing(text(StatusCode::PAYLOAD_TOO_LARGE, words))
}

pub fn client_too_slow() -> Response {
    let words = "the body of the request did not arrive in time".to_owned();
    closing(text(StatusCode::REQUEST_TIMEOUT, words))
}

/// The response to a request whose body could not be read from the client.
pub fn failed_body(error: &BodyError) -> Response {
    match error {
        BodyError::TooLarge(max) => body_too_large(*max),
        BodyError::TimedOut => client_too_slow(),
        _ => bad_request(&format!("the body of the request cannot be read: {error}")),
    }
}

pub fn internal_error() -> Response {
    let words = "internal ingress error; see the ingress log".to_owned();
    closing(text(StatusCode::INTERNAL_SERVER_ERROR, words))
}

pub fn bad_gateway(service: &str, why: &str) -> Response {
    text(StatusCode::BAD_GATEWAY, format!("Service {service}: {why}"))
}

pub fn loop_detected(service: &str) -> Response {
    let why = format!("the request has passed through an ingress more than {MAX_HOPS} times");
    text(
        StatusCode::LOOP_DETECTED,
        format!("Service {service}: {why}: an endpoint may point back to an ingress"),
    )
}

pub fn gateway_timeout(service: &str, why: &str) -> Response {
    text(StatusCode::GATEWAY_TIMEOUT, format!("Service {service}: {why}"))
}
