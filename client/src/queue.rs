//! A work queue of keys, as controllers use it: a key waits at most once, is worked on by
//! one worker at a time, and comes back with a growing delay after failures.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skiff_kit::backoff::Backoff;
use skiff_kit::fair::Turns;
use skiff_proto::ObjectKey;
use tokio::sync::Notify;

const FIRST_RETRY: Duration = Duration::from_millis(5);
const LAST_RETRY: Duration = Duration::from_secs(60);

/// Room for so many keys is kept by a queue that has run empty.
const SPARE_KEYS: usize = 256;

/// A deduplicating queue. Its size is bounded by the number of distinct keys.
pub struct Queue<K> {
    state: Mutex<State<K>>,
    added: Notify,
    tenant: fn(&K) -> &str,
}

/*
 * A key is in one of these places:
 *
 *   add ─▶ waiting ─get─▶ active ─done─▶ (gone)
 *                           │ add
 *                           ▼
 *                     active+dirty ─done─▶ waiting
 */
struct State<K> {
    waiting: Turns<K>,
    queued: HashSet<K>,
    active: HashSet<K>,
    dirty: HashSet<K>,
    failures: HashMap<K, Backoff>,
    adds: u64,
    retries: u64,
}

/// What a queue holds and has seen, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Keys that wait, also those that wait for the end of the work on them.
    pub depth: usize,
    /// Without the adds of a key that was waiting already.
    pub adds: u64,
    pub retries: u64,
}

impl<K: Eq + Hash> State<K> {
    /// Gives back what a burst has taken.
    fn shrink(&mut self) {
        if self.queued.capacity() > SPARE_KEYS && self.waiting.is_empty() {
            self.queued.shrink_to(SPARE_KEYS / 2);
            self.active.shrink_to(SPARE_KEYS / 2);
            self.dirty.shrink_to(SPARE_KEYS / 2);
        }
        if self.failures.capacity() > SPARE_KEYS.max(4 * self.failures.len()) {
            self.failures.shrink_to(2 * self.failures.len());
        }
    }
}

impl Queue<ObjectKey> {
    /// A queue in which namespaces take turns, so that one's backlog does not delay the others.
    pub fn by_namespace() -> Arc<Self> {
        Self::by_tenant(|key| key.namespace.as_str())
    }
}

impl<K: Clone + Eq + Hash + Send + Sync + 'static> Queue<K> {
    /// A queue that hands out keys in the order in which they were added.
    pub fn new() -> Arc<Self> {
        Self::by_tenant(|_| "")
    }

    /// A queue in which the tenants of the keys take turns.
    pub fn by_tenant(tenant: fn(&K) -> &str) -> Arc<Self> {
        let state = State {
            waiting: Turns::default(),
            queued: HashSet::new(),
            active: HashSet::new(),
            dirty: HashSet::new(),
            failures: HashMap::new(),
            adds: 0,
            retries: 0,
        };
        Arc::new(Self { state: Mutex::new(state), added: Notify::new(), tenant })
    }

    pub fn add(&self, key: K) {
        let mut state = self.state.lock();
        if state.active.contains(&key) {
            let is_new = state.dirty.insert(key);
            state.adds += u64::from(is_new);
        } else if state.queued.insert(key.clone()) {
            state.adds += 1;
            state.waiting.push((self.tenant)(&key), key.clone());
            drop(state);
            self.added.notify_one();
        }
    }

    pub fn add_after(self: &Arc<Self>, key: K, delay: Duration) {
        if delay.is_zero() {
            return self.add(key);
        }
        let queue = Arc::downgrade(self);
        let add = move || {
            if let Some(queue) = queue.upgrade() {
                queue.add(key);
            }
        };
        later(delay, Box::new(add));
    }

    /// Adds after a delay that doubles with each failure of this key since `forget`.
    pub fn retry(self: &Arc<Self>, key: K) {
        let delay = {
            let mut state = self.state.lock();
            state.retries += 1;
            let backoff = state.failures.entry(key.clone());
            backoff.or_insert_with(|| Backoff::new(FIRST_RETRY, LAST_RETRY)).next()
        };
        self.add_after(key, delay);
    }

    /// The key went well: its next failure waits briefly again.
    pub fn forget(&self, key: &K) {
        self.state.lock().failures.remove(key);
    }

    /// The next key; `done` must follow. Cancel-safe.
    pub async fn get(&self) -> K {
        loop {
            let added = self.added.notified();
            if let Some(key) = self.try_get() {
                return key;
            }
            added.await;
        }
    }

    fn try_get(&self) -> Option<K> {
        let mut state = self.state.lock();
        let key = state.waiting.pop()?;
        state.queued.remove(&key);
        state.active.insert(key.clone());
        if !state.waiting.is_empty() {
            // One permit may stand for several keys: pass it on to the next worker.
            self.added.notify_one();
        }
        Some(key)
    }

    pub fn done(&self, key: &K) {
        let mut state = self.state.lock();
        state.active.remove(key);
        if state.dirty.remove(key) && state.queued.insert(key.clone()) {
            state.waiting.push((self.tenant)(key), key.clone());
            drop(state);
            self.added.notify_one();
        } else {
            state.shrink();
        }
    }

    pub fn counts(&self) -> Counts {
        let state = self.state.lock();
        let depth = state.waiting.len() + state.dirty.len();
        Counts { depth, adds: state.adds, retries: state.retries }
    }

    pub fn len(&self) -> usize {
        self.state.lock().waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Compiled once, for keys of every type.
fn later(delay: Duration, then: Box<dyn FnOnce() + Send>) {
    skiff_kit::spawn(async move {
        tokio::time::sleep(delay).await;
        then();
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_key_waits_once_and_is_worked_on_by_one_worker() {
        let queue = Queue::new();
        queue.add("a");
        queue.add("a");
        queue.add("b");
        assert_eq!(queue.get().await, "a");
        queue.add("a");
        assert_eq!(queue.get().await, "b");
        assert!(queue.is_empty(), "a is being worked on and must wait for done");
        assert_eq!(queue.counts(), Counts { depth: 1, adds: 3, retries: 0 });
        queue.done(&"a");
        assert_eq!(queue.get().await, "a");
        queue.done(&"a");
        assert!(queue.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn retries_wait_longer_each_time() {
        let queue = Queue::new();
        let mut waits = Vec::new();
        for _ in 0..3 {
            let begin = tokio::time::Instant::now();
            queue.retry("a");
            let key = queue.get().await;
            queue.done(&key);
            waits.push(begin.elapsed());
        }
        assert!(waits[0] < waits[1] && waits[1] < waits[2], "{waits:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_leaves_nothing_behind() {
        let queue = Queue::new();
        for key in 0..10_000 {
            queue.add(key);
        }
        for _ in 0..10_000 {
            let key = queue.get().await;
            queue.retry(key);
            queue.forget(&key);
            queue.done(&key);
        }
        let state = queue.state.lock();
        assert!(state.failures.is_empty() && state.active.is_empty() && state.dirty.is_empty());
        let kept = [state.queued.capacity(), state.failures.capacity()];
        assert!(kept.iter().all(|kept| *kept <= SPARE_KEYS), "{kept:?}");
    }

    #[tokio::test]
    async fn a_namespaces_backlog_delays_another_by_one_key() {
        let queue = Queue::by_namespace();
        for n in 0..100 {
            queue.add(ObjectKey::new("busy", n.to_string()));
        }
        queue.add(ObjectKey::new("quiet", "web"));
        for expected in ["busy/0", "quiet/web", "busy/1", "busy/2"] {
            assert_eq!(queue.get().await.to_string(), expected);
        }
    }
}
