//! What is asked for, as it is written on the command line. Pure.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use anyhow::Context;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// What a browser encodes before it sends a path.
const ENCODED_IN_PATHS: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`').add(b'{').add(b'}');

/// Where the request goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum To {
    /// Empty port: the only one.
    Service {
        name: Named,
        port: String,
    },
    Pod {
        name: Named,
        port: u16,
    },
    Url(Url),
    /// A name as a pod knows it, or an address.
    Host(Host),
    /// To be looked up by a pod, and no more.
    Name(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    pub name: String,
    /// None: the only one.
    pub port: Option<u16>,
}

/// An object of a namespace; none: the one in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Named {
    pub namespace: Option<String>,
    pub name: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    pub is_https: bool,
    pub host: String,
    pub port: u16,
    /// Without the query.
    pub path: String,
}

/// Where it comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum From {
    Pod(Named),
    Node(String),
    Address(IpAddr),
    /// Some address that is not the cluster's.
    Outside,
}

impl Named {
    fn parse(text: &str) -> Self {
        match text.split_once('/') {
            Some((namespace, name)) => {
                Self { namespace: Some(namespace.to_owned()), name: name.to_owned() }
            }
            None => Self { namespace: None, name: text.to_owned() },
        }
    }
}

/// `[FROM] TO`; the first may be said by a flag instead.
pub fn parse(words: &[String], from: Option<&str>) -> anyhow::Result<(Option<From>, To)> {
    let (first, to) = match words {
        [first, to @ ..] if !to.is_empty() && first != "dns" => (Some(first.as_str()), to),
        to => (None, to),
    };
    anyhow::ensure!(
        first.is_none() || from.is_none(),
        "specify the source once: either as the first argument or with --from"
    );
    let from = first.or(from).map(From::parse).transpose()?;
    Ok((from, To::parse(to)?))
}

/// Where the objects are that have a say in a way; an empty name is all namespaces.
pub fn namespaces((from, to): &(Option<From>, To), default: &str) -> BTreeSet<String> {
    let place = |named: &Named| named.namespace.clone().unwrap_or_else(|| default.to_owned());
    let sender = match from {
        Some(From::Pod(named)) => Some(place(named)),
        _ => None,
    };
    match to {
        To::Service { name, .. } | To::Pod { name, .. } => {
            sender.into_iter().chain([place(name)]).collect()
        }
        To::Url(_) | To::Host(_) | To::Name(_) => [String::new()].into(),
    }
}

impl To {
    /// `svc/web:80`, `pod/web-1:8080`, `https://host/path`, `web.demo:80`, or `dns NAME`.
    fn parse(words: &[String]) -> anyhow::Result<Self> {
        let [first, rest @ ..] = words else {
            anyhow::bail!("a destination is required, such as svc/NAME:PORT")
        };
        if first == "dns" {
            let [name] = rest else {
                anyhow::bail!("trace dns takes exactly one name, as in `trace dns web.demo`")
            };
            return Ok(Self::Name(name.clone()));
        }
        anyhow::ensure!(rest.is_empty(), "trace takes exactly one destination");
        if let Some(url) = Url::parse(first)? {
            return Ok(Self::Url(url));
        }
        let Some((kind, rest)) = first.split_once('/') else {
            return Ok(Self::Host(Host::parse(first)?));
        };
        let (name, port) = rest.rsplit_once(':').unwrap_or((rest, ""));
        let name = Named::parse(name);
        match kind {
            "svc" | "service" | "services" => Ok(Self::Service { name, port: port.to_owned() }),
            "po" | "pod" | "pods" => {
                let port = port.parse().ok();
                let port = port
                    .with_context(|| format!("a port is required, as in pod/{}:8080", name.name))?;
                Ok(Self::Pod { name, port })
            }
            _ => anyhow::bail!(
                "cannot trace to {kind:?}: the destination must be a Service, pod, host or URL"
            ),
        }
    }
}

impl Host {
    /// `web.demo`, `web.demo:80`, `10.43.0.10:80`, `[fd43::10]:80`.
    fn parse(text: &str) -> anyhow::Result<Self> {
        let whole = text.parse::<IpAddr>().is_ok();
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !whole && !port.contains(']') => {
                (name, Some(port.parse().with_context(|| format!("{port:?} is not a valid port"))?))
            }
            _ => (text, None),
        };
        let name = name.trim_start_matches('[').trim_end_matches(']').to_owned();
        anyhow::ensure!(!name.is_empty(), "{text:?} has no host");
        Ok(Self { name, port })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, usual) = if self.is_https { ("https", 443) } else { ("http", 80) };
        let port = if self.port == usual { String::new() } else { format!(":{}", self.port) };
        write!(f, "{scheme}://{}{port}{}", self.authority(), self.path)
    }
}

