//! How long a failed pod is not replaced: ten seconds, twice as long with each failure since the
//! last success, ten minutes at most. It is read from the pods, so that a restarted controller
//! waits as long. The failures of deleted pods are remembered until a restart. Pure.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use skiff_proto::Timestamp;

use super::member::{Member, State};
use crate::stored_time::unless_in_future;

const FIRST: Duration = Duration::from_secs(10);
const LONGEST: Duration = Duration::from_secs(600);
/// Further failures do not lengthen the wait.
const MOST_FAILURES: usize = 7;

/// The latest failures of a Job's pods since its last success, by time and UID.
#[derive(Debug, Default)]
pub struct Failures(BTreeSet<(Timestamp, String)>);

impl Failures {
    pub fn observe(&mut self, members: &[Member], now: SystemTime) {
        // The controller removes the finalizer before it deletes a surplus pod, which has not failed.
        let has_failed = |member: &&Member| {
            member.state == State::Failed && (member.tracked || !member.pod.object.is_terminating())
        };
        let is_new = |member: &&Member| self.0.iter().all(|(_, uid)| uid != member.uid());
        let new = members.iter().filter(has_failed).filter(is_new);
        let new = new.filter_map(|member| Some((member.finished_at()?, member.uid().to_owned())));
        let new: Vec<(Timestamp, String)> = new.collect();
        self.0.extend(new);
        let succeeded = members.iter().filter(|member| member.state == State::Succeeded);
        let success = succeeded.filter_map(|pod| unless_in_future(pod.finished_at(), now)).max();
        self.keep_after(success, now);
    }

    fn keep_after(&mut self, success: Option<Timestamp>, now: SystemTime) {
        self.0.retain(|(at, _)| unless_in_future(Some(*at), now) > success);
        while self.0.len() > MOST_FAILURES {
            self.0.pop_first();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The time until the Job may create pods again.
    pub fn wait(&self, now: SystemTime) -> Duration {
        let count = u32::try_from(self.0.len()).unwrap_or(u32::MAX);
        left(count, self.0.last().map(|(at, _)| *at), now)
    }
}

/// The time left after so many failures, of which the last was then.
pub fn left(failures: u32, last: Option<Timestamp>, now: SystemTime) -> Duration {
    let (Some(last), Some(doublings)) = (unless_in_future(last, now), failures.checked_sub(1))
    else {
        return Duration::ZERO;
    };
    let wait = FIRST.saturating_mul(2u32.saturating_pow(doublings)).min(LONGEST);
    wait.saturating_sub(last.elapsed_at(now))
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
            let failure = |second: &i64| (at(*second).expect("a time"), second.to_string());
            let mut failures = Failures(failed.iter().map(failure).collect());
            let successes =
                succeeded.iter().filter_map(|second| unless_in_future(at(*second), now));
            failures.keep_after(successes.max(), now);
            let wait = failures.wait(now);
            assert_eq!(wait.as_secs(), seconds, "{succeeded:?} {failed:?}");
        };
        check(&[], &[], 0);
        check(&[], &[990, 1000], 20);
        check(&[995], &[990, 1000], 10);
        check(&[1000], &[990, 1000], 0);
        check(&[], &Vec::from_iter(900..=1000), 600);
        // The clock was set back.
        check(&[80_000], &[90_000, 1000], 10);
    }
}
