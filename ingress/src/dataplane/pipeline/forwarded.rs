//! Whom a request is from when a trusted proxy passes it on. Pure.
//!
//! ```text
//! client 203.0.113.9 ─▶ proxy 10.0.0.2 ─▶ proxy 10.0.0.1 ─▶ here
//!                       X-Forwarded-For: 203.0.113.9, 10.0.0.2
//! ```
//!
//! The chain is read from its end: the first address that is no trusted proxy is the client, and
//! what stands before it is what the client says. Source: RFC 7239, and what nginx' `real_ip` does.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use http::header::{FORWARDED, HeaderName, HeaderValue};

use super::rewrite::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO};
use crate::model::client::{Client, Via};
use crate::model::settings::Settings;

/// More proxies than this are none.
const MAX_CHAIN: usize = 64;

/// The client that `peer`, a trusted proxy, asks for.
pub fn client(peer: &Client, headers: &HeaderMap, settings: &Settings) -> Client {
    let forwarded = joined(headers, &FORWARDED);
    let elements = forwarded.as_deref().map(elements).unwrap_or_default();
    let told = joined(headers, &FORWARDED_FOR);
    let mut chain: Vec<String> = match &told {
        Some(told) => told.split(',').map(|word| word.trim().to_owned()).collect(),
        None => elements.iter().map(|element| element.node.clone()).collect(),
    };
    chain.drain(..chain.len().saturating_sub(MAX_CHAIN));
    let ip = first_stranger(&chain, peer.ip, settings);
    let last = elements.last();
    let scheme = first(headers, &FORWARDED_PROTO).or(last.and_then(|e| e.proto.clone()));
    let scheme = match scheme.as_deref() {
        Some("https" | "wss") => Some("https"),
        Some("http" | "ws") => Some("http"),
        _ => None,
    };
    let port = first(headers, &FORWARDED_PORT).filter(|port| port.parse::<u16>().is_ok());
    let port = match (port.and_then(|port| HeaderValue::try_from(port).ok()), scheme) {
        (Some(port), _) => port,
        // The port here is not the one that the client knows.
        (None, Some("https")) => HeaderValue::from_static("443"),
        (None, Some(_)) => HeaderValue::from_static("80"),
        (None, None) => peer.port.clone(),
    };
    let scheme = scheme.map_or_else(|| peer.scheme.clone(), HeaderValue::from_static);
    chain.push(peer.ip.to_string());
    let value = |text: String| {
        HeaderValue::try_from(text.into_bytes()).unwrap_or_else(|_| peer.address.clone())
    };
    let host = headers.get(&FORWARDED_HOST).cloned();
    let host = host.or_else(|| HeaderValue::try_from(last?.host.clone()?.into_bytes()).ok());
    let forwarded = forwarded.map(|told| {
        let node = match peer.ip {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("\"[{ip}]\""),
        };
        value(format!("{told}, for={node}"))
    });
    let via = Via { chain: value(chain.join(", ")), host, forwarded };
    Client {
        ip,
        address: value(ip.to_string()),
        port,
        scheme,
        via: Some(Box::new(via)),
        ..peer.clone()
    }
}

/// From the end of the chain; what is no address ends it.
fn first_stranger(chain: &[String], peer: IpAddr, settings: &Settings) -> IpAddr {
    let mut found = peer;
    for node in chain.iter().rev() {
        let Some(ip) = address(node) else { break };
        found = ip;
        if !settings.trusts(ip) {
            break;
        }
    }
    found
}

/// Of `192.0.2.1`, `192.0.2.1:80`, `2001:db8::1` and `[2001:db8::1]:80`.
fn address(node: &str) -> Option<IpAddr> {
    let whole = node.parse::<IpAddr>().ok();
    let whole = whole.or_else(|| node.parse::<SocketAddr>().ok().map(|socket| socket.ip()));
    let bare = || node.strip_prefix('[')?.strip_suffix(']')?.parse().ok();
    whole.or_else(bare).map(|ip| ip.to_canonical())
}

