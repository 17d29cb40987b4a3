//! Spaces out a member's campaigns while elections keep failing.
//!
//! An election takes two round trips and four disk syncs. If that is longer than the election timer,
//! each new campaign would cancel the previous one, and the cluster would never get a leader.

use std::time::Duration;

use tokio::time::Instant;

/// A split vote is common, so the campaign after it is not delayed either.
const IMMEDIATE_CAMPAIGNS: u32 = 2;
/// The longest delay is between half of this many election timeouts and all of them.
const MAX_DELAY_TIMEOUTS: u32 = 4;
/// A member that has not tried to campaign for this many election timeouts has had a leader.
const RESET_TIMEOUTS: u32 = 3;

#[derive(Debug)]
pub struct CampaignBackoff {
    election_timeout: Duration,
    last: Option<Campaign>,
}

#[derive(Debug, Clone, Copy)]
struct Campaign {
    term: u64,
    /// How many campaigns for earlier terms came directly before it.
    failures: u32,
    not_before: Instant,
    attempted: Instant,
}

impl CampaignBackoff {
    pub fn new(election_timeout: Duration) -> Self {
        Self { election_timeout, last: None }
    }

    /// Records an attempt to campaign for `term`, and returns true if it may proceed. A member that
    /// reaches no majority stays in its term, so an outage does not increase the delay.
    pub fn allows(&mut self, term: u64, now: Instant, random: u64) -> bool {
        let reset = self.election_timeout * RESET_TIMEOUTS;
        let campaign = match self.last.filter(|last| now < last.attempted + reset) {
            Some(last) if last.term == term => Campaign { attempted: now, ..last },
            last => {
                let failures = last.map_or(0, |last| last.failures.saturating_add(1));
                let not_before = now + self.delay(failures, random);
                Campaign { term, failures, not_before, attempted: now }
            }
        };
        self.last = Some(campaign);
        now >= campaign.not_before
    }

    fn delay(&self, failures: u32, random: u64) -> Duration {
        let Some(doublings) = failures.checked_sub(IMMEDIATE_CAMPAIGNS) else {
            return Duration::ZERO;
        };
        let timeouts = 2u32.saturating_pow(doublings).min(MAX_DELAY_TIMEOUTS);
        let percent = 50 + (random % 51) as u32;
        self.election_timeout * timeouts * percent / 100
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_failures_delay_a_campaign() {
        let (mut backoff, mut now) = (CampaignBackoff::new(Duration::from_secs(1)), Instant::now());
        let mut delay_ms = |term, pause_s| {
            now += Duration::from_secs(pause_s);
            let start = now;
            while !backoff.allows(term, now, 50) {
                now += Duration::from_millis(250);
            }
            (now - start).as_millis()
        };
        assert_eq!([1; 5].map(|term| delay_ms(term, 1)), [0; 5], "during a partition");
        assert_eq!([2, 3, 4, 5, 6].map(|term| delay_ms(term, 1)), [0, 1000, 2000, 4000, 4000]);
        assert_eq!(delay_ms(7, 10), 0, "after a stable leader");
    }
}
