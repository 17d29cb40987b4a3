//! Bearer tokens of service accounts. A token speaks for its account as long as the account, and
//! what the token is bound to, is there. Texts are upstream's.

use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use skiff_proto::model::Secret;
use skiff_proto::resource::{NODES, PODS, SECRETS, SERVICE_ACCOUNTS};
use skiff_proto::{Resource, Timestamp};

use super::Authenticators;
use super::{Answer, Authenticated, Authenticator, Credentials};
use crate::authn::token::{Bound, Reference};
use crate::storage::cache::Entry;

/// What is being deleted is still itself for so long after its time.
const GONE_AFTER_SECONDS: i64 = 60;

pub struct ServiceAccountToken;

impl Authenticator for ServiceAccountToken {
    fn authenticate<'a>(&self, chain: &'a Authenticators, shown: Credentials<'a>) -> Answer<'a> {
        let Some(token) = shown.bearer_token else { return Answer::NoOpinion };
        Answer::Check(Box::pin(chain.token_user(token, shown.audiences)))
    }
}

impl Authenticators {
    /// Who a token speaks for, and for which of the audiences it is meant.
    async fn token_user(&self, token: &str, audiences: &[String]) -> Result<Authenticated, String> {
        let issuer = self.issuer().map_err(|status| status.message)?;
        let now = Timestamp::seconds(SystemTime::now()).unix();
        let wanted = if audiences.is_empty() { &issuer.api_audiences[..] } else { audiences };
        let (claims, meant) = issuer.read(token, wanted, now)?;
        let (namespace, name) = claims.account()?;
        let Bound { node, pod, secret, serviceaccount, .. } = &claims.kubernetes;
        self.still_there(&SERVICE_ACCOUNTS, namespace, serviceaccount, now)
            .await
            .map_err(|_| format!("service account {namespace}/{name} has been deleted"))?;
        for (resource, bound) in [(&PODS, pod), (&SECRETS, secret)] {
            if let Some(bound) = bound {
                self.still_there(resource, namespace, bound, now).await?;
            }
        }
        if let Some(secret) = secret.as_ref().filter(|_| claims.is_lasting()) {
            self.check_not_replaced(namespace, &secret.name, token).await?;
        }
        // A pod's token only tells of the node, and outlives it.
        if let (Some(node), None) = (node, pod) {
            self.still_there(&NODES, "", node, now).await?;
        }
        let stale_token = issuer.count_use(&claims, now);
        Ok(Authenticated { user: Arc::new(claims.user()), audiences: meant, stale_token })
    }

    /// The token that the controller put into a Secret is valid only while the Secret has it.
    async fn check_not_replaced(
        &self,
        namespace: &str,
        name: &str,
        token: &str,
    ) -> Result<(), String> {
        let found = self.storage.lookup(&SECRETS, namespace, name).await;
        let found = found.map_err(|status| status.message)?;
        let secret: Option<Secret> = found.and_then(|entry| entry.object.parse().ok());
        let is_current = secret.is_some_and(|secret| {
            secret.type_ != "kubernetes.io/service-account-token"
                || secret.data.get("token") == Some(&STANDARD.encode(token))
        });
        if is_current {
            return Ok(());
        }
        Err(format!(
            "service account token has been invalidated: secret {namespace}/{name} has another token"
        ))
    }

    async fn still_there(
        &self,
        resource: &Resource,
        namespace: &str,
        wanted: &Reference,
        now: i64,
    ) -> Result<(), String> {
        let found = self.storage.lookup(resource, namespace, &wanted.name).await;
        let found = found.map_err(|status| status.message)?;
        let going = |entry: &Entry| {
            let at = entry.object.index.metadata.deletion_timestamp;
            at.is_some_and(|at| at.unix() + GONE_AFTER_SECONDS < now)
        };
        match found {
            Some(entry) if entry.object.uid() == wanted.uid && !going(&entry) => Ok(()),
            _ => Err(format!(
                "service account token has been invalidated: {resource} {namespace}/{} is gone",
                wanted.name
            )),
        }
    }
}