/// All values of a list header, behind each other.
fn joined(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    // A value must not be skipped for what the client wrote: the proxy has appended to it.
    let values = headers.get_all(name).iter().map(|value| value.as_bytes().trim_ascii());
    let values: Vec<_> =
        values.filter(|value| !value.is_empty()).map(String::from_utf8_lossy).collect();
    (!values.is_empty()).then(|| values.join(", "))
}

/// Each proxy puts its own behind: the first is what the client has used.
fn first(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let text = headers.get(name)?.to_str().ok()?;
    Some(text.split(',').next()?.trim().to_ascii_lowercase())
}

/// `for=192.0.2.60;proto=http;host=a.example`
#[derive(Default)]
struct Element {
    node: String,
    proto: Option<String>,
    host: Option<String>,
}

fn elements(text: &str) -> Vec<Element> {
    text.split(',').map(element).collect()
}

fn element(text: &str) -> Element {
    let mut element = Element::default();
    for (name, value) in text.split(';').filter_map(|pair| pair.split_once('=')) {
        let value = value.trim().trim_matches('"').to_owned();
        match name.trim().to_ascii_lowercase().as_str() {
            "for" => element.node = value,
            "proto" => element.proto = Some(value.to_ascii_lowercase()),
            "host" => element.host = Some(value),
            _ => {}
        }
    }
    element
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> Settings {
        let data = [("proxy-real-ip-cidr", "10.0.0.0/8, fd00::/8")];
        Settings::read(&data.map(|(key, value)| (key.to_owned(), value.to_owned())).into()).0
    }

    /// The client, its scheme and port, and the chain.
    fn of(pairs: &[(&'static str, &'static str)]) -> (String, String, String) {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        let peer = Client::new([10, 0, 0, 1].into(), 8080, false);
        let client = client(&peer, &headers, &settings());
        let text = |value: &HeaderValue| value.to_str().expect("text").to_owned();
        let way = format!("{}:{}", text(&client.scheme), text(&client.port));
        (client.ip.to_string(), way, text(&client.via.expect("a way").chain))
    }

    #[test]
    fn the_last_stranger_is_the_client() {
        let row =
            |ip: &str, way: &str, chain: &str| (ip.to_owned(), way.to_owned(), chain.to_owned());
        for (pairs, expected) in [
            (&[][..], row("10.0.0.1", "http:8080", "10.0.0.1")),
            (
                &[
                    ("x-forwarded-for", "1.1.1.1, 203.0.113.9, 10.0.0.2"),
                    ("x-forwarded-proto", "https"),
                ],
                row("203.0.113.9", "https:443", "1.1.1.1, 203.0.113.9, 10.0.0.2, 10.0.0.1"),
            ),
            (
                &[("x-forwarded-for", "203.0.113.9"), ("x-forwarded-for", "10.0.0.2")],
                row("203.0.113.9", "http:8080", "203.0.113.9, 10.0.0.2, 10.0.0.1"),
            ),
            (
                &[
                    ("x-forwarded-for", "203.0.113.9, unknown, 10.0.0.2:77"),
                    ("x-forwarded-port", "8443"),
                ],
                row("10.0.0.2", "http:8443", "203.0.113.9, unknown, 10.0.0.2:77, 10.0.0.1"),
            ),
            (
                &[("x-forwarded-for", "10.0.0.3")],
                row("10.0.0.3", "http:8080", "10.0.0.3, 10.0.0.1"),
            ),
            (
                &[("forwarded", "for=\"[2001:db8::1]:80\";proto=HTTPS;host=a.example")],
                row("2001:db8::1", "https:443", "[2001:db8::1]:80, 10.0.0.1"),
            ),
            (&[("x-forwarded-proto", "gopher")], row("10.0.0.1", "http:8080", "10.0.0.1")),
        ] {
            assert_eq!(of(pairs), expected, "{pairs:?}");
        }
    }
}
