//! Remembers the results for each peer. Decides which peers are due, and what is reported. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use skiff_proto::model::{PathProblem, PathReport};

use super::Peer;
use super::message::unchecked;

/// The time for a new peer to set up its routes, and for which a fault lasts before it is published.
const GRACE: Duration = Duration::from_secs(10);
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(1);
const MIN_RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_secs(60);
const PERIOD: Duration = Duration::from_secs(15 * 60);
const MAX_PROBLEMS: usize = 16;

struct State {
    peer: Peer,
    seen: Instant,
    has_passed: bool,
    /// `None` after a check that passed.
    due: Option<Instant>,
    failure: Option<Failure>,
}

struct Failure {
    problem: PathProblem,
    first: Instant,
    last: Instant,
}

impl Failure {
    fn age(&self) -> Duration {
        self.last - self.first
    }
}

pub struct Tracker {
    peers: BTreeMap<String, State>,
    next_period: Instant,
}

impl Tracker {
    pub fn new(now: Instant) -> Self {
        Self { peers: BTreeMap::new(), next_period: now + PERIOD }
    }

    /// A peer with other addresses counts as new.
    pub fn set_peers(&mut self, peers: Vec<Peer>, now: Instant) {
        let mut known = std::mem::take(&mut self.peers);
        for peer in peers {
            let state = known.remove(&peer.name).filter(|state| state.peer == peer);
            let due = Some(now + FIRST_CHECK_DELAY);
            let state =
                state.unwrap_or(State { peer, seen: now, has_passed: false, due, failure: None });
            self.peers.insert(state.peer.name.clone(), state);
        }
    }

    /// `None` without peers.
    pub fn next_check(&self) -> Option<Instant> {
        let due = |state: &State| state.due.unwrap_or(self.next_period).min(self.next_period);
        self.peers.values().map(due).min()
    }

    /// All peers once in each period, and otherwise all that are new or failing.
    pub fn take_due(&mut self, now: Instant) -> Vec<Peer> {
        let is_periodic = now >= self.next_period;
        if is_periodic {
            self.next_period = now + PERIOD;
        }
        let due = self.peers.values().filter(|state| is_periodic || state.due.is_some());
        due.map(|state| state.peer.clone()).collect()
    }

    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values().map(|state| &state.peer)
    }

    pub fn record(&mut self, peer: &str, problem: Option<PathProblem>, now: Instant) {
        let Some(state) = self.peers.get_mut(peer) else { return };
        let first = state.failure.as_ref().map_or(now, |failure| failure.first);
        state.failure = problem.map(|problem| Failure { problem, first, last: now });
        state.has_passed |= state.failure.is_none();
        let retry = |failure: &Failure| now + failure.age().clamp(MIN_RETRY, MAX_RETRY);
        state.due = state.failure.as_ref().map(retry);
    }

    /// The answer to a request for these peers, or for all.
    pub fn report(&self, peers: &[String]) -> PathReport {
        let problem = |name: &String| {
            let Some(state) = self.peers.get(name) else {
                return Some(unchecked(name, format!("node {name} is not ready")));
            };
            let failure = state.failure.as_ref()?;
            let is_new = !state.has_passed && failure.last < state.seen + GRACE;
            Some(match is_new && failure.problem.reason == PathProblem::UNREACHABLE {
                true => unchecked(name, "no reply yet, and one of the nodes has just started"),
                false => {
                    PathProblem { age_seconds: failure.age().as_secs(), ..failure.problem.clone() }
                }
            })
        };
        match peers {
            [] => bounded(self.peers.keys().filter_map(problem)),
            _ => bounded(peers.iter().filter_map(problem)),
        }
    }

    /// The lasting faults. A `published` one stays until a check decides, so that a restart of the
    /// node does not clear it.
    pub fn lasting(&self, published: &PathReport) -> PathReport {
        bounded(self.peers.iter().filter_map(|(name, state)| match &state.failure {
            Some(failure) if failure.age() >= GRACE => {
                Some(failure.problem.clone()).filter(PathProblem::is_fault)
            }
            None if state.has_passed => None,
            _ => published.problems.iter().find(|problem| problem.peer == *name).cloned(),
        }))
    }
}

