//! Authentication and authorization of clients other than the API server, by TokenReview and
//! SubjectAccessReview. A request is allowed only if the API server explicitly allows it.
//!
//! Only allowed requests are cached, so a client without permission cannot fill the cache.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode, header};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use skiff_client::{Api, Target, WriteOptions};
use skiff_proto::{CLIENT_CERTIFICATE_EXTRA, Resource, Status};
use tokio::sync::Semaphore;

const TOKEN_REVIEWS: Resource = Resource::new("authentication.k8s.io", "v1", "tokenreviews");
const ACCESS_REVIEWS: Resource =
    Resource::new("authorization.k8s.io", "v1", "subjectaccessreviews");

/// Upstream's default for tokens. It caches authorization for longer.
const TOKEN_TTL: Duration = Duration::from_secs(120);
/// Short, so that a revocation takes effect soon.
const CERTIFICATE_TTL: Duration = Duration::from_secs(10);
const MAX_CACHED: usize = 1024;
/// Any client can cause reviews, and they count against this node's share of the API server.
const MAX_CONCURRENT_REVIEWS: usize = 4;
/// Includes the wait for other reviews.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    #[error("Unauthorized")]
    Unauthenticated,
    #[error("only GET and HEAD are supported")]
    Method,
    #[error(
        "Forbidden (user={user}, verb=get, resource=nodes, subresource(s)=[{}])",
        .subresources.join(" ")
    )]
    Forbidden { user: String, subresources: &'static [&'static str] },
    #[error("the API server did not complete the access review")]
    Review(Status),
}

