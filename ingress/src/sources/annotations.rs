//! What the annotations of an Ingress ask for. Their names and meanings are ingress-nginx', whose
//! users look for a home. Pure.
//!
//! What is not understood is told, and what would keep somebody out closes the Ingress: to serve
//! it open would be worse than not to serve it.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderName, HeaderValue, StatusCode};

use super::auth;
use super::settings::{error_status, number};
use crate::model::affinity::Affinity;
use crate::model::flag;
use crate::model::header_names::is_framing;
use crate::model::range::Range;
use crate::model::redirect::Redirect;
use crate::model::rewrite::Rewrite;
use crate::model::route::filters::HeaderEdit;
use crate::model::route::policy::{ByAddress, Policy, Protocol, ToHttps};
use crate::model::template::Template;
use crate::sources::restrictions::{
    controller_annotation, is_host_wide, may_restrict_access, own_restriction,
};

const PREFIX: &str = "nginx.ingress.kubernetes.io/";
const RESPONSE_HEADERS: &str = "skiff.dev/response-headers";
const MAX_RESPONSE_HEADERS: usize = 100;
const INVALID_REWRITE: &str = "the Ingress has an invalid rewrite-target";

/// Annotations that have no effect without another: the start of the name, the annotation that it
/// requires, and the message if that is missing.
const REQUIRED: [(&str, &str, &str); 10] = [
    ("custom-http-errors", "default-backend", "has no effect without default-backend"),
    ("proxy-redirect-to", "proxy-redirect-from", "has no effect without proxy-redirect-from"),
    ("upstream-hash-by-", "upstream-hash-by", "has no effect without upstream-hash-by"),
    ("affinity-", "affinity", "has no effect without affinity"),
    ("session-cookie-", "affinity", "has no effect without affinity"),
    ("canary-", "canary", "has no effect without canary"),
    ("canary-by-header-value", "canary-by-header", "has no effect without canary-by-header"),
    ("cors-", "enable-cors", "has no effect without enable-cors"),
    ("permanent-redirect-", "permanent-redirect", "has no effect without permanent-redirect"),
    ("temporal-redirect-", "temporal-redirect", "has no effect without temporal-redirect"),
];

impl Policy {
    /// What annotations say over `defaults`, and what is wrong with them, each named.
    pub fn read(defaults: &Self, annotations: &BTreeMap<String, String>) -> (Self, Vec<String>) {
        // A canary inherits everything from its main Ingress, including the defaults.
        let is_canary = is_canary(annotations);
        let mut policy = if is_canary { Self::default() } else { defaults.clone() };
        let mut faults = Vec::new();
        let get = |name: &str| annotations.get(&format!("{PREFIX}{name}")).map(|v| v.trim());
        let is_set = |name: &str| get(name).is_some_and(|value| !value.is_empty());
        for (key, value) in annotations {
            let value = value.trim();
            let result = match (
                key.strip_prefix(PREFIX),
                controller_annotation(key).or_else(|| own_restriction(key)),
            ) {
                (Some(name), _) => policy.take_among(name, value, is_canary, is_set),
                _ if key == RESPONSE_HEADERS && is_canary => Err("is ignored on a canary"),
                _ if key == RESPONSE_HEADERS => policy.add_response_headers(value),
                _ if key.starts_with("skiff.") && key.contains("header") => {
                    Err("has no effect here")
                }
                // Charts often repeat an annotation under the prefixes of several controllers.
                (None, Some(name)) if get(name) != Some(value) => {
                    Err(policy.unsupported(name, value))
                }
                _ => Ok(()),
            };
            faults.extend(result.err().map(|why| format!("{key}: {why}")));
        }
        policy.cors = policy.cors.filter(|cors| cors.enabled);
        policy.canary = policy.canary.filter(|canary| canary.enabled);
        (policy, faults)
    }

