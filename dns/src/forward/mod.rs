//! Asks others for names that are not the cluster's.
//!
//! Which of them: those of the longest domain in the configuration that the name is in, else the
//! configured ones, else the host's own resolvers, whose file is read again when it has changed.

mod exchange;
mod host;
pub mod server;
mod slots;

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::cache::{Cache, Entry, Question, is_good};
use crate::wire::Name;
use exchange::Upstream;
use host::HostServers;
pub use server::Server;
use slots::{Slot, Slots};

/// Stub resolvers give up after five seconds.
const PATIENCE: Duration = Duration::from_secs(4);
/// With an old answer at hand (RFC 8767, 5).
const PATIENCE_WITH_STALE: Duration = Duration::from_millis(1800);
/// After this, the next upstream is asked as well.
const NEXT_AFTER: Duration = Duration::from_secs(1);
const MAX_TRIES: usize = 6;
/// Under this, a server that is asked for a name has been asked by itself.
const LOOP_DOMAIN: &str = "skiff-loop-check";

pub type Upstreams = Arc<[Arc<Upstream>]>;

pub struct Forwarder {
    routes: Mutex<Arc<Routes>>,
    host: HostServers,
    /// Each question is asked once, however many wait for its answer.
    flying: Mutex<HashMap<Vec<u8>, watch::Receiver<()>>>,
    check: Mutex<LoopCheck>,
    slots: Slots,
}

/// Who is asked for what, as configured.
#[derive(Default)]
struct Routes {
    /// None: the host's.
    default: Option<Upstreams>,
    domains: Vec<(Name, Upstreams)>,
}

impl Routes {
    /// The longest stub domain that the name is in.
    fn stub_domain(&self, name: &Name) -> Option<&(Name, Upstreams)> {
        let matching = self.domains.iter().filter(|(domain, _)| name.below(domain).is_some());
        matching.max_by_key(|(domain, _)| domain.labels())
    }
}

/// Finds out whether upstreams ask this server in turn.
#[derive(Default)]
struct LoopCheck {
    /// Of whom it was tried, and by which name.
    of: Option<(Upstreams, Name)>,
    found: bool,
}

impl Forwarder {
    /// `own`: this server's addresses, which are nobody's upstream.
    pub fn new(resolv_conf: PathBuf, own: Vec<IpAddr>) -> Self {
        Self {
            routes: Mutex::default(),
            host: HostServers::new(resolv_conf, own),
            flying: Mutex::default(),
            check: Mutex::default(),
            slots: Slots::default(),
        }
    }

    /// Takes another configuration; no servers: the host's.
    pub fn configure(&self, default: Vec<Server>, domains: Vec<(Name, Vec<Server>)>) {
        let upstreams = |servers: Vec<Server>| -> Upstreams {
            servers.into_iter().map(|server| Arc::new(Upstream::new(server))).collect()
        };
        let default = (!default.is_empty()).then(|| upstreams(default));
        let domains = domains.into_iter().map(|(name, servers)| (name, upstreams(servers)));
        *self.routes.lock() = Arc::new(Routes { default, domains: domains.collect() });
    }

    /// Those of the longest domain that the name is in.
    fn of_domain(&self, name: &Name) -> Option<Upstreams> {
        self.routes.lock().stub_domain(name).map(|(_, upstreams)| upstreams.clone())
    }

