//! Join tokens. As in kubeadm, each is stored as the Secret `bootstrap-token-<id>` in kube-system.
//! A token from `skiff token create` names the cluster's CA by the hash of its key. A token that is
//! derived from a user's own secret has no hash, so the server proves that it knows the token.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::pbkdf2;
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
/// The group of a token with which only agents may join.
pub const AGENT_GROUP: &str = "system:bootstrappers:skiff:default-node-token";
/// The prefix of a key for each `--token` that a first server has applied.
const APPLIED: &str = "/skiff/initial-tokens/";
const ID_CHARS: usize = 6;
const SECRET_CHARS: usize = 16;
const MIN_OWN_SECRET_CHARS: usize = 16;
/// Slows down guessing. A change of these two would invalidate every token derived with them.
const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
const PBKDF2_SALT: &[u8] = b"skiff join token";

/// `id.secret.hash`, or derived from a user's own secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub id: String,
    pub(crate) secret: String,
    /// Of the CA's public key, in hexadecimal (SHA-256). `None` for a user's own secret.
    pub ca_hash: Option<String>,
}
skiff_kit::debug_only!(Token: id ca_hash);

impl Token {
    pub fn random(ca_hash: String) -> anyhow::Result<Self> {
        let secret = skiff_kit::tls::random_text(SECRET_CHARS)?;
        Ok(Self { id: derived_id(&secret), secret, ca_hash: Some(ca_hash) })
    }

    fn from_own_secret(text: &str) -> Self {
        let mut bytes = [0; ID_CHARS + SECRET_CHARS];
        let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
        pbkdf2::derive(algorithm, PBKDF2_ROUNDS, PBKDF2_SALT, text.as_bytes(), &mut bytes);
        let (id, secret) = bytes.split_at(ID_CHARS);
        Self { id: base36(id), secret: base36(secret), ca_hash: None }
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
        write!(f, "{}.{}.{}", self.id, self.secret, self.ca_hash.as_deref().unwrap_or_default())
    }
}

impl FromStr for Token {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let plain = |part: &str, chars: usize| {
            part.len() == chars
                && part.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
        };
        let text = text.trim();
        let parts: Vec<&str> = text.split('.').collect();
        match parts.as_slice() {
            [id, secret, hash]
                if plain(id, ID_CHARS) && plain(secret, SECRET_CHARS) && plain(hash, 64) =>
            {
                let ca_hash = Some((*hash).into());
                Ok(Self { id: (*id).into(), secret: (*secret).into(), ca_hash })
            }
            // `--token $UNSET --next-flag` must not make the flag a secret.
            _ if text.starts_with("--") => anyhow::bail!(
                "the token is malformed: it starts with `--`, like a flag. Check that the value is not missing"
            ),
            _ if resembles_issued(text) => anyhow::bail!(
                "the token is malformed: expected three parts separated by dots. Copy the complete output of `skiff \
                 token create`. If this is a secret of your own, choose one without a dot"
            ),
            _ if text.chars().count() < MIN_OWN_SECRET_CHARS || text.contains(char::is_control) => {
                anyhow::bail!(
                    "the token is malformed: use the output of `skiff token create`, or a secret of your own that is one \
                 line of at least {MIN_OWN_SECRET_CHARS} characters"
                )
            }
            _ => Ok(Self::from_own_secret(text)),
        }
    }
}

/// True for a damaged `id.secret.hash`: it has a dot, and part of the hash or most of `id.secret`.
fn resembles_issued(text: &str) -> bool {
    let has_hash = text.split(|c: char| !c.is_ascii_hexdigit()).any(|run| run.len() >= 24);
    let plain =
        |part: &str| part.bytes().filter(|b| b.is_ascii_lowercase() || b.is_ascii_digit()).count();
    text.split_once('.').is_some_and(|(id, rest)| {
        has_hash || id.len() <= ID_CHARS + 1 && plain(id) + plain(rest) + 3 >= text.len()
    })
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
    base36(&digest.as_ref()[..ID_CHARS])
}

fn base36(bytes: &[u8]) -> String {
    bytes.iter().filter_map(|byte| char::from_digit(u32::from(byte % 36), 36)).collect()
}

/// The circumstances in which a first server is started with `--token` or `--agent-token`.
pub struct InitialToken<'a> {
    pub ca_pem: &'a str,
    /// The hashes of the CAs before each rotation.
    pub past_cas: &'a [String],
    pub is_new_cluster: bool,
    /// The first start after a restore or an upgrade. The flag is left over from before it.
    pub is_left_over: bool,
}

