//! Bounds the requests of one user, so that slow requests cannot occupy all seats of a level and
//! unread responses cannot fill the memory.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::seats::Rejection;
use crate::config::FlowLimits;

/// Idle users are forgotten once there are this many.
const MAX_REMEMBERED_USERS: usize = 1024;

#[derive(Debug)]
pub struct PerUser {
    limits: FlowLimits,
    users: Mutex<HashMap<u64, Arc<Slots>>>,
}

#[derive(Debug)]
struct Slots {
    running: Arc<Semaphore>,
    waiting: Semaphore,
}

impl PerUser {
    pub fn new(limits: FlowLimits) -> Self {
        Self { limits, users: Mutex::default() }
    }

    /// Waits until the deadline for one of the user's slots. Without a deadline it does not wait.
    pub async fn acquire(
        &self,
        user_hash: u64,
        deadline: Option<Instant>,
    ) -> Result<OwnedSemaphorePermit, Rejection> {
        let slots = self.slots(user_hash);
        if let Ok(permit) = slots.running.clone().try_acquire_owned() {
            return Ok(permit);
        }
        let deadline = deadline.ok_or(Rejection::ConcurrencyLimit)?;
        let _waiting = slots.waiting.try_acquire().map_err(|_| Rejection::QueueFull)?;
        let permit = timeout_at(deadline, slots.running.clone().acquire_owned()).await;
        permit.ok().and_then(Result::ok).ok_or(Rejection::Timeout)
    }

    fn slots(&self, user_hash: u64) -> Arc<Slots> {
        let FlowLimits { running_per_user, waiting_per_user, .. } = self.limits;
        let mut users = self.users.lock();
        if let Some(slots) = users.get(&user_hash) {
            return slots.clone();
        }
        if users.len() >= MAX_REMEMBERED_USERS {
            users.retain(|_, slots| {
                slots.running.available_permits() < running_per_user || Arc::strong_count(slots) > 1
            });
        }
        let running = Arc::new(Semaphore::new(running_per_user));
        let slots = Arc::new(Slots { running, waiting: Semaphore::new(waiting_per_user) });
        users.insert(user_hash, slots.clone());
        slots
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn idle_users_are_forgotten() {
        let per_user = PerUser::new(FlowLimits::default());
        let _busy = per_user.acquire(0, None).await.expect("runs");
        for user in 1..2 * MAX_REMEMBERED_USERS as u64 {
            drop(per_user.acquire(user, None).await.expect("runs"));
        }
        let users = per_user.users.lock();
        assert!(users.len() <= MAX_REMEMBERED_USERS && users.contains_key(&0));
    }
}
