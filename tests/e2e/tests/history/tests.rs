//! The checker accepts what a correct cluster may do, and rejects each kind of anomaly.

use std::ops::Range;
use std::time::Duration;

use super::Change::{Added, Modified};
use super::Request::*;
use super::Response::*;
use super::check::Kind::{self, *};
use super::check::{Summary, check};
use super::*;

const A: Key = 0;
const B: Key = 1;
const A1: Item = Item { key: A, value: 1, revision: 10 };
const B2: Item = Item { key: B, value: 2, revision: 20 };
const A3: Item = Item { key: A, value: 3, revision: 30 };
const A4: Item = Item { key: A, value: 4, revision: 40 };
const ADD_A: Event = Event::Change(Added, A1);
const ADD_B: Event = Event::Change(Added, B2);
const SET_A3: Event = Event::Change(Modified, A3);
const SET_A4: Event = Event::Change(Modified, A4);
const DELETE_A: Event = Event::Change(Change::Deleted, Item { revision: 40, ..A3 });
const UNKNOWN: Response = Unknown(String::new());

/// Three writes, each at the time that equals its revision.
fn base() -> History {
    History::default()
        .op(9..11, Create(A, 1), Written(A1))
        .op(19..21, Create(B, 2), Written(B2))
        .op(25..35, Update(A, 3, 10), Written(A3))
        .watch(0, &[ADD_A, ADD_B, SET_A3])
}

fn pages(pages: &[(Revision, &[Item])]) -> Response {
    Pages(pages.iter().map(|&(revision, items)| Page { revision, items: items.into() }).collect())
}

impl History {
    fn op(mut self, time: Range<u64>, request: Request, response: Response) -> Self {
        let [start, end] = [time.start, time.end].map(Duration::from_secs);
        let endpoint = Endpoint { server: 0, protocol: Protocol::Rest };
        self.operations.push(Operation { endpoint, start, end, request, response });
        self
    }

    /// The events arrive at time 100.
    fn watch(mut self, from: Revision, events: &[Event]) -> Self {
        let events = events.iter().map(|event| (Duration::from_secs(100), *event)).collect();
        self.watches.push(Watch { endpoint: None, from, events });
        self
    }

    #[track_caller]
    fn passes(self) -> Summary {
        check(&self).expect("no anomaly")
    }

    #[track_caller]
    fn fails(self, kind: Kind) {
        let anomaly = check(&self).expect_err("an anomaly");
        assert_eq!(anomaly.kind, kind, "{}", anomaly.detail);
    }
}

#[test]
fn reads_follow_real_time() {
    base().op(26..28, Get(A), Found(A3)).op(27..40, Get(A), Found(A1)).passes();
    base().op(26..28, Get(A), Found(A3)).op(29..40, Get(A), Found(A1)).fails(StaleRead);
    base().op(35..37, Get(A), Found(A1)).passes();
    base().op(36..37, Get(A), Found(A1)).fails(StaleRead);
    base().op(36..37, Get(A), NotFound).fails(StaleRead);
    base().op(22..23, Get(A), Found(A3)).fails(WriteOrder);
    base().op(36..37, Get(A), Found(Item { value: 9, ..A3 })).fails(ImpossibleRead);
}

#[test]
fn revisions_are_verified() {
    let early = Item { key: 2, value: 4, revision: 25 };
    let events = [Event::Change(Added, early), Event::Change(Added, A3)];
    let first = || History::default().watch(0, &events).op(1..3, Create(A, 3), Written(A3));
    first().op(2..5, Create(2, 4), Written(early)).passes();
    first().op(4..5, Create(2, 4), Written(early)).fails(WriteOrder);
    let misreported = Written(Item { revision: 26, ..early });
    first().op(2..5, Create(2, 4), misreported).fails(UnexplainedChange);
    base().op(36..37, Get(A), Found(Item { revision: 31, ..A3 })).fails(ImpossibleRead);
    base().watch(20, &[Event::Change(Modified, Item { value: 9, ..A3 })]).fails(Divergence);
}

#[test]
fn acknowledged_writes_take_effect_and_rejected_writes_do_not() {
    let changed = || base().watch(30, &[SET_A4]);
    changed().op(39..41, Patch(A, 4), Written(A4)).passes();
    changed().fails(UnexplainedChange);
    changed().op(39..41, Update(A, 4, 30), Conflict).fails(UnexplainedChange);
    base().op(39..41, Patch(A, 4), Written(A4)).fails(LostWrite);
    base().op(39..41, Delete(A, 30), Deleted).fails(LostWrite);
}

#[test]
fn preconditions_hold() {
    let changed = |event| base().watch(30, &[event]);
    changed(SET_A4).op(39..41, Update(A, 4, 10), Written(A4)).fails(UnexplainedChange);
    changed(SET_A4).op(39..41, Create(A, 4), Written(A4)).fails(UnexplainedChange);
    changed(DELETE_A).op(39..41, Delete(A, 10), Deleted).fails(UnexplainedChange);
}