impl InitialToken<'_> {
    /// Creates a token that the user has chosen, without an expiry. Each is created at most once, so
    /// that a deleted token stays deleted.
    pub async fn apply(
        &self,
        token: &Token,
        group: &str,
        api: &dyn Api,
        kv: &dyn Kv,
    ) -> anyhow::Result<()> {
        let flag = if group == SERVER_GROUP { "--token" } else { "--agent-token" };
        if let Some(ca_hash) = &token.ca_hash {
            if self.past_cas.contains(ca_hash) {
                tracing::info!(
                    "{flag} predates a CA rotation and can no longer be used to join; create a new one with `skiff token \
                     create`"
                );
                return Ok(());
            }
            anyhow::ensure!(
                *ca_hash == key_hash(self.ca_pem)?,
                "the token belongs to another cluster: its CA hash does not match this cluster's CA"
            );
        }
        let key = bytes::Bytes::from(format!("{APPLIED}{}", token.id));
        let was_applied =
            !kv.range(RangeRequest::new(KeyRange::One(key.clone()))).await?.kvs.is_empty();
        let name = format!("{PREFIX}{}", token.id);
        match api.get(&Target::one(&resource::SECRETS, NAMESPACE, &name)).await {
            Err(status) if status.is_not_found() => {
                if was_applied || !self.is_new_cluster && (self.is_left_over || token.is_issued()) {
                    tracing::warn!(
                        "ignoring {flag}: token {} has expired or was deleted. Create another with `skiff token create`",
                        token.id
                    );
                } else {
                    let description = format!("set by {flag}");
                    let secret =
                        secret(token, group, &description, Duration::ZERO, SystemTime::now());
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
            found => {
                let stored: skiff_proto::model::Secret = found?.parse()?;
                let is_for_servers =
                    stored.data.get("auth-extra-groups") == Some(&STANDARD.encode(SERVER_GROUP));
                anyhow::ensure!(
                    group == SERVER_GROUP || !is_for_servers,
                    "--agent-token is already a server token, which grants full control: choose another secret"
                );
            }
        }
        if !was_applied {
            let value = bytes::Bytes::new();
            let put = PutRequest::new(key, value);
            // A full disk must not prevent the start.
            if let Err(error) =
                kv.txn(TxnRequest { success: vec![Op::Put(put)], ..Default::default() }).await
            {
                tracing::warn!("cannot record that {flag} was applied: {error}");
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
        assert_ne!(Token::random("0a".repeat(32)).expect("random").secret, token.secret);
        let half = token.bootstrap().parse::<Token>().expect_err("no hash").to_string();
        assert!(half.contains("malformed"), "{half}");
    }

    #[test]
    fn a_damaged_token_is_not_a_secret_of_ones_own() {
        let token = format!("k3x9qa.zq7w0m5hty2r8vnp.{}", "0a1b".repeat(16));
        for at in 0..token.len() {
            let (head, tail) = (&token[..at], &token[at + 1..]);
            let edits = ["", "X", " ", "\n"].map(|typo| format!("{head}{typo}{tail}"));
            for text in edits.iter().map(String::as_str).chain([head]) {
                assert!(text.parse::<Token>().is_err(), "{text}");
            }
        }
        assert!(format!("--token '{token}'").parse::<Token>().is_err());
        assert!("--disable-anonymous-auth".parse::<Token>().is_err());
        assert!(!resembles_issued("Xy.7:kQ-pL0,aZ9_mN3b") && !resembles_issued(&token[24..]));
        // Machines of different releases must derive the same token.
        let own: Token = "a-secret-of-our-own\n".parse().expect("valid");
        assert_eq!((own.bootstrap().as_str(), own.ca_hash), ("zw3q6v.yzoguf06e3c1fxn0", None));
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
            let token: Token = token.parse().expect("a token");
            start.apply(&token, SERVER_GROUP, &*api, &*store).await.expect("starts");
            let secret =
                Target::one(&resource::SECRETS, NAMESPACE, &format!("{PREFIX}{}", token.id));
            api.delete(&secret, &DeleteOptions::default()).await.is_ok()
        };
        let chosen = format!("chosen.0123456789abcdef.{hash}");
        assert!(creates(&chosen, false).await);
        assert!(!creates(&chosen, false).await);
        let own = "a-secret-of-our-own";
        assert!(creates(own, false).await && !creates(own, false).await);
        assert!(!creates(&Token::random(hash.clone()).expect("random").to_string(), false).await);
        let old = format!("before.0123456789abcdef.{hash}");
        assert!(!creates(&old, true).await && !creates(&old, false).await);
        store.shutdown().await;
    }
}
