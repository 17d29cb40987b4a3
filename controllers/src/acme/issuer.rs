//! Gets a certificate from the CA, stores it, and records the outcome for the backoff.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::Target;
use skiff_kit::pki::Identity;
use skiff_proto::resource::SECRETS;
use skiff_proto::{Object, ObjectKey};

use super::account;
use super::backoff::Failed;
use super::certificate::Certificate;
use super::error::{AcmeError, BoxError};
use super::order::{self, Unfinished, Wanted};
use super::plan::{RenewalInfo, Stored, renew_at};
use super::state::State;
use super::transport::Transport;
use crate::config::acme::Settings;
use crate::write::{Chain, Result, Writer, parse};

/// Shorter than the first backoff delay, so that a host has one order at a time.
const ORDER_TIMEOUT: Duration = Duration::from_secs(4 * 60);
/// The bounds and the default of the interval between queries for renewal information.
const MIN_REFRESH: Duration = Duration::from_secs(3600);
const MAX_REFRESH: Duration = Duration::from_secs(24 * 3600);
const DEFAULT_REFRESH: Duration = Duration::from_secs(6 * 3600);

/// What is known of one Secret beyond its content.
#[derive(Default)]
struct Memory {
    renewal_info: Option<RenewalInfo>,
    /// A certificate for these hosts that could not be stored. CAs limit duplicate certificates.
    unsaved: Option<(BTreeSet<String>, Identity)>,
    unfinished: Option<Unfinished>,
}

pub struct Issuer {
    pub settings: Settings,
    pub state: State,
    writer: Writer,
    memory: Mutex<HashMap<ObjectKey, Memory>>,
    loading_account: tokio::sync::Mutex<()>,
}

impl Issuer {
    pub fn new(writer: Writer, settings: Settings) -> Self {
        let state = State::new(writer.clone());
        Self {
            settings,
            state,
            writer,
            memory: Mutex::default(),
            loading_account: Default::default(),
        }
    }

    /// Returns true if the Secret had an unfinished order.
    pub fn forget(&self, secret: &ObjectKey) -> bool {
        self.memory.lock().remove(secret).is_some_and(|memory| memory.unfinished.is_some())
    }

    pub fn renewal_info(&self, secret: &ObjectKey) -> Option<RenewalInfo> {
        self.memory.lock().get(secret)?.renewal_info.clone()
    }

    pub async fn refresh_renewal_info(&self, secret: &ObjectKey, certificate_id: String) {
        let fetch = async {
            let transport = Transport::new(&self.settings).await?;
            let found = transport.suggestion(&self.settings.directory, &certificate_id).await?;
            Ok::<_, BoxError>(found)
        };
        let (window, interval) = match fetch.await {
            Ok(Some(found)) => (Some(found.window), found.retry_after.unwrap_or(DEFAULT_REFRESH)),
            Ok(None) => (None, MAX_REFRESH),
            Err(error) => {
                tracing::warn!(%secret, "cannot get ACME renewal information: {}", Chain(&*error));
                let known = self.renewal_info(secret);
                let known = known.filter(|known| known.certificate_id == certificate_id);
                (known.and_then(|known| known.window), DEFAULT_REFRESH)
            }
        };
        let refresh_at = SystemTime::now() + interval.clamp(MIN_REFRESH, MAX_REFRESH);
        let info = RenewalInfo { certificate_id, window, refresh_at };
        self.memory.lock().entry(secret.clone()).or_default().renewal_info = Some(info);
    }

    /// Reads from the API, because a stale cache would cause a second order.
    pub async fn stored(&self, secret: &ObjectKey) -> Result<Stored> {
        let found = self.writer.find(&target(secret)).await?;
        found.map_or(Ok(Stored::Missing), |object| self.classify(&object))
    }

    fn classify(&self, secret: &Object) -> Result<Stored> {
        let certificate = Certificate::of_secret(&parse(&SECRETS, secret)?);
        Ok(certificate.map_or(Stored::Foreign, Stored::Ours))
    }

