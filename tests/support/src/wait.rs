//! Waits for a condition by polling it. A wait that times out fails the test at the caller's line.

use std::panic::Location;
use std::time::{Duration, Instant};

/// The deadline for something that must happen eventually. It is generous because tests share the
/// machine, and only a failing test waits for it.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Between two polls of a condition in this process.
const SHORT_PAUSE: Duration = Duration::from_millis(10);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Polls until `look` succeeds. Its polls may start a process, so a long wait polls less often.
#[track_caller]
pub fn eventually<T>(
    what: &str,
    limit: Duration,
    mut look: impl FnMut() -> Result<T, String>,
) -> T {
    let begin = Instant::now();
    loop {
        match look() {
            Ok(found) => return found,
            Err(why) if begin.elapsed() > limit => panic!("{what}: not within {limit:?}: {why}"),
            Err(_) => std::thread::sleep(pause_after(begin.elapsed())),
        }
    }
}

/// The time until the next poll that starts a process.
pub fn pause_after(waited: Duration) -> Duration {
    (waited / 4).clamp(MIN_PAUSE, MAX_PAUSE)
}

/// Blocks the thread until a cheap condition holds.
#[track_caller]
pub fn block_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !holds() {
        assert!(begin.elapsed() < TIMEOUT, "{what}: not within {TIMEOUT:?}");
        std::thread::sleep(SHORT_PAUSE);
    }
}

/// Waits until a cheap condition holds.
#[track_caller]
pub fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) -> impl Future<Output = ()> {
    until_ok(async move || if holds().await { Ok(()) } else { Err(what.to_owned()) })
}

/// Polls until `look` succeeds, and fails with its last error. The deadline is on the real clock, also if
/// tokio's is paused.
#[track_caller]
pub fn until_ok<T>(mut look: impl AsyncFnMut() -> Result<T, String>) -> impl Future<Output = T> {
    let caller = Location::caller();
    async move {
        let begin = Instant::now();
        loop {
            match look().await {
                Ok(found) => return found,
                Err(why) if begin.elapsed() > TIMEOUT => {
                    panic!("{caller}: not within {TIMEOUT:?}: {why}")
                }
                Err(_) => tokio::time::sleep(SHORT_PAUSE).await,
            }
        }
    }
}
