//! Join tokens. A token names the cluster's CA by the hash of its key, so its holder trusts only that
//! cluster. As in kubeadm, it is stored as the Secret `bootstrap-token-<id>` in kube-system.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use serde_json::json;
use skiff_client::{Api, Target, WriteOptions};
use skiff_kit::pki::signing::key_hash;
use skiff_proto::{Timestamp, resource};
use skiff_store::kv::{KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest};

pub const NAMESPACE: &str = "kube-system";
pub const PREFIX: &str = "bootstrap-token-";
pub const TYPE: &str = "bootstrap.kubernetes.io/token";
/// The group of a token with which servers and agents may join.
pub const SERVER_GROUP: &str = "system:bootstrappers:skiff:server";
/// The prefix of a key for each `--token` that a first server has applied.
const APPLIED: &str = "/skiff/initial-tokens/";
const ID_CHARS: usize = 6;
const SECRET_CHARS: usize = 16;

/// `id.secret.hash`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    pub id: String,
    secret: String,
    /// Of the authority's public key, in hexadecimal (SHA-256).
    pub ca_hash: String,
}

impl Token {
    pub fn random(ca_hash: String) -> anyhow::Result<Self> {
        let secret = skiff_kit::tls::random_text(SECRET_CHARS)?;
        Ok(Self { id: derived_id(&secret), secret, ca_hash })
    }

    /// True for a token from `random`. This holds even after its deletion or a restore.
    fn is_issued(&self) -> bool {
        self.id == derived_id(&self.secret)
    }

    /// The part that the server looks at: a bootstrap token of Kubernetes.
    pub fn bootstrap(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.id, self.secret, self.ca_hash)
    }
}

impl FromStr for Token {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let plain = |part: &str, chars: usize| {
            part.len() == chars
                && part.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
        };
        let parts: Vec<&str> = text.split('.').collect();
        match parts.as_slice() {
            [id, secret, hash]
                if plain(id, ID_CHARS) && plain(secret, SECRET_CHARS) && plain(hash, 64) =>
            {
                Ok(Self { id: (*id).into(), secret: (*secret).into(), ca_hash: (*hash).into() })
            }
            _ => anyhow::bail!(
                "the token is malformed: expected three parts separated by dots. Copy the complete output of `skiff \
                 token create`"
            ),
        }
    }
}

/// As upstream has it: `expiration` and the usages decide what it is good for.
pub fn secret(
    token: &Token,
    group: &str,
    description: &str,
    ttl: Duration,
    now: SystemTime,
) -> serde_json::Value {
    let mut data = BTreeMap::from([
        ("token-id", token.id.clone()),
        ("token-secret", token.secret.clone()),
        ("usage-bootstrap-authentication", "true".into()),
        ("usage-bootstrap-signing", "true".into()),
        ("auth-extra-groups", group.into()),
    ]);
    if !description.is_empty() {
        data.insert("description", description.into());
    }
    if !ttl.is_zero() {
        data.insert("expiration", Timestamp::seconds(now + ttl).to_string());
    }
    json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": format!("{PREFIX}{}", token.id), "namespace": NAMESPACE},
        "type": TYPE,
        "stringData": data,
    })
}

fn derived_id(secret: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, secret.as_bytes());
    let digits =
        digest.as_ref().iter().filter_map(|byte| char::from_digit(u32::from(byte % 36), 36));
    digits.take(ID_CHARS).collect()
}

/// The circumstances in which a first server is started with `--token`.
pub struct InitialToken<'a> {
    pub ca_pem: &'a str,
    /// The hashes of the CAs before each rotation.
    pub past_cas: &'a [String],
    pub is_new_cluster: bool,
    /// The first start after a restore or an upgrade. The flag is left over from before it.
    pub is_left_over: bool,
}

