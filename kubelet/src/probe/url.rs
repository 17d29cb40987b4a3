//! The URL of an HTTP probe or hook, and where a redirect from it leads. Pure.

use std::fmt;

use http::uri::Authority;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// Characters that cannot appear in a request line. Existing escapes are kept.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    pub tls: bool,
    /// A name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
    /// The escaped path and query.
    pub target: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LocationError {
    #[error("failed to parse Location header {0:?}")]
    Invalid(String),
    #[error("unsupported protocol scheme {0:?}")]
    Scheme(String),
}

impl Url {
    /// `path` may lack its leading slash, and may have a query and a fragment.
    pub fn new(tls: bool, host: &str, port: u16, path: &str) -> Self {
        let path = without_fragment(path);
        let slash = if path.starts_with('/') { "" } else { "/" };
        let target = format!("{slash}{}", utf8_percent_encode(path, ESCAPED));
        Self { tls, host: host.trim_matches(['[', ']']).to_owned(), port, target }
    }

    /// `host:port`
    pub fn authority(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Resolves a `Location` header against this URL, as RFC 3986 section 5.2 describes.
    pub fn join(&self, location: &str) -> Result<Self, LocationError> {
        let invalid = || LocationError::Invalid(location.to_owned());
        let reference = without_fragment(location);
        let (tls, rest) = match split_scheme(reference) {
            None => (self.tls, reference),
            Some((scheme, rest)) => match scheme.to_ascii_lowercase().as_str() {
                "http" | "https" if !rest.starts_with("//") => return Err(invalid()),
                "http" => (false, rest),
                "https" => (true, rest),
                _ => return Err(LocationError::Scheme(scheme.to_owned())),
            },
        };
        if let Some(rest) = rest.strip_prefix("//") {
            let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
            let authority: Authority = authority.parse().map_err(|_| invalid())?;
            let port = authority.port_u16().unwrap_or(if tls { 443 } else { 80 });
            return Ok(Self::new(tls, authority.host(), port, &without_dot_segments(target)));
        }
        let (path, _) = split_query(&self.target);
        let target = match rest.chars().next() {
            None => self.target.clone(),
            Some('/') => rest.to_owned(),
            Some('?') => format!("{path}{rest}"),
            Some(_) => format!("{}/{rest}", path.rsplit_once('/').map_or("", |(parent, _)| parent)),
        };
        Ok(Self::new(tls, &self.host, self.port, &without_dot_segments(&target)))
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.authority(), self.target)
    }
}

/// The scheme of an absolute URL, and what follows its colon.
pub fn split_scheme(reference: &str) -> Option<(&str, &str)> {
    reference.split_once(':').filter(|(scheme, _)| !scheme.contains(['/', '?', '#']))
}

fn without_fragment(reference: &str) -> &str {
    reference.split_once('#').map_or(reference, |(before, _)| before)
}

/// The query keeps its question mark.
fn split_query(target: &str) -> (&str, &str) {
    target.split_at(target.find('?').unwrap_or(target.len()))
}

fn without_dot_segments(target: &str) -> String {
    let (path, query) = split_query(target);
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1)),
            _ => segments.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }
    format!("/{}{query}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_escaped_once_and_loses_its_fragment() {
        for (host, path, expected) in [
            ("10.42.0.2", "", "http://10.42.0.2:80/"),
            ("fd42::2", "ready?full=1", "http://[fd42::2]:80/ready?full=1"),
            ("db.test", "/größe a%20b#top", "http://db.test:80/gr%C3%B6%C3%9Fe%20a%20b"),
        ] {
            assert_eq!(Url::new(false, host, 80, path).to_string(), expected);
        }
    }

    #[test]
    fn a_location_is_resolved_against_the_request() {
        let base = Url::new(false, "pod.test", 8080, "/app/health?deep=/1");
        let join = |location| match base.join(location) {
            Ok(url) => url.to_string(),
            Err(error) => error.to_string(),
        };
        for (location, expected) in [
            ("/login?next=http://x/../y", "http://pod.test:8080/login?next=http://x/../y"),
            ("live", "http://pod.test:8080/app/live"),
            ("./live/", "http://pod.test:8080/app/live/"),
            ("../../live", "http://pod.test:8080/live"),
            ("v2/..", "http://pod.test:8080/app/"),
            ("?deep=0", "http://pod.test:8080/app/health?deep=0"),
            ("#top", "http://pod.test:8080/app/health?deep=/1"),
            ("//other.test", "http://other.test:80/"),
            ("HTTPS://pod.test?a", "https://pod.test:443/?a"),
            ("https://[fd42::2]:8443/a", "https://[fd42::2]:8443/a"),
            ("ftp://pod.test/", "unsupported protocol scheme \"ftp\""),
            ("http:live", "failed to parse Location header \"http:live\""),
            ("http://a b/", "failed to parse Location header \"http://a b/\""),
        ] {
            assert_eq!(join(location), expected, "{location}");
        }
    }
}
