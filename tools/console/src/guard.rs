//! Decides which requests may use the console.
//!
//! The session token travels in a header and not in a cookie, because a browser sends cookies to
//! every port of a host, including one that forwards to a pod.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::uri::Authority;
use http::{HeaderMap, header};
use ring::digest::{SHA256, digest};
use ring::error::Unspecified;
use ring::rand::{SystemRandom, generate};

/// A browser cannot set headers on a WebSocket, so the token is one of its subprotocols.
const TOKEN_PROTOCOL: &str = "token.";

pub struct Token(String);

impl Token {
    pub fn new() -> Result<Self, Unspecified> {
        let bytes: [u8; 24] = generate(&SystemRandom::new())?.expose();
        Ok(Self(URL_SAFE_NO_PAD.encode(bytes)))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Compares digests, so that the time it takes reveals nothing about the token.
    pub fn is_in(&self, headers: &HeaderMap) -> bool {
        let bearer = value(headers, header::AUTHORIZATION).and_then(|v| v.strip_prefix("Bearer "));
        let protocols = value(headers, header::SEC_WEBSOCKET_PROTOCOL).unwrap_or_default();
        let protocol = protocols.split(',').find_map(|p| p.trim().strip_prefix(TOKEN_PROTOCOL));
        let hash = |text: &str| digest(&SHA256, text.as_bytes());
        bearer.or(protocol).is_some_and(|given| hash(given).as_ref() == hash(&self.0).as_ref())
    }
}

fn value(headers: &HeaderMap, name: header::HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// The Host header, if it names loopback. Another name can be a DNS rebinding attack. Any port is
/// allowed, because SSH can forward from another one.
pub fn loopback_host(headers: &HeaderMap) -> Option<&str> {
    let host = value(headers, header::HOST)?;
    let authority: Authority = host.parse().ok()?;
    let name = ["127.0.0.1", "localhost"].into_iter().find(|name| *name == authority.host())?;
    let expected = authority.port_u16().map_or(name.to_owned(), |port| format!("{name}:{port}"));
    (host == expected).then_some(host)
}

/// Browsers send Origin with every POST and WebSocket request.
pub fn is_same_origin(headers: &HeaderMap, host: &str) -> bool {
    value(headers, header::ORIGIN).and_then(|origin| origin.strip_prefix("http://")) == Some(host)
}

/// Inline styles are allowed because the terminal creates style elements.
pub fn content_security_policy(host: &str) -> String {
    format!(
        "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self'; \
         connect-src 'self' ws://{host}; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: header::HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, value.parse().expect("a header value"))])
    }

    #[test]
    fn only_loopback_names_are_accepted() {
        let accepts = |host| loopback_host(&headers(header::HOST, host)).is_some();
        for host in ["127.0.0.1:8090", "localhost:1", "localhost"] {
            assert!(accepts(host), "{host}");
        }
        for host in ["a.test:8090", "localhost.a.test", "a@localhost:1", "localhost:1;a", ""] {
            assert!(!accepts(host), "{host}");
        }
    }

    #[test]
    fn another_port_is_another_origin() {
        let accepts = |origin| is_same_origin(&headers(header::ORIGIN, origin), "localhost:8090");
        assert!(accepts("http://localhost:8090"));
        for origin in ["http://localhost:8080", "https://localhost:8090", "null", ""] {
            assert!(!accepts(origin), "{origin}");
        }
        assert!(!is_same_origin(&HeaderMap::new(), "localhost:8090"));
    }

    #[test]
    fn a_token_is_read_from_either_header() {
        let (token, other) = (Token::new().expect("a token"), Token::new().expect("a token"));
        let bearer = headers(header::AUTHORIZATION, &format!("Bearer {}", token.as_str()));
        let protocols = format!("skiff.console, token.{}", token.as_str());
        let protocol = headers(header::SEC_WEBSOCKET_PROTOCOL, &protocols);
        assert!(token.is_in(&bearer) && token.is_in(&protocol));
        assert!(!other.is_in(&bearer) && !other.is_in(&protocol));
        assert!(!token.is_in(&HeaderMap::new()));
    }
}