fn bounded(problems: impl Iterator<Item = PathProblem>) -> PathReport {
    let mut problems: Vec<_> = problems.collect();
    problems.sort_by_key(|problem| !problem.is_fault());
    let omitted = problems.len().saturating_sub(MAX_PROBLEMS) as u32;
    problems.truncate(MAX_PROBLEMS);
    PathReport { problems, omitted, ..PathReport::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(name: &str) -> Peer {
        Peer { name: name.into(), ..Peer::default() }
    }

    fn fault(peer: &str) -> Option<PathProblem> {
        let reason = PathProblem::UNREACHABLE.into();
        Some(PathProblem { peer: peer.into(), reason, ..PathProblem::default() })
    }

    fn reasons(report: PathReport) -> Vec<String> {
        report.problems.into_iter().map(|problem| problem.reason).collect()
    }

    /// A tracker with the peer `a`, and a clock in seconds.
    fn start() -> (Tracker, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let mut tracker = Tracker::new(start);
        assert_eq!(tracker.next_check(), None);
        tracker.set_peers(vec![peer("a")], start);
        (tracker, move |seconds| start + Duration::from_secs(seconds))
    }

    #[test]
    fn a_healthy_peer_is_checked_when_it_joins_and_then_rarely() {
        let (mut tracker, at) = start();
        assert_eq!(tracker.next_check(), Some(at(1)));
        tracker.record("a", None, at(1));
        assert_eq!(tracker.next_check(), Some(at(900)));
        tracker.set_peers(vec![peer("a"), peer("b")], at(5));
        assert_eq!((tracker.next_check(), tracker.take_due(at(6))), (Some(at(6)), vec![peer("b")]));
        tracker.record("b", None, at(6));
        assert_eq!(tracker.take_due(at(900)).len(), 2);
        assert_eq!(tracker.next_check(), Some(at(1800)));
    }

    #[test]
    fn a_new_peer_has_time_to_set_up_its_routes() {
        let (mut tracker, at) = start();
        tracker.record("a", fault("a"), at(3));
        assert_eq!(reasons(tracker.report(&[])), ["Unchecked"]);
        tracker.record("a", fault("a"), at(11));
        assert_eq!(reasons(tracker.report(&[])), ["Unreachable"]);
        assert_eq!(reasons(tracker.report(&["gone".into()])), ["Unchecked"]);
    }

    #[test]
    fn a_fault_is_reported_at_once_and_published_if_it_lasts() {
        let ((mut tracker, at), none) = (start(), PathReport::default());
        tracker.record("a", None, at(1));
        tracker.record("a", fault("a"), at(2));
        assert_eq!(reasons(tracker.report(&[])), ["Unreachable"]);
        assert_eq!((tracker.lasting(&none), tracker.next_check()), (none.clone(), Some(at(4))));
        tracker.record("a", fault("a"), at(12));
        let published = tracker.lasting(&none);
        assert_eq!(reasons(published.clone()), ["Unreachable"]);
        tracker.record("a", fault("a"), at(200));
        assert_eq!(tracker.lasting(&published), published);
        assert_eq!(tracker.next_check(), Some(at(260)));

        let (mut restarted, at) = start();
        assert_eq!(restarted.lasting(&published), published);
        restarted.record("a", None, at(1));
        assert_eq!(restarted.lasting(&published), none);
        tracker.set_peers(Vec::new(), at(201));
        assert_eq!(tracker.lasting(&published), none);
    }

    #[test]
    fn a_report_is_bounded() {
        let (mut tracker, at) = start();
        let names = Vec::from_iter((0..500).map(|number| format!("n{number}")));
        tracker.set_peers(names.iter().map(|name| peer(name)).collect(), at(0));
        names.iter().for_each(|name| tracker.record(name, fault(name), at(20)));
        let report = tracker.report(&[]);
        assert_eq!((report.problems.len(), report.omitted), (16, 484));
        assert_eq!(tracker.report(&["n99".into()]).problems[0].peer, "n99");
    }
}
