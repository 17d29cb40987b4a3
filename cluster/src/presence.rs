//! The servers of a cluster know of each other through the store: each has a key there that lives as long as it does.
//! Whose key is the oldest, its controllers and scheduler work; all of them are what the Service `kubernetes` leads to.
//!
//! The lease behind a key is renewed in the memory of the store's leader. So nothing is written while all is well.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use skiff_kit::backoff::Backoff;
use skiff_store::kv::{
    KeyRange, KeyValue, Kv, KvError, LeaseId, Op, PutRequest, RangeRequest, TxnRequest,
    WatchMessage, WatchRequest,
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
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LAST_RETRY: Duration = Duration::from_secs(5);

/// What the parts of this server are told.
pub struct Told {
    /// Whether this server leads: it runs controllers and scheduler.
    pub leading: watch::Sender<bool>,
    /// Where API servers are, in order.
    pub servers: watch::Sender<Vec<SocketAddr>>,
    /// Whether there have been others. From then on they may be there again at any time.
    pub several: watch::Sender<bool>,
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
            self.tell_leading(self.is_alone());
            let error = match shutdown.run_until_cancelled(self.be_present(&mut lease)).await {
                None => break,
                Some(Ok(())) => continue,
                Some(Err(error)) => error,
            };
            self.tell_leading(self.is_alone());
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
        self.told.leading.send_replace(false);
        if let Some(lease) = lease {
            // It would run out by itself.
            let _ = timeout(LAST_RETRY, self.kv.lease_revoke(lease)).await;
        }
    }

    fn is_alone(&self) -> bool {
        (self.members)() == Some(1)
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
        let put = PutRequest {
            key: self.key(),
            value: self
                .lacks
                .iter()
                .fold(self.address.to_string(), |text, part| text + " " + part)
                .into(),
            lease,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        let put = TxnRequest { success: vec![Op::Put(put)], ..Default::default() };
        self.kv.txn(put).await?;
        if let Some(old) = held.replace(lease) {
            self.kv.lease_revoke(old).await.ok();
        }
        let range = KeyRange::Prefix(PREFIX.into());
        let watch = WatchRequest { range: range.clone(), start_revision: 0, prev_kv: false };
        let mut changes = self.kv.watch(watch).await?;
        loop {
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
            self.tell_leading(view.oldest);
            self.told.servers.send_if_modified(|known| {
                let new = *known != view.servers;
                known.clone_from(&view.servers);
                new
            });
            // Until something changes the lease is all there is to do.
            loop {
                tokio::select! {
                    change = changes.messages.recv() => match change {
                        Some(WatchMessage::Events { .. }) => break,
                        Some(WatchMessage::Progress { .. }) => {}
                        _ => return Err(KvError::Internal("the watch on the server list ended".into())),
                    },
                    () = sleep_until(renewed + lasts / 5) => {
                        renewed = self.renew(lease, renewed, lasts).await?;
                    }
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
}