impl InitialToken<'_> {
    /// Creates a token that the user has chosen, for servers and agents and without an expiry.
    /// Each is created at most once, so that a deleted token stays deleted.
    pub async fn apply(&self, text: &str, api: &dyn Api, kv: &dyn Kv) -> anyhow::Result<()> {
        let token: Token = text.parse()?;
        if self.past_cas.contains(&token.ca_hash) {
            tracing::info!(
                "--token predates a CA rotation and can no longer be used to join; create a new one with `skiff token \
                 create`"
            );
            return Ok(());
        }
        anyhow::ensure!(
            token.ca_hash == key_hash(self.ca_pem)?,
            "the token belongs to another cluster: its CA hash does not match this cluster's CA"
        );
        let key = bytes::Bytes::from(format!("{APPLIED}{}", token.id));
        let was_applied =
            !kv.range(RangeRequest::new(KeyRange::One(key.clone()))).await?.kvs.is_empty();
        let name = format!("{PREFIX}{}", token.id);
        match api.get(&Target::one(&resource::SECRETS, NAMESPACE, &name)).await {
            Err(status) if status.is_not_found() => {
                if was_applied || !self.is_new_cluster && (self.is_left_over || token.is_issued()) {
                    tracing::warn!(
                        "ignoring --token: token {} has expired or was deleted. Create another with `skiff token create`",
                        token.id
                    );
                } else {
                    let secret = secret(
                        &token,
                        SERVER_GROUP,
                        "set by --token",
                        Duration::ZERO,
                        SystemTime::now(),
                    );
                    let secrets = Target::all(&resource::SECRETS, NAMESPACE);
                    match api
                        .create(&secrets, secret.to_string().into(), &WriteOptions::default())
                        .await
                    {
                        Err(status) if !status.is_already_exists() => return Err(status.into()),
                        _ => {}
                    }
                }
            }
            found => drop(found?),
        }
        if !was_applied {
            let value = bytes::Bytes::new();
            let put = PutRequest {
                key,
                value,
                lease: 0,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            };
            // A full disk must not prevent the start.
            if let Err(error) =
                kv.txn(TxnRequest { success: vec![Op::Put(put)], ..Default::default() }).await
            {
                tracing::warn!("cannot record that --token was applied: {error}");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use skiff_client::DeleteOptions;
    use skiff_client::testing::FakeApi;
    use skiff_store::{Config, Store};

    use super::*;

    #[test]
    fn a_token_reads_back_and_half_a_token_is_told() {
        let token = Token::random("0a".repeat(32)).expect("random");
        assert_eq!(token.to_string().parse::<Token>().expect("reads"), token);
        assert_ne!(Token::random(token.ca_hash.clone()).expect("random").secret, token.secret);
        let half = token.bootstrap().parse::<Token>().expect_err("no hash").to_string();
        assert!(half.contains("malformed"), "{half}");
    }

    #[tokio::test]
    async fn a_deleted_token_never_returns() {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = skiff_kit::pki::Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let hash = key_hash(&ca.cert_pem).expect("a hash");
        let store = Store::open(Config::new("s1", dir.path().join("store"))).await.expect("opens");
        let api = FakeApi::new();
        // Starts a server with the token, deletes the token, and tells whether it was there.
        let creates = async |token: &str, is_left_over: bool| {
            let start = InitialToken {
                ca_pem: &ca.cert_pem,
                past_cas: &[],
                is_new_cluster: false,
                is_left_over,
            };
            start.apply(token, &*api, &*store).await.expect("starts");
            let secret = Target::one(
                &resource::SECRETS,
                NAMESPACE,
                &format!("{PREFIX}{}", &token[..ID_CHARS]),
            );
            api.delete(&secret, &DeleteOptions::default()).await.is_ok()
        };
        let chosen = format!("chosen.0123456789abcdef.{hash}");
        assert!(creates(&chosen, false).await);
        assert!(!creates(&chosen, false).await);
        assert!(!creates(&Token::random(hash.clone()).expect("random").to_string(), false).await);
        let old = format!("before.0123456789abcdef.{hash}");
        assert!(!creates(&old, true).await && !creates(&old, false).await);
        store.shutdown().await;
    }
}
