//! Where a path of an Ingress leads, and on which conditions. Pure.

use std::borrow::Cow;
use std::sync::Arc;

use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, Uri};
use skiff_proto::ObjectKey;
use skiff_proto::model::Ingress;

use crate::annotations::{Policy, Protocol, ToHttps};
use crate::canary::Canary;
use crate::certificates::table::covers;
use crate::metrics::Counts;
use crate::path::{encoded, normal};
use crate::pattern::Pattern;
use crate::proxy::headers::Client;
use crate::target::{Backing, Target};

/// A longer text is no URI to the HTTP library, so it is not written to its end.
const MAX_URI_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub struct Route {
    /// The Ingress that leads here.
    pub ingress: Arc<ObjectKey>,
    pub counts: Arc<Counts>,
    pub target: Arc<Target>,
    pub policy: Arc<Policy>,
    /// Whether plain HTTP is sent to HTTPS.
    pub to_https: bool,
    /// Whose groups the rewritten path may use.
    pub pattern: Option<Arc<Pattern>>,
    pub canary: Option<Box<Canary>>,
}

impl Route {
    /// The backend of another on the same conditions.
    pub fn same_for(&self, other: &Self) -> Self {
        Self {
            ingress: other.ingress.clone(),
            counts: other.counts.clone(),
            target: other.target.clone(),
            policy: self.policy.clone(),
            to_https: self.to_https,
            pattern: self.pattern.clone(),
            canary: None,
        }
    }

    /// Itself, or what is tried on some of its requests.
    pub fn of(&self, headers: &HeaderMap) -> &Self {
        match &self.canary {
            Some(canary) if canary.takes(self, headers) => &canary.route,
            _ => self,
        }
    }

    /// The same with another for some of its requests.
    pub fn with_canary(&self, other: &Self) -> Self {
        let rule = other.policy.canary.clone().unwrap_or_default();
        let canary = Canary::new(rule, Arc::new(self.same_for(other)));
        Self { canary: Some(Box::new(canary)), ..self.same_for(self) }
    }

    /// Whether a client's request with such a body only has to be passed on.
    pub fn only_passes(&self, to: &Backing, client: &Client, body_bytes: u64) -> bool {
        self.canary.is_none()
            && (!self.to_https || client.is_secure())
            && self.protocol(to) == Protocol::Http
            && self.policy.only_passes()
            && self.policy.max_body_bytes.is_none_or(|max| body_bytes <= max)
            && self.policy.admits(client.ip)
    }

    pub fn protocol(&self, to: &Backing) -> Protocol {
        self.policy.protocol.unwrap_or(to.protocol)
    }

    /// What the pod is asked for, if that is something else. The query stays.
    pub fn rewritten(&self, uri: &Uri) -> Option<Result<Uri, http::uri::InvalidUri>> {
        let target = self.policy.rewrite_target.as_ref()?;
        let path = match &self.pattern {
            Some(pattern) => {
                let path = match normal(uri.path()) {
                    Cow::Borrowed(path) => path.into(),
                    Cow::Owned(path) => encoded(&path),
                };
                Cow::Owned(expand(target, pattern, &path))
            }
            None => Cow::Borrowed(target.as_str()),
        };
        let text = match uri.query() {
            Some(query) if path.contains('?') => format!("{path}&{query}"),
            Some(query) => format!("{path}?{query}"),
            None => path.into_owned(),
        };
        Some(text.parse::<PathAndQuery>().map(Uri::from))
    }
}

/// `$1` to `$9` are what the groups have matched.
fn expand(target: &str, pattern: &Pattern, path: &str) -> String {
    let groups = pattern.captures(path);
    let group = |n: u32| groups.as_ref()?.get(n as usize).map(|found| found.as_bytes());
    let mut text = String::with_capacity(target.len() + path.len());
    let mut rest = target.chars().peekable();
    while let Some(char) = rest.next().filter(|_| text.len() <= MAX_URI_BYTES) {
        match rest.peek().and_then(|digit| digit.to_digit(10)) {
            Some(n) if char == '$' => {
                text.push_str(&String::from_utf8_lossy(group(n).unwrap_or_default()));
                rest.next();
            }
            _ => text.push(char),
        }
    }
    text
}

