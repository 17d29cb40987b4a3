//! The tokens by which pods speak as their service accounts. Each is asked for when a volume
//! needs it, bound to its pod, and renewed at four fifths of its life; they are in memory and in
//! the pods' own volumes, and nowhere else.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::{Api, Target, WriteOptions};
use skiff_proto::model::{Pod, ServiceAccountTokenProjection};
use skiff_proto::{Status, Timestamp, resource};

const DEFAULT_SECONDS: i64 = 3600;
/// No event tells that the API answers again.
const RETRY: Duration = Duration::from_secs(30);
/// The API server accepts a token that was issued this far in its future.
const LEEWAY: Duration = Duration::from_secs(60);

/// What a source of a projected volume asks for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenRequest {
    /// Empty: the API itself.
    pub audience: String,
    pub seconds: i64,
}

impl TokenRequest {
    pub fn of(source: &ServiceAccountTokenProjection) -> Self {
        Self {
            audience: source.audience.clone(),
            seconds: source.expiration_seconds.unwrap_or(DEFAULT_SECONDS),
        }
    }
}

/// All that a pod's volumes ask for. Pure.
pub fn wanted(pod: &Pod) -> BTreeSet<TokenRequest> {
    let projected = pod.spec.volumes.iter().filter_map(|volume| volume.projected.as_ref());
    let sources = projected.flat_map(|projected| &projected.sources);
    sources
        .filter_map(|source| source.service_account_token.as_ref())
        .map(TokenRequest::of)
        .collect()
}

#[derive(Clone)]
pub struct Held {
    pub token: String,
    /// The token is renewed when the clock leaves this span at either end.
    fresh: Range<SystemTime>,
    pub expires_at: SystemTime,
}
skiff_kit::debug_only!(Held: fresh expires_at);

impl Held {
    fn new(token: String, expires_at: SystemTime, wanted: &TokenRequest, now: SystemTime) -> Self {
        let requested = Duration::from_secs(wanted.seconds.unsigned_abs());
        let wait = match expires_at.duration_since(now) {
            // The issuer's clock was ahead, and the token stops working when that is corrected.
            Ok(life) if life > requested + LEEWAY => LEEWAY,
            Ok(life) => life * 4 / 5,
            // An agent without a server may get an expired token from its cache.
            Err(_) => RETRY,
        };
        Self { token, fresh: now..now + wait, expires_at }
    }

    fn renew_at(&self, now: SystemTime) -> SystemTime {
        if now < self.fresh.start { SystemTime::UNIX_EPOCH } else { self.fresh.end }
    }
}

pub struct Tokens {
    api: Arc<dyn Api>,
    /// By the pod's uid.
    held: Mutex<HashMap<String, BTreeMap<TokenRequest, Held>>>,
}

impl Tokens {
    pub fn new(api: Arc<dyn Api>) -> Self {
        Self { api, held: Mutex::default() }
    }

    fn get(&self, pod: &Pod, wanted: &TokenRequest) -> Option<Held> {
        self.held.lock().get(&pod.metadata.uid)?.get(wanted).cloned()
    }

    /// The tokens of the pod's own volumes.
    pub async fn of(&self, pod: &Pod) -> Result<BTreeMap<TokenRequest, String>, Status> {
        let held = self.these(pod, wanted(pod)).await?;
        Ok(held.into_iter().map(|(request, held)| (request, held.token)).collect())
    }

    /// Tokens of a pod, new ones where they are due. One that cannot be renewed now serves on until
    /// its end.
    pub async fn these(
        &self,
        pod: &Pod,
        all: BTreeSet<TokenRequest>,
    ) -> Result<BTreeMap<TokenRequest, Held>, Status> {
        let (mut tokens, mut failure) = (BTreeMap::new(), None);
        for wanted in all {
            let now = SystemTime::now();
            let known = self.get(pod, &wanted);
            let due =
                known.as_ref().is_none_or(|held| now >= held.renew_at(now).min(held.expires_at));
            let held = match known {
                Some(held) if !due => held,
                known => match (self.request(pod, &wanted).await, known) {
                    (Ok(new), _) => new,
                    (Err(why), None) => return Err(why),
                    (Err(why), Some(old)) => {
                        let old = Held { fresh: now..now + RETRY, ..old };
                        if now >= old.expires_at {
                            // The pod's other tokens need their next retry, too.
                            self.keep(pod, wanted, old);
                            failure = Some(why);
                            continue;
                        }
                        tracing::warn!(
                            pod = pod.metadata.name,
                            "failed to renew a service account token: {why}"
                        );
                        old
                    }
                },
            };
            tokens.insert(wanted.clone(), held.clone());
            self.keep(pod, wanted, held);
        }
        failure.map_or(Ok(tokens), Err)
    }

