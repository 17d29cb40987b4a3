//! Who may ask how much at once, so that one flood does not starve the others: upstream's API
//! priority and fairness in small. Each user has a share of requests that run and of those that
//! wait; who has used up both is told to come back later (429). Nodes and administrators do not
//! wait for anybody else. The server's own parts do not come by here.
//!
//! Watches and streams last as long as their clients like, so they count for less: see `Seat`.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use skiff_proto::Status;
use skiff_proto::status::{Details, reason};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::authn::{MASTERS, NODES, User};

#[derive(Debug, Clone, Copy)]
pub struct Shares {
    /// Requests of one user that run, and that wait for it.
    pub running: usize,
    pub waiting: usize,
    /// Those that run of all users who are neither nodes nor administrators.
    pub all: usize,
    pub patience: Duration,
}

impl Default for Shares {
    fn default() -> Self {
        // Upstream runs 600 at once, and lets a request wait for a quarter of its minute.
        Self { running: 128, waiting: 1024, all: 512, patience: Duration::from_secs(15) }
    }
}

/// For how long a request counts against its user's share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seat {
    /// Until the client has read the whole answer.
    UntilRead,
    /// Until the answer begins, as upstream counts a watch: to begin one may cost as much as a list.
    UntilAnswered,
    /// Not at all, as upstream: a pod or a node does the work, and these streams have bounds of
    /// their own.
    None,
}

/// Users that are remembered; the idle ones among them are forgotten beyond that.
const REMEMBERED: usize = 1024;

#[derive(Debug)]
pub struct Fairness {
    shares: Shares,
    flows: Mutex<HashMap<Box<str>, Arc<Flow>>>,
    all: Arc<Semaphore>,
}

/// The requests of one user.
#[derive(Debug)]
struct Flow {
    running: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

/// A request that runs, until its answer has been written.
#[derive(Debug)]
pub struct Running {
    _own: OwnedSemaphorePermit,
}

/// A request whose answer is being made.
#[derive(Debug)]
pub struct Admitted {
    pub running: Running,
    /// Others do not wait for a client that does not read its answer.
    _all: Option<OwnedSemaphorePermit>,
}

impl Fairness {
    pub fn new(shares: Shares) -> Self {
        let all = Arc::new(Semaphore::new(shares.all));
        Self { shares, flows: Mutex::default(), all }
    }

    /// Waits for the user's turn. Who shows no identity is known by the address.
    pub async fn admit(&self, user: &User, address: IpAddr) -> Result<Admitted, Status> {
        let flow = match user.is_anonymous() {
            true => self.flow(&format!("{} {address}", user.name)),
            false => self.flow(&user.name),
        };
        let first = user.in_group(NODES) || user.in_group(MASTERS);
        let own = match flow.running.clone().try_acquire_owned() {
            Ok(own) => own,
            Err(_) => {
                let Ok(_waits) = flow.waiting.clone().try_acquire_owned() else {
                    return Err(too_many());
                };
                self.turn(&flow.running).await?
            }
        };
        let all = match self.all.clone().try_acquire_owned() {
            Ok(all) => Some(all),
            Err(_) if first => None,
            Err(_) => Some(self.turn(&self.all).await?),
        };
        Ok(Admitted { running: Running { _own: own }, _all: all })
    }

    async fn turn(&self, of: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Status> {
        let turn = tokio::time::timeout(self.shares.patience, of.clone().acquire_owned());
        turn.await.ok().and_then(Result::ok).ok_or_else(too_many)
    }

    fn flow(&self, name: &str) -> Arc<Flow> {
        let mut flows = self.flows.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(flow) = flows.get(name) {
            return flow.clone();
        }
        if flows.len() >= REMEMBERED {
            let all = self.shares.running;
            flows.retain(|_, flow| {
                flow.running.available_permits() < all || Arc::strong_count(flow) > 1
            });
        }
        let flow = Arc::new(Flow {
            running: Arc::new(Semaphore::new(self.shares.running)),
            waiting: Arc::new(Semaphore::new(self.shares.waiting)),
        });
        flows.insert(name.into(), flow.clone());
        flow
    }
}

/// Upstream's answer to who asks too much.
fn too_many() -> Status {
    let message = "Too many requests, please try again later.";
    let mut status = Status::new(reason::TOO_MANY_REQUESTS, message);
    status.details = Some(Box::new(Details { retry_after_seconds: 1, ..Details::default() }));
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn small() -> Arc<Fairness> {
        let patience = Duration::from_secs(15);
        Arc::new(Fairness::new(Shares { running: 2, waiting: 1, all: 3, patience }))
    }

    #[tokio::test(start_paused = true)]
    async fn who_floods_waits_and_is_sent_away() {
        let fairness = small();
        let (flood, other) = (User::new("flood", &[]), User::new("other", &[]));
        let first = fairness.admit(&flood, HERE).await.expect("runs");
        let _second = fairness.admit(&flood, HERE).await.expect("runs");
        let waiting = tokio::spawn({
            let (fairness, flood) = (fairness.clone(), flood.clone());
            async move { fairness.admit(&flood, HERE).await.map(drop) }
        });
        tokio::task::yield_now().await;
        let refused = fairness.admit(&flood, HERE).await.expect_err("one too many");
        assert_eq!((refused.reason.as_str(), refused.code), ("TooManyRequests", 429));
        assert_eq!(refused.details.map(|details| details.retry_after_seconds), Some(1));
        let _other = fairness.admit(&other, HERE).await.expect("has a share of its own");
        drop(first);
        assert_eq!(waiting.await.expect("ends"), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_does_not_wait_for_others() {
        let fairness = small();
        let mut held = Vec::new();
        for name in ["a", "b", "c"] {
            held.push(fairness.admit(&User::new(name, &[]), HERE).await.expect("runs"));
        }
        let refused = fairness.admit(&User::new("d", &[]), HERE).await.expect_err("all are busy");
        assert_eq!(refused.code, 429);
        let node = User::new("system:node:n1", &[NODES]);
        fairness.admit(&node, HERE).await.expect("comes first");
        // An answer that nobody reads holds up its own user alone.
        let unread: Vec<Running> = held.into_iter().map(|admitted| admitted.running).collect();
        fairness.admit(&User::new("d", &[]), HERE).await.expect("runs");
        drop(unread);
    }

    #[tokio::test]
    async fn idle_users_are_forgotten() {
        let fairness = small();
        let held = fairness.admit(&User::new("busy", &[]), HERE).await.expect("runs");
        for n in 0..2 * REMEMBERED {
            fairness.admit(&User::new(&n.to_string(), &[]), HERE).await.expect("runs");
        }
        let flows = fairness.flows.lock().expect("no panic");
        assert!(flows.len() <= REMEMBERED && flows.contains_key("busy"));
        drop(held);
    }
}
