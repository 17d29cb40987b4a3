//! Divides the server's seats among the priority levels, and decides which request runs next. Pure.
//!
//! A level can always use its own seats. Beyond them it borrows, per request, from the lendable
//! seats that are idle. A lender does not wait for a borrower to finish, so the total can briefly
//! exceed the server's seats.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::Deserialize;

/// Validation allows at most 15.
const MAX_HAND_SIZE: usize = 16;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct LevelSpec {
    /// `None` for the exempt level.
    limited: Option<Shares>,
    exempt: Shares,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Shares {
    nominal_concurrency_shares: u32,
    lendable_percent: u32,
    borrowing_limit_percent: Option<u32>,
    limit_response: LimitResponse,
}

#[derive(Debug, Default, Deserialize)]
struct LimitResponse {
    /// `None` for the type `Reject`.
    queuing: Option<Queuing>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Queuing {
    queues: usize,
    hand_size: usize,
    queue_length_limit: usize,
}

impl LevelSpec {
    pub fn is_exempt(&self) -> bool {
        self.limited.is_none()
    }

    pub fn rejects(&self) -> bool {
        self.limited.as_ref().is_some_and(|limited| limited.limit_response.queuing.is_none())
    }

    fn shares(&self) -> &Shares {
        self.limited.as_ref().unwrap_or(&self.exempt)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rejection {
    ConcurrencyLimit,
    QueueFull,
    Timeout,
}

/// Where a request waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    queue: usize,
    arrival: u64,
}

/// `W` is what wakes a waiting request.
#[derive(Debug)]
pub struct Seats<W> {
    levels: BTreeMap<Arc<str>, Level<W>>,
    arrivals: u64,
}

#[derive(Debug)]
pub struct Level<W> {
    pub nominal: u64,
    pub running: u64,
    pub rejected: BTreeMap<Rejection, u64>,
    lendable: u64,
    /// The most that may run, with borrowed seats.
    ceiling: u64,
    is_exempt: bool,
    queuing: Option<Queuing>,
    /// Its object was deleted. It stays until its requests have finished.
    is_retired: bool,
    /// The queues that are not empty, each ordered by arrival.
    queues: BTreeMap<usize, BTreeMap<u64, W>>,
    /// The keys of `queues`, in the order in which they are served.
    turns: VecDeque<usize>,
}

impl<W> Default for Seats<W> {
    fn default() -> Self {
        Self { levels: BTreeMap::new(), arrivals: 0 }
    }
}

impl<W> Seats<W> {
    /// Applies a new set of levels, and returns the waiting requests that now have a seat.
    pub fn configure(&mut self, total_seats: u32, specs: &[(Arc<str>, &LevelSpec)]) -> Vec<W> {
        let shares_of = |spec: &LevelSpec| u64::from(spec.shares().nominal_concurrency_shares);
        let all_shares = specs.iter().map(|(_, spec)| shares_of(spec)).sum::<u64>().max(1);
        for level in self.levels.values_mut() {
            (level.is_retired, level.lendable) = (true, 0);
        }
        for (name, spec) in specs {
            let nominal = (u64::from(total_seats) * shares_of(spec)).div_ceil(all_shares);
            let part = |percent: u32| (nominal * u64::from(percent) + 50) / 100;
            let shares = spec.shares();
            let level = self.levels.entry(name.clone()).or_insert_with(Level::new);
            level.nominal = nominal;
            level.lendable = part(shares.lendable_percent);
            level.ceiling = shares.borrowing_limit_percent.map_or(u64::MAX, |p| nominal + part(p));
            level.is_exempt = spec.is_exempt();
            level.queuing = shares.limit_response.queuing;
            level.is_retired = false;
        }
        self.levels.retain(|_, level| !level.is_drained());
        self.dispatch()
    }

    /// Takes a seat (`None`) or a place in one of the flow's queues. Either is returned with
    /// [`Self::release`].
    pub fn request(
        &mut self,
        name: &str,
        flow_hash: impl FnOnce() -> u64,
        waker: impl FnOnce() -> W,
    ) -> Result<Option<Place>, Rejection> {
        // After each dispatch no waiting request could run, so this one overtakes none.
        let runs = self.levels.get(name).is_some_and(|level| {
            level.has_own_seat() || (level.running < level.ceiling && self.has_seat_to_lend())
        });
        let level = self.levels.get_mut(name).ok_or(Rejection::ConcurrencyLimit)?;
        if runs {
            level.running += 1;
            return Ok(None);
        }
        let queuing = level.queuing.ok_or(Rejection::ConcurrencyLimit)?;
        let length = |queue: &usize| level.queues.get(queue).map_or(0, BTreeMap::len);
        let shortest = hand(flow_hash(), queuing).min_by_key(length);
        let queue = shortest
            .filter(|queue| length(queue) < queuing.queue_length_limit)
            .ok_or(Rejection::QueueFull)?;
        let waiting = level.queues.entry(queue).or_default();
        if waiting.is_empty() {
            level.turns.push_back(queue);
        }
        self.arrivals += 1;
        waiting.insert(self.arrivals, waker());
        Ok(Some(Place { queue, arrival: self.arrivals }))
    }

    /// Ends a request, whether it still waits or runs. Returns the requests that now have a seat.
    pub fn release(&mut self, name: &str, place: Option<Place>) -> Vec<W> {
        let Some(level) = self.levels.get_mut(name) else { return Vec::new() };
        if !place.is_some_and(|place| level.leave_queue(place)) {
            level.running = level.running.saturating_sub(1);
        }
        if level.is_drained() {
            self.levels.remove(name);
        }
        self.dispatch()
    }

    pub fn count_rejection(&mut self, name: &str, reason: Rejection) {
        if let Some(level) = self.levels.get_mut(name) {
            *level.rejected.entry(reason).or_default() += 1;
        }
    }

    pub fn levels(&self) -> &BTreeMap<Arc<str>, Level<W>> {
        &self.levels
    }

    fn has_seat_to_lend(&self) -> bool {
        let idle =
            |level: &Level<W>| level.nominal.saturating_sub(level.running).min(level.lendable);
        let (offered, borrowed) =
            self.levels.values().fold((0, 0), |(offered, borrowed), level| {
                (offered + idle(level), borrowed + level.borrowed())
            });
        borrowed < offered
    }

    fn dispatch(&mut self) -> Vec<W> {
        let mut woken = Vec::new();
        let mut any_waits = false;
        for level in self.levels.values_mut() {
            while level.has_own_seat()
                && let Some(waker) = level.start_next()
            {
                woken.push(waker);
            }
            any_waits |= !level.turns.is_empty();
        }
        while any_waits && self.has_seat_to_lend() {
            // Borrowers get seats in proportion to their own.
            let borrowers = self.levels.values_mut();
            let next = borrowers
                .filter(|level| !level.turns.is_empty() && level.running < level.ceiling)
                .min_by_key(|level| (level.borrowed() << 16) / level.nominal.max(1));
            let Some(waker) = next.and_then(Level::start_next) else { break };
            woken.push(waker);
        }
        woken
    }
}

impl<W> Level<W> {
    fn new() -> Self {
        Self {
            nominal: 0,
            running: 0,
            rejected: BTreeMap::new(),
            lendable: 0,
            ceiling: 0,
            is_exempt: false,
            queuing: None,
            is_retired: false,
            queues: BTreeMap::new(),
            turns: VecDeque::new(),
        }
    }

    pub fn waiting(&self) -> usize {
        self.queues.values().map(BTreeMap::len).sum()
    }

    fn has_own_seat(&self) -> bool {
        self.is_exempt || self.running < self.nominal
    }

    fn borrowed(&self) -> u64 {
        if self.is_exempt { 0 } else { self.running.saturating_sub(self.nominal) }
    }

    fn is_drained(&self) -> bool {
        self.is_retired && self.running == 0 && self.turns.is_empty()
    }

    /// Gives a seat to the oldest request of the queue whose turn it is.
    fn start_next(&mut self) -> Option<W> {
        let queue = self.turns.pop_front()?;
        let waiting = self.queues.get_mut(&queue)?;
        let (_, waker) = waiting.pop_first()?;
        if waiting.is_empty() {
            self.queues.remove(&queue);
        } else {
            self.turns.push_back(queue);
        }
        self.running += 1;
        Some(waker)
    }

    /// False if the request already has a seat.
    fn leave_queue(&mut self, Place { queue, arrival }: Place) -> bool {
        let Some(waiting) = self.queues.get_mut(&queue) else { return false };
        let was_waiting = waiting.remove(&arrival).is_some();
        if waiting.is_empty() {
            self.queues.remove(&queue);
            self.turns.retain(|other| *other != queue);
        }
        was_waiting
    }
}

/// Shuffle sharding: each flow has its own few queues, so two flows rarely share all of them.
fn hand(flow_hash: u64, queuing: Queuing) -> impl Iterator<Item = usize> {
    let size = queuing.hand_size.min(queuing.queues).min(MAX_HAND_SIZE);
    let mut dealer = StdRng::seed_from_u64(flow_hash);
    rand::seq::index::sample(&mut dealer, queuing.queues, size).into_iter()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    type Named = Seats<&'static str>;

    fn level(
        shares: u32,
        lendable: u32,
        borrowing: Option<u32>,
        queuing: Option<[u32; 3]>,
    ) -> Value {
        let queuing = queuing.map(|[queues, hand, length]| {
            json!({"queues": queues, "handSize": hand, "queueLengthLimit": length})
        });
        json!({"limited": {"nominalConcurrencyShares": shares, "lendablePercent": lendable,
            "borrowingLimitPercent": borrowing, "limitResponse": {"queuing": queuing}}})
    }

    fn configure(seats: &mut Named, total: u32, levels: &[(&str, Value)]) -> Vec<&'static str> {
        let parse = |(_, spec): &(&str, Value)| LevelSpec::deserialize(spec).expect("a spec");
        let specs: Vec<LevelSpec> = levels.iter().map(parse).collect();
        let names = levels.iter().map(|(name, _)| Arc::from(*name));
        seats.configure(total, &names.zip(&specs).collect::<Vec<_>>())
    }

    fn seats(total: u32, levels: &[(&str, Value)]) -> Named {
        let mut seats = Seats::default();
        configure(&mut seats, total, levels);
        seats
    }

    /// Sends requests until one does not run at once, up to 100. Returns how many run.
    fn fill(seats: &mut Named, name: &'static str) -> usize {
        (0..100).take_while(|_| seats.request(name, || 0, || name) == Ok(None)).count()
    }

    #[test]
    fn seats_follow_the_shares_and_are_rounded_up() {
        let exempt = json!({"exempt": {"nominalConcurrencyShares": 2}});
        let [a, b, jail] = [1, 4, 0].map(|shares| level(shares, 0, None, None));
        let mut seats = seats(10, &[("a", a), ("b", b), ("jail", jail), ("exempt", exempt)]);
        assert_eq!(["a", "b", "jail", "exempt"].map(|name| fill(&mut seats, name)), [2, 6, 0, 100]);
        assert_eq!(seats.request("a", || 0, || ""), Err(Rejection::ConcurrencyLimit));
    }

    #[test]
    fn only_idle_lendable_seats_are_borrowed_and_the_lender_never_waits() {
        let levels = [
            ("lender", level(10, 60, None, None)),
            ("capped", level(10, 0, Some(20), None)),
            ("greedy", level(10, 0, None, None)),
        ];
        let mut idle = seats(30, &levels);
        assert_eq!(["capped", "greedy", "lender"].map(|name| fill(&mut idle, name)), [12, 14, 10]);
        let mut busy = seats(30, &levels);
        assert_eq!(["lender", "greedy"].map(|name| fill(&mut busy, name)), [10, 10]);
    }

    #[test]
    fn a_freed_lendable_seat_goes_to_the_level_that_has_borrowed_least() {
        let [lender, a, b] = [100, 0, 0].map(|lends| level(2, lends, None, Some([1, 1, 9])));
        let mut seats = seats(6, &[("lender", lender), ("a", a), ("b", b)]);
        for _ in 0..2 {
            assert_eq!(seats.request("lender", || 0, || ""), Ok(None));
        }
        assert_eq!(["a", "a", "b"].map(|name| fill(&mut seats, name)), [2, 0, 2]);
        assert_eq!([(); 2].map(|()| seats.release("lender", None)), [["a"], ["b"]]);
    }

    #[test]
    fn a_flood_fills_its_own_queues_and_another_flow_gets_a_turn() {
        let mut seats = seats(1, &[("a", level(1, 0, None, Some([1000, 2, 5])))]);
        let mut flood = std::iter::from_fn(|| seats.request("a", || 1, || "flood").ok());
        assert_eq!((flood.next(), flood.count()), (Some(None), 10));
        assert_eq!(seats.request("a", || 1, || "flood"), Err(Rejection::QueueFull));
        assert!(matches!(seats.request("a", || 2, || "other"), Ok(Some(_))));
        let order: Vec<_> = (0..4).flat_map(|_| seats.release("a", None)).collect();
        assert_eq!(order, ["flood", "flood", "other", "flood"]);
    }

    #[test]
    fn a_request_that_gives_up_frees_its_place_or_its_seat() {
        let mut seats = seats(1, &[("a", level(1, 0, None, Some([1, 1, 9])))]);
        let [first, second, third, _] =
            ["1", "2", "3", "4"].map(|name| seats.request("a", || 0, || name).expect("accepted"));
        assert!(seats.release("a", second).is_empty());
        assert_eq!(seats.release("a", first), ["3"]);
        assert_eq!(seats.release("a", third), ["4"]);
    }

    #[test]
    fn a_change_applies_to_waiting_requests_and_a_deleted_level_drains() {
        let queue = |shares| level(shares, 0, None, Some([1, 1, 9]));
        let mut seats = seats(4, &[("a", queue(1)), ("b", queue(3))]);
        assert_eq!(["a", "a"].map(|name| fill(&mut seats, name)), [1, 0]);
        assert_eq!(configure(&mut seats, 4, &[("a", queue(1)), ("b", queue(1))]), ["a"]);
        assert!(configure(&mut seats, 4, &[("b", queue(1))]).is_empty());
        let woken: Vec<_> = (0..3).flat_map(|_| seats.release("a", None)).collect();
        assert_eq!((woken, seats.levels().len()), (vec!["a"], 1));
    }
}
