//! Spaces out the 429 responses of an overloaded server. Pure.
//!
//! A client that ignores `Retry-After` sends its next request as soon as one is rejected, and the
//! rejections then take most of the CPU. A delayed response keeps one of the client's streams or
//! connections occupied, so the client runs out of them and has to slow down.

use std::time::Duration;

use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(1);
/// Less than a request may wait in a queue.
const MAX_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Pacer {
    last: Option<Instant>,
}

impl Pacer {
    /// Returns when to send a rejection.
    pub fn reserve(&mut self, now: Instant) -> Instant {
        let next = self.last.map_or(now, |last| last + INTERVAL);
        *self.last.insert(next.clamp(now, now + MAX_DELAY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_flood_is_delayed_and_its_backlog_is_bounded() {
        let (mut pacer, now) = (Pacer::default(), Instant::now());
        let delays: Vec<_> = (0..50_000).map(|_| pacer.reserve(now) - now).collect();
        assert_eq!([0, 1000, 49_999].map(|n| delays[n].as_millis()), [0, 1000, 10_000]);
        let later = now + MAX_DELAY + INTERVAL;
        assert_eq!(pacer.reserve(later), later);
    }
}
