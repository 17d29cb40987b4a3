//! A semaphore that one tenant cannot exhaust.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Turns;

/// A tenant gets another slot only while it holds fewer than are free. So it holds at most half of
/// them, rounded up, and the next tenant at most half of the rest. Waiting tenants take turns.
#[derive(Debug, Clone)]
pub struct Slots(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    free: usize,
    held: HashMap<Arc<str>, usize>,
    waiting: Turns<oneshot::Sender<Slot>>,
}

/// Dropping it frees the slot.
#[must_use]
pub struct Slot {
    slots: Slots,
    tenant: Arc<str>,
}

impl Slots {
    pub fn new(total: usize) -> Self {
        let state = State { free: total, held: HashMap::new(), waiting: Turns::default() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns `None` if the tenant already holds its part.
    pub fn try_acquire(&self, tenant: &str) -> Option<Slot> {
        self.take(&mut self.0.lock(), tenant)
    }

    /// Waits for a slot. It is cancel safe.
    pub async fn acquire(&self, tenant: &str) -> Slot {
        loop {
            let granted = {
                let mut state = self.0.lock();
                if let Some(slot) = self.take(&mut state, tenant) {
                    return slot;
                }
                let (sender, granted) = oneshot::channel();
                state.waiting.retain(tenant, |waiter| !waiter.is_closed());
                state.waiting.push(tenant, sender);
                granted
            };
            if let Ok(slot) = granted.await {
                return slot;
            }
        }
    }

    fn take(&self, state: &mut State, tenant: &str) -> Option<Slot> {
        let (tenant, held) = match state.held.get_key_value(tenant) {
            Some((tenant, held)) => (tenant.clone(), *held),
            None => (tenant.into(), 0),
        };
        if held >= state.free {
            return None;
        }
        state.free -= 1;
        state.held.insert(tenant.clone(), held + 1);
        Some(Slot { slots: self.clone(), tenant })
    }
}

impl State {
    fn release(&mut self, tenant: &str) {
        self.free += 1;
        if let Some(held) = self.held.get_mut(tenant) {
            *held -= 1;
            if *held == 0 {
                self.held.remove(tenant);
            }
        }
    }

    /// The next waiter whose tenant may have a slot.
    fn next_waiter(&mut self) -> Option<(Arc<str>, oneshot::Sender<Slot>)> {
        self.waiting.pop_where(|tenant| self.held.get(tenant).copied().unwrap_or(0) < self.free)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut granted = Vec::new();
        let mut state = self.slots.0.lock();
        state.release(&self.tenant);
        while let Some((tenant, waiter)) = state.next_waiter() {
            if !waiter.is_closed()
                && let Some(slot) = self.slots.take(&mut state, &tenant)
            {
                granted.push((waiter, slot));
            }
        }
        // If a waiter has just left, its slot is dropped below, which takes the lock again.
        drop(state);
        for (waiter, slot) in granted {
            drop(waiter.send(slot));
        }
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Slot").field(&self.tenant).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn flood(slots: &Slots, tenant: &str) -> Vec<Slot> {
        std::iter::from_fn(|| slots.try_acquire(tenant)).collect()
    }

    fn poll(waiter: &mut Pin<Box<impl Future<Output = Slot>>>) -> Option<Slot> {
        match waiter.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(slot) => Some(slot),
            Poll::Pending => None,
        }
    }

    #[test]
    fn each_flooding_tenant_leaves_half_of_the_rest() {
        let slots = Slots::new(16);
        let held = ["a", "b", "c", "d", "e", "f"].map(|tenant| flood(&slots, tenant));
        assert_eq!(held.each_ref().map(Vec::len), [8, 4, 2, 1, 1, 0]);
        drop(held);
        let state = slots.0.lock();
        assert!(state.free == 16 && state.held.is_empty());
    }

    #[test]
    fn a_backlog_delays_another_tenant_by_one_turn() {
        let slots = Slots::new(1);
        let first = slots.try_acquire("a");
        let mut waiters = ["a", "a", "a", "b"].map(|tenant| Box::pin(slots.acquire(tenant)));
        assert!(waiters.iter_mut().all(|waiter| poll(waiter).is_none()));
        drop(first);
        for next in [0, 3, 1, 2] {
            assert!(poll(&mut waiters[next]).is_some(), "waiter {next} has the turn");
        }
    }

    #[test]
    fn a_cancelled_waiter_holds_nothing() {
        let slots = Slots::new(1);
        let first = slots.try_acquire("a");
        for _ in 0..100 {
            assert!(poll(&mut Box::pin(slots.acquire("a"))).is_none());
        }
        assert_eq!(slots.0.lock().waiting.len(), 1);
        let mut granted = Box::pin(slots.acquire("b"));
        assert!(poll(&mut granted).is_none());
        drop(first);
        assert!(slots.try_acquire("c").is_none());
        drop(granted);
        assert!(slots.try_acquire("c").is_some());
    }
}
