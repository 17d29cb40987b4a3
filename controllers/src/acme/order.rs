//! One order, from its creation to the certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType,
    Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, CertificateSigningRequest, DistinguishedName, KeyPair};
use skiff_kit::pki::Identity;
use skiff_proto::ObjectKey;
use skiff_proto::model::acme::AcmeChallenge;

use super::error::{AcmeError, is_problem};
use super::state::{Challenges, State};
use crate::config::acme::Challenge;

/// The time that the nodes get to see a challenge before the CA is told to validate it.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);
/// A CA that is stuck on an order for this long gets a new one.
const MAX_ORDER_AGE: Duration = Duration::from_secs(24 * 3600);
/// The caller's timeout is shorter. This one ends an attempt at once after a long `Retry-After`.
const POLLING: RetryPolicy = RetryPolicy::new()
    .initial_delay(Duration::from_millis(500))
    .backoff(1.25)
    .timeout(Duration::from_secs(300));

/// The certificate that a Secret should have.
#[derive(Clone, PartialEq)]
pub struct Wanted {
    pub secret: ObjectKey,
    pub hosts: BTreeSet<String>,
    pub challenge: Challenge,
}

/// An order that a later attempt can resume.
pub struct Unfinished {
    wanted: Wanted,
    url: String,
    created: Instant,
    /// `None` until the order is finalized.
    pub key_pem: Option<String>,
}

impl Unfinished {
    /// `None` if the order can no longer yield the wanted certificate.
    async fn resume(&self, account: &Account, wanted: &Wanted) -> Result<Option<Order>, AcmeError> {
        if self.wanted != *wanted || self.created.elapsed() > MAX_ORDER_AGE {
            return Ok(None);
        }
        let mut order = match account.order(self.url.clone()).await.map_err(AcmeError::from) {
            Err(error) if !error.is_transient() => return Ok(None),
            order => order?,
        };
        let is_usable = match order.state().status {
            OrderStatus::Pending | OrderStatus::Ready => self.key_pem.is_none(),
            OrderStatus::Processing | OrderStatus::Valid => self.key_pem.is_some(),
            OrderStatus::Invalid => false,
        };
        Ok(is_usable.then_some(order))
    }
}

/// Returns the chain and its new key. The caller withdraws the challenges afterwards.
/// `unfinished` records the progress, also if this future is dropped.
pub async fn run(
    account: &Account,
    state: &State,
    wanted: &Wanted,
    replaces: Option<&str>,
    unfinished: &mut Option<Unfinished>,
) -> Result<Identity, AcmeError> {
    let resumed = match unfinished {
        Some(earlier) => earlier.resume(account, wanted).await?,
        None => None,
    };
    let mut order = match resumed {
        Some(order) => order,
        None => {
            *unfinished = None;
            create(account, &wanted.hosts, replaces).await?
        }
    };
    let progress = unfinished.get_or_insert_with(|| Unfinished {
        wanted: wanted.clone(),
        url: order.url().to_owned(),
        created: Instant::now(),
        key_pem: None,
    });
    if order.state().status == OrderStatus::Pending {
        let type_ = match wanted.challenge {
            Challenge::Http01 => ChallengeType::Http01,
            Challenge::TlsAlpn01 => ChallengeType::TlsAlpn01,
        };
        let challenges = pending_challenges(&mut order, &type_).await?;
        state.publish_challenges(&wanted.secret, challenges).await?;
        tokio::time::sleep(PROPAGATION_DELAY).await;
        if let Err(error) = validate(&mut order, &type_).await {
            let hosts = failed_hosts(&mut order).await.unwrap_or_default();
            return Err(if hosts.is_empty() { error } else { AcmeError::Validation(hosts) });
        }
    }
    let key_pem = match progress.key_pem.clone() {
        Some(key_pem) => key_pem,
        None => {
            let (request, key) = signing_request(&wanted.hosts)
                .map_err(|error| instant_acme::Error::Other(error.into()))?;
            order.finalize_csr(request.der()).await?;
            key.serialize_pem()
        }
    };
    progress.key_pem = Some(key_pem.clone());
    Ok(Identity { cert_pem: order.poll_certificate(&POLLING).await?, key_pem })
}

/// `Order::finalize` would choose a P-384 key, which makes each handshake slower.
fn signing_request(
    hosts: &BTreeSet<String>,
) -> Result<(CertificateSigningRequest, KeyPair), rcgen::Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(Vec::from_iter(hosts.iter().cloned()))?;
    params.distinguished_name = DistinguishedName::new();
    Ok((params.serialize_request(&key)?, key))
}

async fn create(
    account: &Account,
    hosts: &BTreeSet<String>,
    replaces: Option<&str>,
) -> Result<Order, AcmeError> {
    let identifiers: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
    if let Some((authority, serial)) = replaces.and_then(|id| id.split_once('.')) {
        let id = CertificateIdentifier {
            authority_key_identifier: authority.into(),
            serial: serial.into(),
        };
        match account.new_order(&NewOrder::new(&identifiers).replaces(id)).await {
            // The CA rejects it if the certificate was replaced before, or is another account's.
            Err(error) if !is_problem(&error, "rateLimited") => {}
            result => return Ok(result?),
        }
    }
    Ok(account.new_order(&NewOrder::new(&identifiers)).await?)
}

async fn pending_challenges(
    order: &mut Order,
    type_: &ChallengeType,
) -> Result<Challenges, AcmeError> {
    let mut challenges = Challenges::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let Some(challenge) = authorization.challenge(type_.clone()) else {
            return Err(AcmeError::Unusable("the CA does not offer the chosen challenge type"));
        };
        // The token becomes a key of the ConfigMap that all orders share.
        let is_base64url = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        let token = &challenge.token;
        if !(1..=253).contains(&token.len()) || !token.chars().all(is_base64url) {
            return Err(AcmeError::Unusable("the CA sent an invalid challenge token"));
        }
        let entry = AcmeChallenge {
            host: challenge.identifier().to_string(),
            key_authorization: challenge.key_authorization().as_str().to_owned(),
        };
        challenges.insert(token.clone(), entry);
    }
    Ok(challenges)
}

async fn validate(order: &mut Order, type_: &ChallengeType) -> Result<(), AcmeError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(type_.clone())
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
    }
    match order.poll_ready(&POLLING).await? {
        OrderStatus::Ready => Ok(()),
        _ => Err(AcmeError::Unusable("the CA marked the order as invalid")),
    }
}

/// The hosts whose validation failed, with the CA's explanations.
async fn failed_hosts(order: &mut Order) -> Result<BTreeMap<String, String>, AcmeError> {
    let mut hosts = BTreeMap::new();
    // This discards the cached authorizations.
    order.refresh().await?;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let authorization = authorization?;
        if authorization.status == AuthorizationStatus::Invalid {
            let mut problems = authorization.challenges.iter().flat_map(|c| &c.error);
            let detail = problems.find_map(|problem| problem.detail.clone());
            hosts.insert(authorization.identifier().to_string(), detail.unwrap_or_default());
        }
    }
    Ok(hosts)
}
