//! Wake-ups for keys: at most one per key, and one sleeping task for all of them. Nothing
//! wakes while nothing is due. A step of the wall clock wakes all keys, because their delays may
//! have been computed from it.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skiff_client::Queue;
use skiff_kit::clock::Steps;
use skiff_kit::panics;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Nothing waits longer: what is due later is looked at in between. A wait that somebody writes
/// may lie beyond the end of time.
const LONGEST: Duration = Duration::from_secs(24 * 3600);
/// After a panic over a key.
const RING_AGAIN: Duration = Duration::from_secs(1);

/// Adds keys to a queue when their time has come.
pub struct Timers<K> {
    pub queue: Arc<Queue<K>>,
    state: Mutex<State<K>>,
    earlier: Notify,
}

struct State<K> {
    due: BTreeMap<(Instant, u64), K>,
    slots: HashMap<K, (Instant, u64)>,
    /// Tells apart keys due at the same instant.
    sequence: u64,
}

impl<K: Clone + Eq + Hash + Display + Send + Sync + 'static> Timers<K> {
    pub fn new(queue: &Arc<Queue<K>>) -> Arc<Self> {
        let state = State { due: BTreeMap::new(), slots: HashMap::new(), sequence: 0 };
        Arc::new(Self { queue: queue.clone(), state: Mutex::new(state), earlier: Notify::new() })
    }

    /// Replaces the key's wake-up; `None` takes it away.
    pub fn set(&self, key: &K, after: Option<Duration>) {
        let mut state = self.state.lock();
        state.take_away(key);
        let Some(after) = after else { return };
        let first = state.put(key, Instant::now() + after.min(LONGEST));
        drop(state);
        if first {
            self.earlier.notify_one();
        }
    }

    /// Wakes the key after this time, or sooner if it is to be woken sooner anyway.
    pub fn at_latest(&self, key: &K, after: Duration) {
        let at = Instant::now() + after.min(LONGEST);
        let mut state = self.state.lock();
        if state.slots.get(key).is_some_and(|(set, _)| *set <= at) {
            return;
        }
        state.take_away(key);
        let first = state.put(key, at);
        drop(state);
        if first {
            self.earlier.notify_one();
        }
    }

    pub async fn run(&self, shutdown: &CancellationToken) {
        shutdown.run_until_cancelled(self.follow()).await;
    }

    async fn follow(&self) {
        let mut steps = Steps::subscribe();
        loop {
            let next = self.state.lock().due.first_key_value().map(|((at, _), _)| *at);
            match next {
                None => self.earlier.notified().await,
                Some(at) => {
                    tokio::select! {
                        () = tokio::time::sleep_until(at) => self.ring(Instant::now()),
                        () = steps.next() => self.ring(Instant::now() + LONGEST),
                        () = self.earlier.notified() => {}
                    }
                }
            }
        }
    }

    fn ring(&self, until: Instant) {
        for key in self.due(until) {
            let rung = panics::catch(|| {
                panics::drill("timers", &key);
                self.queue.add(key.clone());
            });
            if let Err(panicked) = rung {
                panicked.tell("timers", &key);
                self.set(&key, Some(RING_AGAIN));
            }
        }
    }

    fn due(&self, until: Instant) -> Vec<K> {
        let mut state = self.state.lock();
        let mut due = Vec::new();
        while let Some(entry) = state.due.first_entry() {
            if entry.key().0 > until {
                break;
            }
            let key = entry.remove();
            state.slots.remove(&key);
            due.push(key);
        }
        due
    }
}

impl<K: Clone + Eq + Hash> State<K> {
    fn take_away(&mut self, key: &K) {
        if let Some(slot) = self.slots.remove(key) {
            self.due.remove(&slot);
        }
    }

    /// True if no other is due sooner.
    fn put(&mut self, key: &K, at: Instant) -> bool {
        self.sequence += 1;
        let slot = (at, self.sequence);
        self.slots.insert(key.clone(), slot);
        self.due.insert(slot, key.clone());
        self.due.first_key_value().is_some_and(|(first, _)| *first == slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_last_setting_counts() {
        let queue = Queue::new();
        let timers = Timers::new(&queue);
        let shutdown = CancellationToken::new();
        let task = tokio::spawn({
            let (timers, shutdown) = (timers.clone(), shutdown.clone());
            async move { timers.run(&shutdown).await }
        });
        let begin = Instant::now();
        timers.set(&"late", Some(Duration::from_secs(60)));
        timers.set(&"moved", Some(Duration::from_secs(5)));
        timers.set(&"moved", Some(Duration::from_secs(30)));
        timers.set(&"gone", Some(Duration::from_secs(10)));
        timers.set(&"gone", None);
        timers.set(&"never", Some(Duration::MAX));
        timers.at_latest(&"never", Duration::MAX);
        timers.set(&"never", None);
        timers.at_latest(&"pushed", Duration::from_secs(20));
        timers.at_latest(&"pushed", Duration::from_secs(40));
        timers.at_latest(&"pulled", Duration::from_secs(40));
        timers.at_latest(&"pulled", Duration::from_secs(10));
        let mut rung = Vec::new();
        for _ in 0..4 {
            let key = queue.get().await;
            rung.push((key, begin.elapsed().as_secs()));
            queue.done(&key);
        }
        assert_eq!(rung, [("pulled", 10), ("pushed", 20), ("moved", 30), ("late", 60)]);
        assert!(timers.state.lock().due.is_empty());
        assert!(timers.state.lock().slots.is_empty());
        shutdown.cancel();
        task.await.expect("ends with its token");
    }

    /// Panics when it is cloned for the third time: set twice, then rung.
    #[derive(PartialEq, Eq, Hash)]
    struct Brittle(&'static str);

    impl Clone for Brittle {
        fn clone(&self) -> Self {
            use std::sync::atomic::{AtomicUsize, Ordering};
            static CLONES: AtomicUsize = AtomicUsize::new(0);
            let is_third = self.0 == "brittle" && CLONES.fetch_add(1, Ordering::Relaxed) == 2;
            assert!(!is_third, "cannot be cloned");
            Self(self.0)
        }
    }

    impl Display for Brittle {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(self.0)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_over_one_key_delays_it_and_no_other() {
        let queue = Queue::new();
        let timers = Timers::new(&queue);
        let rings = timers.clone();
        let task = tokio::spawn(async move { rings.follow().await });
        let begin = Instant::now();
        timers.set(&Brittle("brittle"), Some(Duration::from_secs(10)));
        timers.set(&Brittle("other"), Some(Duration::from_secs(10)));
        for expected in [("other", 10), ("brittle", 11)] {
            let key = queue.get().await;
            assert_eq!((key.0, begin.elapsed().as_secs()), expected);
            queue.done(&key);
        }
        task.abort();
    }
}
