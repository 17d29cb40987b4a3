//! Requests to one registry endpoint: TLS, proxies, redirects, authorization and retries.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use parking_lot::Mutex;
use rustls::ClientConfig;
use skiff_kit::http::{
    ClientOptions, Dialer, MAX_REDIRECTS, RedirectError, Route, read_body, redirect_location,
    resolve_redirect,
};
use skiff_kit::pki::Identity;
use skiff_kit::tls::phrases::TlsFailure;
use skiff_kit::tls::{bundle, unverified};
use skiff_kit::{bounded, causes, dial};

use crate::challenge::{Challenge, refresh_form, token_url};
use crate::config::{Endpoint, Login, Registries, is_loopback};
use crate::error::HttpError;
use crate::keyring::{RegistryAuth, canonical_host};
use crate::options::PullOptions;
use crate::{config_file, retry};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The same as containerd's limit for a manifest.
const DOCUMENT_MAX_BYTES: usize = 4 << 20;
const ERROR_BODY_MAX_BYTES: usize = 64 << 10;
/// How much of a registry's error message is reported.
const MESSAGE_MAX_BYTES: usize = 1024;
const USER_AGENT: &str = concat!("skiff/", env!("CARGO_PKG_VERSION"));

/// A request for a manifest or a blob.
pub struct Fetch<'a> {
    pub method: Method,
    /// Relative to the repository, such as `manifests/v1`.
    pub path: &'a str,
    pub accept: &'a str,
    /// The first byte to send.
    pub offset: u64,
    pub max_attempts: u32,
}

type Pool = skiff_kit::http::Client<Full<Bytes>>;

/// The client of one endpoint, for one pull.
pub struct Client<'a> {
    pub endpoint: Endpoint,
    registries: &'a Registries,
    options: &'a PullOptions,
    /// The credentials for the endpoint's own host.
    login: Option<Login>,
    /// By whether they use TLS and whether they use a proxy. A redirect may change either.
    pools: Mutex<HashMap<(bool, bool), Pool>>,
    /// The `Authorization` header of each host that has requested one.
    authorizations: Mutex<HashMap<String, HeaderValue>>,
    /// It has sent credentials that `credentials` does not include, after a redirect.
    pub used_other_login: AtomicBool,
}

impl<'a> Client<'a> {
    pub fn new(
        endpoint: Endpoint,
        registries: &'a Registries,
        options: &'a PullOptions,
        pull_secret: Option<&RegistryAuth>,
    ) -> Self {
        let of_pod = pull_secret.map(|auth| Login::Password {
            username: auth.username.clone(),
            password: auth.password.clone(),
        });
        // A pull secret is for the image's registry, so a mirror's own credentials take precedence.
        let of_mirror = endpoint.mirror_of.as_ref().and(registries.login_for(&endpoint.base.host));
        let login = of_mirror.cloned().or(of_pod).or(endpoint.config.login.clone());
        let (pools, authorizations, used_other_login) = Default::default();
        Self { endpoint, registries, options, login, pools, authorizations, used_other_login }
    }

    /// Identifies the credentials for the endpoint's own host. Empty if there are none.
    pub fn credentials(&self) -> String {
        let login = self.login.as_ref().map(|login| match login {
            Login::Password { username, password } => format!("{username:?} {password:?}"),
            Login::IdentityToken(token) => format!("{token:?}"),
        });
        let files = self.endpoint.config.tls.as_ref().and_then(|tls| tls.client_files.as_ref());
        let key = files.map(|(_, key)| format!("{:?}", config_file::read_text(key).ok()));
        login.into_iter().chain(key).collect()
    }

    /// Returns a successful response. Retries temporary failures.
    pub async fn fetch(&self, fetch: &Fetch<'_>) -> Result<Response<Incoming>, HttpError> {
        let mut attempts = 0;
        loop {
            let error = match self.fetch_once(fetch).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            attempts += 1;
            let Some(delay) = retry::delay(&error, attempts, fetch.max_attempts) else {
                return Err(error);
            };
            tracing::debug!(%error, ?delay, "retrying a registry request");
            tokio::time::sleep(delay).await;
        }
    }