impl AuthError {
    pub fn status_code(&self) -> StatusCode {
        match self {
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::Method => StatusCode::METHOD_NOT_ALLOWED,
            Self::Forbidden { .. } => StatusCode::FORBIDDEN,
            Self::Review(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// A client certificate that the TLS handshake has verified.
pub struct ClientCertificate {
    pub common_name: String,
    organizations: Vec<String>,
    der: Vec<u8>,
}

impl ClientCertificate {
    /// `None` if the certificate names no user.
    pub fn read(der: &CertificateDer<'_>) -> Option<Self> {
        let peer = skiff_kit::tls::peer(der).ok().filter(|peer| !peer.common_name.is_empty())?;
        let (common_name, organizations) = (peer.common_name, peer.organizations);
        Some(Self { common_name, organizations, der: der.to_vec() })
    }

    /// The API server checks the certificate in `extra` against its revocation list.
    fn user(&self) -> UserInfo {
        UserInfo {
            username: self.common_name.clone(),
            uid: String::new(),
            groups: [&self.organizations[..], &["system:authenticated".to_owned()]].concat(),
            extra: [(CLIENT_CERTIFICATE_EXTRA.to_owned(), vec![STANDARD.encode(&self.der)])].into(),
        }
    }
}

#[derive(Clone, Copy)]
enum Credential<'a> {
    Certificate(&'a ClientCertificate),
    Token(&'a str),
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct UserInfo {
    username: String,
    uid: String,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
}

/// The status of either review.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ReviewStatus {
    authenticated: bool,
    user: UserInfo,
    allowed: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Review {
    status: ReviewStatus,
}

pub struct Authorizer {
    api: Arc<dyn Api>,
    node_name: String,
    cache: Mutex<Cache>,
    reviews: Semaphore,
}

impl Authorizer {
    pub fn new(api: Arc<dyn Api>, node_name: String) -> Self {
        let reviews = Semaphore::new(MAX_CONCURRENT_REVIEWS);
        Self { api, node_name, cache: Mutex::default(), reviews }
    }

    /// A certificate takes precedence over a token, as in the API server.
    pub async fn authorize(
        &self,
        certificate: Option<&ClientCertificate>,
        request: &Parts,
    ) -> Result<(), AuthError> {
        let token = bearer_token(&request.headers).map(Credential::Token);
        let credential = certificate.map(Credential::Certificate).or(token);
        let credential = credential.ok_or(AuthError::Unauthenticated)?;
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Err(AuthError::Method);
        }
        let subresources = subresources(request.uri.path());
        let (key, ttl) = match credential {
            Credential::Certificate(certificate) => {
                (Key::new(true, &certificate.der, subresources), CERTIFICATE_TTL)
            }
            Credential::Token(token) => {
                (Key::new(false, token.as_bytes(), subresources), TOKEN_TTL)
            }
        };
        let now = Instant::now();
        if self.cache.lock().contains(&key, now) {
            return Ok(());
        }
        let reviewed = tokio::time::timeout(REVIEW_TIMEOUT, self.review(credential, subresources));
        reviewed.await.map_err(|_| AuthError::Review(Status::unavailable("timed out")))??;
        self.cache.lock().insert(key, now + ttl);
        Ok(())
    }

    async fn review(
        &self,
        credential: Credential<'_>,
        subresources: &'static [&'static str],
    ) -> Result<(), AuthError> {
        let _permit = self.reviews.acquire().await;
        let user = match credential {
            Credential::Certificate(certificate) => certificate.user(),
            Credential::Token(token) => {
                let status =
                    self.create(&TOKEN_REVIEWS, "TokenReview", json!({"token": token})).await?;
                status.authenticated.then_some(status.user).ok_or(AuthError::Unauthenticated)?
            }
        };
        for subresource in subresources {
            let spec = json!({
                "user": user.username, "uid": user.uid, "groups": user.groups, "extra": user.extra,
                "resourceAttributes": {
                    "verb": "get", "version": "v1", "resource": "nodes",
                    "subresource": subresource, "name": self.node_name,
                },
            });
            if self.create(&ACCESS_REVIEWS, "SubjectAccessReview", spec).await?.allowed {
                return Ok(());
            }
        }
        Err(AuthError::Forbidden { user: user.username, subresources })
    }

    async fn create(
        &self,
        resource: &Resource,
        kind: &str,
        spec: Value,
    ) -> Result<ReviewStatus, AuthError> {
        let body = json!({"apiVersion": resource.api_version(), "kind": kind, "metadata": {}, "spec": spec});
        let (target, options) = (Target::all(resource, ""), WriteOptions::default());
        let written = self.api.create(&target, body.to_string().into(), &options).await;
        let json = written.map_err(AuthError::Review)?.object.json.bytes().to_vec();
        let review: Review = serde_json::from_slice(&json)
            .map_err(|why| AuthError::Review(Status::internal(why)))?;
        Ok(review.status)
    }
}

/// The subresources of `nodes` that each grant access to a path. A path that is not listed needs
/// `proxy`, which grants the same through the API server.
fn subresources(path: &str) -> &'static [&'static str] {
    match path.strip_prefix('/').and_then(|path| path.split('/').next()) {
        Some("metrics") => &["metrics"],
        Some("stats") => &["stats"],
        Some("logs") => &["log"],
        Some("pods" | "runningpods") => &["pods", "proxy"],
        Some("configz") => &["configz", "proxy"],
        Some("healthz") => &["healthz", "proxy"],
        _ => &["proxy"],
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    /// A certificate is public, so its bytes must not match when they are sent as a token.
    is_certificate: bool,
    digest: [u8; 32],
    subresources: &'static [&'static str],
}

impl Key {
    fn new(is_certificate: bool, credential: &[u8], subresources: &'static [&'static str]) -> Self {
        Self { is_certificate, digest: Sha256::digest(credential).into(), subresources }
    }
}

/// Allowed requests, with their expiry times.
#[derive(Default)]
struct Cache(HashMap<Key, Instant>);

impl Cache {
    fn contains(&self, key: &Key, now: Instant) -> bool {
        self.0.get(key).is_some_and(|expiry| now < *expiry)
    }

    /// A full cache drops the entry that expires first.
    fn insert(&mut self, key: Key, expiry: Instant) {
        self.0.insert(key, expiry);
        if self.0.len() > MAX_CACHED
            && let Some((first, _)) = self.0.iter().min_by_key(|(_, expiry)| **expiry)
        {
            self.0.remove(&first.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use skiff_client::testing::FakeApi;

    use super::*;

    #[test]
    fn only_metrics_paths_need_the_metrics_subresource() {
        for (path, expected) in [
            ("/metrics", "metrics"),
            ("/metrics/cadvisor/", "metrics"),
            ("/stats/summary", "stats"),
            ("/logs/pods/metrics", "log"),
            ("/pods", "pods proxy"),
            ("/runningpods/", "pods proxy"),
            ("/configz", "configz proxy"),
            ("/healthz/ping", "healthz proxy"),
            ("/metricsx", "proxy"),
            ("//metrics", "proxy"),
            ("/%6detrics", "proxy"),
            ("metrics", "proxy"),
            ("/a-new-route", "proxy"),
        ] {
            assert_eq!(subresources(path).join(" "), expected, "{path}");
        }
    }

    #[test]
    fn the_cache_is_exact_expires_and_is_bounded() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        let key = |n: usize| Key::new(false, n.to_string().as_bytes(), &["metrics"]);
        cache.insert(key(0), now + CERTIFICATE_TTL);
        assert!(cache.contains(&key(0), now));
        assert!(!cache.contains(&key(0), now + CERTIFICATE_TTL));
        assert!(!cache.contains(&Key { subresources: &["log"], ..key(0) }, now));
        assert!(!cache.contains(&Key { is_certificate: true, ..key(0) }, now));
        (1..=MAX_CACHED).for_each(|n| cache.insert(key(n), now + TOKEN_TTL));
        assert_eq!(cache.0.len(), MAX_CACHED);
        assert!(!cache.contains(&key(0), now));
    }

    #[tokio::test]
    async fn a_failed_review_denies_the_request_and_is_not_cached() {
        let api = FakeApi::new();
        api.fail("create", &TOKEN_REVIEWS, 2, Status::unavailable("no leader"));
        let authorizer = Authorizer::new(api.clone(), "node-1".into());
        let request = http::Request::get("/metrics").header("Authorization", "bearer token");
        let (request, ()) = request.body(()).expect("a request").into_parts();
        for _ in 0..2 {
            let error = authorizer.authorize(None, &request).await.expect_err("denied");
            assert_eq!(error.status_code(), StatusCode::SERVICE_UNAVAILABLE);
        }
        assert_eq!(api.calls("create", &TOKEN_REVIEWS), 2);
    }
}
