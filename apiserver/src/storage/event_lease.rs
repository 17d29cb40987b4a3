//! Events go away by themselves: after their time, or when they are too many or take too many
//! bytes. They share leases: one for those of a few minutes, since a lease per Event would cost the
//! store as much as the Event.
//!
//! ```text
//!  leases, oldest first   [400 Events, 38 min old] ... [512, 2 min] [17, now]
//!                          └ given back early once all together hold more than the limit
//! ```

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use skiff_proto::Status;
use skiff_store::kv::{Kv, KvError, LeaseId};
use tokio::sync::Mutex;

use crate::storage::error;

/// How long new Events join a lease. Each lives up to that much longer than asked.
const JOIN: Duration = Duration::from_secs(300);
/// How many Events a lease takes: so many go at once when there are too many of them.
const EVENTS_PER_LEASE: usize = 512;
/// How many Events this server keeps. A pod's life has some ten of them, and each costs the store
/// a kilobyte on the disk and half of one in memory; whoever makes and removes pods all day would
/// otherwise fill it with an hour's worth.
/// Those of an earlier run, which had the same limit, go when their time is over.
const MAX_EVENTS: usize = 8 * EVENTS_PER_LEASE;
/// The same two limits in bytes, since the writer chooses an Event's size. Events of up to two
/// kilobytes reach the count first.
const BYTES_PER_LEASE: usize = 1 << 20;
const MAX_BYTES: usize = 8 * BYTES_PER_LEASE;

#[derive(Debug, Default)]
pub struct EventLease {
    /// Oldest first; the last one is joined.
    leases: Mutex<VecDeque<Shared>>,
}

#[derive(Debug)]
struct Shared {
    id: LeaseId,
    since: Instant,
    events: usize,
    bytes: usize,
}

impl EventLease {
    /// The lease for one more Event of so many `bytes`. An update counts as another Event.
    pub async fn join(&self, kv: &dyn Kv, ttl: Duration, bytes: usize) -> Result<LeaseId, Status> {
        let mut leases = self.leases.lock().await;
        let join = JOIN.min(ttl);
        if let Some(last) = leases.back_mut()
            && last.since.elapsed() < join
            && last.events < EVENTS_PER_LEASE
            && last.bytes + bytes <= BYTES_PER_LEASE
        {
            last.events += 1;
            last.bytes += bytes;
            return Ok(last.id);
        }
        while leases.front().is_some_and(|oldest| oldest.since.elapsed() > ttl + join) {
            leases.pop_front();
        }
        while !has_room(&leases, bytes)
            && let Some(oldest) = leases.front()
        {
            match kv.lease_revoke(oldest.id).await {
                Ok(_) | Err(KvError::LeaseNotFound(_)) => drop(leases.pop_front()),
                Err(other) => return Err(error::status(other)),
            }
        }
        let seconds = (ttl + join).as_secs() as i64;
        let (id, _) = kv.lease_grant(0, seconds).await.map_err(error::status)?;
        leases.push_back(Shared { id, since: Instant::now(), events: 1, bytes });
        Ok(id)
    }
}

/// Whether one more lease, begun by an Event of `bytes`, can fill up within the limits.
fn has_room(leases: &VecDeque<Shared>, bytes: usize) -> bool {
    let sum = |of: fn(&Shared) -> usize| leases.iter().map(of).sum::<usize>();
    sum(|lease| lease.events) + EVENTS_PER_LEASE <= MAX_EVENTS
        && sum(|lease| lease.bytes) + bytes.max(BYTES_PER_LEASE) <= MAX_BYTES
}
