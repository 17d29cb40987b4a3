//! Steps of the wall clock: it was set, or the machine resumed from sleep.
//!
//! Timers run on the monotonic clock, so a delay that was computed from a wall-clock time is wrong
//! after a step. Code that waits for such a time also waits for [`Steps::next`], and plans again.
//! One thread detects the steps for the whole process. It starts on first use.

#[cfg(target_os = "linux")]
mod timerfd;

use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;

/// A smaller difference between the wall clock and the monotonic clock is not a step.
const MIN_STEP: Duration = Duration::from_secs(2);
/// Linux reports a step at once. Sandboxed kernels and libraries that fake the time do not.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const STACK_BYTES: usize = 256 << 10;

/// When the last step was detected.
static LAST_STEP: LazyLock<watch::Sender<Option<Instant>>> = LazyLock::new(|| {
    let sender = watch::Sender::new(None);
    let (report, first) = (sender.clone(), Reading::now());
    let thread = std::thread::Builder::new().name("clock".into()).stack_size(STACK_BYTES);
    if let Err(error) = thread.spawn(move || detect(first, &report)) {
        tracing::warn!("cannot watch for changes of the system clock: {error}");
    }
    sender
});

/// A subscription to the steps that happen after its creation.
pub struct Steps(watch::Receiver<Option<Instant>>);

impl Steps {
    /// Subscribe before reading the clock, so that no step is missed.
    pub fn subscribe() -> Self {
        Self(LAST_STEP.subscribe())
    }

    /// Returns at the next step in either direction. Cancel-safe.
    pub async fn next(&mut self) {
        // The sender is static, so this does not fail.
        let _ = self.0.changed().await;
    }

    /// True if `next` would return at once.
    pub fn is_pending(&self) -> bool {
        self.0.has_changed().unwrap_or(false)
    }
}

/// The time since the last step, if this process has seen one.
pub fn since_last_step() -> Option<Duration> {
    LAST_STEP.borrow().map(|at| at.elapsed())
}

/// A time that ignores steps, for comparison with other results of this function. Never store it.
pub fn steady() -> SystemTime {
    static FIRST: LazyLock<Reading> = LazyLock::new(Reading::now);
    FIRST.wall + FIRST.monotonic.elapsed()
}

/// Measures the age of a stored time, ignoring the steps that happen after its creation.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch {
    pub start: SystemTime,
    initial_age: Duration,
    created: Instant,
}

impl Stopwatch {
    /// A start in the future counts from now.
    pub fn new(start: SystemTime) -> Self {
        Self { start, initial_age: start.elapsed().unwrap_or_default(), created: Instant::now() }
    }

    pub fn elapsed(&self) -> Duration {
        self.initial_age + self.created.elapsed()
    }
}

/// Sleeps for `duration`, or until the next step.
pub async fn sleep_or_step(duration: Duration) {
    let _ = tokio::time::timeout(duration, Steps::subscribe().next()).await;
}

/// Never returns if `duration` is `None`.
pub async fn sleep_or_forever(duration: Option<Duration>) {
    match duration {
        Some(duration) => tokio::time::sleep(duration).await,
        None => std::future::pending().await,
    }
}

/// Never returns if `deadline` is `None`.
pub async fn sleep_until_or_forever(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Returns when the clock shows this time or a later one.
pub async fn until(time: SystemTime) {
    until_outside(UNIX_EPOCH..time).await;
}

/// Returns when the clock has reached the end of the span, or was set back before its start.
pub async fn until_outside(span: Range<SystemTime>) {
    wait_outside(span, Steps::subscribe(), &SystemTime::now).await;
}

async fn wait_outside(
    span: Range<SystemTime>,
    mut steps: Steps,
    clock: &(dyn Fn() -> SystemTime + Sync),
) {
    loop {
        let now = clock();
        if !span.contains(&now) {
            return;
        }
        let left = span.end.duration_since(now).unwrap_or_default();
        let _ = tokio::time::timeout(left, steps.next()).await;
    }
}

#[derive(Clone, Copy)]
struct Reading {
    wall: SystemTime,
    monotonic: Instant,
}

impl Reading {
    fn now() -> Self {
        Self { wall: SystemTime::now(), monotonic: Instant::now() }
    }

    /// The direction and size of the step since `earlier`, if there was one.
    fn step_since(self, earlier: Self) -> Option<(&'static str, Duration)> {
        let expected = earlier.wall + (self.monotonic - earlier.monotonic);
        let step = match self.wall.duration_since(expected) {
            Ok(ahead) => ("forward", ahead),
            Err(behind) => ("back", behind.duration()),
        };
        (step.1 >= MIN_STEP).then_some(step)
    }
}

fn detect(mut baseline: Reading, report: &watch::Sender<Option<Instant>>) {
    loop {
        // The timer is armed first, so that no step falls between reading and waiting.
        #[cfg(target_os = "linux")]
        let timer = timerfd::Timer::new();
        let now = Reading::now();
        if let Some((direction, size)) = now.step_since(baseline) {
            tracing::info!("the system clock moved {direction} by {} s", size.as_secs());
            baseline = now;
            report.send_replace(Some(now.monotonic));
        }
        #[cfg(target_os = "linux")]
        if timer.and_then(|timer| timer.wait(POLL_INTERVAL)).is_ok() {
            continue;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_step_is_the_difference_between_the_two_clocks() {
        let first = Reading::now();
        let step = |wall| Reading { wall, monotonic: first.monotonic + HOUR }.step_since(first);
        assert_eq!(step(first.wall + HOUR), None);
        assert_eq!(step(first.wall + HOUR + MIN_STEP / 2), None);
        assert_eq!(step(first.wall + 3 * HOUR), Some(("forward", 2 * HOUR)));
        assert_eq!(step(first.wall), Some(("back", HOUR)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_when_a_step_leaves_the_span() {
        let at = |hours: u32| UNIX_EPOCH + hours * HOUR;
        for (target, ends) in [(5, true), (12, false), (19, false), (25, true)] {
            let (clock, (report, steps)) = (Mutex::new(at(15)), watch::channel(None));
            let read = || *clock.lock().expect("not poisoned");
            let mut wait = std::pin::pin!(wait_outside(at(10)..at(20), Steps(steps), &read));
            assert!(tokio::time::timeout(MIN_STEP, &mut wait).await.is_err());
            *clock.lock().expect("not poisoned") = at(target);
            report.send_replace(None);
            assert_eq!(tokio::time::timeout(MIN_STEP, wait).await.is_ok(), ends, "{target}");
        }
    }
}