/// Whether an Ingress wants `host` to be asked for by HTTPS alone.
pub fn to_https(ingress: &Ingress, policy: &Policy, host: &str) -> bool {
    let host = host.to_ascii_lowercase();
    let named = |of: &String| covers(&of.to_ascii_lowercase(), &host);
    match policy.to_https {
        ToHttps::Always => true,
        ToHttps::Never => false,
        ToHttps::WithTls => {
            ingress.spec.tls.iter().any(|tls| tls.hosts.is_empty() || tls.hosts.iter().any(named))
        }
    }
}

/// The same by HTTPS, on this port. `host` is as the client has named it, which it must have.
pub fn https_url(host: &str, uri: &Uri, port: u16) -> Option<String> {
    let authority: Authority = host.parse().ok()?;
    let (host, path) = (authority.host(), uri.path_and_query().map_or("/", PathAndQuery::as_str));
    Some(match port {
        443 => format!("https://{host}{path}"),
        port => format!("https://{host}:{port}{path}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pattern::is_pattern;
    use serde_json::json;

    fn rewritten(path: &str, target: &str, uri: &str) -> String {
        let pattern =
            is_pattern(path).then(|| Arc::new(Pattern::new(path).expect("an expression")));
        let policy = Policy { rewrite_target: Some(target.into()), ..Policy::default() };
        let target = Target::new("default/web".into(), Default::default(), Backing::nobody(""));
        let policy = Arc::new(policy);
        let (ingress, counts) = (Arc::default(), Arc::default());
        let route =
            Route { ingress, counts, target, policy, to_https: false, pattern, canary: None };
        let uri = route.rewritten(&uri.parse().expect("a URI")).expect("is rewritten");
        uri.expect("a URI").to_string()
    }

    #[test]
    fn paths_are_rewritten_as_ingress_nginx_documents() {
        for (path, target, asked, expected) in [
            ("/something(/|$)(.*)", "/$2", "/something", "/"),
            ("/something(/|$)(.*)", "/$2", "/something/new?a=b", "/new?a=b"),
            ("/Something(/|$)(.*)", "/x/$2/$3", "/something/new", "/x/new/"),
            ("/app", "/", "/app/deep?q", "/?q"),
            ("/app", "/a?b=c", "/app?d", "/a?b=c&d"),
            ("/app(/|$)(.*)", "/$2", "/x/../%61pp/a%20b/../c%20d", "/c%20d"),
        ] {
            assert_eq!(rewritten(path, target, asked), expected, "{path} {asked}");
        }
    }

    #[test]
    fn a_group_that_is_named_again_and_again_makes_no_endless_path() {
        let pattern = Pattern::new("/(.*)").expect("an expression");
        let path = expand(&"$1".repeat(1000), &pattern, &format!("/{}", "a".repeat(10_000)));
        assert!(path.len() < 100_000 && path.parse::<PathAndQuery>().is_err());
    }

    #[test]
    fn hosts_with_tls_are_sent_to_https() {
        let ingress = |tls| -> Ingress {
            serde_json::from_value(json!({"spec": {"tls": tls}})).expect("an Ingress")
        };
        let some = ingress(json!([{"hosts": ["a.example", "*.wild.example"]}]));
        let policy = |to_https| Policy { to_https, ..Policy::default() };
        for (host, expected) in [
            ("A.example", true),
            ("b.example", false),
            ("x.wild.example", true),
            ("*.wild.example", true),
            ("", false),
        ] {
            assert_eq!(to_https(&some, &policy(ToHttps::WithTls), host), expected, "{host}");
            assert!(!to_https(&some, &policy(ToHttps::Never), host));
            assert!(to_https(&ingress(json!([])), &policy(ToHttps::Always), host));
        }
        assert!(to_https(&ingress(json!([{}])), &policy(ToHttps::WithTls), "any.example"));
        let url = |host, port| https_url(host, &"/a?b".parse().expect("a URI"), port);
        assert_eq!(url("a.example:80", 443).as_deref(), Some("https://a.example/a?b"));
        assert_eq!(url("[::1]:80", 8443).as_deref(), Some("https://[::1]:8443/a?b"));
        assert_eq!(url("", 443), None);
    }
}
