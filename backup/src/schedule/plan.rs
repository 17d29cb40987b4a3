//! When to save, and whether a snapshot fits. Pure. Times are Unix seconds.

use std::time::Duration;

use skiff_proto::schedule::Schedule;
use skiff_proto::time_zone::TimeZone;

use crate::volumes::DEFAULT_VOLUME_TIMEOUT;

/// Keeps snapshots out of the way of a start.
pub const START_DELAY_SECONDS: i64 = 10;
/// A backup that was missed or interrupted waits for the pods and the other nodes to start.
pub const BACKUP_START_DELAY_SECONDS: i64 = 120;
/// The longest wait for a cluster's first snapshot, and for one that replaces a snapshot from the future.
const CATCH_UP_SECONDS: i64 = 600;
/// How long after its time an unfinished snapshot or backup is overdue, at the latest.
pub const MAX_SNAPSHOT_SECONDS: i64 = 3600;
pub const MAX_BACKUP_SECONDS: i64 = 6 * 3600;
/// A shorter interval does not shorten the time limits any further.
const MIN_INTERVAL_SECONDS: i64 = 60;

/// What is known at a start about the last snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Previous {
    None,
    Current,
    /// It was deleted, or the destination or the passphrase has changed.
    Unusable,
}

fn after(schedule: &Schedule, time: i64) -> i64 {
    schedule.after(time, &TimeZone::UTC).unwrap_or(i64::MAX)
}

/// The next scheduled time. `last` is the time of the last snapshot, or else when the schedule began.
pub fn next_save(schedule: &Schedule, last: i64, now: i64) -> i64 {
    let limit = if last > now { now + CATCH_UP_SECONDS } else { i64::MAX };
    after(schedule, now).min(limit)
}

/// Like `next_save`, at a start. It makes up for a time that passed while the server was off.
pub fn first_save(schedule: &Schedule, previous: Previous, last: i64, now: i64) -> i64 {
    let due = match previous {
        Previous::None => after(schedule, last).min(last + CATCH_UP_SECONDS),
        Previous::Current => after(schedule, last),
        Previous::Unusable => now,
    };
    due.max(now + START_DELAY_SECONDS).min(next_save(schedule, last, now))
}

/// When to start the first backup after the scheduled time `done`.
pub fn next_backup(schedule: &Schedule, done: i64, not_before: i64) -> i64 {
    after(schedule, aligned(schedule, done)).max(not_before)
}

/// The last scheduled time since `done`. Earlier ones that were missed are not made up for.
pub fn due_backup(schedule: &Schedule, done: i64, now: i64) -> Option<i64> {
    schedule.latest(aligned(schedule, done), now, &TimeZone::UTC)
}

/// From one scheduled time to the next.
fn interval(schedule: &Schedule, time: i64) -> i64 {
    after(schedule, time).saturating_sub(time).max(MIN_INTERVAL_SECONDS)
}

/// When the run that is due at `due` is overdue: once the next one is due, or after `max_seconds`.
pub fn deadline(schedule: &Schedule, due: i64, max_seconds: i64) -> i64 {
    due.saturating_add(interval(schedule, due).min(max_seconds))
}

/// The default time limit of a volume in the backup of the scheduled time `slot`.
pub fn volume_timeout(schedule: &Schedule, slot: i64) -> Duration {
    Duration::from_secs(interval(schedule, slot).unsigned_abs()).min(DEFAULT_VOLUME_TIMEOUT)
}

/// Gives all servers the same times for `@every`.
fn aligned(schedule: &Schedule, time: i64) -> i64 {
    if let Schedule::Every(seconds) = schedule { time - time.rem_euclid(*seconds) } else { time }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;

    #[test]
    fn a_start_makes_up_for_what_was_missed() {
        for (schedule, previous, last, now, expected) in [
            ("0 */12 * * *", Previous::Current, HOUR, 9 * HOUR, 12 * HOUR),
            ("0 */12 * * *", Previous::Current, HOUR, 13 * HOUR, 13 * HOUR + 10),
            ("0 */12 * * *", Previous::Unusable, HOUR, 2 * HOUR, 2 * HOUR + 10),
            ("0 */12 * * *", Previous::None, HOUR, HOUR, HOUR + 600),
            ("0 */12 * * *", Previous::None, HOUR, 2 * HOUR, 2 * HOUR + 10),
            ("0 */12 * * *", Previous::Current, 50 * HOUR, HOUR, HOUR + 600),
            ("@every 6h", Previous::Current, HOUR, 5 * HOUR, 7 * HOUR),
            ("@every 1s", Previous::None, HOUR, HOUR, HOUR + 1),
        ] {
            let parsed = Schedule::parse(schedule).expect("valid");
            assert_eq!(
                first_save(&parsed, previous, last, now),
                expected,
                "{schedule} {last} {now}"
            );
        }
    }

    #[test]
    fn servers_agree_on_the_time_of_a_backup() {
        for text in ["@every 6h", "0 */6 * * *"] {
            let schedule = Schedule::parse(text).expect("valid");
            assert_eq!(next_backup(&schedule, HOUR + 7, 0), 6 * HOUR, "{text}");
            assert_eq!(due_backup(&schedule, 6 * HOUR, 11 * HOUR), None, "{text}");
            assert_eq!(due_backup(&schedule, HOUR + 7, 20 * HOUR), Some(18 * HOUR), "{text}");
        }
    }

    #[test]
    fn a_frequent_schedule_has_shorter_limits() {
        for (text, volume_seconds, overdue_seconds) in
            [("@every 1s", 60, 60), ("*/15 * * * *", 900, 900), ("@daily", 3600, 6 * HOUR)]
        {
            let schedule = Schedule::parse(text).expect("valid");
            assert_eq!(volume_timeout(&schedule, 0).as_secs(), volume_seconds, "{text}");
            assert_eq!(deadline(&schedule, 0, MAX_BACKUP_SECONDS), overdue_seconds, "{text}");
        }
    }

    #[test]
    fn the_schedule_resumes_after_the_clock_is_set_back() {
        let next = |text| next_save(&Schedule::parse(text).expect("valid"), 50 * HOUR, HOUR);
        assert_eq!((next("@every 15s"), next("@daily")), (HOUR + 15, HOUR + 600));
    }
}
