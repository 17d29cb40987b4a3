//! Times in objects that were written before the clock was set back. Pure.

use std::time::{Duration, SystemTime};

use skiff_proto::Timestamp;

/// A time that is ahead by less than this is put down to skew between hosts.
const SKEW: Duration = Duration::from_secs(60);

/// True if the time is so far ahead that nothing may wait for it.
pub fn is_in_future(time: Timestamp, now: SystemTime) -> bool {
    time.system_time() > now + SKEW
}

/// Drops a time that is in the future.
pub fn unless_in_future(time: Option<Timestamp>, now: SystemTime) -> Option<Timestamp> {
    time.filter(|time| !is_in_future(*time, now))
}

/// Replaces a time that is in the future with the current time.
pub fn corrected(time: Timestamp, now: SystemTime) -> Timestamp {
    if is_in_future(time, now) { Timestamp::seconds(now) } else { time }
}
