//! Issues service account tokens, verifies them, and publishes the keys for other verifiers.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Once};

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_kit::metrics::{Counter, Page};
use skiff_kit::pki::key::KeyError;

use super::Claims;
use super::jwt::{self, SigningKey, VerifyingKey};

/// The tolerated difference between the servers' clocks.
const LEEWAY_SECONDS: i64 = 60;
/// Verified tokens are cached, because a pod sends the same one with each request.
const MAX_VERIFIED: usize = 1024;
/// The lifetime in the token volume that admission adds to pods. Only such tokens are extended.
const EXTENDABLE_SECONDS: i64 = 3607;
const EXTENDED_SECONDS: i64 = 365 * 24 * 3600;

/// kube-apiserver's `--service-account-*` flags and `--api-audiences`. The cluster's own URL and key stay accepted
/// whatever is set here, so that existing tokens stay valid.
#[derive(Default)]
pub struct Options {
    /// New tokens name the first. Empty means the cluster's own URL.
    pub issuers: Vec<String>,
    /// Empty means the issuers.
    pub audiences: Vec<String>,
    pub jwks_uri: Option<String>,
    pub signing_key: Option<SigningKey>,
    pub verifying_keys: Vec<VerifyingKey>,
    pub disable_extension: bool,
}

pub struct Issuer {
    /// All accepted issuers. New tokens name the first.
    issuers: Vec<String>,
    /// The audiences of a token whose request names none.
    pub default_audiences: Vec<String>,
    /// The API server accepts a token that has one of these.
    pub api_audiences: Vec<String>,
    jwks_uri: Option<String>,
    signing_key: SigningKey,
    keys: Vec<VerifyingKey>,
    extends: bool,
    verified: Mutex<HashMap<Box<str>, Arc<Claims>>>,
    valid_uses: Counter,
    stale_uses: Counter,
}

fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}

impl Issuer {
    /// `url` and `key_pem` are the cluster's own.
    pub fn new(url: String, key_pem: &str) -> Result<Self, KeyError> {
        Self::with_options(url, key_pem, Options::default())
    }

    pub fn with_options(url: String, key_pem: &str, options: Options) -> Result<Self, KeyError> {
        let own = SigningKey::of_cluster(key_pem)?;
        let signers = options.signing_key.iter().chain([&own]).map(|key| key.public.clone());
        let default_audiences = [options.audiences, options.issuers.clone()]
            .into_iter()
            .find(|list| !list.is_empty())
            .unwrap_or_else(|| vec![url.clone()]);
        Ok(Self {
            keys: distinct(signers.chain(options.verifying_keys)),
            signing_key: options.signing_key.unwrap_or(own),
            api_audiences: distinct(default_audiences.iter().chain([&url]).cloned()),
            default_audiences,
            issuers: distinct(options.issuers.into_iter().chain([url])),
            jwks_uri: options.jwks_uri,
            extends: !options.disable_extension,
            verified: Mutex::default(),
            valid_uses: Counter::new(),
            stale_uses: Counter::new(),
        })
    }

    /// Sets `iss` and signs. A pod's token for the API is extended, for clients that never read it again.
    pub fn sign(&self, mut claims: Claims) -> Result<String, String> {
        claims.iss.clone_from(&self.issuers[0]);
        if self.extends
            && claims.kubernetes.pod.is_some()
            && claims.exp - claims.iat == EXTENDABLE_SECONDS
            && claims.aud.iter().all(|audience| self.api_audiences.contains(audience))
        {
            claims.kubernetes.warnafter = Some(claims.exp);
            claims.exp = claims.iat + EXTENDED_SECONDS;
        }
        let payload = serde_json::to_vec(&claims).map_err(|error| error.to_string())?;
        self.signing_key.sign(&payload).map_err(|_| "failed to sign the token".to_owned())
    }

    /// Verifies the token, its times and its audience. Returns its claims, and those of `audiences` that it has.
    pub fn read(
        &self,
        token: &str,
        audiences: &[String],
        now: i64,
    ) -> Result<(Arc<Claims>, Vec<String>), String> {
        let claims = self.verify(token)?;
        if claims.exp <= now - LEEWAY_SECONDS {
            return Err("service account token has expired".to_owned());
        }
        if claims.nbf > now + LEEWAY_SECONDS {
            return Err("service account token is not valid yet".to_owned());
        }
        let meant: Vec<String> =
            audiences.iter().filter(|wanted| claims.aud.contains(wanted)).cloned().collect();
        if meant.is_empty() {
            return Err(format!(
                "token audiences {:?} is invalid for the target audiences {audiences:?}",
                claims.aud
            ));
        }
        Ok((claims, meant))
    }

    fn verify(&self, token: &str) -> Result<Arc<Claims>, String> {
        let known = || self.verified.lock();
        if let Some(claims) = known().get(token) {
            return Ok(claims.clone());
        }
        let claims: Claims = serde_json::from_slice(&jwt::verify(&self.keys, token)?)
            .map_err(|why| format!("the claims cannot be read: {why}"))?;
        if !self.issuers.contains(&claims.iss) {
            static WARNING: Once = Once::new();
            let advice = "check that --service-account-issuer lists it on every server";
            WARNING.call_once(|| {
                tracing::warn!(
                    issuer = claims.iss,
                    "rejected a token of an unknown issuer: {advice}"
                )
            });
            return Err(format!("the token has an unexpected issuer, {:?}", claims.iss));
        }
        let claims = Arc::new(claims);
        let mut verified = known();
        if verified.len() >= MAX_VERIFIED {
            verified.clear();
        }
        verified.insert(token.into(), claims.clone());
        Ok(claims)
    }

    /// Counts the use of an extended token. If only the extension keeps it valid, returns the audit annotation.
    pub fn count_use(&self, claims: &Claims, now: i64) -> Option<String> {
        let late = now - claims.kubernetes.warnafter?;
        let uses = if late > 0 { &self.stale_uses } else { &self.valid_uses };
        uses.increment();
        (late > 0)
            .then(|| format!("subject: {}, seconds after warning threshold: {late}", claims.sub))
    }

    pub fn write_metrics(&self, page: &mut Page) {
        let help = "Uses of extended pod tokens within their requested lifetime.";
        page.counter("serviceaccount_valid_tokens_total", help, &[], self.valid_uses.get());
        let help = "Uses of extended pod tokens after their requested lifetime.";
        page.counter("serviceaccount_stale_tokens_total", help, &[], self.stale_uses.get());
    }

    /// The document at `/openid/v1/jwks`.
    pub fn jwks(&self) -> Value {
        json!({"keys": Value::from_iter(self.keys.iter().map(VerifyingKey::jwk))})
    }

    /// The document at `/.well-known/openid-configuration`. `server` is the URL of this API server.
    pub fn configuration(&self, server: &str) -> Value {
        let algorithms: BTreeSet<_> = self.keys.iter().map(VerifyingKey::algorithm).collect();
        json!({
            "issuer": self.issuers[0],
            "jwks_uri": self.jwks_uri.clone().unwrap_or_else(|| format!("{server}/openid/v1/jwks")),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": algorithms,
        })
    }
}