    /// Takes one annotation, and checks it against the others of the Ingress.
    fn take_among(
        &mut self,
        name: &str,
        value: &str,
        is_canary: bool,
        is_set: impl Fn(&str) -> bool,
    ) -> Result<(), &'static str> {
        // Charts render unset values as empty strings. An empty restriction is still an error.
        if value.is_empty() && !name.starts_with("auth-") && !name.ends_with("-source-range") {
            return Ok(());
        }
        let is_inherited = is_canary && !name.starts_with("canary");
        let missing = REQUIRED.iter().find(|(of, other, _)| name.starts_with(of) && !is_set(other));
        // The main Ingress may have the other annotation.
        let missing = missing.filter(|_| !is_inherited);
        if let Some(why) = missing.map(|(.., why)| *why).or_else(|| overridden(name, &is_set)) {
            return Err(why);
        }
        self.take(name, value)?;
        if name == "proxy-redirect-from"
            && self.redirect_from.is_some()
            && !is_set("proxy-redirect-to")
        {
            return Err("has no effect without proxy-redirect-to");
        }
        if is_inherited {
            return Err("is ignored: a canary uses the annotations of its main Ingress");
        }
        Ok(())
    }

    /// One annotation, named without its prefix. They come in the order of the alphabet.
    pub fn take(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        match name {
            "force-ssl-redirect" | "ssl-redirect" => self.take_to_https(name, flag(value)?),
            "use-regex" => self.use_regex |= flag(value)?,
            "rewrite-target" => {
                let rewrite = Rewrite::parse(value);
                // Without the rewrite, clients would reach paths outside of the target.
                self.closed = self.closed.or(rewrite.is_err().then_some(INVALID_REWRITE));
                // The closed paths are still expressions, or requests would go to other rules.
                self.use_regex |= rewrite.is_err();
                self.rewrite_target = Some(rewrite.map_err(
                    |_| "has an unsupported variable or character, so the Ingress is closed",
                )?);
            }
            "proxy-body-size" => {
                let size = bytes(value).ok_or("is not a size such as 8m")?;
                self.max_body_bytes = Some(size).filter(|size| *size > 0);
            }
            "proxy-read-timeout" => self.read_timeout = Some(seconds(value)?),
            "proxy-send-timeout" => self.send_timeout = Some(seconds(value)?),
            "proxy-connect-timeout" => self.connect_timeout = Some(seconds(value)?),
            "proxy-next-upstream" => self.next_upstream.set_conditions(value)?,
            "proxy-next-upstream-timeout" => self.next_upstream.timeout_seconds = number(value)?,
            "proxy-next-upstream-tries" => self.next_upstream.tries = number(value)?,
            "whitelist-source-range" | "allowlist-source-range" => {
                self.allowed = Some(self.ranges(value)?);
            }
            "denylist-source-range" => self.denied = self.ranges(value)?,
            "backend-protocol" => {
                self.follows_scheme = value.eq_ignore_ascii_case("AUTO_HTTP");
                self.protocol = Some(match value.to_ascii_uppercase().as_str() {
                    "HTTP" | "AUTO_HTTP" => Protocol::Http,
                    "HTTPS" => Protocol::Https,
                    "GRPC" => Protocol::H2c,
                    "GRPCS" => Protocol::H2,
                    _ => return Err("is not one of HTTP, HTTPS, GRPC, GRPCS"),
                });
            }
            "affinity" if value == "cookie" => self.affinity = Some(Affinity::default()),
            "affinity" => return Err("must be cookie"),
            // A client stays with its pod, a new version's or not, as long as that is there.
            "affinity-mode" if ["balanced", "persistent"].contains(&value) => {}
            "affinity-canary-behavior" if value == "sticky" => {}
            "preserve-trailing-slash" if flag(value)? => {}
            "canary" => self.canary.get_or_insert_default().enabled = flag(value)?,
            "enable-cors" => self.cors.get_or_insert_default().enabled = flag(value)?,
            "ssl-passthrough" => self.passthrough = flag(value)?,
            "upstream-hash-by" => self.hash_by = Some(Template::parse(value)?),
            // nginx's default only replaces the name of its own upstream, which pods never see.
            "proxy-redirect-from" | "proxy-redirect-to" if ["off", "default"].contains(&value) => {}
            "proxy-redirect-from" if value.starts_with('~') => {
                return Err("cannot be a regular expression");
            }
            "proxy-redirect-from" => self.redirect_from = Some(Template::parse(value)?),
            "proxy-redirect-to" => self.redirect_to = Some(Template::parse(value)?),
            "default-backend" if !is_host(value) => {
                return Err("must name a Service in the Ingress's namespace");
            }
            "default-backend" => self.default_service = Some(value.into()),
            "custom-http-errors" => {
                let codes = value.split(',').map(|code| error_status(code.trim()));
                self.custom_errors = codes.collect::<Result<_, _>>()?;
            }
            "custom-headers" => return Err("has no effect here; use skiff.dev/response-headers"),
            "enable-access-log" => self.unlogged = !flag(value)?,
            "permanent-redirect"
            | "permanent-redirect-code"
            | "temporal-redirect"
            | "temporal-redirect-code"
            | "app-root"
            | "from-to-www-redirect"
            | "server-alias"
            | "upstream-vhost"
            | "x-forwarded-prefix" => return self.take_way(name, value),
            _ => return self.take_other(name, value),
        }
        Ok(())
    }

    /// Reads lines of `Name: value`, which replace the backend's headers. An empty value only removes.
    pub fn add_response_headers(&mut self, text: &str) -> Result<(), &'static str> {
        let (mut removed, mut added, mut result) = (Vec::new(), Vec::new(), Ok(()));
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let header = line.split_once(':').and_then(|(name, value)| {
                let name = name.trim().parse::<HeaderName>().ok().filter(|name| !is_framing(name));
                name.zip(HeaderValue::from_bytes(value.trim().as_bytes()).ok())
            });
            match header {
                None => {
                    result = Err("has a line that is not a header that can be set; it is ignored")
                }
                Some(_) if removed.len() == MAX_RESPONSE_HEADERS => {
                    result = Err("has too many lines; the last ones are ignored")
                }
                Some((name, value)) => {
                    removed.push(HeaderEdit::Remove(name.clone()));
                    added.extend((!value.is_empty()).then(|| HeaderEdit::Add(name, value)));
                }
            }
        }
        let mut filters = self.filters.as_deref().cloned().unwrap_or_default();
        filters.response_headers.0.extend(removed.into_iter().chain(added));
        self.filters = Some(ByAddress::new(filters));
        result
    }

    fn take_to_https(&mut self, name: &str, wanted: bool) {
        self.to_https = match (name, wanted, self.to_https) {
            ("force-ssl-redirect", true, _) => ToHttps::Always,
            ("force-ssl-redirect", false, ToHttps::Always) => ToHttps::WithTls,
            ("ssl-redirect", false, ToHttps::WithTls) => ToHttps::Never,
            ("ssl-redirect", true, ToHttps::Never) => ToHttps::WithTls,
            (.., stays) => stays,
        };
    }

    /// Where requests go instead, and what pods are told of where they were sent.
    fn take_way(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        match name {
            "permanent-redirect" => {
                self.redirect = Some(Redirect::new(StatusCode::MOVED_PERMANENTLY, value)?);
            }
            "temporal-redirect" => self.redirect = Some(Redirect::new(StatusCode::FOUND, value)?),
            "permanent-redirect-code" | "temporal-redirect-code" => {
                // `permanent-redirect` was before it.
                if let Some(redirect) = &mut self.redirect {
                    redirect.take_code(value)?;
                }
            }
            "app-root" if value.starts_with('/') => {
                self.app_root = Some(Redirect::new(StatusCode::FOUND, value)?);
            }
            "app-root" => return Err("must begin with /"),
            "from-to-www-redirect" => self.www = flag(value)?,
            "server-alias" => {
                let hosts = value.split(',').map(str::trim).filter(|host| !host.is_empty());
                self.aliases = hosts.map(str::to_ascii_lowercase).collect();
                if self.aliases.iter().any(|host| !is_host(host)) {
                    self.aliases.retain(|host| is_host(host));
                    return Err("contains an invalid host name, which is ignored");
                }
            }
            "upstream-vhost" => {
                let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]${}".contains(&byte);
                if !value.bytes().all(plain) {
                    return Err("is not a valid host name");
                }
                self.upstream_host = Some(Template::parse(value)?);
            }
            _ => self.forwarded_prefix = Some(Template::parse(value)?),
        }
        Ok(())
    }

    fn take_other(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        if let Some(name) = name.strip_prefix("session-cookie-") {
            // `affinity` was before it.
            return self.affinity.as_mut().map_or(Ok(()), |affinity| affinity.take(name, value));
        }
        if auth::is_supported(name) {
            self.auth_annotations.insert(name.to_owned(), value.to_owned());
            return Ok(());
        }
        if name.starts_with("auth-cache-") || name.starts_with("auth-keepalive") {
            return Err("has no effect here");
        }
        if let Some(name) = name.strip_prefix("limit-") {
            return self.limits.take(name, value);
        }
        if let Some(name) = name.strip_prefix("cors-") {
            return self.cors.get_or_insert_default().take(name, value);
        }
        if let Some(name) = name.strip_prefix("canary-") {
            return self.canary.get_or_insert_default().take(name, value);
        }
        // Nothing is buffered here, heads of any usual size pass, HTTP/1.1 is always spoken, WebSockets pass without
        // being named, and certificates of pods are not checked.
        match name {
            "client-body-buffer-size"
            | "enable-websocket"
            | "proxy-buffer-size"
            | "proxy-buffers-number"
            | "proxy-busy-buffers-size"
            | "proxy-max-temp-file-size"
            | "websocket-services" => Ok(()),
            "proxy-buffering" | "proxy-request-buffering" | "proxy-ssl-verify"
                if value == "off" =>
            {
                Ok(())
            }
            "proxy-http-version" if value == "1.1" => Ok(()),
            "connection-proxy-header"
                if ["keep-alive", "upgrade"].iter().any(|v| v.eq_ignore_ascii_case(value)) =>
            {
                Ok(())
            }
            _ => Err(self.unsupported(name, value)),
        }
    }

    /// Closes the Ingress if the annotation may restrict access. Returns the message for the Event.
    fn unsupported(&mut self, name: &str, value: &str) -> &'static str {
        if !may_restrict_access(name, value) {
            return "has no effect here";
        }
        self.closed = Some("the Ingress has an unsupported annotation that may restrict access");
        self.closes_host |= is_host_wide(name);
        "is not supported and may restrict access, so the Ingress is closed until it is removed"
    }

    /// One that cannot be read lets nobody in.
    fn ranges(&mut self, value: &str) -> Result<Vec<Range>, &'static str> {
        let ranges = Range::parse_list(value);
        if ranges.is_none() {
            self.closed = Some("the Ingress has an invalid source range");
        }
        ranges.ok_or("contains an invalid CIDR; all requests are rejected")
    }
}