    /// Follows redirects, and authorizes with each host separately. A redirect from HTTPS to HTTP
    /// gets no credentials, even on the same host.
    async fn fetch_once(&self, fetch: &Fetch<'_>) -> Result<Response<Incoming>, HttpError> {
        let first = parse(&self.endpoint.url(fetch.path))?;
        let mut uri = first.clone();
        // Content that is requested by digest is verified, so it may come over plain HTTP.
        let allow_http = fetch.path.contains(':');
        let mut used_https = false;
        for _ in 0..=MAX_REDIRECTS {
            let is_https = uri.scheme_str() == Some("https");
            used_https |= is_https;
            let may_authorize = is_https || !used_https;
            let known = self.authorizations.lock().get(&host_of(&uri)).cloned();
            let known = known.filter(|_| may_authorize);
            let mut response = self.send(request(fetch, &uri)?, known).await?;
            if response.status() == StatusCode::UNAUTHORIZED && may_authorize {
                let headers = response.headers().get_all(header::WWW_AUTHENTICATE);
                let challenge = Challenge::choose(headers.iter().flat_map(HeaderValue::to_str));
                if let Some(authorization) = self.authorize(&uri, challenge).await? {
                    self.authorizations.lock().insert(host_of(&uri), authorization.clone());
                    response = self.send(request(fetch, &uri)?, Some(authorization)).await?;
                }
            }
            match redirect_location(&response) {
                Some(location) => uri = next(&uri, location, allow_http)?,
                None => return self.check_status(fetch.method.clone(), &uri, response).await,
            }
        }
        Err(HttpError::Redirects { url: without_query(&first) })
    }

    /// A host that a redirect leads to gets only credentials that are configured for it by name.
    async fn authorize(
        &self,
        uri: &Uri,
        challenge: Option<Challenge>,
    ) -> Result<Option<HeaderValue>, HttpError> {
        let host = host_of(uri);
        let is_endpoint = host == without_https_port(&self.endpoint.base.host);
        let login =
            if is_endpoint { self.login.as_ref() } else { self.registries.login_for(&host) };
        self.used_other_login.fetch_or(!is_endpoint && login.is_some(), Ordering::Relaxed);
        let Some(Challenge::Bearer { realm, service, scope }) = challenge else {
            return Ok(challenge.and(basic(login)));
        };
        let repository = &self.endpoint.repository;
        let (uri, response) = match login {
            Some(Login::IdentityToken(token)) => {
                let form = refresh_form(token, &service, &scope, repository);
                self.post_form(parse(&realm)?, form).await?
            }
            _ => {
                let uri = parse(&token_url(&realm, &service, &scope, repository))?;
                self.get_token(uri, basic(login)).await?
            }
        };
        let url = without_query(&uri);
        let body = self.read_document(&url, response.into_body()).await?;
        bearer(&body).map(Some).map_err(|fault| HttpError::Token { url, fault: fault.to_owned() })
    }

    async fn get_token(
        &self,
        first: Uri,
        basic: Option<HeaderValue>,
    ) -> Result<(Uri, Response<Incoming>), HttpError> {
        let mut uri = first.clone();
        for _ in 0..=MAX_REDIRECTS {
            let authorization = basic.clone().filter(|_| host_of(&uri) == host_of(&first));
            let request = Request::get(&uri).header(header::ACCEPT, "application/json");
            let response = self.send(build(request, &uri, Bytes::new())?, authorization).await?;
            let Some(location) = redirect_location(&response) else {
                let response = self.check_status(Method::GET, &uri, response).await?;
                return Ok((uri, response));
            };
            uri = next(&uri, location, false)?;
        }
        Err(HttpError::Redirects { url: without_query(&first) })
    }