    /// Returns the new certificate. After a failure, the backoff records have the error.
    pub async fn issue(
        &self,
        wanted: &Wanted,
        replaces: Option<&str>,
    ) -> Result<Option<Certificate>> {
        let hosts = &wanted.hosts;
        self.state.edit_backoff(|records, now| records.begin(hosts, now)).await?;
        let mut retry_after = None;
        match self.obtain(wanted, replaces, &mut retry_after).await {
            Ok(certificate) => {
                // Even if the CA suggests renewing it at once, it is kept for this long.
                let refresh_at = SystemTime::now() + MIN_REFRESH;
                let certificate_id = certificate.id.clone();
                let renewal_info = Some(RenewalInfo { certificate_id, window: None, refresh_at });
                self.memory
                    .lock()
                    .insert(wanted.secret.clone(), Memory { renewal_info, ..Memory::default() });
                let due = renew_at(&certificate, None);
                self.state.edit_backoff(|records, now| records.succeed(hosts, now, due)).await?;
                Ok(Some(certificate))
            }
            Err(error) => {
                let blamed = match &error {
                    AcmeError::Validation(hosts) => hosts.keys().cloned().collect(),
                    _ => BTreeSet::new(),
                };
                let error = Chain(&error).to_string();
                tracing::warn!(secret = %wanted.secret, "cannot get a certificate: {error}");
                let failed = Failed { error, hosts: blamed, retry_after };
                self.state.edit_backoff(|records, now| records.fail(hosts, now, &failed)).await?;
                Ok(None)
            }
        }
    }

    async fn obtain(
        &self,
        wanted: &Wanted,
        replaces: Option<&str>,
        retry_after: &mut Option<Duration>,
    ) -> std::result::Result<Certificate, AcmeError> {
        let unsaved = self.memory.lock().get_mut(&wanted.secret).and_then(|m| m.unsaved.take());
        let identity = match unsaved {
            Some((hosts, identity)) if hosts == wanted.hosts => identity,
            _ => {
                let transport = Transport::new(&self.settings).await?;
                let ordered = self.order(&transport, wanted, replaces).await;
                *retry_after = transport.retry_after();
                ordered?
            }
        };
        let certificate = Certificate::read(identity.cert_pem.as_bytes(), &self.settings.directory);
        // Storing such a certificate would cause the next order at once.
        let certificate = certificate
            .filter(|new| new.hosts == wanted.hosts && renew_at(new, None) > SystemTime::now())
            .ok_or(AcmeError::Unusable(
                "the new certificate has other hosts or is already due for renewal: check this server's clock",
            ))?;
        if let Err(error) = self.store(&wanted.secret, &certificate, &identity).await {
            let unsaved = Some((wanted.hosts.clone(), identity));
            self.memory.lock().entry(wanted.secret.clone()).or_default().unsaved = unsaved;
            return Err(error);
        }
        Ok(certificate)
    }

    async fn order(
        &self,
        transport: &Transport,
        wanted: &Wanted,
        replaces: Option<&str>,
    ) -> std::result::Result<Identity, AcmeError> {
        let (settings, state) = (&self.settings, &self.state);
        let mut unfinished =
            self.memory.lock().get_mut(&wanted.secret).and_then(|m| m.unfinished.take());
        let ordering = async {
            let loading = self.loading_account.lock().await;
            let account = account::load(settings, state, transport).await?;
            drop(loading);
            order::run(&account, state, wanted, replaces, &mut unfinished).await
        };
        let ordered = tokio::time::timeout(ORDER_TIMEOUT, ordering).await;
        let ordered = ordered.unwrap_or(Err(AcmeError::Timeout));
        let unfinished =
            unfinished.filter(|_| ordered.as_ref().is_err_and(AcmeError::is_transient));
        // A slow CA may validate the challenges between two attempts.
        if unfinished.as_ref().is_none_or(|order| order.key_pem.is_some()) {
            state.withdraw_challenges(&wanted.secret).await;
        }
        self.memory.lock().entry(wanted.secret.clone()).or_default().unfinished = unfinished;
        if let Err(error) = &ordered {
            account::forget_if_unknown(settings, state, error).await?;
        }
        ordered
    }

    async fn store(
        &self,
        secret: &ObjectKey,
        certificate: &Certificate,
        identity: &Identity,
    ) -> std::result::Result<(), AcmeError> {
        let write = |value: &mut Value| certificate.write(identity, value);
        // The Secret may have changed during the order.
        let Some(object) = self.writer.find(&target(secret)).await? else {
            let mut new = json!({"apiVersion": "v1", "kind": "Secret",
                "metadata": {"namespace": secret.namespace, "name": secret.name}});
            write(&mut new);
            self.writer.create(&SECRETS, &secret.namespace, &new).await?;
            return Ok(());
        };
        if matches!(self.classify(&object)?, Stored::Foreign) {
            return Err(AcmeError::Unusable("the Secret was replaced during the order"));
        }
        self.writer.update(&SECRETS, &object, write).await?;
        Ok(())
    }
}

fn target(secret: &ObjectKey) -> Target {
    Target::one(&SECRETS, &secret.namespace, &secret.name)
}
