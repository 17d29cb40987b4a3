//! API Priority and Fairness for requests on the API's port. In-process callers bypass it.
//!
//! ```text
//! classifier: FlowSchema, level and flow ─▶ per_user: a slot ─▶ seats: a seat, a queue or 429
//! ```
//!
//! The watch cache feeds the configuration. `controllers::flow_control` keeps the default objects
//! and the Dangling condition in the store.

mod classifier;
mod pacer;
mod per_user;
mod seats;

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use http::HeaderValue;
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use serde_json::Value;
use skiff_kinds::builtin::flowcontrol::{FLOW_SCHEMAS, PRIORITY_LEVELS, default_objects};
use skiff_kit::metrics::Page;
use skiff_proto::status::{Details, reason};
use skiff_proto::{Resource, Status};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::authn::User;
use crate::authz::Request;
use crate::config::FlowLimits;
use crate::storage::cache::{Entry, Observer};
pub use classifier::Class;
use classifier::{Classifier, Object, Objects, SchemaSpec};
use pacer::Pacer;
use per_user::PerUser;
use seats::{LevelSpec, Place, Rejection, Seats};

pub const RESOURCES: &[Resource] = &[PRIORITY_LEVELS, FLOW_SCHEMAS];

/// For how long a request counts against its user's limit. Its seat is always free once the
/// response begins, so that a slow reader does not delay other clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seat {
    /// Until the client has read the whole response.
    UntilRead,
    /// Until the response begins. Starting a watch can cost as much as a list.
    UntilAnswered,
    /// Flow control does not apply. A pod or node does the work, and the stream has its own limits.
    None,
}

/// Who sent a request. Anonymous clients are told apart by their address.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    pub user: &'a User,
    pub address: IpAddr,
}

/// The service accounts of a namespace may have as many active requests as this many users. With
/// the default limits, they then cannot occupy all seats of `workload-low`.
const USERS_PER_NAMESPACE: usize = 2;

/// One of a user's slots, and for a service account one of its namespace's.
#[derive(Debug)]
pub struct Running {
    _user: OwnedSemaphorePermit,
    _namespace: Option<OwnedSemaphorePermit>,
}

/// A request that may run.
#[derive(Debug)]
pub struct Admitted<'a> {
    pub running: Option<Running>,
    _ticket: Ticket<'a>,
}

/// A seat, or a place in a queue, which is returned on drop.
#[derive(Debug)]
struct Ticket<'a> {
    seats: &'a Mutex<Seats<oneshot::Sender<()>>>,
    level: &'a str,
    place: Option<Place>,
}

#[derive(Debug)]
pub struct FlowControl {
    limits: FlowLimits,
    stored: Mutex<Stored>,
    classifier: RwLock<Classifier>,
    per_user: PerUser,
    per_namespace: PerUser,
    pacer: Mutex<Pacer>,
    seats: Mutex<Seats<oneshot::Sender<()>>>,
    /// Keyed at random, so that a client cannot choose a name that shares another's queues.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Stored {
    schemas: Objects<SchemaSpec>,
    levels: Objects<LevelSpec>,
}

impl FlowControl {
    pub fn new(limits: FlowLimits) -> Self {
        let running_per_user = limits.running_per_user * USERS_PER_NAMESPACE;
        let flow_control = Self {
            limits,
            stored: Mutex::default(),
            classifier: RwLock::default(),
            per_user: PerUser::new(limits),
            per_namespace: PerUser::new(FlowLimits { running_per_user, ..limits }),
            pacer: Mutex::default(),
            seats: Mutex::default(),
            hasher: RandomState::new(),
        };
        flow_control.configure(&Stored::default());
        flow_control
    }

    pub fn classify(&self, user: &User, request: &Request<'_>) -> Result<Arc<Class>, Status> {
        let classifier = self.classifier.read();
        let class = classifier.classify(user, request).cloned();
        class.ok_or_else(|| Status::internal("no FlowSchema matches the request"))
    }

