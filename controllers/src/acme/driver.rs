//! Follows Ingresses, Gateways and their Secrets, executes the plans and records Events.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_client::Queue;
use skiff_client::cache::Entry;
use skiff_client::event::{Recorder, reference};
use skiff_proto::{ObjectKey, Timestamp};
use tokio::time::Instant;

use super::COMPONENT;
use super::issuer::Issuer;
use super::plan::{MAX_HOSTS, Observed, Step, plan};
use super::sources::{Sources, of_gateway, of_listener_set};
use crate::caches::Caches;
use crate::caches::acme::{Class, Source, term};
use crate::config::acme::Settings;
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Failure, Result};

/// For what no watch reports: a foreign Secret, and another order for the same host.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Events expire after an hour, and a backoff can be longer.
const REPORT_INTERVAL: Duration = Duration::from_secs(50 * 60);
/// After this time, Ingresses get their certificates even if the Gateway API is not served.
const GATEWAYS_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Key {
    /// Queue the sources that have a term.
    Sources(String),
    /// Report the problems of a source.
    Ingress(ObjectKey),
    Gateway(ObjectKey),
    ListenerSet(ObjectKey),
    /// Get or renew a certificate.
    Secret(ObjectKey),
    /// Remove the challenges that no order needs.
    Challenges,
}

impl Key {
    fn namespace(&self) -> &str {
        match self {
            Self::Ingress(key)
            | Self::Gateway(key)
            | Self::ListenerSet(key)
            | Self::Secret(key) => &key.namespace,
            Self::Sources(_) | Self::Challenges => "",
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sources(term) => f.write_str(term),
            Self::Ingress(key) => write!(f, "ingress {key}"),
            Self::Gateway(key) => write!(f, "gateway {key}"),
            Self::ListenerSet(key) => write!(f, "listenerset {key}"),
            Self::Secret(key) => write!(f, "secret {key}"),
            Self::Challenges => f.write_str("challenges"),
        }
    }
}

pub struct AcmeController {
    caches: Arc<Caches>,
    queue: Arc<Queue<Key>>,
    recorder: Recorder,
    issuer: Issuer,
    started: Instant,
}

fn all_sources() -> Key {
    Key::Sources(term::REQUESTING.into())
}

/// Queues a source and its Secrets.
fn enqueue(queue: &Queue<Key>, source: &Entry<Source>) {
    if source.value.request.is_none() {
        return;
    }
    queue.add(match source.value.class {
        Class::Ingress(_) => Key::Ingress(source.object.key()),
        Class::Gateway(_) => Key::Gateway(source.object.key()),
        Class::ListenerSet => Key::ListenerSet(source.object.key()),
    });
    for (name, _) in source.value.secrets() {
        queue.add(Key::Secret(ObjectKey::new(source.object.namespace(), name)));
    }
}

fn source_changed(queue: &Queue<Key>, old: Option<&Entry<Source>>, new: Option<&Entry<Source>>) {
    if old.map(|old| &old.value) == new.map(|new| &new.value) {
        return;
    }
    for source in old.into_iter().chain(new) {
        enqueue(queue, source);
        // Another namespace may have gained or lost these hosts.
        source.value.hosts.iter().for_each(|host| queue.add(Key::Sources(term::requested(host))));
    }
}

impl AcmeController {
    pub fn new(context: &Context, settings: Settings) -> Arc<Workers<Self>> {
        let (caches, queue) = (&context.caches, Queue::by_tenant(Key::namespace));

        caches
            .ingresses
            .notify(&queue, |queue, change| source_changed(queue, change.old, change.new));
        caches.gateways.notify(&queue, |queue, change| {
            let (old, new) = (change.old.map(of_gateway), change.new.map(of_gateway));
            source_changed(queue, old.as_ref(), new.as_ref());
        });
        caches.listener_sets.notify(&queue, |queue, change| {
            let (old, new) = (change.old.map(of_listener_set), change.new.map(of_listener_set));
            // A `Source` does not show a change of the Gateway.
            let [before, after] = [change.old, change.new].map(|set| set?.value.gateway());
            if let Some(new) = new.as_ref().filter(|_| before != after) {
                enqueue(queue, new);
            }
            source_changed(queue, old.as_ref(), new.as_ref());
        });
        let own = queue.clone();
        caches.on_listener_set_admission(move || own.add(all_sources()));
        caches.ingress_classes.notify(&queue, |queue, _| queue.add(all_sources()));
        caches.gateway_classes.notify(&queue, |queue, _| queue.add(all_sources()));
        caches
            .acme_secrets
            .notify(&queue, |queue, change| queue.add(Key::Secret(change.key.clone())));
        caches.acme_backoff.notify(&queue, |queue, change| {
            if change.new.is_none() {
                queue.add(all_sources());
            }
        });
        queue.add(Key::Challenges);
        queue.add(all_sources());
        let controller = Arc::new(Self {
            caches: caches.clone(),
            queue,
            recorder: context.recorder(COMPONENT),
            issuer: Issuer::new(context.writer.clone(), settings),
            started: Instant::now(),
        });
        Workers::new("acme", &controller, &controller.queue)
    }