#[test]
fn rejections_are_reads() {
    base().op(26..27, Update(A, 4, 10), Conflict).op(36..37, Create(A, 5), AlreadyExists).passes();
    base().op(26..27, Delete(A, 10), Conflict).op(28..29, Get(A), Found(A1)).fails(StaleRead);
    base().op(36..37, Update(A, 4, 30), Conflict).fails(StaleRead);
    base().op(36..37, Patch(A, 4), NotFound).fails(StaleRead);
    base().op(36..37, Create(2, 4), AlreadyExists).fails(ImpossibleRead);
}

#[test]
fn a_write_with_an_unknown_outcome_happens_at_most_once_after_its_start() {
    let sent = || base().op(36..37, Patch(A, 4), UNKNOWN);
    let applied = || sent().watch(30, &[SET_A4]);
    assert_eq!(sent().passes(), Summary { changes: 3, unacknowledged: 0 });
    assert_eq!(applied().passes(), Summary { changes: 4, unacknowledged: 1 });
    applied().op(50..51, Get(A), Found(A3)).op(52..53, Get(A), Found(A4)).passes();
    applied().op(50..51, Get(A), Found(A4)).op(52..53, Get(A), Found(A3)).fails(StaleRead);
    applied().op(31..32, Get(A), Found(A4)).fails(WriteOrder);
    // Only a watch has seen it.
    applied().op(101..102, Get(A), Found(A3)).fails(StaleRead);
    sent().op(50..51, Get(A), Found(A4)).fails(ImpossibleRead);
    let again = Event::Change(Modified, Item { revision: 50, ..A4 });
    applied().watch(40, &[again]).fails(UnexplainedChange);
}

#[test]
fn one_of_several_deletes_takes_effect() {
    let gone = || base().watch(30, &[DELETE_A]).op(42..43, Get(A), NotFound);
    let deleted = || gone().op(39..41, Delete(A, 30), Deleted);
    gone().op(50..51, Delete(A, 30), UNKNOWN).op(36..37, Delete(A, 30), UNKNOWN).passes();
    gone().op(50..51, Delete(A, 30), UNKNOWN).fails(WriteOrder);
    deleted().op(36..37, Delete(A, 30), UNKNOWN).passes();
    deleted().op(39..41, Delete(A, 30), Deleted).fails(LostWrite);
    deleted().op(44..45, Get(A), Found(A3)).fails(StaleRead);
    let new = Item { revision: 50, ..A4 };
    let recreated =
        || deleted().op(49..51, Create(A, 4), Written(new)).watch(40, &[Event::Change(Added, new)]);
    recreated().passes();
    recreated().op(52..53, Get(A), NotFound).fails(StaleRead);
}

#[test]
fn a_list_is_the_state_at_its_revision() {
    let list = |of: &[(Revision, &[Item])]| base().op(1..40, PaginatedList, pages(of));
    list(&[(22, &[A1]), (22, &[B2])]).passes();
    list(&[(22, &[A1]), (23, &[B2])]).fails(ImpossibleRead);
    list(&[(12, &[A1]), (12, &[B2])]).fails(ImpossibleRead);
    list(&[(22, &[A1]), (22, &[])]).fails(ImpossibleRead);
    list(&[(22, &[A1]), (22, &[A1, B2])]).fails(ImpossibleRead);
    list(&[(30, &[A1, B2])]).fails(ImpossibleRead);
}

#[test]
fn only_a_cached_list_may_be_stale() {
    base().op(36..37, CachedList, pages(&[(22, &[A1, B2])])).passes();
    base().op(36..37, List, pages(&[(22, &[A1, B2])])).fails(StaleRead);
    base().op(36..37, CachedList, pages(&[(30, &[A3])])).fails(ImpossibleRead);
}

#[test]
fn watches_are_complete_and_ordered() {
    use Event::Bookmark;
    base().watch(0, &[ADD_A, Bookmark(10), Bookmark(19)]).watch(19, &[ADD_B]).passes();
    base().watch(0, &[ADD_A, SET_A3]).fails(WatchGap);
    base().watch(10, &[SET_A3]).fails(WatchGap);
    base().watch(10, &[Bookmark(20)]).fails(WatchGap);
    base().watch(0, &[ADD_B, ADD_A]).fails(WatchGap);
    base().watch(0, &[ADD_A, ADD_B, ADD_A]).fails(WatchOrder);
    base().watch(10, &[ADD_A]).fails(WatchOrder);
    base().watch(20, &[Bookmark(19)]).fails(WatchOrder);
}

#[test]
fn events_fit_the_previous_state() {
    base().watch(30, &[Event::Change(Added, A4)]).fails(WrongEvent);
    base().watch(30, &[Event::Change(Modified, Item { key: 2, ..A4 })]).fails(WrongEvent);
    base().watch(30, &[Event::Change(Change::Deleted, A4)]).fails(WrongEvent);
}
