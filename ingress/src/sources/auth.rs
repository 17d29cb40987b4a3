//! Reads the `auth-*` annotations of an Ingress and the Secrets that they name. Pure.
//!
//! Any error closes the Ingress.

mod snippet;

use std::collections::BTreeMap;
use std::sync::Arc;

use http::Method;
use http::header::{HeaderName, HeaderValue};
use http::uri::Authority;
use skiff_proto::ObjectKey;
use skiff_proto::model::Ingress;

use crate::model::auth::basic::BasicAuth;
use crate::model::auth::client::{ClientAuth, Mode};
use crate::model::auth::external::ExternalAuth;
use crate::model::auth::password::MAX_BCRYPT_COST;
use crate::model::flag;
use crate::model::header_names::is_framing;
use crate::model::pattern::{End, Pattern};
use crate::model::route::Route;
use crate::model::route::policy::ByAddress;
use crate::model::route::policy::{Policy, Protocol};
use crate::model::secret_data::SecretData;
use crate::model::target::{Services, Targets};
use crate::model::template::Template;
use crate::tls::backend::BackendTls;

const BASIC: [&str; 4] = ["auth-realm", "auth-secret", "auth-secret-type", "auth-type"];
pub const EXTERNAL: [&str; 8] = [
    "auth-always-set-cookie",
    "auth-method",
    "auth-request-redirect",
    "auth-response-headers",
    "auth-signin",
    "auth-signin-redirect-param",
    "auth-snippet",
    "auth-url",
];
const CLIENT: [&str; 6] = [
    "auth-tls-error-page",
    "auth-tls-match-cn",
    "auth-tls-pass-certificate-to-upstream",
    "auth-tls-secret",
    "auth-tls-verify-client",
    "auth-tls-verify-depth",
];
const CLOSED: &str = "the Ingress has invalid authentication settings";

/// True if `apply` reads this annotation.
pub fn is_supported(name: &str) -> bool {
    [&BASIC[..], &EXTERNAL, &CLIENT].iter().any(|names| names.contains(&name))
}

#[derive(Debug, thiserror::Error)]
#[error("{annotation}: {message}")]
pub struct Invalid {
    annotation: &'static str,
    message: String,
}

fn invalid(annotation: &'static str, message: impl ToString) -> Invalid {
    Invalid { annotation, message: message.to_string() }
}

pub struct AuthReader<'r> {
    pub ingress: &'r Ingress,
    pub services: &'r dyn Services,
    pub targets: &'r mut Targets,
    /// A route of the Ingress, as the pattern for the route to an authentication service.
    pub route: Route,
    pub annotations: BTreeMap<String, String>,
    /// Messages for Events.
    pub problems: Vec<String>,
}