    fn keep(&self, pod: &Pod, wanted: TokenRequest, held: Held) {
        self.held.lock().entry(pod.metadata.uid.clone()).or_default().insert(wanted, held);
    }

    async fn request(&self, pod: &Pod, wanted: &TokenRequest) -> Result<Held, Status> {
        let meta = &pod.metadata;
        let audiences: Vec<&str> =
            Some(wanted.audience.as_str()).filter(|a| !a.is_empty()).into_iter().collect();
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {
                "audiences": audiences,
                "expirationSeconds": wanted.seconds,
                "boundObjectRef": {
                    "apiVersion": "v1", "kind": "Pod", "name": meta.name, "uid": meta.uid,
                },
            },
        });
        let account = &pod.spec.service_account_name;
        let target = Target::one(&resource::SERVICE_ACCOUNTS, &meta.namespace, account);
        let json = Bytes::from(request.to_string());
        let options = WriteOptions::default();
        let written = self.api.create(&target.subresource("token"), json, &options).await?;
        let answer: Value = written.object.parse().map_err(Status::internal)?;
        let token = answer["status"]["token"].as_str().unwrap_or("").to_owned();
        let end = answer["status"]["expirationTimestamp"].as_str().and_then(Timestamp::parse);
        let expires_at = end.map(|end| end.system_time());
        let expires_at = expires_at.filter(|_| !token.is_empty()).ok_or_else(|| {
            Status::internal(format!("the API server returned no token for {account}"))
        })?;
        Ok(Held::new(token, expires_at, wanted, SystemTime::now()))
    }

    /// When the first of a pod's tokens is due.
    pub fn renew_at(&self, uid: &str) -> Option<SystemTime> {
        self.held.lock().get(uid)?.values().map(|held| held.renew_at(SystemTime::now())).min()
    }

    /// The pod is gone.
    pub fn forget(&self, uid: &str) {
        self.held.lock().remove(uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_token_is_asked_for_once() {
        let source = |token: Value| json!({ "serviceAccountToken": token });
        let pod: Pod = serde_json::from_value(json!({"spec": {"volumes": [
            {"name": "a", "projected": {"sources": [
                source(json!({"path": "token", "expirationSeconds": 3607})),
                source(json!({"path": "vault", "audience": "vault"})),
            ]}},
            {"name": "b", "projected": {"sources": [
                source(json!({"path": "again", "expirationSeconds": 3607})),
                {"configMap": {"name": "m"}},
            ]}},
        ]}}))
        .expect("a pod");
        let wanted: Vec<(String, i64)> =
            wanted(&pod).into_iter().map(|w| (w.audience, w.seconds)).collect();
        assert_eq!(wanted, [(String::new(), 3607), ("vault".to_owned(), 3600)]);
    }

    #[test]
    fn a_token_is_renewed_when_a_clock_is_wrong() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let wanted = TokenRequest { audience: String::new(), seconds: 1000 };
        let held = |expiry| Held::new(String::new(), at(expiry), &wanted, at(5000));
        assert_eq!(held(6000).renew_at(at(5500)), at(5800));
        assert!(held(6000).renew_at(at(4000)) <= at(4000), "this clock was set back");
        assert_eq!(held(90_000).renew_at(at(5000)), at(5060), "the issuer's clock is ahead");
        assert_eq!(held(3000).renew_at(at(5000)), at(5030), "the issuer's clock is behind");
    }
}
