//! Whole-cluster tests: the real binary with real containerd, in a host of its own.
//!
//! A host is a network namespace with its own address, ports and rules, and its own folders,
//! so that tests touch nothing of the machine's and several may run side by side.

pub mod booted;
pub mod cluster;
pub mod host;
pub mod images;
pub mod kubectl;
pub mod load;
pub mod machines;
pub mod programs;
pub mod reboot;
pub mod reservation;
pub mod store;
pub mod traffic;
pub mod watch;

use std::time::{Duration, Instant};

/// The deadline for something that must happen eventually. It is generous because tests share the
/// machine, and only a failing test waits for it.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The `--eviction-hard` of test nodes. Builds fill the disk that they share, and the default
/// threshold would then reject every pod.
pub const EVICTION_HARD: &str = "nodefs.available<16Mi";

const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Polls until `look` succeeds. Most polls start a process, so a long wait polls less often.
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

fn pause_after(waited: Duration) -> Duration {
    (waited / 4).clamp(MIN_PAUSE, MAX_PAUSE)
}
