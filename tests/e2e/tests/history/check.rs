//! Checks that a history is linearizable across all keys, and that its watches are complete and
//! ordered. Pure.
//!
//! The watch events, sorted by revision, propose an order of the writes, so there is no search. The
//! proposal is not trusted: each change needs its own request whose precondition held, each response
//! must match a state, and the order must agree with real time. A history passes only if this
//! constructs a linearization, so wrong revisions cannot hide an anomaly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Change, Event, History, Item, Key, Operation, Request, Response, Revision, Watch};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Two different changes have the same revision.
    Divergence,
    WatchGap,
    /// An event is repeated or out of order.
    WatchOrder,
    /// An event does not fit the object's previous state.
    WrongEvent,
    /// A change was never requested, was rejected, violated its precondition or was applied twice.
    UnexplainedChange,
    /// An acknowledged write was lost, or every watch missed it.
    LostWrite,
    /// A write is ordered before something that was observed before the write started.
    WriteOrder,
    /// A read or a rejection matches only states that had been replaced before it started.
    StaleRead,
    /// A read or a rejection matches no state.
    ImpossibleRead,
}

#[derive(Debug)]
pub struct Anomaly {
    pub kind: Kind,
    pub detail: String,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Summary {
    pub changes: usize,
    /// Changes whose client did not learn the outcome.
    pub unacknowledged: usize,
}

/// The objects from one change until the next.
#[derive(Clone, Default)]
struct State {
    revision: Revision,
    items: BTreeMap<Key, Item>,
}

type Log = BTreeMap<Revision, (Change, Item)>;
/// For the index of each operation that took effect, the index of the state that it produced.
type Writes = BTreeMap<usize, usize>;

pub fn check(history: &History) -> Result<Summary, Anomaly> {
    let log = merge(&history.watches)?;
    history.watches.iter().try_for_each(|watch| check_watch(watch, &log))?;
    let (states, writes) = replay(&log, &history.operations)?;
    linearize(history, &states, &writes)?;
    let unacknowledged = writes.keys().filter(|at| history.operations[**at].is_unknown()).count();
    Ok(Summary { changes: log.len(), unacknowledged })
}

fn anomaly<T>(kind: Kind, detail: String) -> Result<T, Anomaly> {
    Err(Anomaly { kind, detail })
}

fn merge(watches: &[Watch]) -> Result<Log, Anomaly> {
    let mut log = Log::new();
    for (_, event) in watches.iter().flat_map(|watch| &watch.events) {
        if let Event::Change(change, item) = *event
            && let Some(other) = log.insert(item.revision, (change, item))
            && other != (change, item)
        {
            return anomaly(Kind::Divergence, format!("{event:?} and {other:?}"));
        }
    }
    Ok(log)
}

fn check_watch(watch: &Watch, log: &Log) -> Result<(), Anomaly> {
    let mut last = watch.from;
    for (time, event) in &watch.events {
        let context = || format!("{:?} sent {event:?} after {last} at {time:?}", watch.endpoint);
        // Every change below this revision must have been delivered.
        let bound = match event {
            Event::Change(_, item) => item.revision,
            Event::Bookmark(revision) => revision + 1,
        };
        if bound <= last {
            return anomaly(Kind::WatchOrder, context());
        }
        if let Some((_, missed)) = log.range(last + 1..bound).next() {
            return anomaly(Kind::WatchGap, format!("{}, without {missed:?}", context()));
        }
        last = event.revision();
    }
    Ok(())
}

/// Computes every state, and finds the request behind each change.
fn replay(log: &Log, operations: &[Operation]) -> Result<(Vec<State>, Writes), Anomaly> {
    let mut state = State::default();
    let (mut states, mut writes) = (vec![state.clone()], Writes::new());
    for &(change, item) in log.values() {
        state.revision = item.revision;
        let old = match change {
            Change::Deleted => state.items.remove(&item.key),
            _ => state.items.insert(item.key, item),
        };
        let context = || format!("{change:?} {item:?} follows {old:?}");
        let (key, value) = (item.key, item.value);
        let (requests, response) = match (change, old) {
            (Change::Added, None) => (vec![Request::Create(key, value)], Response::Written(item)),
            (Change::Modified, Some(old)) => (
                vec![Request::Patch(key, value), Request::Update(key, value, old.revision)],
                Response::Written(item),
            ),
            (Change::Deleted, Some(old)) if old.value == value => {
                (vec![Request::Delete(key, old.revision)], Response::Deleted)
            }
            _ => return anomaly(Kind::WrongEvent, context()),
        };
        // Only a deletion can have several candidates. If none was acknowledged, the earliest one
        // fits wherever another would.
        let cause = (operations.iter().enumerate())
            .filter(|(at, op)| requests.contains(&op.request) && !writes.contains_key(at))
            .filter(|(_, op)| op.response == response || op.is_unknown())
            .min_by_key(|(_, op)| (op.is_unknown(), op.start));
        let Some((at, _)) = cause else { return anomaly(Kind::UnexplainedChange, context()) };
        writes.insert(at, states.len());
        states.push(state.clone());
    }
    Ok((states, writes))
}

/// Gives each operation the earliest state that real time allows. A later state could only
/// constrain the following operations more.
fn linearize(history: &History, states: &[State], writes: &Writes) -> Result<(), Anomaly> {
    let events = history.watches.iter().flat_map(|watch| &watch.events);
    let mut observations: BTreeSet<(Duration, usize)> =
        events.map(|(time, event)| (*time, state_at(states, event.revision()))).collect();
    let mut operations: Vec<_> = history.operations.iter().enumerate().collect();
    operations.sort_by_key(|(_, op)| op.start);
    // The newest state that any client had observed when the operation started.
    let mut newest = 0;
    for (at, op) in operations {
        while let Some(&(time, state)) = observations.first()
            && time < op.start
        {
            newest = state.max(newest);
            observations.pop_first();
        }
        let fail = |kind| {
            let State { revision, items } = &states[newest];
            anomaly(kind, format!("{op:?} started after revision {revision} was seen: {items:?}"))
        };
        let state = match writes.get(&at) {
            Some(&state) if state <= newest => return fail(Kind::WriteOrder),
            _ if op.is_unknown() => continue,
            Some(&state) => state,
            None if op.is_acknowledged_write() => return fail(Kind::LostWrite),
            None => match (newest..states.len())
                .chain((0..newest).rev())
                .find(|state| explains(states, *state, op))
            {
                Some(state) if state >= newest || op.request == Request::CachedList => state,
                Some(_) => return fail(Kind::StaleRead),
                None => return fail(Kind::ImpossibleRead),
            },
        };
        observations.insert((op.end, state));
    }
    Ok(())
}

fn state_at(states: &[State], revision: Revision) -> usize {
    states.partition_point(|state| state.revision <= revision) - 1
}

/// True if a correct server in this state gives the response of a read or a rejected write.
fn explains(states: &[State], state: usize, op: &Operation) -> bool {
    use Request::*;
    let items = &states[state].items;
    match (op.request, &op.response) {
        (Get(key), Response::Found(item)) => items.get(&key) == Some(item),
        (Get(key) | Patch(key, _) | Update(key, ..) | Delete(key, _), Response::NotFound) => {
            !items.contains_key(&key)
        }
        (Create(key, _), Response::AlreadyExists) => items.contains_key(&key),
        (Update(key, _, expected) | Delete(key, expected), Response::Conflict) => {
            items.get(&key).is_some_and(|item| item.revision != expected)
        }
        (List | PaginatedList | CachedList, Response::Pages(pages)) => {
            state_at(states, pages[0].revision) == state
                && pages.iter().all(|page| page.revision == pages[0].revision)
                && pages.iter().flat_map(|page| &page.items).eq(items.values())
        }
        _ => false,
    }
}
