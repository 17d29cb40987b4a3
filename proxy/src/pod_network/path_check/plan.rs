//! Chooses the probes for one path, from the replies so far. Pure.

use std::collections::BTreeSet;

const SMALL_BYTES: u16 = 64;
/// Three rounds find the exact size on a link with jumbo frames.
const SIZES_PER_ROUND: u16 = 24;

/// A host's firewall may drop any of these although it forwards the traffic of pods, so one reply
/// is enough. The first kind that gets a reply decides which sizes pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// An ICMP echo request. The reply has the same size, so it tests both directions.
    Echo,
    /// A TCP SYN to a closed port, for hosts that drop ICMP.
    Syn,
    /// A TCP SYN to a pod's address. The peer reports that its TTL has expired before the input or
    /// forward chains see it, but only about once a second.
    Expire,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    pub kind: Kind,
    /// Of the whole IP packet, in bytes.
    pub size: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Passes,
    /// The largest size that passes, and the pod MTU.
    TooLarge {
        largest: u16,
        mtu: u16,
    },
    NoReply,
    NoRoute,
    /// WireGuard has no key for the peer.
    NoKey,
    /// WireGuard has no address for the peer.
    NoEndpoint,
    Unchecked(String),
}

pub struct Search {
    mtu: u16,
    sent: BTreeSet<Probe>,
    /// The largest answered probe of the best kind.
    best: Option<Probe>,
}

impl Search {
    pub fn new(mtu: u16) -> Self {
        Self { mtu: mtu.max(SMALL_BYTES), sent: BTreeSet::new(), best: None }
    }

    pub fn passes(&self) -> bool {
        self.best.is_some_and(|best| best.size == self.mtu)
    }

    /// The next attempt to pass a full-size packet. Those come first, so that a rate limit on the
    /// replies does not look like a limit on the size.
    pub fn attempt(&mut self) -> Vec<Probe> {
        let (kinds, sizes) = match self.best {
            _ if self.passes() => return Vec::new(),
            Some(best) => (vec![best.kind], vec![self.mtu]),
            None if self.sent.is_empty() => (vec![Kind::Echo], vec![self.mtu, SMALL_BYTES]),
            None => (vec![Kind::Echo, Kind::Syn, Kind::Expire], vec![self.mtu, SMALL_BYTES]),
        };
        let of_size = |size| kinds.iter().map(move |&kind| Probe { kind, size });
        self.send(sizes.into_iter().flat_map(of_size).collect())
    }

    /// Sizes between the largest that has passed and the next that has not, the largest first.
    pub fn narrow(&mut self) -> Vec<Probe> {
        let Some(Probe { kind, size: passed }) = self.best else { return Vec::new() };
        let lost = self.sent.iter().find(|sent| sent.kind == kind && sent.size > passed);
        let Some(lost) = lost.map(|lost| lost.size) else { return Vec::new() };
        let step = (lost - passed).div_ceil(SIZES_PER_ROUND);
        let sizes = (passed + 1..lost).rev().step_by(step.into());
        self.send(sizes.map(|size| Probe { kind, size }).collect())
    }

    fn send(&mut self, probes: Vec<Probe>) -> Vec<Probe> {
        self.sent.extend(&probes);
        probes
    }

    /// A peer with a smaller MTU fragments its reply, which is no fault. But the size that a report
    /// recommends must pass whole in both directions.
    pub fn answered_in_fragments(&mut self, probe: Probe) {
        if probe.size == self.mtu {
            self.answered(probe);
        }
    }

    pub fn answered(&mut self, probe: Probe) {
        let is_better = |best: Probe| {
            probe.kind < best.kind || (probe.kind == best.kind && probe.size > best.size)
        };
        if self.sent.contains(&probe) && self.best.is_none_or(is_better) {
            self.best = Some(probe);
        }
    }

    pub fn outcome(&self) -> Outcome {
        match self.best {
            _ if self.passes() => Outcome::Passes,
            Some(best) => Outcome::TooLarge { largest: best.size, mtu: self.mtu },
            None => Outcome::NoReply,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The outcome on a path that answers these probes, and the number of probes.
    fn run(mtu: u16, answers: impl Fn(Probe) -> bool) -> (Outcome, usize) {
        let (mut search, mut count) = (Search::new(mtu), 0);
        for round in 0..8 {
            let probes = if round < 5 { search.attempt() } else { search.narrow() };
            count += probes.len();
            probes.into_iter().filter(|probe| answers(*probe)).for_each(|one| search.answered(one));
        }
        (search.outcome(), count)
    }

    #[test]
    fn a_healthy_path_takes_two_probes() {
        assert_eq!(run(1450, |_| true), (Outcome::Passes, 2));
    }

    #[test]
    fn a_reply_of_any_kind_is_enough() {
        for kind in [Kind::Syn, Kind::Expire] {
            assert_eq!(run(1450, |probe| probe.kind == kind), (Outcome::Passes, 8));
        }
        assert_eq!(run(1450, |_| false), (Outcome::NoReply, 26));
    }

    #[test]
    fn the_largest_size_is_exact() {
        for mtu in [1450, 8950] {
            for largest in (SMALL_BYTES..mtu).step_by(7).chain([mtu - 1]) {
                let (outcome, count) = run(mtu, |probe| probe.size <= largest);
                assert_eq!(outcome, Outcome::TooLarge { largest, mtu });
                assert!(count < 80, "{count}");
            }
        }
    }

    #[test]
    fn large_packets_that_are_lost_on_the_way_back_are_a_fault() {
        let (outcome, _) = run(1450, |probe| probe.kind != Kind::Echo || probe.size <= 1300);
        assert_eq!(outcome, Outcome::TooLarge { largest: 1300, mtu: 1450 });
    }

    #[test]
    fn a_reply_to_another_program_is_ignored() {
        let mut search = Search::new(1450);
        search.attempt();
        search.answered(Probe { kind: Kind::Echo, size: 3 });
        assert_eq!(search.outcome(), Outcome::NoReply);
    }
}