    async fn post_form(
        &self,
        uri: Uri,
        form: String,
    ) -> Result<(Uri, Response<Incoming>), HttpError> {
        let request =
            Request::post(&uri).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let response = self.send(build(request, &uri, form.into())?, None).await?;
        let response = self.check_status(Method::POST, &uri, response).await?;
        Ok((uri, response))
    }

    async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
        authorization: Option<HeaderValue>,
    ) -> Result<Response<Incoming>, HttpError> {
        if let Some(value) = authorization {
            request.headers_mut().insert(header::AUTHORIZATION, value);
        }
        let (method, url) = (request.method().clone(), without_query(request.uri()));
        let response = self.pool(request.uri())?.request(request);
        match tokio::time::timeout(self.options.stall_timeout, response).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                let cause = causes::text(&error);
                let fault = format!("{cause}{}", self.hint(&cause));
                Err(HttpError::Send { method, url, fault, connected: !error.is_connect() })
            }
            Err(_) => Err(self.stalled(url)),
        }
    }

    fn pool(&self, uri: &Uri) -> Result<Pool, HttpError> {
        let https = uri.scheme_str() == Some("https");
        let use_proxy = !uri.host().is_some_and(is_loopback);
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(&(https, use_proxy)) {
            return Ok(pool.clone());
        }
        let tls = https.then(|| self.tls_config()).transpose()?;
        let options = ClientOptions { tls, use_proxy, connect_timeout: Some(CONNECT_TIMEOUT) };
        let pool: Pool = match &self.options.dial_socket {
            Some(socket) => skiff_kit::http::client_with_dialer(options.tls, host_dialer(socket)),
            None => skiff_kit::http::client_with_body(options),
        };
        pools.insert((https, use_proxy), pool.clone());
        Ok(pool)
    }

    /// Reads the certificates again for every pull, so a new one needs no restart.
    fn tls_config(&self) -> Result<ClientConfig, HttpError> {
        let failed = |fault| HttpError::Tls { host: self.endpoint.base.host.clone(), fault };
        let read = |key: &str, path: &Path| {
            config_file::read_text(path)
                .map_err(|error| failed(format!("read {key} {}: {error}", path.display())))
        };
        let settings = self.endpoint.config.tls.clone().unwrap_or_default();
        let identity = match &settings.client_files {
            Some((cert, key)) => Some(Identity {
                cert_pem: read("cert_file", cert)?,
                key_pem: read("key_file", key)?,
            }),
            None => None,
        };
        let config = match (settings.insecure_skip_verify, &identity) {
            (true, Some(identity)) => unverified::client_as(identity),
            (true, None) => unverified::client(),
            (false, _) => {
                let ca = settings.ca_file.map(|path| read("ca_file", &path)).transpose()?;
                bundle::host_client(ca.as_deref(), identity.as_ref())
            }
        };
        config.map_err(|error| failed(error.to_string()))
    }

    /// Names the setting that fixes a common mistake.
    fn hint(&self, cause: &str) -> String {
        let (host, file) = (&self.endpoint.base.host, self.options.registries_file.display());
        let registry = self.endpoint.mirror_of.as_ref().unwrap_or(host);
        /// The response of Go's HTTP server to a request without TLS.
        const NEEDS_TLS: &str = "HTTP request to an HTTPS server";
        let failure = TlsFailure::find(cause);
        if failure == Some(TlsFailure::NotTls) {
            format!(
                " (server gave HTTP response to HTTPS client: to use plain HTTP, add \"http://{host}\" to mirrors.\"{registry}\".endpoint in {file})"
            )
        } else if failure == Some(TlsFailure::UnknownIssuer) || cause.contains(NEEDS_TLS) {
            format!(" (to trust its certificate, set configs.\"{host}\".tls.ca_file in {file})")
        } else if failure == Some(TlsFailure::ClientCertificate) {
            format!(" (check configs.\"{host}\".tls.cert_file and key_file in {file})")
        } else {
            String::new()
        }
    }

    /// Turns an unsuccessful response into an error with the registry's own message.
    async fn check_status(
        &self,
        method: Method,
        uri: &Uri,
        response: Response<Incoming>,
    ) -> Result<Response<Incoming>, HttpError> {
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let retry_after = retry::retry_after(response.headers(), SystemTime::now());
        let url = without_query(uri);
        let body = self.read(&url, response.into_body(), ERROR_BODY_MAX_BYTES).await;
        let body = body.unwrap_or_default();
        let message = message(&body).replace(char::is_control, " ");
        let detail = match bounded::beginning(&message, MESSAGE_MAX_BYTES) {
            "" => self.hint(&String::from_utf8_lossy(&body)),
            message => format!(": {message}"),
        };
        Err(HttpError::Status { method, url, status, detail, retry_after })
    }

    /// Reads a manifest or a token.
    pub async fn read_document(&self, url: &str, body: Incoming) -> Result<Bytes, HttpError> {
        self.read(url, body, DOCUMENT_MAX_BYTES).await
    }

    async fn read(&self, url: &str, body: Incoming, max_bytes: usize) -> Result<Bytes, HttpError> {
        match tokio::time::timeout(self.options.stall_timeout, read_body(body, max_bytes)).await {
            Ok(Ok(whole)) => Ok(whole),
            Ok(Err(error)) => {
                let fault = format!("{error} (at most {max_bytes} bytes)");
                Err(HttpError::Body { url: url.to_owned(), fault })
            }
            Err(_) => Err(self.stalled(url.to_owned())),
        }
    }

    /// The next bytes of a body that is known to have more.
    pub async fn next_chunk(
        &self,
        url: &str,
        body: &mut Incoming,
        timeout: Duration,
    ) -> Result<Bytes, HttpError> {
        let fault = match tokio::time::timeout(timeout, body.frame()).await {
            Ok(Some(Ok(frame))) => return Ok(frame.into_data().unwrap_or_default()),
            Ok(Some(Err(error))) => causes::text(&error),
            Ok(None) => "the response ended early".to_owned(),
            Err(_) => return Err(self.stalled(url.to_owned())),
        };
        Err(HttpError::Body { url: url.to_owned(), fault })
    }

    fn stalled(&self, url: String) -> HttpError {
        HttpError::Stalled { url, timeout: self.options.stall_timeout }
    }
}