/// The message for an annotation or setting that another one takes precedence over.
pub fn overridden(name: &str, is_set: impl Fn(&str) -> bool) -> Option<&'static str> {
    match name {
        "upstream-hash-by" if is_set("affinity") => Some("is overridden by affinity"),
        "whitelist-source-range" if is_set("allowlist-source-range") => {
            Some("is overridden by allowlist-source-range")
        }
        "permanent-redirect" | "permanent-redirect-code" if is_set("temporal-redirect") => {
            Some("is overridden by temporal-redirect")
        }
        _ => None,
    }
}

/// Whether an Ingress has no route of its own, but some of the requests of another.
pub fn is_canary(annotations: &BTreeMap<String, String>) -> bool {
    let value = annotations.get("nginx.ingress.kubernetes.io/canary");
    value.is_some_and(|value| flag(value.trim()) == Ok(true))
}

fn seconds(value: &str) -> Result<Duration, &'static str> {
    let seconds = value.parse::<u64>().ok().filter(|seconds| *seconds > 0);
    // A larger value would overflow when it is added to the current time.
    let seconds = seconds.map(|seconds| seconds.min(u32::MAX.into()));
    seconds.map(Duration::from_secs).ok_or("is not a positive number of seconds")
}

/// A DNS name, maybe with a `*.` before it.
fn is_host(text: &str) -> bool {
    let name = text.strip_prefix("*.").unwrap_or(text);
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
    !name.is_empty() && name.len() <= 253 && name.bytes().all(plain)
}

