//! How soon what sums up many objects is written again: the endpoints of a Service, the status
//! of a ReplicaSet. A single change is written at once. Of changes that follow one another the
//! later ones wait together, the longer the more there are: one in n says an nth, and costs a
//! write of all n.
//!
//! One pod may stand behind hundreds of Services, each of which is written when it changes. What
//! can wait does so for all of them together, in one line:
//!
//! ```text
//! each key for itself    a ▒▒▒▒      b ▒▒▒▒      may be written again after its own time
//! all in one line        a ▒▒▒▒ b ▒▒▒▒ c ▒▒▒▒    after the times of all that were written before it, too
//! ```

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use skiff_client::Queue;
use skiff_proto::ObjectKey;
use tokio::time::Instant;

use crate::timers::Timers;

/// Beyond so many keys those whose time has passed are forgotten at the next write.
const SPARE_KEYS: usize = 64;

const LARGE_SCAN: usize = 100;
/// About fifty times what it takes to read one pod from the cache.
const PER_SCANNED: Duration = Duration::from_micros(50);

pub struct Pace {
    each: Duration,
    longest: Duration,
    in_line: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next: HashMap<ObjectKey, Instant>,
    /// Where the line ends: the time of the next write begins here.
    end: Option<Instant>,
    /// The next purge waits for twice as many keys, so that its cost per write is constant.
    live_at_purge: usize,
}

impl State {
    fn hold(&mut self, key: &ObjectKey, until: Instant, now: Instant) {
        if self.next.len() >= SPARE_KEYS.max(2 * self.live_at_purge) {
            self.next.retain(|_, at| *at > now);
            self.live_at_purge = self.next.len();
        }
        self.next.insert(key.clone(), until);
    }
}

impl Pace {
    /// `each` of those that are summed up makes the wait longer, up to the `longest`.
    pub fn new(each: Duration, longest: Duration) -> Self {
        Self { each, longest, in_line: false, state: Mutex::default() }
    }

    /// The same, for all keys in one line.
    pub fn in_line(each: Duration, longest: Duration) -> Self {
        Self { in_line: true, ..Self::new(each, longest) }
    }

    /// The time left until the sum may be written.
    pub fn left(&self, key: &ObjectKey) -> Option<Duration> {
        let mut state = self.state.lock();
        let left = state.next.get(key)?.saturating_duration_since(Instant::now());
        if left.is_zero() {
            state.next.remove(key);
            return None;
        }
        Some(left)
    }

    /// Queues the key now, or when its wait is over.
    pub fn wake(&self, key: ObjectKey, queue: &Queue<ObjectKey>, timers: &Timers<ObjectKey>) {
        match self.left(&key) {
            Some(left) => timers.at_latest(&key, left),
            None => queue.add(key),
        }
    }

    /// It was written, of so many.
    pub fn wrote(&self, key: &ObjectKey, count: usize) {
        let now = Instant::now();
        let wait = self.each.saturating_mul(count.try_into().unwrap_or(u32::MAX));
        let mut state = self.state.lock();
        let begin = state.end.filter(|end| self.in_line && *end > now).unwrap_or(now);
        let end = (begin + wait.min(self.longest)).min(now + self.longest);
        state.end = Some(end);
        state.hold(key, end, now);
    }

    /// So many objects were read for this key. Even without a write, a large workload then waits,
    /// so that it is not read again for each of its pods.
    pub fn scanned(&self, key: &ObjectKey, count: usize) {
        if count < LARGE_SCAN {
            return;
        }
        let now = Instant::now();
        let wait = PER_SCANNED.saturating_mul(count.try_into().unwrap_or(u32::MAX));
        let end = now + wait.min(self.longest);
        let mut state = self.state.lock();
        if state.next.get(key).is_none_or(|at| *at < end) {
            state.hold(key, end, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_more_the_longer_the_wait() {
        let pace = Pace::new(Duration::from_millis(10), Duration::from_secs(1));
        let key = ObjectKey::new("shop", "web");
        assert_eq!(pace.left(&key), None);
        for (count, millis) in [(0, 0), (3, 30), (110, 1000), (usize::MAX, 1000)] {
            pace.wrote(&key, count);
            let left = pace.left(&key).unwrap_or_default();
            assert_eq!(left, Duration::from_millis(millis), "{count}");
            tokio::time::advance(left).await;
            assert_eq!(pace.left(&key), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_scan_waits_but_never_shortens_a_wait() {
        let pace = Pace::new(Duration::from_millis(10), Duration::from_secs(1));
        let key = ObjectKey::new("shop", "web");
        for (count, millis) in [(99, 0), (2000, 100), (1000, 100), (1_000_000, 1000)] {
            pace.scanned(&key, count);
            assert_eq!(pace.left(&key).unwrap_or_default().as_millis(), millis, "{count}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn in_one_line_each_waits_for_all_before_it() {
        let pace = Pace::in_line(Duration::from_millis(1), Duration::from_secs(1));
        let keys = ["a", "b", "c", "d"].map(|name| ObjectKey::new("shop", name));
        let left = || keys.each_ref().map(|key| pace.left(key).unwrap_or_default().as_millis());
        keys[..3].iter().for_each(|key| pace.wrote(key, 100));
        assert_eq!(left(), [100, 200, 300, 0]);
        pace.wrote(&keys[3], 5000);
        assert_eq!(left(), [100, 200, 300, 1000]);
        tokio::time::advance(Duration::from_secs(2)).await;
        pace.wrote(&keys[1], 7);
        assert_eq!(left(), [0, 7, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn keys_that_are_gone_leave_nothing_behind() {
        let pace = Pace::new(Duration::from_millis(10), Duration::from_secs(1));
        for n in 0..10_000 {
            pace.wrote(&ObjectKey::new("shop", format!("s{n}")), 10);
            tokio::time::advance(Duration::from_millis(10)).await;
        }
        assert!(pace.state.lock().next.len() <= SPARE_KEYS);
    }
}
