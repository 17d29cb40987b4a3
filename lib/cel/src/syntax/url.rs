//! URLs as Go's `net/url` reads them.

use std::fmt::Write;

use super::quote;

/// An absolute URI or an absolute path. The host is decoded, and the other parts are as written.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Url {
    pub(crate) scheme: String,
    pub(crate) host: String,
    user: String,
    /// What follows the scheme if it does not start with a slash, as in `mailto:x`.
    opaque: String,
    path: String,
    query: String,
    fragment: String,
}

#[derive(Debug, thiserror::Error)]
#[error("parse {}: {reason}", quote(.text))]
pub struct UrlError {
    text: String,
    reason: &'static str,
}

impl Url {
    /// Accepts what `url.ParseRequestURI` accepts.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let invalid = |reason| Err(UrlError { text: text.to_owned(), reason });
        let (scheme, rest) = match text.split_once(':') {
            _ if text.is_empty() => return invalid("empty url"),
            _ if text.contains(|c: char| c.is_ascii_control()) => {
                return invalid("net/url: invalid control character in URL");
            }
            Some(("", _)) => return invalid("missing protocol scheme"),
            Some((scheme, rest)) if is_scheme(scheme) => (scheme, rest),
            _ if text == "*" || text.starts_with('/') => ("", text),
            _ => return invalid("invalid URI for request"),
        };
        // For this check a fragment is part of what it follows.
        let (authority, path) = split_authority(split(rest, '?').0, !scheme.is_empty());
        if !is_authority(authority) {
            return invalid("invalid host, port or userinfo");
        }
        if path.starts_with('/') && !has_whole_escapes(path) {
            return invalid("invalid URL escape");
        }
        let (rest, fragment) = split(rest, '#');
        let (rest, query) = split(rest, '?');
        let (authority, path) =
            split_authority(rest, !scheme.is_empty() || !rest.starts_with("///"));
        let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let is_opaque = !scheme.is_empty() && !path.starts_with('/');
        let (opaque, path) = if is_opaque { (path, "") } else { ("", path) };
        Ok(Self {
            scheme: scheme.to_ascii_lowercase(),
            host: String::from_utf8_lossy(&decode(host)).into_owned(),
            user: user.to_owned(),
            opaque: opaque.to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
            fragment: fragment.to_owned(),
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        let Self { scheme, host, user, opaque, path, query, fragment } = self;
        [scheme, host, user, opaque, path, query, fragment].into_iter().map(String::len).sum()
    }

    pub(crate) fn hostname_and_port(&self) -> (&str, &str) {
        let parts = self.host.rsplit_once(':');
        let parts = parts.filter(|(_, port)| port.bytes().all(|b| b.is_ascii_digit()));
        let (name, port) = parts.unwrap_or((&self.host, ""));
        (name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name), port)
    }

    /// The path as written if that is a valid encoding, and otherwise encoded again.
    pub(crate) fn escaped_path(&self) -> String {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@".contains(&byte);
        if self.path.bytes().all(|byte| is_plain(byte) || b"!'()*[]%".contains(&byte)) {
            return self.path.clone();
        }
        let mut escaped = String::new();
        for byte in decode(&self.path) {
            if is_plain(byte) {
                escaped.push(byte.into());
            } else {
                let _ = write!(escaped, "%{byte:02X}");
            }
        }
        escaped
    }

    /// The decoded names and values. Malformed pairs are left out.
    pub(crate) fn query_pairs(&self) -> impl Iterator<Item = (String, String)> {
        let text =
            |part: &str| String::from_utf8_lossy(&decode(&part.replace('+', " "))).into_owned();
        let is_valid =
            |pair: &&str| !pair.is_empty() && !pair.contains(';') && has_whole_escapes(pair);
        let pairs = self.query.split('&').filter(is_valid).map(|pair| split(pair, '='));
        pairs.map(move |(name, value)| (text(name), text(value)))
    }
}

fn split(text: &str, separator: char) -> (&str, &str) {
    text.split_once(separator).unwrap_or((text, ""))
}

fn split_authority(text: &str, may_have_one: bool) -> (&str, &str) {
    match text.strip_prefix("//").filter(|_| may_have_one) {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", text),
    }
}

fn decode(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(part[2..].bytes())),
            None => bytes.extend("%".bytes().chain(part.bytes())),
        }
    }
    bytes
}

fn is_scheme(text: &str) -> bool {
    let mut bytes = text.bytes();
    bytes.next().is_some_and(|b| b.is_ascii_alphabetic())
        && bytes.all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b))
}

fn is_authority(text: &str) -> bool {
    let host = match text.rsplit_once('@') {
        Some((user, host)) => {
            let allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&b);
            if !user.bytes().all(allowed) || !has_whole_escapes(user) {
                return false;
            }
            host
        }
        None => text,
    };
    let port = |text: &str| {
        let digits = text.strip_prefix(':');
        text.is_empty() || digits.is_some_and(|text| text.bytes().all(|b| b.is_ascii_digit()))
    };
    if host.starts_with('[') {
        return host.rfind(']').is_some_and(|end| port(&host[end + 1..]));
    }
    let colon = host.rfind(':').unwrap_or(host.len());
    let allowed = |b: u8| !b.is_ascii() || !b" \"\\^`{|}".contains(&b);
    port(&host[colon..]) && host.bytes().all(allowed) && has_whole_escapes(host)
}

/// Every `%` is followed by two hexadecimal digits.
fn has_whole_escapes(text: &str) -> bool {
    let hex = |rest: &str| {
        rest.get(..2).is_some_and(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()))
    };
    text.split('%').skip(1).all(hex)
}