/// As nginx reads it: `512`, `100k`, `8m`, `1g`.
fn bytes(value: &str) -> Option<u64> {
    let (digits, unit) = match value.as_bytes().last()? {
        b'k' | b'K' => (&value[..value.len() - 1], 1 << 10),
        b'm' | b'M' => (&value[..value.len() - 1], 1 << 20),
        b'g' | b'G' => (&value[..value.len() - 1], 1 << 30),
        _ => (value, 1),
    };
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::cors::Cors;

    fn read(annotations: &[(&str, &str)]) -> (Policy, Vec<String>) {
        let full = |(name, value): &(&str, &str)| (format!("{PREFIX}{name}"), (*value).to_owned());
        Policy::read(&Policy::default(), &annotations.iter().map(full).collect())
    }

    #[test]
    fn what_manifests_ask_for_is_read() {
        let (policy, faults) = read(&[
            ("affinity", "cookie"),
            ("app-root", "/app"),
            ("backend-protocol", "grpc"),
            ("connection-proxy-header", "upgrade"),
            ("cors-max-age", "60"),
            ("denylist-source-range", "10.9.0.0/16"),
            ("enable-access-log", "false"),
            ("enable-cors", "true"),
            ("from-to-www-redirect", "true"),
            ("permanent-redirect", "https://new.example$request_uri"),
            ("permanent-redirect-code", "308"),
            ("proxy-body-size", "8m"),
            ("proxy-buffering", "off"),
            ("proxy-connect-timeout", "2"),
            ("proxy-read-timeout", "3600"),
            ("proxy-send-timeout", "5"),
            ("proxy-ssl-verify", "off"),
            ("rewrite-target", "/$2"),
            ("server-alias", "B.example, *.c.example"),
            ("session-cookie-name", "route"),
            ("ssl-redirect", "false"),
            ("upstream-vhost", "inner.example:8080"),
            ("use-regex", "true"),
            ("x-forwarded-prefix", "/api"),
            ("whitelist-source-range", "10.0.0.0/8, 2001:db8::/32,192.0.2.1"),
        ]);
        assert_eq!(faults, [""; 0]);
        let allowed = ["10.0.0.0/8", "2001:db8::/32", "192.0.2.1/32"];
        let mut cors = Cors::default();
        cors.take("max-age", "60").expect("a number");
        cors.enabled = true;
        let expected = Policy {
            closed: None,
            closes_host: false,
            follows_scheme: false,
            to_https: ToHttps::Never,
            use_regex: true,
            rewrite_target: Rewrite::parse("/$2").ok(),
            max_body_bytes: Some(8 << 20),
            read_timeout: Some(Duration::from_secs(3600)),
            send_timeout: Some(Duration::from_secs(5)),
            connect_timeout: Some(Duration::from_secs(2)),
            denied: Range::parse_list("10.9.0.0/16").expect("a range"),
            cors: Some(cors),
            redirect: Redirect::new(
                StatusCode::PERMANENT_REDIRECT,
                "https://new.example$request_uri",
            )
            .ok(),
            app_root: Redirect::new(StatusCode::FOUND, "/app").ok(),
            aliases: vec!["b.example".into(), "*.c.example".into()],
            www: true,
            upstream_host: Template::parse("inner.example:8080").ok(),
            forwarded_prefix: Template::parse("/api").ok(),
            unlogged: true,
            allowed: Some(allowed.iter().filter_map(|range| Range::parse(range)).collect()),
            protocol: Some(Protocol::H2c),
            affinity: Some(Affinity { cookie: "route".into(), ..Affinity::default() }),
            ..Policy::default()
        };
        assert_eq!(policy, expected);
        let forced = read(&[("force-ssl-redirect", "true"), ("ssl-redirect", "false")]).0;
        assert_eq!(forced.to_https, ToHttps::Always);
        assert_eq!(read(&[("proxy-body-size", "0")]).0, Policy::default(), "0 is no limit");
        assert_eq!(read(&[("cors-max-age", "60")]).0, Policy::default(), "enable-cors is missing");
        let not = Policy { to_https: ToHttps::Never, ..Policy::default() };
        let redirects = |value: &str| {
            let one = [(format!("{PREFIX}ssl-redirect"), value.to_owned())];
            Policy::read(&not, &one.into()).0.to_https
        };
        assert_eq!(redirects("true"), ToHttps::WithTls, "over the default of all");
        assert_eq!(redirects("false"), ToHttps::Never);
    }

    #[test]
    fn faults_are_named_and_what_keeps_out_closes() {
        for (name, value, why, closes) in [
            ("ssl-redirect", "no", "is neither true nor false", false),
            ("rewrite-target", "/$remote_user", "has an unsupported variable", true),
            ("proxy-body-size", "8 MB", "is not a size such as 8m", false),
            ("proxy-read-timeout", "60s", "is not a positive number of seconds", false),
            ("backend-protocol", "FCGI", "is not one of HTTP, HTTPS, GRPC, GRPCS", false),
            ("affinity", "ip", "must be cookie", false),
            ("whitelist-source-range", "10.0.0.0/33", "contains an invalid CIDR", true),
            ("denylist-source-range", "ten", "contains an invalid CIDR", true),
            ("permanent-redirect", "new.example", "is not a valid URL", false),
            ("server-alias", "~^www\\d", "contains an invalid host name", false),
            ("upstream-vhost", "a b", "is not a valid host name", false),
            ("cors-allow-origin", "example", "has no effect without enable-cors", false),
            ("proxy-next-upstream", "error,timeout", "must be off, or a list of", false),
            ("proxy-next-upstream-tries", "-1", "is not a whole number", false),
            ("proxy-send-timeout", "0", "is not a positive number of seconds", false),
            ("auth-proxy-set-headers", "return 200;", "is not supported and may restrict", true),
            ("configuration-snippet", "return 200;", "is not supported and may restrict", true),
            ("canary-by-header-pattern", "a.*", "has no effect without canary", false),
            ("limit-rps", "ten", "is not a whole number", false),
            ("proxy-redirect-from", "http://a/", "has no effect without proxy-redirect-to", false),
            ("mirror-target", "http://a", "has no effect here", false),
            ("proxy-ssl-verify", "on", "is not supported and may restrict", true),
        ] {
            let (policy, faults) = read(&[(name, value)]);
            let expected = format!("{PREFIX}{name}: {why}");
            assert!(matches!(&*faults, [fault] if fault.starts_with(&expected)), "{faults:?}");
            assert_eq!(policy.closed.is_some(), closes, "{name}");
        }
        let (_, faults) = read(&[("canary", "true"), ("session-cookie-name", "route")]);
        assert!(matches!(&*faults, [fault] if fault.contains("of its main Ingress")), "{faults:?}");
    }
}
