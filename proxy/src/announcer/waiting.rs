//! Holds a new address back until it has a rule and an endpoint. Without them, a client's first packet is lost or
//! rejected. Pure.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The rule may never come, because another proxy may serve the Service.
const MAX_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Waiting {
    /// When the wait of each assigned address ends, or has ended.
    ends: HashMap<IpAddr, Instant>,
    /// When to call [`Self::update`] again.
    pub next: Option<Instant>,
}

impl Waiting {
    /// Returns the assigned addresses that may be announced.
    pub fn update(
        &mut self,
        assigned: &[IpAddr],
        served: &BTreeSet<IpAddr>,
        now: Instant,
    ) -> Vec<IpAddr> {
        let end = |address: &IpAddr| match served.contains(address) {
            true => (*address, now),
            false => (*address, self.ends.get(address).copied().unwrap_or(now + MAX_WAIT)),
        };
        self.ends = assigned.iter().map(end).collect();
        self.next = self.ends.values().copied().filter(|end| *end > now).min();
        assigned.iter().copied().filter(|address| self.ends[address] <= now).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_waits_once_for_its_rule() {
        let [first, second] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let (mut waiting, now, both) = (Waiting::default(), Instant::now(), [first, second]);
        assert!(waiting.update(&both, &BTreeSet::new(), now).is_empty());
        assert_eq!(waiting.update(&both, &[first].into(), now), [first]);
        assert_eq!(waiting.update(&both, &BTreeSet::new(), now + MAX_WAIT / 2), [first]);
        assert_eq!(waiting.next, Some(now + MAX_WAIT));
        assert_eq!(waiting.update(&both, &BTreeSet::new(), now + MAX_WAIT), both);
        assert_eq!(waiting.next, None);
    }
}