    /// A query must hold a slot while it waits in `fetch`. Returns `None` if too many like it wait already.
    pub(crate) fn slot(&self, client: IpAddr, name: &Name) -> Option<Slot<'_>> {
        let routes = self.routes.lock().clone();
        self.slots.take(client, routes.stub_domain(name).map(|(domain, _)| domain), name)
    }

    /// Returns when no query waits for an upstream.
    pub(crate) async fn idle(&self) {
        self.slots.idle().await;
    }

    fn default(&self) -> Upstreams {
        let configured = self.routes.lock().default.clone();
        configured.unwrap_or_else(|| self.host.servers())
    }

    /// Leaves an answer in the cache: the upstream's, an old one that holds a little longer, or
    /// that there is none.
    pub async fn fetch(&self, question: &Question, cache: &Mutex<Cache>, now: impl Fn() -> u32) {
        let key = question.key();
        let Some(_flight) = self.take_off(&key).await else { return };
        // Another fetch may have finished since the caller's cache miss.
        if cache.lock().is_fresh(&key, now()) {
            return;
        }
        let stale = cache.lock().has_stale(&key, now());
        let patience = if stale { PATIENCE_WITH_STALE } else { PATIENCE };
        let answer = self.ask(question, patience).await;
        let question_bytes = question.name.as_bytes().len() + 4;
        let entry = answer.and_then(|message| Entry::read(&message, question_bytes, now()));
        let mut cache = cache.lock();
        match entry {
            Some(entry) if entry.is_good() => cache.store(&key, entry),
            _ if cache.revive(&key, now()) => {}
            _ => cache.store(&key, Entry::failure(question, now())),
        }
    }

    /// `None`: another one asked the same and has its answer now.
    async fn take_off(&self, key: &[u8]) -> Option<Flight<'_>> {
        let (landed, wait) = watch::channel(());
        let other = {
            let mut flying = self.flying.lock();
            match flying.get(key) {
                Some(other) => Some(other.clone()),
                None => {
                    flying.insert(key.to_vec(), wait);
                    None
                }
            }
        };
        let Some(mut other) = other else {
            return Some(Flight { forwarder: self, key: key.to_vec(), _landed: landed });
        };
        // Nothing is ever sent: it ends with its sender.
        let _ = other.changed().await;
        None
    }

    async fn ask(&self, question: &Question, patience: Duration) -> Option<Vec<u8>> {
        if let Some(upstreams) = self.of_domain(&question.name) {
            return ask_any(&upstreams, question, patience).await;
        }
        let upstreams = self.default();
        if self.leads_back(&upstreams, &question.name) {
            return None;
        }
        ask_any(&upstreams, question, patience).await
    }

    /// Upstreams are tried once with a name that nobody else asks for. Who is asked for it in turn
    /// would ask for ever.
    fn leads_back(&self, upstreams: &Upstreams, name: &Name) -> bool {
        let mut check = self.check.lock();
        if check.of.as_ref().is_some_and(|(_, tried)| tried == name) {
            check.found = true;
            let servers: Vec<String> = upstreams.iter().map(|u| u.server.to_string()).collect();
            tracing::error!(
                "the resolvers of this host ({}) forward queries back to the cluster DNS, so names outside \
                 the cluster cannot be resolved: set other resolvers with upstreamNameservers in the \
                 ConfigMap kube-system/skiff-dns",
                servers.join(", ")
            );
            return true;
        }
        if check.of.as_ref().is_some_and(|(of, _)| Arc::ptr_eq(of, upstreams)) {
            return check.found;
        }
        let name = Name::from_text(&format!("{:016x}.{LOOP_DOMAIN}", rand::random::<u64>()));
        if let Some(name) = name.filter(|_| !upstreams.is_empty()) {
            *check = LoopCheck { of: Some((upstreams.clone(), name.clone())), found: false };
            let upstreams = upstreams.clone();
            skiff_kit::spawn(async move {
                let question = Question::plain(name, crate::wire::kind::A);
                ask_any(&upstreams, &question, NEXT_AFTER).await;
            });
        }
        false
    }
}

/// Ends when it is dropped, and lets go of those who wait for it.
struct Flight<'a> {
    forwarder: &'a Forwarder,
    key: Vec<u8>,
    _landed: watch::Sender<()>,
}

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        self.forwarder.flying.lock().remove(&self.key);
    }
}

/// Asks one after the other, those first that have answered last, until one knows.
async fn ask_any(
    upstreams: &Upstreams,
    question: &Question,
    patience: Duration,
) -> Option<Vec<u8>> {
    let mut order: Vec<&Arc<Upstream>> = upstreams.iter().collect();
    order.sort_by_key(|upstream| upstream.is_failing());
    let rounds = order.len().clamp(2, MAX_TRIES);
    let mut tries = order.into_iter().cycle().take(rounds);
    let (sender, mut answers) = mpsc::channel(MAX_TRIES);
    let end = Instant::now() + patience;
    let (mut under_way, mut worst) = (0, None);
    loop {
        let next = tries.next();
        if next.is_none() && under_way == 0 {
            return worst;
        }
        let until = if next.is_some() { end.min(Instant::now() + NEXT_AFTER) } else { end };
        if let Some(upstream) = next {
            let (upstream, question, sender) = (upstream.clone(), question.clone(), sender.clone());
            under_way += 1;
            // Goes on when another one was faster: so one that has come back is noticed.
            skiff_kit::spawn(async move {
                let answer = upstream.ask(&question).await;
                let _ = sender.send(answer).await;
            });
        }
        tokio::select! {
            Some(answer) = answers.recv() => {
                under_way -= 1;
                match answer {
                    Ok(message) if is_good(&message) => return Some(message),
                    Ok(message) => worst = Some(message),
                    Err(error) => tracing::debug!(name = %question.name, "{error}"),
                }
            }
            () = sleep_until(until) => if until == end { return worst },
        }
    }
}