impl AuthReader<'_> {
    /// Sets the authentication of `policy`, and returns the messages for Events.
    pub fn apply(mut self, policy: &mut Policy) -> Vec<String> {
        let basic = self.uses(&BASIC).then(|| self.basic());
        policy.basic_auth = self.or_close(basic, policy);
        let external = self.uses(&EXTERNAL).then(|| self.external());
        policy.external_auth = self.or_close(external, policy);
        let verifies = self.uses(&CLIENT) && self.get("auth-tls-verify-client") != Some("off");
        let client = verifies.then(|| self.client());
        policy.closes_host |= matches!(client, Some(Err(_)));
        policy.client_auth = self.or_close(client, policy);
        self.problems
    }

    fn or_close<T>(
        &mut self,
        read: Option<Result<T, Invalid>>,
        policy: &mut Policy,
    ) -> Option<ByAddress<T>> {
        let close = |error| {
            policy.closed = Some(CLOSED);
            self.problems.push(format!("{error}, so the Ingress is closed"));
        };
        read?.map_err(close).ok().map(ByAddress::new)
    }

    fn uses(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.annotations.contains_key(*name))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.annotations.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn required(&self, name: &'static str) -> Result<&str, Invalid> {
        self.get(name).ok_or_else(|| invalid(name, "is required by the other auth annotations"))
    }

    fn parsed<T, E: ToString>(
        &self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Invalid> {
        self.get(name).map(parse).transpose().map_err(|error| invalid(name, error))
    }

    fn secret(&self, name: &'static str) -> Result<(ObjectKey, Arc<SecretData>), Invalid> {
        self.required(name)?;
        let secret = self.ingress.annotated_secret(name);
        let secret = secret.ok_or_else(|| invalid(name, "must be in the Ingress's namespace"))?;
        let key = ObjectKey::new(&*self.ingress.metadata.namespace, secret);
        let missing = "does not exist, or is neither Opaque nor of type kubernetes.io/tls";
        let data = self.services.secret(&key);
        Ok((key.clone(), data.ok_or_else(|| invalid(name, format!("Secret {key} {missing}")))?))
    }

    fn basic(&mut self) -> Result<BasicAuth, Invalid> {
        if self.required("auth-type")? != "basic" {
            return Err(invalid("auth-type", "only basic is supported"));
        }
        let (key, secret) = self.secret("auth-secret")?;
        let (users, place) = match self.get("auth-secret-type").unwrap_or("auth-file") {
            "auth-file" => (&secret.htpasswd, "the key auth of Secret"),
            "auth-map" => (&secret.user_map, "Secret"),
            _ => return Err(invalid("auth-secret-type", "is neither auth-file nor auth-map")),
        };
        let hashes = format!("a bcrypt (cost up to {MAX_BCRYPT_COST}), apr1 or SHA-1 hash");
        let empty = || invalid("auth-secret", format!("{place} {key} has no user with {hashes}"));
        let users = users.clone().ok_or_else(empty)?;
        if users.unsupported > 0 {
            let count = users.unsupported;
            let message = format!(
                "auth-secret: {count} of the users in Secret {key} cannot log in, because they do not have {hashes}"
            );
            self.problems.push(message);
        }
        let realm = self.get("auth-realm").unwrap_or_default();
        let realm = realm.replace('\\', "\\\\").replace('"', "\\\"");
        let challenge = HeaderValue::try_from(format!("Basic realm=\"{realm}\"").into_bytes());
        let challenge = challenge.map_err(|_| invalid("auth-realm", "has a control character"))?;
        Ok(BasicAuth::new(users, challenge))
    }

    pub fn external(&mut self) -> Result<ExternalAuth, Invalid> {
        let url = self.required("auth-url")?.to_owned();
        let not_url =
            || invalid("auth-url", "is not an http or https URL with a fixed host or $host");
        let (scheme, rest) = url.split_once("://").ok_or_else(not_url)?;
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let service = match (scheme, authority) {
            ("http" | "https" | "$scheme", "$host" | "$http_host" | "$best_http_host") => None,
            ("http" | "https", _) if !authority.contains(['$', '@']) => {
                Some(self.service(scheme == "https", authority).ok_or_else(not_url)?)
            }
            _ => return Err(not_url()),
        };
        let slash = if path.starts_with('/') { "" } else { "/" };
        let path = Template::parse(&format!("{slash}{path}"));
        let redirect = Template::parse(self.get("auth-request-redirect").unwrap_or("$request_uri"));
        let parameter = self.get("auth-signin-redirect-param").unwrap_or("rd");
        let query = self.get("auth-signin").and_then(|url| url.split_once('?'));
        let mut pairs = query.iter().flat_map(|(_, query)| query.split('&'));
        let has_parameter = pairs.any(|pair| pair.split('=').next() == Some(parameter));
        Ok(ExternalAuth {
            service,
            path: path.map_err(|error| invalid("auth-url", error))?,
            method: self.parsed("auth-method", str::parse::<Method>)?.unwrap_or(Method::GET),
            request_redirect: redirect.map_err(|error| invalid("auth-request-redirect", error))?,
            sign_in: self.parsed("auth-signin", Template::parse)?,
            return_parameter: (!has_parameter).then(|| crate::model::path::escape(parameter)),
            request_headers: self.parsed("auth-snippet", snippet::parse)?.unwrap_or_default(),
            response_headers: self.parsed("auth-response-headers", names)?.unwrap_or_default(),
            always_sets_cookie: self.parsed("auth-always-set-cookie", flag)?.unwrap_or(false),
        })
    }

    /// The route to an authentication service, and its `Host` header.
    fn service(&mut self, is_https: bool, text: &str) -> Option<(Route, HeaderValue)> {
        let authority: Authority = text.parse().ok()?;
        let port = authority.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        let host =
            Some(authority.host().trim_matches(['[', ']'])).filter(|host| !host.is_empty())?;
        let policy = Policy {
            protocol: Some(if is_https { Protocol::Https } else { Protocol::Http }),
            backend_tls: is_https.then(|| ByAddress::new(BackendTls::new(host.into(), None, None))),
            ..Policy::default()
        };
        let target = self.targets.of_host(host, port, self.services);
        let route = Route { target, ..self.route.with_policy(Arc::new(policy)) };
        Some((route, HeaderValue::from_bytes(text.as_bytes()).ok()?))
    }

    fn client(&self) -> Result<ClientAuth, Invalid> {
        let mode = match self.get("auth-tls-verify-client").unwrap_or("on") {
            "on" => Mode::Required,
            "optional" => Mode::Optional,
            "optional_no_ca" => Mode::Unenforced,
            _ => {
                let message = "is not one of on, off, optional, optional_no_ca";
                return Err(invalid("auth-tls-verify-client", message));
            }
        };
        let (key, secret) = self.secret("auth-tls-secret")?;
        let auth = secret.cas().and_then(|cas| ClientAuth::new(&cas, &secret.crls()?, mode));
        let mut auth =
            auth.map_err(|why| invalid("auth-tls-secret", format!("Secret {key}: {why}")))?;
        let depth = self.parsed("auth-tls-verify-depth", str::parse::<usize>)?;
        auth.max_intermediates = depth.unwrap_or(1);
        let search = |text: &str| Pattern::new(&format!(".*?(?-i:{text})"), End::Anywhere);
        auth.subject = self.parsed("auth-tls-match-cn", search)?;
        let forwards = self.parsed("auth-tls-pass-certificate-to-upstream", flag)?;
        auth.forwards_certificate = forwards.unwrap_or(false);
        auth.error_page = self.parsed("auth-tls-error-page", Template::parse)?;
        Ok(auth)
    }
}

fn names(text: &str) -> Result<Vec<HeaderName>, String> {
    let name = |text: &str| {
        let name = text.parse().ok().filter(|name| !is_framing(name));
        name.ok_or_else(|| format!("{text:?} is not a header that can be forwarded"))
    };
    text.split(',').map(str::trim).filter(|text| !text.is_empty()).map(name).collect()
}
