//! Leader election through a Lease, with client-go's meaning: of several candidates one leads. It renews the
//! Lease, and stops leading before others may take it. A candidate that stands by watches, and writes nothing.

mod plan;
mod term;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_proto::model::{Lease, LeaseSpec};
use skiff_proto::{FieldSelector, Object, Status, Timestamp, resource};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::api::{Api, Target, WriteOptions};
use crate::cache::{Cache, Entry};
use plan::Step;
pub use term::{Holder, LEADERSHIP_LOST, TERM_HEADER, Term, leadership_lost};

/// A term that was won through a Lease. See `GrpcApi::for_term`.
#[derive(Debug, Clone)]
pub struct LeaseTerm {
    pub term: Arc<Term>,
    pub holder: Holder,
}

/// Called with each term when it begins, and with `None` when it ends.
type Announce<'a> = &'a (dyn Fn(Option<LeaseTerm>) + Sync);

/// Who stands for what. The times are client-go's, by default too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub namespace: String,
    /// Of the Lease: `kube-scheduler`
    pub name: String,
    /// Tells this candidate from all others.
    pub identity: String,
    /// So long others wait for a leader that is silent.
    pub lease_duration: Duration,
    /// A leader that cannot renew for so long stops leading.
    pub renew_deadline: Duration,
    /// Between two renewals, and between two tries.
    pub retry_period: Duration,
}

impl Config {
    pub fn new(name: impl Into<String>, identity: impl Into<String>) -> Self {
        Self {
            namespace: "kube-system".into(),
            name: name.into(),
            identity: identity.into(),
            lease_duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
        }
    }

    /// Every fault at once.
    pub fn validate(&self) -> Result<(), Vec<String>> {
        let mut faults = Vec::new();
        if self.lease_duration <= self.renew_deadline || self.lease_duration.as_secs() == 0 {
            faults.push(
                "the lease duration must be longer than the renew deadline, and at least one second".into(),
            );
        }
        // client-go's jitter factor.
        if self.renew_deadline <= self.retry_period.mul_f64(1.2) || self.retry_period.is_zero() {
            faults.push("the renew deadline must be more than 1.2 retry periods".into());
        }
        if faults.is_empty() { Ok(()) } else { Err(faults) }
    }
}

/// The Lease, and since when this candidate knows it so.
struct Seen {
    object: Arc<Object>,
    lease: Arc<Lease>,
    since: Instant,
}

impl Seen {
    fn new(entry: &Entry<Lease>) -> Self {
        Self { object: entry.object.clone(), lease: entry.value.clone(), since: Instant::now() }
    }
}

/// Stands until `resign`, which gives the Lease back; `leads` says who leads: true, this one does. Whoever is led
/// has a third of the lease to stop once it turns false.
pub async fn stand(
    api: Arc<dyn Api>,
    config: Config,
    leads: watch::Sender<bool>,
    resign: CancellationToken,
) {
    campaign(api, config, &|term| _ = leads.send_replace(term.is_some()), resign).await;
}

/// Like [`stand`], and reports each term, so that the leader can have its writes fenced.
pub async fn stand_for_terms(
    api: Arc<dyn Api>,
    config: Config,
    terms: watch::Sender<Option<LeaseTerm>>,
    resign: CancellationToken,
) {
    campaign(api, config, &|term| _ = terms.send_replace(term), resign).await;
}

async fn campaign(
    api: Arc<dyn Api>,
    config: Config,
    announce: Announce<'_>,
    resign: CancellationToken,
) {
    let (see, mut seen) = watch::channel(None);
    let following = Cache::<Lease>::typed(api.clone(), &resource::LEASES)
        .namespace(&config.namespace)
        .fields(FieldSelector::equal("metadata.name", &config.name))
        .on_change(move |change| drop(see.send_replace(change.new.map(Seen::new))))
        .start(&resign);
    if resign.run_until_cancelled(following.synced()).await.is_none() {
        return;
    }
    let candidate = Candidate { api, config };
    while !resign.is_cancelled() {
        let known = seen.borrow_and_update().as_ref().map(|seen| {
            let spec = seen.lease.spec.clone();
            (seen.object.clone(), spec, seen.since.elapsed())
        });
        let lease = known.as_ref().map(|(_, spec, _)| spec);
        let unchanged = known.as_ref().map(|(.., unchanged)| *unchanged).unwrap_or_default();
        let pause = match plan::next(&candidate.config.identity, lease, unchanged) {
            Step::Wait(left) => left,
            Step::Write => {
                let held =
                    candidate.take(known.as_ref().map(|(object, spec, _)| (&**object, spec)));
                match resign.run_until_cancelled(held).await {
                    Some(Ok(held)) => {
                        candidate.lead(held, announce, &resign).await;
                        continue;
                    }
                    Some(Err(status)) => {
                        tracing::debug!(lease = candidate.config.name, "not taken: {status}");
                        candidate.config.retry_period
                    }
                    None => break,
                }
            }
        };
        tokio::select! {
            () = resign.cancelled() => {}
            () = sleep(pause) => {}
            // An error means that nobody follows the Lease any more, as after `resign`.
            changed = seen.changed() => if changed.is_err() { sleep(candidate.config.retry_period).await },
        }
    }
}

