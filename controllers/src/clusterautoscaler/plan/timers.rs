//! How long conditions have held, on the monotonic clock. A new leader starts them again, which can
//! only delay a removal.

use std::collections::HashMap;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Timer {
    Exists,
    Terminating,
    Unneeded,
    UnneededAndUnready,
    Draining,
}

/// A timer runs as long as every plan reads it.
#[derive(Default)]
pub struct Timers {
    now: Duration,
    since_last_plan: Duration,
    previous: HashMap<(Timer, String), Duration>,
    current: HashMap<(Timer, String), Duration>,
}

impl Timers {
    /// Starts the next plan.
    pub fn advance(&mut self, now: Duration) {
        self.since_last_plan = now.saturating_sub(self.now);
        self.now = now;
        self.previous = std::mem::take(&mut self.current);
    }

    /// Returns the time on an object's timer, and keeps it running. A new one starts at `initial`.
    pub fn read(&mut self, timer: Timer, uid: &str, initial: Duration) -> Duration {
        let time = self.peek(timer, uid).unwrap_or(initial);
        self.current.insert((timer, uid.to_owned()), time);
        time
    }

    /// The time on a timer that ran in the last plan.
    pub fn peek(&self, timer: Timer, uid: &str) -> Option<Duration> {
        self.previous.get(&(timer, uid.to_owned())).map(|time| *time + self.since_last_plan)
    }
}
