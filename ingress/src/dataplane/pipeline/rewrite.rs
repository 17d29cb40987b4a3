//! The phase that turns a client's request into the backend's: its path, its headers and its body's limit.

use bytes::Bytes;
use http::Version;
use http::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, FORWARDED, HOST, HeaderMap, HeaderName, HeaderValue,
    TRANSFER_ENCODING, UPGRADE,
};
use http::uri::PathAndQuery;

use super::{Context, answer, head_of, hops};
use crate::dataplane::transport::body::{Body, BodyError, Frame};
use crate::dataplane::transport::message::{Request, Response, elements, has_connection_option};
use crate::model::client::{Client, header};
use crate::model::header_names::{HOPS, REQUEST_ID, is_hop_by_hop};
use crate::model::route::filters::{HeaderEdit, HeaderEdits};
use crate::model::template::{Template, Variables};

pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// `identity` has the headers from the authorization phase.
pub fn rewrite(
    context: &Context<'_>,
    host: &HeaderValue,
    identity: &HeaderEdits,
    request: &mut Request,
) -> Result<(), Response> {
    let (route, client) = (context.route, context.downstream.client);
    let variables = Variables { route, client, head: head_of(request, host) };
    let edits = edits_of(&variables);
    if let Some(target) = route.new_target(&variables).map(PathAndQuery::try_from) {
        request.uri =
            target.map_err(|_| answer::bad_request("the path cannot be rewritten"))?.into();
    }
    let headers = &mut request.headers;
    if !hops::count(headers) {
        return Err(answer::loop_detected(&route.target.service));
    }
    // After a body, programs disagree on where the new protocol begins.
    let may_upgrade = request.version == Version::HTTP_11 && request.body.is_empty();
    let upgrade = upgrade_of(headers).filter(|_| may_upgrade);
    if !identity.0.is_empty() {
        remove_lookalikes(headers, identity);
    }
    to_upstream(headers, client, host.clone(), upgrade);
    edits.apply(headers);
    identity.apply(headers);
    hops::keep_marked(headers);
    if let Body::Stream { .. } = request.body {
        let (max_bytes, mut total_bytes) = (route.policy.max_body_bytes.unwrap_or(u64::MAX), 0);
        request.body.filter(move |frame| {
            total_bytes += frame.data().len() as u64;
            match frame {
                _ if total_bytes > max_bytes => Err(BodyError::TooLarge(max_bytes)),
                // A backend may merge them with the headers, and no phase has checked them.
                Frame::Trailers(_) => Ok(Frame::Last(Bytes::new())),
                frame => Ok(frame),
            }
        });
    }
    Ok(())
}

/// The protocol that a client asks to switch to, if it may.
fn upgrade_of(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = HeaderValue::from_bytes(headers.get(UPGRADE)?.as_bytes()).ok()?;
    (has_connection_option(headers, "upgrade") && !is_http_upgrade(headers)).then_some(protocol)
}

/// True for a protocol that carries further requests, which the ingress could not check.
pub fn is_http_upgrade(headers: &HeaderMap) -> bool {
    let words =
        elements(headers, &UPGRADE).flat_map(|element| element.split(u8::is_ascii_whitespace));
    words
        .map(<[u8]>::to_ascii_lowercase)
        .any(|word| ["h2", "http/", "tls/"].iter().any(|start| word.starts_with(start.as_bytes())))
}

/// Removes the headers that concern only one connection (RFC 9110 section 7.6.1), and those that `also` selects.
pub fn strip_hop_by_hop(headers: &mut HeaderMap, also: impl Fn(&str) -> bool) {
    let unwanted =
        headers.keys().filter(|name| is_hop_by_hop(name.as_str()) || also(name.as_str()));
    let mut names: Vec<HeaderName> = unwanted.cloned().collect();
    if names.contains(&TRANSFER_ENCODING) {
        names.push(CONTENT_LENGTH);
    }
    if names.contains(&CONNECTION) {
        let options = elements(headers, &CONNECTION).filter(|option| *option != b"keep-alive");
        let listed = options.filter_map(|option| HeaderName::from_bytes(option).ok());
        names.extend(listed.filter(|name| ![CONTENT_LENGTH, HOPS, REQUEST_ID].contains(name)));
    }
    for name in names {
        headers.remove(name);
    }
}

/// Many backends turn all punctuation in a header name into `_`, and cannot tell such names apart.
fn dashed(name: &str) -> String {
    name.replace(|char: char| !char.is_ascii_alphanumeric(), "-")
}

/// True for a header that a backend must not get from this client.
fn is_reserved(name: &str, is_trusted_proxy: bool) -> bool {
    match name {
        // CGI programs would take `Proxy` for the variable HTTP_PROXY.
        "expect" | "forwarded" | "http2-settings" | "proxy" => true,
        // A request's trailers are not forwarded.
        "trailer" => true,
        "x-forwarded-for" | "x-forwarded-host" | "x-forwarded-port" | "x-forwarded-proto"
        | "x-real-ip" => true,
        "x-forwarded-protocol"
        | "x-forwarded-scheme"
        | "x-forwarded-ssl"
        | "x-original-forwarded-for"
        | "x-scheme" => !is_trusted_proxy,
        _ if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') => false,
        _ => {
            let name = dashed(name);
            is_reserved(&name, false)
                || is_hop_by_hop(&name)
                || ["content-length", "x-forwarded-prefix"].contains(&&*name)
        }
    }
}