/// As this candidate has written it.
struct Held {
    object: Arc<Object>,
    spec: LeaseSpec,
    /// When the last write that succeeded was begun.
    renewed: Instant,
}

struct Candidate {
    api: Arc<dyn Api>,
    config: Config,
}

impl Candidate {
    fn target(&self) -> Target {
        Target::one(&resource::LEASES, &self.config.namespace, &self.config.name)
    }

    /// Writes the Lease as this candidate's, if it is still what `known` says.
    async fn take(&self, known: Option<(&Object, &LeaseSpec)>) -> Result<Held, Status> {
        let begun = Instant::now();
        let Config { identity, lease_duration, .. } = &self.config;
        let now = Timestamp::micros(SystemTime::now());
        let spec = plan::held(identity, known.map(|(_, spec)| spec), *lease_duration, now);
        let written = self.write(known.map(|(object, _)| object), &spec);
        let written = timeout(self.config.renew_deadline, written).await;
        let object =
            written.map_err(|_| Status::unavailable("the API server does not answer"))??;
        Ok(Held { object, spec, renewed: begun })
    }

    async fn write(&self, old: Option<&Object>, spec: &LeaseSpec) -> Result<Arc<Object>, Status> {
        let options = WriteOptions::default();
        let written = match old {
            None => {
                let (name, namespace) = (&self.config.name, &self.config.namespace);
                let lease = json!({
                    "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                    "metadata": {"name": name, "namespace": namespace}, "spec": spec,
                });
                let all = Target::all(&resource::LEASES, namespace);
                self.api.create(&all, Bytes::from(lease.to_string()), &options).await?
            }
            Some(old) => {
                // Labels and the like stay, and so does the version: who was first has it.
                let mut lease: Value = old.parse().map_err(Status::internal)?;
                lease["spec"] = json!(spec);
                self.api.update(&self.target(), Bytes::from(lease.to_string()), &options).await?
            }
        };
        Ok(written.object)
    }

    /// Leads for as long as the Lease can be renewed.
    async fn lead(&self, mut held: Held, announce: Announce<'_>, resign: &CancellationToken) {
        let Config { namespace, name, identity, renew_deadline, retry_period, .. } = &self.config;
        tracing::info!(lease = name, identity, "acquired leadership");
        let term = Arc::new(Term::new(held.renewed + *renew_deadline));
        let holder = Holder {
            namespace: namespace.clone(),
            name: name.clone(),
            transitions: held.spec.lease_transitions.unwrap_or(0),
            identity: identity.clone(),
        };
        announce(Some(LeaseTerm { term: term.clone(), holder }));
        let end = || {
            term.end();
            announce(None);
        };
        loop {
            if resign.run_until_cancelled(sleep(*retry_period)).await.is_none() {
                end();
                return self.release(&held).await;
            }
            let left = renew_deadline.saturating_sub(held.renewed.elapsed());
            let renewed = timeout(left, self.renew(&held)).await;
            let why = match renewed {
                Ok(Ok(Some(renewed)))
                    if renewed.spec.lease_transitions != held.spec.lease_transitions =>
                {
                    "the Lease was replaced".to_owned()
                }
                Ok(Ok(Some(renewed))) if term.extend(renewed.renewed + *renew_deadline) => {
                    held = renewed;
                    continue;
                }
                Ok(Ok(None)) => "another candidate holds the Lease".to_owned(),
                Ok(Err(status)) if held.renewed.elapsed() < *renew_deadline => {
                    tracing::debug!(lease = name, "cannot renew the Lease, retrying: {status}");
                    continue;
                }
                Ok(Err(status)) => status.to_string(),
                Ok(Ok(Some(_))) | Err(_) => format!("not renewed for {renew_deadline:?}"),
            };
            end();
            tracing::warn!(lease = name, identity, "lost leadership: {why}");
            return;
        }
    }

    /// None: it is another's.
    async fn renew(&self, held: &Held) -> Result<Option<Held>, Status> {
        match self.take(Some((&held.object, &held.spec))).await {
            Ok(held) => return Ok(Some(held)),
            Err(status) if status.is_conflict() || status.is_not_found() => {}
            Err(status) => return Err(status),
        }
        // Somebody has changed it, and be it a label.
        let object = match self.api.get(&self.target()).await {
            Err(status) if status.is_not_found() => return self.take(None).await.map(Some),
            found => found?,
        };
        let lease: Lease = object.parse().map_err(Status::internal)?;
        if plan::holder(&lease.spec) != self.config.identity {
            return Ok(None);
        }
        self.take(Some((&object, &lease.spec))).await.map(Some)
    }

    /// The next candidate need not wait for the Lease to run out.
    async fn release(&self, held: &Held) {
        let spec = plan::released(&held.spec, Timestamp::micros(SystemTime::now()));
        let released = timeout(self.config.retry_period, self.write(Some(&held.object), &spec));
        match released.await {
            Ok(Ok(_)) => tracing::info!(lease = self.config.name, "released the Lease"),
            _ => {
                tracing::info!(lease = self.config.name, "cannot release the Lease; it will expire")
            }
        }
    }
}

#[cfg(test)]
mod tests;
