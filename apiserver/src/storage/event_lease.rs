//! Expires Events. Those of a few minutes share a store lease, since a lease for each would cost
//! the store as much as the Event.

use std::time::{Duration, Instant};

use skiff_proto::Status;
use skiff_store::kv::{Kv, LeaseId};
use tokio::sync::Mutex;

use crate::storage::error;

/// How long new Events join a lease. Each lives up to that much longer than asked.
const JOIN: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub struct EventLease {
    /// The newest lease, and when it was granted.
    current: Mutex<Option<(LeaseId, Instant)>>,
}

impl EventLease {
    /// The lease for an Event that is written now.
    pub async fn join(&self, kv: &dyn Kv, ttl: Duration) -> Result<LeaseId, Status> {
        let mut current = self.current.lock().await;
        let join = JOIN.min(ttl);
        if let Some((id, since)) = *current
            && since.elapsed() < join
        {
            return Ok(id);
        }
        let seconds = (ttl + join).as_secs() as i64;
        let (id, _) = kv.lease_grant(0, seconds).await.map_err(error::status)?;
        *current = Some((id, Instant::now()));
        Ok(id)
    }
}
