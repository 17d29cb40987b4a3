//! An issuer's signing keys: discovery, download and caching. Nothing is fetched until a token of
//! that issuer arrives.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, StatusCode, Uri, header};
use http_body_util::Empty;
use parking_lot::RwLock;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use skiff_kit::http::{self as web, ClientOptions};
use skiff_proto::status::with_causes;
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tower::BoxError;

use super::config::Issuer;
use super::signature::PublicKey;

const MAX_DOCUMENT_BYTES: usize = 1 << 20;
/// A token without a key ID is tried with every key.
const MAX_KEYS: usize = 100;
/// These requests are not authenticated yet, so flow control does not limit them.
const MAX_WAITING_REQUESTS: usize = 1024;

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// For discovery and the key set together.
    pub fetch_timeout: Duration,
    /// The pause after one fetch before a token may cause the next.
    pub min_fetch_interval: Duration,
    /// After this time the next token starts a fetch in the background, so that withdrawn keys
    /// stop working.
    pub max_key_age: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            fetch_timeout: Duration::from_secs(10),
            min_fetch_interval: Duration::from_secs(5),
            max_key_age: Duration::from_secs(300),
        }
    }
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum FetchError {
    #[error("GET {url}: {cause}")]
    Request { url: String, cause: String },
    #[error("the discovery document names another issuer: {0:?}")]
    OtherIssuer(String),
    #[error("the key set has more than {MAX_KEYS} keys")]
    TooManyKeys,
    #[error("the issuer did not respond within {0:?}")]
    Timeout(Duration),
    #[error("the download was interrupted")]
    Interrupted,
    #[error("too many requests are waiting for the download")]
    Busy,
}

/// Where keys come from. Cached keys survive a reload that leaves this unchanged.
#[derive(PartialEq, Eq)]
pub struct Location {
    pub issuer: String,
    discovery_url: String,
    /// Empty: the host's CAs.
    ca_pem: String,
}

pub struct KeySet {
    pub location: Location,
    limits: Limits,
    keys: RwLock<Arc<[PublicKey]>>,
    /// Locked for the duration of a fetch.
    last_fetch: Arc<Mutex<Option<Fetch>>>,
    waiting: Semaphore,
}

struct Fetch {
    ended: Instant,
    result: Result<(), FetchError>,
}

impl KeySet {
    pub fn new(location: Location, limits: Limits) -> Self {
        let waiting = Semaphore::new(MAX_WAITING_REQUESTS);
        Self { location, limits, keys: RwLock::default(), last_fetch: Arc::default(), waiting }
    }

    pub fn cached(&self) -> Arc<[PublicKey]> {
        self.keys.read().clone()
    }

    /// Fetches the keys, or returns the result of a fetch that is running or has just ended.
    pub async fn refresh(self: &Arc<Self>) -> Result<(), FetchError> {
        let _waiting = self.waiting.try_acquire().map_err(|_| FetchError::Busy)?;
        let last = self.last_fetch.clone().lock_owned().await;
        if let Some(fetch) = &*last
            && fetch.ended.elapsed() < self.limits.min_fetch_interval
        {
            return fetch.result.clone();
        }
        self.start_fetch(last).await.unwrap_or(Err(FetchError::Interrupted))
    }

    /// Never waits.
    pub fn refresh_if_old(self: &Arc<Self>) {
        if let Ok(last) = self.last_fetch.clone().try_lock_owned()
            && last.as_ref().is_some_and(|fetch| fetch.ended.elapsed() >= self.limits.max_key_age)
        {
            self.start_fetch(last);
        }
    }