/// Connects through the host of a local cluster. An IP address or `localhost` may also be a Service,
/// so the node tries those itself first.
fn host_dialer(socket: &Path) -> Dialer {
    let (socket, own) = (socket.to_owned(), Route::new(false, Some(Duration::from_secs(1))));
    Dialer(Arc::new(move |to| {
        let host = to.host().unwrap_or_default().trim_matches(['[', ']']);
        let may_be_service = is_loopback(host) || host.parse::<std::net::IpAddr>().is_ok();
        let (direct, socket) = (may_be_service.then(|| own.connect(to.clone())), socket.clone());
        Box::pin(async move {
            if let Some(direct) = direct
                && let Ok(connection) = direct.await
            {
                return Ok(connection);
            }
            Ok(dial::connect(&socket, &to.to_string()).await?)
        })
    }))
}

fn request(fetch: &Fetch<'_>, uri: &Uri) -> Result<Request<Full<Bytes>>, HttpError> {
    let mut request =
        Request::builder().method(&fetch.method).uri(uri).header(header::ACCEPT, fetch.accept);
    if fetch.offset > 0 {
        request = request.header(header::RANGE, format!("bytes={}-", fetch.offset));
    }
    build(request, uri, Bytes::new())
}

fn build(
    request: http::request::Builder,
    uri: &Uri,
    body: Bytes,
) -> Result<Request<Full<Bytes>>, HttpError> {
    let request = request.header(header::USER_AGENT, USER_AGENT).body(Full::new(body));
    request.map_err(|error| HttpError::Url { url: without_query(uri), fault: error.to_string() })
}

/// The host and port that credentials belong to.
fn host_of(uri: &Uri) -> String {
    without_https_port(uri.authority().map_or("", |authority| authority.as_str()))
}

fn without_https_port(host: &str) -> String {
    canonical_host(host.strip_suffix(":443").unwrap_or(host))
}