    /// Waits until the request may run. Fails with 429 if it cannot wait, or has waited too long.
    pub async fn admit<'a>(
        &'a self,
        class: &'a Class,
        client: Client<'_>,
        request: &Request<'_>,
    ) -> Result<Admitted<'a>, Status> {
        self.wait(class, client, request).await.map_err(|rejection| {
            self.seats.lock().count_rejection(&class.level.name, rejection);
            too_many_requests()
        })
    }

    /// Limits the requests that are read before they can be classified, as those of gRPC are.
    pub async fn admit_unclassified(&self, client: Client<'_>) -> Result<Running, Status> {
        let deadline = Instant::now() + self.limits.queue_timeout;
        self.activate(None, client, Some(deadline)).await.map_err(|_| too_many_requests())
    }

    /// Waits for the client's slots in a priority level.
    async fn activate(
        &self,
        level: Option<&str>,
        client: Client<'_>,
        deadline: Option<Instant>,
    ) -> Result<Running, Rejection> {
        let user_hash = self.hasher.hash_one((level, client.key()));
        let user = self.per_user.acquire(user_hash, deadline).await?;
        let namespace = match client.user.account_namespace() {
            Some(namespace) => {
                let namespace_hash = self.hasher.hash_one((level, namespace));
                Some(self.per_namespace.acquire(namespace_hash, deadline).await?)
            }
            None => None,
        };
        Ok(Running { _user: user, _namespace: namespace })
    }

    /// When to respond to a request that was just rejected.
    pub fn schedule_rejection(&self) -> Instant {
        self.pacer.lock().reserve(Instant::now())
    }

    async fn wait<'a>(
        &'a self,
        class: &'a Class,
        client: Client<'_>,
        request: &Request<'_>,
    ) -> Result<Admitted<'a>, Rejection> {
        let (level, spec) = (&*class.level.name, &class.level.spec);
        let deadline = Instant::now() + self.limits.queue_timeout;
        // Anyone can send health checks, which are exempt.
        let running = if spec.is_exempt() && !client.user.is_anonymous() {
            None
        } else {
            Some(self.activate(Some(level), client, (!spec.rejects()).then_some(deadline)).await?)
        };
        let flow_hash =
            || self.hasher.hash_one((&class.schema.name, class.flow(client.key(), request)));
        let mut turn = None;
        let place = self.seats.lock().request(level, flow_hash, || {
            let (sender, receiver) = oneshot::channel();
            turn = Some(receiver);
            sender
        })?;
        let ticket = Ticket { seats: &self.seats, level, place };
        if let Some(turn) = turn {
            timeout_at(deadline, turn).await.ok().and_then(Result::ok).ok_or(Rejection::Timeout)?;
        }
        Ok(Admitted { running, _ticket: ticket })
    }

    pub fn write_metrics(&self, page: &mut Page) {
        for (name, level) in self.seats.lock().levels() {
            let label = ("priority_level", &**name);
            let help = "Seats of the priority level, without borrowed ones.";
            page.gauge("apiserver_flowcontrol_nominal_limit_seats", help, &[label], level.nominal);
            let (metric, help) =
                ("apiserver_flowcontrol_current_executing_requests", "Requests that have a seat.");
            page.gauge(metric, help, &[label], level.running);
            let (metric, help) =
                ("apiserver_flowcontrol_current_inqueue_requests", "Requests in the queues.");
            page.gauge(metric, help, &[label], level.waiting());
            for (rejection, count) in &level.rejected {
                let reason = match rejection {
                    Rejection::ConcurrencyLimit => "concurrency-limit",
                    Rejection::QueueFull => "queue-full",
                    Rejection::Timeout => "time-out",
                };
                let (metric, help) =
                    ("apiserver_flowcontrol_rejected_requests_total", "Requests that got a 429.");
                page.counter(metric, help, &[label, ("reason", reason)], *count);
            }
        }
    }

    /// A default object applies even while it is not stored, as on a full disk.
    fn configure(&self, stored: &Stored) {
        let levels = with_defaults(&stored.levels, default_objects::priority_levels());
        let schemas = with_defaults(&stored.schemas, default_objects::flow_schemas());
        let specs: Vec<_> =
            levels.values().map(|level| (level.name.clone(), &level.spec)).collect();
        let woken = self.seats.lock().configure(self.limits.seats, &specs);
        wake(woken);
        *self.classifier.write() = Classifier::new(&schemas, &levels);
    }
}

impl Observer for FlowControl {
    fn resources(&self) -> &'static [Resource] {
        RESOURCES
    }

    fn listed(&self, resource: &Resource, objects: &mut dyn Iterator<Item = &Arc<Entry>>) {
        let mut stored = self.stored.lock();
        if *resource == FLOW_SCHEMAS {
            stored.schemas = objects.filter_map(|entry| decode(entry)).collect();
        } else {
            stored.levels = objects.filter_map(|entry| decode(entry)).collect();
        }
        self.configure(&stored);
    }

    fn changed(&self, resource: &Resource, old: Option<&Entry>, new: Option<&Entry>) {
        let mut stored = self.stored.lock();
        let old_name = old.map_or("", Entry::name);
        if *resource == FLOW_SCHEMAS {
            stored.schemas.remove(old_name);
            stored.schemas.extend(new.and_then(decode));
        } else {
            stored.levels.remove(old_name);
            stored.levels.extend(new.and_then(decode));
        }
        self.configure(&stored);
    }
}

impl<'a> Client<'a> {
    fn key(self) -> (&'a str, Option<IpAddr>) {
        (&self.user.name, self.user.is_anonymous().then_some(self.address))
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let woken = self.seats.lock().release(self.level, self.place);
        wake(woken);
    }
}

fn wake(requests: Vec<oneshot::Sender<()>>) {
    for request in requests {
        // A request that has just given up returns the seat when its ticket is dropped.
        let _ = request.send(());
    }
}

fn decode<Spec: DeserializeOwned>(entry: &Entry) -> Option<(Arc<str>, Arc<Object<Spec>>)> {
    let name: Arc<str> = entry.name().into();
    let spec = Spec::deserialize(&entry.parse_unmanaged().ok()?["spec"]).inspect_err(|error| {
        tracing::error!(%name, "ignoring a flow control object that cannot be decoded: {error}");
    });
    let uid = HeaderValue::from_str(entry.object.uid()).ok();
    Some((name.clone(), Arc::new(Object { name, uid, spec: spec.ok()? })))
}

fn with_defaults<Spec: DeserializeOwned>(
    stored: &Objects<Spec>,
    defaults: Vec<(&str, Value)>,
) -> Objects<Spec> {
    let mut all = stored.clone();
    for (name, spec) in defaults {
        if !all.contains_key(name)
            && let Ok(spec) = Spec::deserialize(&spec)
        {
            all.insert(name.into(), Arc::new(Object { name: name.into(), uid: None, spec }));
        }
    }
    all
}

fn too_many_requests() -> Status {
    let message = "Too many requests, please try again later.";
    let mut status = Status::new(reason::TOO_MANY_REQUESTS, message);
    status.details = Some(Box::new(Details { retry_after_seconds: 1, ..Details::default() }));
    status
}

#[cfg(test)]
mod tests;