    /// Runs in its own task, so that a client that disconnects does not cancel it for the others.
    fn start_fetch(
        self: &Arc<Self>,
        mut last: OwnedMutexGuard<Option<Fetch>>,
    ) -> JoinHandle<Result<(), FetchError>> {
        let this = self.clone();
        skiff_kit::spawn(async move {
            let limit = this.limits.fetch_timeout;
            let keys = tokio::time::timeout(limit, this.location.fetch_keys()).await;
            let result = keys.unwrap_or(Err(FetchError::Timeout(limit))).map(|keys| {
                *this.keys.write() = keys;
            });
            if let Err(error) = &result {
                let (issuer, error) = (this.location.issuer.as_str(), error.to_string());
                tracing::warn!(issuer, error, "cannot fetch the keys of an OIDC issuer");
            }
            *last = Some(Fetch { ended: Instant::now(), result: result.clone() });
            result
        })
    }
}

impl Location {
    pub fn of(issuer: &Issuer) -> Self {
        let discovery_url = match issuer.discovery_url.as_str() {
            "" => format!("{}/.well-known/openid-configuration", issuer.url.trim_end_matches('/')),
            url => url.to_owned(),
        };
        let ca_pem = issuer.certificate_authority.clone();
        Self { issuer: issuer.url.clone(), discovery_url, ca_pem }
    }

    async fn fetch_keys(&self) -> Result<Arc<[PublicKey]>, FetchError> {
        #[derive(Deserialize)]
        struct Discovery {
            issuer: String,
            jwks_uri: String,
        }
        #[derive(Deserialize)]
        struct Jwks {
            keys: Vec<Value>,
        }
        let discovery: Discovery = self.get(&self.discovery_url).await?;
        if discovery.issuer != self.issuer {
            return Err(FetchError::OtherIssuer(discovery.issuer));
        }
        let Jwks { keys } = self.get(&discovery.jwks_uri).await?;
        if keys.len() > MAX_KEYS {
            return Err(FetchError::TooManyKeys);
        }
        Ok(keys.iter().filter_map(PublicKey::from_jwk).collect())
    }

    async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, FetchError> {
        let body = self.download(url).await;
        body.and_then(|body| Ok(serde_json::from_slice(&body)?)).map_err(|error| {
            let cause = with_causes(&error.to_string(), error.source());
            FetchError::Request { url: url.to_owned(), cause }
        })
    }

    async fn download(&self, url: &str) -> Result<bytes::Bytes, BoxError> {
        let mut uri: Uri = url.parse()?;
        if uri.scheme_str() != Some("https") {
            return Err("the URL does not use HTTPS".into());
        }
        let tls = match self.ca_pem.as_str() {
            "" => tokio::task::spawn_blocking(web::host_tls).await??,
            pem => skiff_kit::tls::client_config(pem, None)?,
        };
        for _ in 0..=web::MAX_REDIRECTS {
            let (tls, use_proxy) = (Some(tls.clone()), !is_loopback(&uri));
            let client = web::client(ClientOptions { tls, use_proxy, connect_timeout: None });
            let request = Request::get(uri.clone())
                .header(header::ACCEPT, "application/json")
                .header(header::USER_AGENT, "skiff")
                .body(Empty::new())?;
            let response = client.request(request).await?;
            if let Some(location) = web::redirect_location(&response) {
                uri = web::resolve_redirect(&uri, location)?;
            } else if response.status() == StatusCode::OK {
                return web::read_body(response.into_body(), MAX_DOCUMENT_BYTES).await;
            } else {
                return Err(response.status().to_string().into());
            }
        }
        Err("too many redirects".into())
    }
}

fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_a_limited_number_of_requests_wait_for_a_fetch() {
        let location =
            Location { issuer: String::new(), discovery_url: String::new(), ca_pem: String::new() };
        let keys = Arc::new(KeySet::new(location, Limits::default()));
        let _running_fetch = keys.last_fetch.try_lock().expect("nothing holds the lock");
        let mut waiting: Vec<_> =
            (0..MAX_WAITING_REQUESTS).map(|_| keys.refresh().boxed()).collect();
        assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
        assert!(matches!(keys.refresh().now_or_never(), Some(Err(FetchError::Busy))));
        waiting.pop();
        assert!(keys.refresh().now_or_never().is_none());
    }
}
