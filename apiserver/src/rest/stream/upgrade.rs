//! From a request to a connection of another protocol: what the client offers, what it gets, and
//! the answer that says so.

use std::borrow::Cow;

use http::header::{
    CONNECTION, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, UPGRADE,
};
use http::{Response, StatusCode};
use skiff_client::upgraded::Wire;
use skiff_client::websocket;
use skiff_proto::Status;
use skiff_proto::status::reason;
use tonic::body::Body;

use super::WEB_SOCKET;

const SPDY: &str = "SPDY/3.1";
const WEB_SOCKET_UPGRADE: &str = "websocket";
const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");

/// What client and server have agreed on.
#[derive(Debug, PartialEq, Eq)]
pub struct Upgrade {
    pub wire: Wire,
    /// Empty: none.
    pub protocol: Cow<'static, str>,
    /// `Sec-WebSocket-Accept`
    accept: String,
}

/// Chooses the first protocol of `spdy` or `web_socket` that the client offers.
pub fn negotiate(
    headers: &HeaderMap,
    spdy: &[&'static str],
    web_socket: &[&'static str],
) -> Result<Upgrade, Status> {
    if !offers(headers, CONNECTION, "upgrade") {
        return Err(Status::bad_request("Upgrade request required"));
    }
    if let Some(upgrade) = to_web_socket(headers, web_socket)? {
        return Ok(upgrade);
    }
    if offers(headers, UPGRADE, SPDY) {
        let protocol = choose(headers, STREAM_PROTOCOL, spdy)?.into();
        return Ok(Upgrade { wire: Wire::Plain, protocol, accept: String::new() });
    }
    Err(Status::bad_request(format!(
        "unable to upgrade: only {SPDY} and {WEB_SOCKET_UPGRADE} are served"
    )))
}

/// Chooses the first of `served` that the client offers. `None` if it asks for no WebSocket.
pub fn to_web_socket(
    headers: &HeaderMap,
    served: &[&'static str],
) -> Result<Option<Upgrade>, Status> {
    if !is_web_socket(headers) {
        return Ok(None);
    }
    handshake(headers, choose(headers, SEC_WEBSOCKET_PROTOCOL, served)?.into()).map(Some)
}

/// For a watch, whose messages are the same in every subprotocol: the client gets the first that it
/// offers. `None`: it asks for no WebSocket.
pub fn to_any_web_socket(headers: &HeaderMap) -> Result<Option<Upgrade>, Status> {
    if !is_web_socket(headers) {
        return Ok(None);
    }
    let protocol = values(headers, SEC_WEBSOCKET_PROTOCOL).next().unwrap_or_default();
    handshake(headers, protocol.to_owned().into()).map(Some)
}

fn is_web_socket(headers: &HeaderMap) -> bool {
    offers(headers, CONNECTION, "upgrade") && offers(headers, UPGRADE, WEB_SOCKET_UPGRADE)
}

fn handshake(headers: &HeaderMap, protocol: Cow<'static, str>) -> Result<Upgrade, Status> {
    let key = headers.get(SEC_WEBSOCKET_KEY);
    let key = key.ok_or_else(|| Status::bad_request("the handshake has no key"))?;
    Ok(Upgrade { wire: WEB_SOCKET, protocol, accept: websocket::accept(key.as_bytes()) })
}

/// All values of a header, whether they stand in one line or in several.
fn values(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

fn offers(headers: &HeaderMap, name: HeaderName, wanted: &str) -> bool {
    values(headers, name).any(|value| value.eq_ignore_ascii_case(wanted))
}

/// The empty name in `served` matches a client that offers nothing.
fn choose(
    headers: &HeaderMap,
    name: HeaderName,
    served: &[&'static str],
) -> Result<&'static str, Status> {
    let offered: Vec<&str> = values(headers, name).collect();
    let is_offered =
        |known: &&str| offered.contains(known) || (offered.is_empty() && known.is_empty());
    served.iter().copied().find(is_offered).ok_or_else(|| {
        let message = format!(
            "unable to upgrade: unable to negotiate protocol: client supports [{}], server accepts [{}]",
            offered.join(" "),
            served.join(" ").trim_end()
        );
        Status::new(reason::FORBIDDEN, message)
    })
}

impl Upgrade {
    /// `101 Switching Protocols`
    pub fn answer(&self) -> Response<Body> {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        let (to, protocol) = match self.wire {
            Wire::Plain => (SPDY, STREAM_PROTOCOL),
            Wire::WebSocket(_) => (WEB_SOCKET_UPGRADE, SEC_WEBSOCKET_PROTOCOL),
        };
        headers.insert(UPGRADE, HeaderValue::from_static(to));
        for (name, value) in [(protocol, &*self.protocol), (SEC_WEBSOCKET_ACCEPT, &self.accept)] {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
                && !value.is_empty()
            {
                headers.insert(name, value);
            }
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn negotiated(
        lines: &[(&'static str, &'static str)],
    ) -> Result<(Wire, Cow<'static, str>), String> {
        let mut headers = HeaderMap::new();
        for &(name, value) in lines {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        let upgrade = negotiate(&headers, &["v4"], &["v5", "v4"]);
        upgrade.map(|upgrade| (upgrade.wire, upgrade.protocol)).map_err(|status| status.message)
    }

    #[test]
    fn the_best_protocol_that_both_speak() {
        let web_socket = [("connection", "keep-alive, Upgrade"), ("upgrade", "WebSocket")];
        let key = ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
        let offer = |value| ("sec-websocket-protocol", value);
        let asked = [web_socket[0], web_socket[1], key, offer("v4, v5")];
        assert_eq!(negotiated(&asked), Ok((WEB_SOCKET, "v5".into())));
        let spdy = [("connection", "Upgrade"), ("upgrade", "SPDY/3.1")];
        let offer = |value| ("x-stream-protocol-version", value);
        let asked = [spdy[0], spdy[1], offer("v5"), offer("v4")];
        assert_eq!(negotiated(&asked), Ok((Wire::Plain, "v4".into())));
        let asked = [spdy[0], spdy[1], offer("v2"), offer("v1")];
        let why = "unable to upgrade: unable to negotiate protocol: client supports [v2 v1], server accepts [v4]";
        assert_eq!(negotiated(&asked), Err(why.to_owned()));
        assert_eq!(negotiated(&[]), Err("Upgrade request required".to_owned()));
    }
}
