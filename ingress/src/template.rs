//! Annotation values that contain nginx variables, such as `/$1` or `https://$host$request_uri`.
//! Pure.
//!
//! An expanded template contains only visible ASCII characters, so it is safe in a header value
//! and in a request line.

use http::Uri;
use http::uri::{Authority, PathAndQuery};

use crate::path::{encode, normal_bytes};
use crate::route::Route;

/// Each variable can expand to the size of a whole request line.
const MAX_VARIABLES: usize = 32;
/// Characters beside letters and digits that are not percent-encoded, in a path and in a query.
const PATH_CHARACTERS: &[u8] = b"/-._~!$&'()*+,;=:@[]";
const QUERY_CHARACTERS: &[u8] = b"/-._~!$'()*,=:@[]";
/// An annotation is already a URL: only spaces and non-ASCII characters are percent-encoded.
const LITERAL_CHARACTERS: &[u8] = br##"!"#$%&'()*+,-./:;<=>?@[\]^_`{|}~"##;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(Vec<Part>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    /// A capture group of the rule's path.
    Group(usize),
    Scheme,
    Host,
    /// The host with the port, as the client sent it.
    HttpHost,
    /// A colon and the port, if the client sent one.
    PortSuffix,
    RequestUri,
    Uri,
    Args,
    IsArgs,
    Namespace,
    IngressName,
    ServiceName,
    ServicePort,
}

/// The request that variables are taken from.
#[derive(Debug, Clone, Copy)]
pub struct Variables<'r> {
    pub route: &'r Route,
    pub uri: &'r Uri,
    /// The validated `Host` header.
    pub host: &'r str,
    pub is_secure: bool,
}

impl Template {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.contains(char::is_control) {
            return Err("contains a control character");
        }
        if text.matches('$').count() > MAX_VARIABLES {
            return Err("has too many variables");
        }
        let mut pieces = text.split('$');
        let mut parts = vec![literal(pieces.next().unwrap_or_default())];
        for piece in pieces {
            let (variable, rest) = variable(piece).ok_or("contains an unsupported variable")?;
            parts.extend([variable, literal(rest)]);
        }
        Ok(Self(parts))
    }

    /// The request's URL with another host name.
    pub fn with_host(host: &str) -> Self {
        let host = literal(&format!("://{host}"));
        Self(vec![Part::Scheme, host, Part::PortSuffix, Part::RequestUri])
    }

    pub fn expand(&self, variables: &Variables<'_>) -> String {
        let Variables { route, uri, host, is_secure } = *variables;
        let path = normal_bytes(uri.path());
        let has_groups = self.0.iter().any(|part| matches!(part, Part::Group(_)));
        let groups = route.pattern.as_ref().filter(|_| has_groups).and_then(|p| p.captures(&path));
        let host_name = || host.parse::<Authority>().map_or(String::new(), |a| a.host().into());
        let (mut text, mut unescaped) = (String::new(), PATH_CHARACTERS);
        for part in &self.0 {
            match part {
                Part::Text(literal) => {
                    text.push_str(literal);
                    if literal.contains('?') {
                        unescaped = QUERY_CHARACTERS;
                    }
                }
                Part::Group(number) => {
                    let group = groups.as_ref().and_then(|groups| groups.get(*number));
                    encode(group.map_or(&[][..], |group| group.as_bytes()), unescaped, &mut text);
                }
                Part::Uri => encode(&path, unescaped, &mut text),
                Part::Scheme => text.push_str(if is_secure { "https" } else { "http" }),
                Part::Host => text.push_str(&host_name().to_ascii_lowercase()),
                Part::HttpHost => text.push_str(host),
                Part::PortSuffix => text.push_str(host.get(host_name().len()..).unwrap_or("")),
                Part::RequestUri => {
                    push_url(uri.path_and_query().map_or("/", PathAndQuery::as_str), &mut text);
                }
                Part::Args => push_url(uri.query().unwrap_or_default(), &mut text),
                Part::IsArgs => text.extend(uri.query().filter(|q| !q.is_empty()).map(|_| '?')),
                Part::Namespace => text.push_str(&route.ingress.namespace),
                Part::IngressName => text.push_str(&route.ingress.name),
                Part::ServiceName => text.extend(route.target.service.rsplit('/').next()),
                Part::ServicePort => text.push_str(&route.target.port()),
            }
        }
        text
    }
}

/// Appends text that is already percent-encoded, except perhaps for non-ASCII characters.
fn push_url(url: &str, text: &mut String) {
    encode(url.as_bytes(), LITERAL_CHARACTERS, text);
}

fn literal(text: &str) -> Part {
    let mut encoded = String::new();
    push_url(text, &mut encoded);
    Part::Text(encoded)
}

/// Splits the text after a `$` into the variable and what follows it.
fn variable(text: &str) -> Option<(Part, &str)> {
    if let Some(digit @ b'1'..=b'9') = text.bytes().next() {
        return Some((Part::Group(usize::from(digit - b'0')), &text[1..]));
    }
    let (name, rest) = match text.strip_prefix('{') {
        Some(braced) => braced.split_once('}')?,
        None => {
            let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            text.split_at(end.unwrap_or(text.len()))
        }
    };
    let part = match name {
        "scheme" => Part::Scheme,
        "host" => Part::Host,
        "http_host" | "best_http_host" => Part::HttpHost,
        "request_uri" => Part::RequestUri,
        "uri" => Part::Uri,
        "args" | "query_string" => Part::Args,
        "is_args" => Part::IsArgs,
        "namespace" => Part::Namespace,
        "ingress_name" => Part::IngressName,
        "service_name" => Part::ServiceName,
        "service_port" => Part::ServicePort,
        _ => return None,
    };
    Some((part, rest))
}
