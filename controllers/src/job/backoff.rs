//! How long a failed pod is not replaced: ten seconds, twice as long with each failure since the
//! last success, ten minutes at most. It is read off the pods themselves, so that a controller
//! that starts anew waits as long. Pure.

use std::time::{Duration, SystemTime};

use skiff_proto::Timestamp;

use crate::stored_time::unless_in_future;

const FIRST: Duration = Duration::from_secs(10);
const LONGEST: Duration = Duration::from_secs(600);

/// The time left after so many failures, of which the last was then.
pub fn left(failures: u32, last: Option<Timestamp>, now: SystemTime) -> Duration {
    let (Some(last), Some(doublings)) = (unless_in_future(last, now), failures.checked_sub(1))
    else {
        return Duration::ZERO;
    };
    let wait = FIRST.saturating_mul(2u32.saturating_pow(doublings)).min(LONGEST);
    wait.saturating_sub(last.elapsed_at(now))
}

/// The same for a whole Job: only failures after the last success count.
pub fn of_job(
    succeeded: impl Iterator<Item = Option<Timestamp>>,
    failed: impl Iterator<Item = Option<Timestamp>>,
    now: SystemTime,
) -> Duration {
    let success = succeeded.filter_map(|at| unless_in_future(at, now)).max();
    let (mut failures, mut last) = (0, None);
    for at in failed.map(|at| unless_in_future(at, now)).filter(|at| *at > success) {
        failures += 1;
        last = last.max(at);
    }
    left(failures, last, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Option<Timestamp> {
        Timestamp::from_unix(second)
    }

    #[test]
    fn waits_double_and_end() {
        let now = at(1000).expect("a time").system_time();
        for (failures, last, seconds) in [
            (0, 1000, 0),
            (1, 1000, 10),
            (1, 995, 5),
            (1, 900, 0),
            (1, 90_000, 0),
            (3, 1000, 40),
            (7, 1000, 600),
            (u32::MAX, 1000, 600),
        ] {
            assert_eq!(left(failures, at(last), now).as_secs(), seconds, "{failures} {last}");
        }
    }

    #[test]
    fn a_success_forgives_what_was_before() {
        let now = at(1000).expect("a time").system_time();
        let check = |succeeded: &[i64], failed: &[i64], seconds: u64| {
            let times = |list: &[i64]| list.iter().copied().map(at).collect::<Vec<_>>();
            let wait = of_job(times(succeeded).into_iter(), times(failed).into_iter(), now);
            assert_eq!(wait.as_secs(), seconds, "{succeeded:?} {failed:?}");
        };
        check(&[], &[], 0);
        check(&[], &[990, 1000], 20);
        check(&[995], &[990, 1000], 10);
        check(&[1000], &[990, 1000], 0);
        // The clock was set back.
        check(&[80_000], &[90_000, 1000], 10);
    }
}
