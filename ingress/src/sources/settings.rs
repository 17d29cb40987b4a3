//! Reads the ConfigMap with the global settings.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use rustls::version::{TLS12, TLS13};

use super::annotations;
use super::restrictions::setting_may_restrict_access;
use crate::model::flag;
use crate::model::range::Range;
use crate::model::settings::{Form, Settings};

/// Keys that mean what the annotation of that name does.
const DEFAULTS: [&str; 12] = [
    "allowlist-source-range",
    "denylist-source-range",
    "force-ssl-redirect",
    "proxy-body-size",
    "proxy-connect-timeout",
    "proxy-next-upstream",
    "proxy-next-upstream-timeout",
    "proxy-next-upstream-tries",
    "proxy-read-timeout",
    "proxy-send-timeout",
    "ssl-redirect",
    "whitelist-source-range",
];

impl Settings {
    /// And what is wrong with them. A key that cannot be read is as if it were not there, but for
    /// those that keep somebody out.
    pub fn read(data: &BTreeMap<String, String>) -> (Self, Vec<String>) {
        let (mut settings, mut faults) = (Self::default(), Vec::new());
        for (key, value) in data {
            let result = match annotations::overridden(key, |other| data.contains_key(other)) {
                Some(why) => Err(why),
                None => settings.take(key, value.trim()),
            };
            if let Err(why) = result {
                faults.push(format!("{key} {why}"));
            }
        }
        settings.hsts = hsts(data);
        (settings, faults)
    }

    fn take(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        match key {
            "use-forwarded-headers" => self.forwarded_headers = flag(value)?,
            "use-proxy-protocol" => self.proxy_protocol = flag(value)?,
            "proxy-real-ip-cidr" => {
                let ranges = Range::parse_list(value);
                self.trusted = Some(ranges.clone().unwrap_or_default());
                ranges.ok_or("contains an invalid CIDR; no proxy is trusted")?;
            }
            "limit-req-status-code" => self.rate_limit_status = Some(error_status(value)?),
            "limit-conn-status-code" => self.connection_limit_status = Some(error_status(value)?),
            "access-log" => {
                self.access_log = match value {
                    "combined" => Some(Form::Combined),
                    "json" => Some(Form::Json),
                    "off" => None,
                    _ => return Err("is not one of combined, json, off"),
                };
            }
            "generate-request-id" => self.omits_request_id = !flag(value)?,
            "hsts" | "hsts-include-subdomains" | "hsts-preload" => _ = flag(value)?,
            "hsts-max-age" => _ = number(value)?,
            "ssl-protocols" => {
                let has = |name: &str| words(value).any(|word| word == name);
                self.only_tls_version = match (has("tlsv1.2"), has("tlsv1.3")) {
                    (true, true) => None,
                    (true, false) => Some(&TLS12),
                    (false, _) => Some(&TLS13),
                };
                if value.is_empty()
                    || words(value).any(|word| word != "tlsv1.2" && word != "tlsv1.3")
                {
                    return Err("supports only TLSv1.2 and TLSv1.3; with neither, it is TLSv1.3");
                }
            }
            "upstream-keepalive-timeout" => {
                self.upstream_keep_alive = Some(Duration::from_secs(number(value)?.into()))
            }
            "retry-non-idempotent" => {
                self.defaults.next_upstream.always_non_idempotent = flag(value)?
            }
            "use-gzip" => self.compression.gzip = flag(value)?,
            "use-zstd" => self.compression.zstd = flag(value)?,
            "gzip-level" => {
                let level = number(value).ok().filter(|level| (1..=9).contains(level));
                self.compression.gzip_level = level.ok_or("must be from 1 to 9")?;
            }
            "gzip-min-length" => self.compression.min_bytes = number(value)?.into(),
            "gzip-types" => self.compression.types = words(value).collect(),
            "response-headers" => return self.defaults.add_response_headers(value),
            // The whole chain is always passed on.
            "compute-full-forwarded-for" if flag(value)? => {}
            _ if DEFAULTS.contains(&key) => return self.defaults.take(key, value),
            _ if setting_may_restrict_access(key, value) => {
                self.defaults.closed = Some("the ingress has an unsupported access restriction");
                return Err(
                    "is not supported and may restrict access, so all Ingresses are closed",
                );
            }
            _ => return Err("has no effect here"),
        }
        Ok(())
    }
}

pub(super) fn number(value: &str) -> Result<u32, &'static str> {
    value.parse().map_err(|_| "is not a whole number")
}

fn words(value: &str) -> impl Iterator<Item = String> {
    value.split(',').flat_map(str::split_whitespace).map(str::to_ascii_lowercase)
}

/// `None` if any of the keys is invalid, because browsers remember a wrong header for a long time.
fn hsts(data: &BTreeMap<String, String>) -> Option<HeaderValue> {
    let get =
        |key: &str, default: &'static str| data.get(key).map_or(default, |value| value.trim());
    let mut value = format!("max-age={}", number(get("hsts-max-age", "31536000")).ok()?);
    value.extend(
        flag(get("hsts-include-subdomains", "true")).ok()?.then_some("; includeSubDomains"),
    );
    value.extend(flag(get("hsts-preload", "false")).ok()?.then_some("; preload"));
    flag(get("hsts", "false")).ok()?.then_some(value)?.try_into().ok()
}

pub(super) fn error_status(value: &str) -> Result<StatusCode, &'static str> {
    let status = value.parse::<StatusCode>().ok();
    let status = status.filter(|status| status.is_client_error() || status.is_server_error());
    status.ok_or("must be a status code from 400 to 599")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pairs: &[(&str, &str)]) -> (Settings, Vec<String>) {
        let owned = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        Settings::read(&owned.collect())
    }

    #[test]
    fn keys_have_ingress_nginx_meanings() {
        let (settings, faults) = read(&[
            ("access-log", "json"),
            ("compute-full-forwarded-for", "true"),
            ("proxy-body-size", "8m"),
            ("proxy-real-ip-cidr", "10.0.0.0/8"),
            ("use-forwarded-headers", "true"),
            ("use-proxy-protocol", "false"),
        ]);
        assert_eq!(faults, [""; 0]);
        assert!(settings.forwarded_headers && !settings.proxy_protocol);
        assert!(settings.trusts([10, 1, 2, 3].into()) && !settings.trusts([192, 0, 2, 1].into()));
        assert_eq!(settings.access_log, Some(Form::Json));
        assert_eq!(settings.defaults.max_body_bytes, Some(8 << 20));
        assert!(Settings::default().trusts([192, 0, 2, 1].into()), "as ingress-nginx' default");
    }

    #[test]
    fn faults_are_named_and_the_rest_holds() {
        let (settings, faults) = read(&[
            ("access-log", "yes"),
            ("proxy-real-ip-cidr", "10.0.0.0"),
            ("ssl-redirect", "false"),
            ("use-forwarded-headers", "on"),
            ("worker-processes", "4"),
        ]);
        assert_eq!(
            faults,
            [
                "access-log is not one of combined, json, off",
                "use-forwarded-headers is neither true nor false",
                "worker-processes has no effect here",
            ]
        );
        assert!(settings.defaults.to_https == crate::model::route::policy::ToHttps::Never);
        let (settings, faults) = read(&[("proxy-real-ip-cidr", "ten")]);
        assert_eq!(faults, ["proxy-real-ip-cidr contains an invalid CIDR; no proxy is trusted"]);
        assert!(!settings.trusts([10, 0, 0, 1].into()));
    }
}
