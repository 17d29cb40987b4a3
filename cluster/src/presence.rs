//! The servers of a cluster know of each other through the store: each has a key there that lives as long as it does.
//! Whose key is the oldest, its controllers and scheduler work; all of them are what the Service `kubernetes` leads to.
//!
//! The lease behind a key is renewed in the memory of the store's leader. So nothing is written while all is well.
//!
//! A server begins a term by writing `LEADER_KEY`. Each write of its controllers requires that no server has written that
//! key since, and that the server's own key still has its lease. The only member of a store begins without the write.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use skiff_apiserver::storage::fence::ServerTerm;
use skiff_client::election::Term;
use skiff_kit::backoff::Backoff;
use skiff_store::kv::{
    Compare, CompareResult, CompareTarget, KeyRange, KeyValue, Kv, KvError, LeaseId, Op,
    PutRequest, RangeRequest, Revision, TxnRequest, WatchMessage, WatchRequest,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

pub const PREFIX: &str = "/skiff/servers/";
/// The parts that work on one server for all. Those that a server lacks stand behind its address: its turn comes after
/// that of the servers which have them.
pub const LEADING_PARTS: [&str; 3] = ["controllers", "scheduler", "ingress"];
/// After so long a server that has died is known to be gone.
const LASTS: Duration = Duration::from_secs(10);
/// Nobody waits for a server that is alone.
const LASTS_ALONE: Duration = Duration::from_secs(60);
const LEADER_KEY: &str = "/skiff/leader";
const NAME_IN_USE: &str = "another process has registered with this server's name: stop one of them, or give it another --node-name";
/// A longer pause of the process ends its term even if no other server could take over. Otherwise its controllers
/// would count the pause against the nodes, which have 40 seconds and send a heartbeat every 10.
const MAX_PAUSE: Duration = Duration::from_secs(30);
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LAST_RETRY: Duration = Duration::from_secs(5);

/// What the parts of this server are told.
pub struct Told {
    /// Whether this server leads: it runs controllers and scheduler.
    pub leading: watch::Sender<bool>,
    /// The latest term in which it has led.
    pub terms: watch::Sender<Arc<ServerTerm>>,
    /// Where API servers are, in order.
    pub servers: watch::Sender<Vec<SocketAddr>>,
    /// Whether there have been others. From then on they may be there again at any time.
    pub several: watch::Sender<bool>,
    /// Has a message while another process has this server's name.
    pub problem: watch::Sender<Option<String>>,
}

/// The server's whose key this is.
pub fn name(key: &[u8]) -> Option<String> {
    std::str::from_utf8(key).ok()?.strip_prefix(PREFIX).map(str::to_owned)
}

/// The API address under which the server `name` is registered.
pub async fn address_of(kv: &dyn Kv, name: &str) -> Result<Option<SocketAddr>, KvError> {
    let found =
        kv.range(RangeRequest::new(KeyRange::One(format!("{PREFIX}{name}").into()))).await?;
    Ok(view(b"", &found.kvs).servers.pop())
}

/// The API addresses of the servers that are running.
pub async fn addresses(kv: &dyn Kv) -> Result<Vec<SocketAddr>, KvError> {
    let found = kv.range(RangeRequest::new(KeyRange::Prefix(PREFIX.into()))).await?;
    Ok(view(b"", &found.kvs).servers)
}

/// This server among the others.
pub struct Presence {
    pub kv: Arc<dyn Kv>,
    pub name: String,
    pub address: SocketAddr,
    /// Of `LEADING_PARTS`.
    pub lacks: Vec<&'static str>,
    /// How many members the store has, if it is this server's own. With one this server works also when it cannot
    /// write, as on a full disk.
    pub members: Box<dyn Fn() -> Option<usize> + Send + Sync>,
    pub told: Told,
}

/// What the keys say, to the server with this key.
#[derive(Debug, PartialEq, Eq)]
struct View {
    present: bool,
    oldest: bool,
    servers: Vec<SocketAddr>,
}

fn view(own: &[u8], found: &[KeyValue]) -> View {
    fn words(kv: &KeyValue) -> impl Iterator<Item = &str> {
        std::str::from_utf8(&kv.value).unwrap_or_default().split(' ')
    }
    let mut servers: Vec<SocketAddr> =
        found.iter().filter_map(|kv| words(kv).next()?.parse().ok()).collect();
    servers.sort();
    let lacks = |kv| LEADING_PARTS.map(|part| words(kv).any(|word| word == part));
    let oldest = found.iter().min_by_key(|kv| (lacks(kv), kv.create_revision));
    View {
        present: found.iter().any(|kv| kv.key == own),
        oldest: oldest.is_some_and(|kv| kv.key == own),
        servers,
    }
}

impl Presence {
    /// Runs until `shutdown`. A server that has lost its address withdraws until it has it again,
    /// so that the Service `kubernetes` sends requests only to the others.
    pub async fn keep_while_reachable(
        &self,
        mut address_lost: watch::Receiver<Option<String>>,
        shutdown: &CancellationToken,
    ) {
        while !shutdown.is_cancelled() {
            let stop = shutdown.child_token();
            let withdraw = async {
                let has_others = || self.told.servers.borrow().len() > 1;
                let lost = address_lost.wait_for(|lost| lost.is_some() && has_others());
                stop.run_until_cancelled(lost).await;
                stop.cancel();
            };
            tokio::join!(self.keep(stop.clone()), withdraw);
            if !shutdown.is_cancelled() {
                // With an outdated list, this server would overwrite the Service's endpoints.
                self.told.servers.send_replace(Vec::new());
            }
            shutdown.run_until_cancelled(address_lost.wait_for(Option::is_none)).await;
        }
    }

    /// Runs until `shutdown`, and then makes room for the next server at once.
    pub async fn keep(&self, shutdown: CancellationToken) {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        let mut lease = None;
        if (self.members)().is_some_and(|members| members > 1) {
            self.told.several.send_replace(true);
        }
        loop {
            let since = Instant::now();
            let present = async {
                self.lead_only_if_alone().await;
                self.be_present(&mut lease).await
            };
            let error = match shutdown.run_until_cancelled(present).await {
                None => break,
                Some(Ok(())) => continue,
                Some(Err(error)) => error,
            };
            shutdown.run_until_cancelled(self.lead_only_if_alone()).await;
            if since.elapsed() > LASTS_ALONE {
                backoff.reset();
            }
            let wait = backoff.next();
            match self.is_alone() {
                true => tracing::debug!(?wait, "cannot register this server yet: {error}"),
                false => tracing::warn!(
                    ?wait,
                    "cannot keep this server registered with the others, retrying: {error}"
                ),
            }
            if shutdown.run_until_cancelled(sleep(wait)).await.is_none() {
                break;
            }
        }
        // The ingress outlives this part, and must leave the addresses of Ingresses to the next server.
        self.term().term.end();
        self.told.leading.send_replace(false);
        if let Some(lease) = lease {
            // It would run out by itself.
            let _ = timeout(LAST_RETRY, self.kv.lease_revoke(lease)).await;
        }
    }

    fn is_alone(&self) -> bool {
        (self.members)() == Some(1)
    }

    fn term(&self) -> Arc<ServerTerm> {
        self.told.terms.borrow().clone()
    }

    fn begin_term(&self, deadline: Instant, conditions: Vec<Compare>) {
        self.told
            .terms
            .send_replace(Arc::new(ServerTerm { term: Term::new(deadline), conditions }));
        self.tell_leading(true);
    }

    fn stand_by(&self) {
        self.term().term.end();
        self.tell_leading(false);
    }

    /// For the time in which this server is not registered.
    async fn lead_only_if_alone(&self) {
        if !self.is_alone() {
            return self.stand_by();
        }
        if self.term().term.extend(Instant::now() + MAX_PAUSE) {
            return;
        }
        let read = RangeRequest::new(KeyRange::One(LEADER_KEY.into()));
        match self.kv.range(RangeRequest { serializable: true, ..read }).await {
            Ok(found) => {
                self.begin_term(Instant::now() + MAX_PAUSE, vec![unclaimed_since(found.revision)])
            }
            Err(_) => self.stand_by(),
        }
    }

    /// Begins a term, unless a server has registered after `revision`, at which this one came first.
    async fn claim(
        &self,
        lease: LeaseId,
        revision: Revision,
        deadline: Instant,
    ) -> Result<(), KvError> {
        self.stand_by();
        if self.is_alone() {
            self.begin_term(deadline, vec![unclaimed_since(revision)]);
            return Ok(());
        }
        let registered = Compare {
            range: KeyRange::One(self.key()),
            target: CompareTarget::Lease(lease),
            result: CompareResult::Equal,
        };
        let claim = TxnRequest {
            compare: vec![
                unwritten_since(KeyRange::Prefix(PREFIX.into()), revision),
                registered.clone(),
            ],
            success: vec![put(LEADER_KEY.into(), self.name.clone().into(), 0)],
            failure: Vec::new(),
        };
        let revision = match self.kv.txn(claim).await {
            Ok(claimed) if claimed.succeeded => claimed.revision,
            Ok(_) => return Ok(()),
            // Controllers can still delete objects, which is how a full store recovers.
            Err(KvError::NoSpace { .. } | KvError::Alarmed(_)) => revision,
            Err(error) => return Err(error),
        };
        self.begin_term(deadline, vec![unclaimed_since(revision), registered]);
        Ok(())
    }

    fn tell_leading(&self, leading: bool) {
        let changed = self
            .told
            .leading
            .send_if_modified(|known| std::mem::replace(known, leading) != leading);
        if changed && *self.told.several.borrow() {
            let what = if leading {
                "are now active on this server"
            } else {
                "are on standby on this server"
            };
            tracing::info!("controllers and scheduler {what}");
        }
    }

    fn key(&self) -> Bytes {
        Bytes::from(format!("{PREFIX}{}", self.name))
    }

    /// Returns when the lease must be another one.
    async fn be_present(&self, held: &mut Option<LeaseId>) -> Result<(), KvError> {
        let several = *self.told.several.borrow();
        let lasts = if several { LASTS } else { LASTS_ALONE };
        let mut renewed = Instant::now();
        let (lease, _) = self.kv.lease_grant(0, lasts.as_secs() as i64).await?;
        // The key of a start before stays the oldest, if it is.
        let value =
            self.lacks.iter().fold(self.address.to_string(), |text, part| text + " " + part);
        let put = TxnRequest {
            success: vec![put(self.key(), value.into(), lease)],
            ..Default::default()
        };
        self.kv.txn(put).await?;
        if let Some(old) = held.replace(lease) {
            self.kv.lease_revoke(old).await.ok();
        }
        let range = KeyRange::Prefix(PREFIX.into());
        let watch = WatchRequest { range: range.clone(), start_revision: 0, prev_kv: false };
        let mut changes = self.kv.watch(watch).await?;
        loop {
            // After a pause, each new term would be over at once, and this loop would never yield.
            if renewed.elapsed() >= lasts / 2 {
                renewed = self.renew(lease, renewed, lasts).await?;
            }
            let found = self.kv.range(RangeRequest::new(range.clone())).await?;
            let view = view(&self.key(), &found.kvs);
            if !view.present {
                return Err(KvError::LeaseNotFound(lease));
            }
            let others =
                view.servers.len() > 1 || (self.members)().is_some_and(|members| members > 1);
            if others && !self.told.several.send_replace(true) {
                return Ok(());
            }
            // Registering again would take the name back, and the two processes would never settle.
            let is_replaced = found.kvs.iter().any(|kv| kv.key == self.key() && kv.lease != lease);
            if is_replaced {
                tracing::error!(server = self.name, "{NAME_IN_USE}");
            }
            self.told.problem.send_replace(is_replaced.then(|| NAME_IN_USE.into()));
            let leads = view.oldest && !is_replaced;
            let deadline = |renewed: Instant| renewed + MAX_PAUSE.min(lasts * 3 / 5);
            if !leads {
                self.stand_by();
            } else if !self.term().term.extend(deadline(renewed)) {
                self.claim(lease, found.revision, deadline(renewed)).await?;
            }
            let current = self.term();
            self.told.servers.send_if_modified(|known| {
                let new = *known != view.servers;
                known.clone_from(&view.servers);
                new
            });
            // Until something changes the lease is all there is to do.
            loop {
                tokio::select! {
                    biased;
                    () = sleep_until(renewed + lasts / 5) => {
                        renewed = self.renew(lease, renewed, lasts).await?;
                        current.term.extend(deadline(renewed));
                    }
                    () = current.term.over(), if leads => break,
                    change = changes.messages.recv() => match change {
                        Some(WatchMessage::Events { .. }) => break,
                        Some(WatchMessage::Progress { .. }) => {}
                        _ => return Err(KvError::Internal("the watch on the server list ended".into())),
                    },
                }
            }
        }
    }

    /// When the renewal was begun. Fails while others still see this server, so that it stops working before they begin.
    async fn renew(
        &self,
        lease: LeaseId,
        renewed: Instant,
        lasts: Duration,
    ) -> Result<Instant, KvError> {
        let deadline = renewed + lasts * 3 / 5;
        loop {
            let begun = Instant::now();
            let left = deadline.saturating_duration_since(begun);
            match timeout(left, self.kv.lease_keep_alive(lease)).await {
                Ok(Ok(_)) => return Ok(begun),
                Ok(Err(KvError::LeaseNotFound(id))) => return Err(KvError::LeaseNotFound(id)),
                Ok(Err(error)) if Instant::now() >= deadline => return Err(error),
                Ok(Err(_)) => sleep(FIRST_RETRY).await,
                Err(_) => return Err(KvError::Timeout),
            }
        }
    }
}

fn put(key: Bytes, value: Bytes, lease: LeaseId) -> Op {
    Op::Put(PutRequest { lease, ..PutRequest::new(key, value) })
}

fn unwritten_since(range: KeyRange, revision: Revision) -> Compare {
    Compare { range, target: CompareTarget::Mod(revision + 1), result: CompareResult::Less }
}

fn unclaimed_since(revision: Revision) -> Compare {
    unwritten_since(KeyRange::One(LEADER_KEY.into()), revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(name: &str, value: &str, created: i64) -> KeyValue {
        KeyValue {
            key: format!("{PREFIX}{name}").into(),
            value: value.to_owned().into(),
            create_revision: created,
            mod_revision: 90,
            version: 1,
            lease: 7,
        }
    }

    #[test]
    fn the_oldest_servers_controllers_work() {
        let found =
            [kv("a", "10.0.0.3:6443", 12), kv("b", "10.0.0.1:6443", 5), kv("c", "nonsense", 30)];
        let of = |name: &str| view(format!("{PREFIX}{name}").as_bytes(), &found);
        let servers: Vec<SocketAddr> =
            ["10.0.0.1:6443", "10.0.0.3:6443"].map(|a| a.parse().expect("an address")).into();
        assert_eq!(of("b"), View { present: true, oldest: true, servers: servers.clone() });
        assert_eq!(of("a"), View { present: true, oldest: false, servers: servers.clone() });
        assert!(!of("d").present);
        let found = [kv("a", "10.0.0.3:6443", 12), kv("b", "10.0.0.1:6443 scheduler", 5)];
        assert_eq!(view(&found[0].key, &found), View { present: true, oldest: true, servers });
    }

    /// A server that runs only while a test waits for it, and is paused otherwise.
    struct Server {
        running: futures_util::future::BoxFuture<'static, ()>,
        terms: watch::Receiver<Arc<ServerTerm>>,
        problem: watch::Receiver<Option<String>>,
    }

    impl Server {
        fn new(
            kv: &Arc<dyn Kv>,
            name: &str,
            lacks: &[&'static str],
            members: Option<usize>,
        ) -> Self {
            let told = Told {
                leading: watch::Sender::new(false),
                terms: watch::Sender::new(ServerTerm::none()),
                servers: watch::Sender::default(),
                several: watch::Sender::new(false),
                problem: watch::Sender::default(),
            };
            let (terms, problem) = (told.terms.subscribe(), told.problem.subscribe());
            let presence = Presence {
                kv: kv.clone(),
                name: name.into(),
                address: ([10, 0, 0, 1], 6443).into(),
                lacks: lacks.into(),
                members: Box::new(move || members),
                told,
            };
            Self {
                running: Box::pin(async move { presence.keep(CancellationToken::new()).await }),
                terms,
                problem,
            }
        }

        async fn run_until<T>(&mut self, done: impl Future<Output = T>) -> T {
            tokio::select! {
                done = timeout(Duration::from_secs(60), done) => done.expect("in time"),
                () = &mut self.running => panic!("the server stopped"),
            }
        }

        async fn next_term(&mut self) -> Arc<ServerTerm> {
            let mut terms = self.terms.clone();
            self.run_until(terms.changed()).await.expect("a term");
            self.terms.borrow_and_update().clone()
        }
    }

    async fn store() -> (tempfile::TempDir, Arc<dyn Kv>) {
        let dir = tempfile::tempdir().expect("a directory");
        let store = skiff_store::Store::open(skiff_store::Config::new("test", dir.path())).await;
        (dir, store.expect("a store"))
    }

    /// Whether the store would accept a write of this term.
    async fn holds(kv: &Arc<dyn Kv>, term: &ServerTerm) -> bool {
        let check = TxnRequest { compare: term.conditions.clone(), ..Default::default() };
        kv.txn(check).await.expect("a response").succeeded
    }

    #[tokio::test]
    async fn a_term_ends_with_its_lease_and_does_not_return() {
        let (_dir, kv) = store().await;
        let mut a = Server::new(&kv, "a", &[], None);
        let first = a.next_term().await;
        assert!(holds(&kv, &first).await);
        for lease in kv.leases().await.expect("leases") {
            kv.lease_revoke(lease).await.expect("revoked");
        }
        assert!(!holds(&kv, &first).await);
        let second = a.next_term().await;
        assert!(first.term.is_over() && !holds(&kv, &first).await && holds(&kv, &second).await);

        // As after a pause, or a write that the store has rejected.
        second.term.end();
        let third = a.next_term().await;
        assert!(!holds(&kv, &second).await && holds(&kv, &third).await);
    }

    #[tokio::test]
    async fn a_takeover_fences_a_paused_leader_that_is_still_registered() {
        for (name, lacks) in [("preferred", &[][..]), ("a", &["ingress"])] {
            let (_dir, kv) = store().await;
            let mut a = Server::new(&kv, "a", &["ingress"], None);
            let old = a.next_term().await;
            let new = Server::new(&kv, name, lacks, None).next_term().await;
            assert!(!holds(&kv, &old).await && holds(&kv, &new).await, "{name}");
            a.run_until(old.term.over()).await;
            assert!(holds(&kv, &new).await, "{name}");
        }
    }

    #[tokio::test]
    async fn a_server_reports_that_another_has_its_name() {
        let (_dir, kv) = store().await;
        let mut first = Server::new(&kv, "a", &[], None);
        first.next_term().await;
        Server::new(&kv, "a", &[], None).next_term().await;
        let mut problem = first.problem.clone();
        let reported = problem.wait_for(|problem| problem.as_deref() == Some(NAME_IN_USE));
        assert!(first.run_until(reported).await.is_ok());
    }

    #[tokio::test]
    async fn the_only_member_leads_without_a_write_until_another_takes_over() {
        let (_dir, kv) = store().await;
        let alone = Server::new(&kv, "a", &["ingress"], Some(1)).next_term().await;
        let read = RangeRequest::new(KeyRange::One(LEADER_KEY.into()));
        assert!(kv.range(read).await.expect("a response").kvs.is_empty());
        assert!(holds(&kv, &alone).await);
        Server::new(&kv, "b", &[], Some(2)).next_term().await;
        assert!(!holds(&kv, &alone).await);
    }
}