impl Url {
    /// The host; an IPv6 address in brackets.
    fn authority(&self) -> String {
        if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() }
    }

    /// As programs read it.
    pub fn with_port(&self) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        format!("{scheme}://{}:{}{}", self.authority(), self.port, self.path)
    }

    fn parse(text: &str) -> anyhow::Result<Option<Self>> {
        let Some((scheme, rest)) = text.split_once("://") else { return Ok(None) };
        let is_https = match scheme {
            "https" => true,
            "http" => false,
            _ => anyhow::bail!("unsupported URL scheme {scheme:?}: use http or https"),
        };
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(end);
        let authority = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => {
                (host, port.parse().with_context(|| format!("{port:?} is not a valid port"))?)
            }
            _ => (authority, if is_https { 443 } else { 80 }),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        anyhow::ensure!(!host.is_empty(), "{text:?} has no host");
        let path = path.split(['?', '#']).next().unwrap_or_default();
        let path = if path.is_empty() { "/" } else { path };
        let path = utf8_percent_encode(path, ENCODED_IN_PATHS).to_string();
        Ok(Some(Self { is_https, host: host.to_ascii_lowercase(), port, path }))
    }
}

impl From {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        if text == "outside" {
            return Ok(Self::Outside);
        }
        if let Ok(address) = text.parse() {
            return Ok(Self::Address(address));
        }
        match text.split_once('/') {
            Some(("pod" | "pods" | "po", name)) => Ok(Self::Pod(Named::parse(name))),
            Some(("node" | "nodes" | "no", name)) => Ok(Self::Node(name.to_owned())),
            _ => anyhow::bail!(
                "invalid source {text:?}: use pod/NAME, node/NAME, outside, or an IP address"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to(text: &str) -> anyhow::Result<To> {
        let words: Vec<String> = text.split(' ').map(str::to_owned).collect();
        parse(&words, None).map(|(_, to)| to)
    }

    #[test]
    fn targets() {
        let named = |namespace: Option<&str>| Named {
            namespace: namespace.map(str::to_owned),
            name: "web".into(),
        };
        let service =
            |namespace, port: &str| To::Service { name: named(namespace), port: port.into() };
        assert_eq!(to("svc/web:80").expect("parses"), service(None, "80"));
        assert_eq!(to("service/shop/web").expect("parses"), service(Some("shop"), ""));
        assert_eq!(to("pod/web:8080").expect("parses"), To::Pod { name: named(None), port: 8080 });
        assert_eq!(to("dns web.demo").expect("parses"), To::Name("web.demo".into()));
        for wrong in ["pod/web", "dns", "svc/a svc/b", "node/a:1", "ftp://a/b", "http://:80", ":80"]
        {
            assert!(to(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn hosts() {
        let host = |text| match to(text).expect("parses") {
            To::Host(Host { name, port }) => format!("{name} {port:?}"),
            other => panic!("{other:?}"),
        };
        assert_eq!(host("web"), "web None");
        assert_eq!(host("web.demo:80"), "web.demo Some(80)");
        assert_eq!(host("10.43.0.10:80"), "10.43.0.10 Some(80)");
        assert_eq!(host("fd43::10"), "fd43::10 None");
        assert_eq!(host("[fd43::10]:80"), "fd43::10 Some(80)");
    }

    #[test]
    fn urls() {
        let url = |text| match to(text).expect("parses") {
            To::Url(url) => format!("{} {} {} {}", url.is_https, url.host, url.port, url.path),
            other => panic!("{other:?}"),
        };
        assert_eq!(url("https://Shop.example/cart?a=b"), "true shop.example 443 /cart");
        assert_eq!(url("http://shop.example:8080"), "false shop.example 8080 /");
    }

    #[test]
    fn origins() {
        assert_eq!(From::parse("node/n1").expect("parses"), From::Node("n1".into()));
        assert_eq!(From::parse("10.0.0.1").expect("parses"), From::Address([10, 0, 0, 1].into()));
        assert!(From::parse("somebody").is_err());
        let words = ["pod/x".to_owned(), "svc/web".to_owned()];
        let (from, to) = parse(&words, None).expect("parses");
        assert_eq!(
            (from, to),
            (From::parse("pod/x").ok(), To::parse(&words[1..]).expect("parses"))
        );
        assert!(parse(&words, Some("outside")).is_err(), "said twice");
    }
}