    /// Starts the watches. Fails until they show who has which host.
    fn sources(&self) -> Result<Sources<'_>> {
        let caches = &*self.caches;
        let has_gateways = caches.gateways.demand()
            & caches.gateway_classes.demand()
            & caches.listener_sets.demand();
        let synced = [
            has_gateways || self.started.elapsed() > GATEWAYS_TIMEOUT,
            caches.ingresses.demand(),
            caches.ingress_classes.demand(),
            caches.acme_secrets.demand(),
            caches.acme_backoff.demand(),
        ];
        match synced.contains(&false) {
            true => Err(Failure::Waiting("the caches of Ingresses and Gateways".into())),
            false => Ok(Sources::new(caches, &self.issuer.settings)),
        }
    }

    fn report_problems(&self, sources: &Sources<'_>, source: Option<Entry<Source>>) {
        let Some(source) = source else { return };
        let problems = sources.problems(&source);
        if !problems.is_empty() {
            let message = format!("Cannot request a certificate: {}", problems.join("; "));
            self.recorder.warning(&reference(&source.object), "CertificateNotRequested", message);
        }
    }

    async fn reconcile_secret(&self, secret: &ObjectKey) -> Result<Activation> {
        let (wanted, sources) = self.sources()?.wanted(secret);
        if wanted.hosts.is_empty() {
            if self.issuer.forget(secret) {
                self.issuer.state.withdraw_challenges(secret).await;
                self.queue.add(Key::Challenges);
            }
            return Ok(Activation::default());
        }
        let warn = |reason: &str, message: String| {
            for source in &sources {
                self.recorder.warning(&reference(&source.object), reason, &message);
            }
        };
        let stored = self.issuer.stored(secret).await?;
        let backoff = self.issuer.state.backoff().await?;
        let now = SystemTime::now();
        let step = plan(&Observed {
            hosts: &wanted.hosts,
            stored: &stored,
            renewal_info: self.issuer.renewal_info(secret).as_ref(),
            backoff: &backoff,
            directory: &self.issuer.settings.directory,
            now,
        });
        let (name, until) =
            (&secret.name, |at: SystemTime| at.duration_since(now).unwrap_or_default());
        let wait = match step {
            Step::WaitUntil(at) => until(at),
            Step::ReportForeign => {
                warn(
                    "SecretNotManaged",
                    format!(
                        "The Secret {name} is not overwritten, because skiff did not issue its certificate or it is immutable: delete it or use another name"
                    ),
                );
                POLL_INTERVAL
            }
            Step::ReportTooManyHosts => {
                let message = format!(
                    "The Secret {name} has more than {MAX_HOSTS} hosts: use several Secrets"
                );
                warn("CertificateNotRequested", message);
                REPORT_INTERVAL
            }
            Step::BackOff(record) if record.error.is_empty() => {
                until(record.retry_at.system_time()).min(POLL_INTERVAL)
            }
            Step::BackOff(record) => {
                warn(
                    "CertificateFailed",
                    format!(
                        "Cannot get a certificate for the Secret {name}, retrying at {}: {}",
                        record.retry_at, record.error
                    ),
                );
                until(record.retry_at.system_time()).min(REPORT_INTERVAL)
            }
            Step::FetchRenewalInfo(certificate) => {
                self.issuer.refresh_renewal_info(secret, certificate.id).await;
                Duration::ZERO
            }
            Step::Order { replaces } => {
                let issued = self.issuer.issue(&wanted, replaces.as_deref()).await;
                self.queue.add(Key::Challenges);
                if let Some(certificate) = issued? {
                    let message = format!(
                        "Stored a certificate for {} in the Secret {name}. It expires at {}",
                        Vec::from_iter(certificate.hosts).join(", "),
                        Timestamp::seconds(certificate.not_after)
                    );
                    for source in &sources {
                        let about = reference(&source.object);
                        self.recorder.normal(&about, "CertificateIssued", &message);
                    }
                }
                Duration::ZERO
            }
        };
        Ok(Activation::of(usize::from(wait.is_zero())).recheck(wait))
    }
}

impl Reconcile for AcmeController {
    type Key = Key;
    /// The number of concurrent orders.
    const MAX_WORKERS: usize = 4;

    async fn reconcile(&self, key: &Key) -> Result<Activation> {
        match key {
            Key::Secret(secret) => return self.reconcile_secret(secret).await,
            Key::Challenges => self.issuer.state.write_challenges().await?,
            Key::Sources(term) => {
                self.sources()?.by(term).iter().for_each(|source| enqueue(&self.queue, source));
            }
            Key::Ingress(key) => {
                self.report_problems(&self.sources()?, self.caches.ingresses.get(key));
            }
            Key::ListenerSet(key) => {
                let (sources, set) = (self.sources()?, self.caches.listener_sets.get(key));
                self.report_problems(&sources, set.as_ref().map(of_listener_set));
            }
            Key::Gateway(key) => {
                let sources = self.sources()?;
                self.report_problems(
                    &sources,
                    self.caches.gateways.get(key).as_ref().map(of_gateway),
                );
            }
        }
        Ok(Activation::default())
    }
}