/// Removes a client's headers that a backend could take for identity headers.
pub fn remove_lookalikes(headers: &mut HeaderMap, identity: &HeaderEdits) {
    let is_identity =
        |name: &str| identity.0.iter().any(|e| dashed(e.name().as_str()) == dashed(name));
    let names = headers.keys().filter(|name| is_identity(name.as_str()));
    for name in names.cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Makes a client's headers those of the request to the pod. What a client claims about
/// forwarding is replaced: only trusted proxies are believed.
pub fn to_upstream(
    headers: &mut HeaderMap,
    client: &Client,
    host: HeaderValue,
    upgrade: Option<HeaderValue>,
) {
    strip_hop_by_hop(headers, |name| is_reserved(name, client.via.is_some()));
    join_cookies(headers);
    if let Some(protocol) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, protocol);
    }
    let chain = client.via.as_ref().map_or(&client.address, |via| &via.chain);
    headers.insert(FORWARDED_FOR, chain.clone());
    headers.insert(REAL_IP, client.address.clone());
    headers.insert(FORWARDED_PROTO, client.scheme.clone());
    headers.insert(FORWARDED_PORT, client.port.clone());
    let told = client.via.as_ref().and_then(|via| via.host.as_ref());
    headers.insert(FORWARDED_HOST, told.unwrap_or(&host).clone());
    if let Some(forwarded) = client.via.as_ref().and_then(|via| via.forwarded.as_ref()) {
        headers.insert(FORWARDED, forwarded.clone());
    }
    headers.insert(HOST, host);
}

/// The route's changes to the request headers. They are computed before the path is rewritten, and
/// applied after `to_upstream`.
pub fn edits_of(variables: &Variables<'_>) -> HeaderEdits {
    let policy = &variables.route.policy;
    let expand = |(name, template): (HeaderName, &Option<Template>)| {
        Some(HeaderEdit::Set(name, header(template.as_ref()?.expand(variables))))
    };
    let templates = [(HOST, &policy.upstream_host), (FORWARDED_PREFIX, &policy.forwarded_prefix)];
    let filters = policy.filters.iter().flat_map(|filters| &filters.request_headers.0);
    HeaderEdits(templates.into_iter().filter_map(expand).chain(filters.cloned()).collect())
}

/// HTTP/2 may bring cookies in several headers, HTTP/1.1 has one (RFC 9113 section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let mut cookies = headers.get_all(COOKIE).iter();
    if cookies.nth(1).is_none() {
        return;
    }
    let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
        headers.insert(COOKIE, joined);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            let name: HeaderName = name.parse().expect("a name");
            map.append(name, value.parse().expect("a value"));
        }
        map
    }

    fn lines(map: &HeaderMap) -> Vec<String> {
        let mut lines: Vec<String> = map
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
            .collect();
        lines.sort();
        lines
    }

    fn client() -> Client {
        Client::new([192, 0, 2, 1].into(), 80, false)
    }

    #[test]
    fn connection_headers_stay_and_forwarding_is_told() {
        let mut headers = map(&[
            ("host", "web.example:80"),
            ("connection", "keep-alive, X-Secret"),
            ("keep-alive", "timeout=5"),
            ("x-secret", "hop"),
            ("te", "trailers"),
            ("transfer-encoding", "chunked"),
            ("content-length", "5"),
            ("expect", "100-continue"),
            ("x-forwarded-for", "10.9.9.9"),
            ("forwarded", "for=10.9.9.9"),
            ("accept", "text/html"),
            ("cookie", "a=b"),
            ("cookie", "c=d"),
        ]);
        to_upstream(&mut headers, &client(), HeaderValue::from_static("web.example:80"), None);
        assert_eq!(
            lines(&headers),
            [
                "accept: text/html",
                "cookie: a=b; c=d",
                "host: web.example:80",
                "x-forwarded-for: 192.0.2.1",
                "x-forwarded-host: web.example:80",
                "x-forwarded-port: 80",
                "x-forwarded-proto: http",
                "x-real-ip: 192.0.2.1",
            ]
        );
    }

    #[test]
    fn an_upgrade_is_passed_on_only_when_asked_for() {
        let asked = map(&[("connection", "keep-alive, Upgrade"), ("upgrade", "websocket")]);
        let upgrade = upgrade_of(&asked);
        assert_eq!(upgrade, Some(HeaderValue::from_static("websocket")));
        let mut headers = asked;
        to_upstream(&mut headers, &client(), HeaderValue::from_static("h"), upgrade);
        assert_eq!(headers[CONNECTION], "upgrade");
        assert_eq!(headers[UPGRADE], "websocket");
        assert_eq!(upgrade_of(&map(&[("upgrade", "h2c")])), None);
    }
}