fn without_query(uri: &Uri) -> String {
    uri.to_string().split('?').next().unwrap_or_default().to_owned()
}

fn basic(login: Option<&Login>) -> Option<HeaderValue> {
    let Login::Password { username, password } = login? else { return None };
    secret(&format!("Basic {}", STANDARD.encode(format!("{username}:{password}"))))
}

/// The `Authorization` header for a token server's response.
fn bearer(body: &[u8]) -> Result<HeaderValue, &'static str> {
    #[derive(serde::Deserialize)]
    struct Token {
        token: Option<String>,
        access_token: Option<String>,
    }
    let response: Token = serde_json::from_slice(body).map_err(|_| "the response is not JSON")?;
    let token = response.token.into_iter().chain(response.access_token).find(|one| !one.is_empty());
    let token = token.ok_or("the response contains no token")?;
    secret(&format!("Bearer {token}")).ok_or("the token is not a valid header value")
}

fn secret(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_bytes(text.as_bytes()).ok()?;
    value.set_sensitive(true);
    Some(value)
}

fn parse(url: &str) -> Result<Uri, HttpError> {
    let fault = |fault: &str| HttpError::Url { url: url.to_owned(), fault: fault.to_owned() };
    let uri: Uri = url.parse().map_err(|error: http::uri::InvalidUri| fault(&error.to_string()))?;
    match uri.scheme_str() {
        Some("http" | "https") => Ok(uri),
        _ => Err(fault("is not an http or https URL")),
    }
}

/// Where a redirect leads: another address, or another path of the same.
fn next(at: &Uri, location: &str, allow_http: bool) -> Result<Uri, HttpError> {
    match resolve_redirect(at, location) {
        Ok(to) => parse(&to.to_string()),
        Err(RedirectError::Invalid { url, error }) => {
            Err(HttpError::Url { url, fault: error.to_string() })
        }
        Err(RedirectError::Insecure { url }) if allow_http => parse(&url),
        Err(RedirectError::Insecure { url }) => {
            // A scheme other than http has its own error.
            let url = without_query(&parse(&url)?);
            let fault = format!("redirects to {url}, which is not encrypted");
            Err(HttpError::Url { url: without_query(at), fault })
        }
    }
}

/// The distribution specification's error document, `code: message` each.
fn message(body: &[u8]) -> String {
    #[derive(serde::Deserialize)]
    struct Answer {
        errors: Vec<Fault>,
    }
    #[derive(serde::Deserialize)]
    struct Fault {
        #[serde(default)]
        code: String,
        #[serde(default)]
        message: String,
    }
    let Ok(answer) = serde_json::from_slice::<Answer>(body) else { return String::new() };
    let lines = answer.errors.iter().map(|fault| format!("{}: {}", fault.code, fault.message));
    lines.collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn redirects_stay_encrypted_unless_the_content_is_verified() {
        let at = parse("https://a.test/v2/x/blobs/1").unwrap();
        assert_eq!(next(&at, "http://cdn.test/1", true).unwrap(), "http://cdn.test/1");
        let next = |at, location| next(at, location, false);
        assert_eq!(next(&at, "/elsewhere").unwrap(), "https://a.test/elsewhere");
        assert_eq!(next(&at, "https://cdn.test/1?sig=2").unwrap(), "https://cdn.test/1?sig=2");
        let error = next(&at, "http://cdn.test/1?sig=2").unwrap_err().to_string();
        assert_eq!(
            error,
            "https://a.test/v2/x/blobs/1: redirects to http://cdn.test/1, which is not encrypted"
        );
        assert!(next(&at, "ftp://cdn.test/1").is_err());
    }

    #[test]
    fn the_registrys_words_are_kept() {
        let body = br#"{"errors":[{"code":"DENIED","message":"no","detail":null},{"code":"X"}]}"#;
        assert_eq!(message(body), "DENIED: no; X: ");
        assert_eq!(message(b"<html>"), "");
    }
}
