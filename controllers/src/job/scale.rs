//! Which pods of a Job to make, and which are too many. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use skiff_proto::ObjectKey;
use skiff_proto::model::JobSpec;

use super::backoff;
use super::member::{Member, State, replaces_only_failed};
use super::per_index::{PerIndex, failures};
use super::policy::Outcome;
use super::tally::{Tally, completions, is_indexed};
use crate::podcontrol::{BURST_PODS, burst, rank};

/// A pod to be made; of a Job that is not Indexed it has nothing of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewPod {
    pub index: Option<u32>,
    /// Failures of its index until now, and those that were ignored; for Jobs that limit them.
    pub index_failures: Option<(u32, u32)>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Nothing,
    /// Too many, or too soon: removed without being counted.
    Discard(Vec<ObjectKey>),
    Create(Vec<NewPod>),
    /// A failed pod is not replaced before.
    Wait(Duration),
}

pub fn step(
    spec: &JobSpec,
    members: &[Member],
    tally: &Tally,
    per_index: Option<&PerIndex<'_>>,
    recent: &backoff::Failures,
    now: SystemTime,
) -> Step {
    let active: Vec<&Member> = members.iter().filter(|m| m.state == State::Active).collect();
    let wanted = wanted(spec, active.len(), tally.succeeded(spec, members));
    let surplus = surplus(spec, &active, active.len().saturating_sub(wanted), now);
    if !surplus.is_empty() {
        return Step::Discard(surplus);
    }
    let only_failed = replaces_only_failed(spec);
    let leaving = members.iter().filter(|member| only_failed && member.is_terminating());
    let missing = wanted.saturating_sub(active.len() + leaving.clone().count());
    let missing = burst(missing, active.iter().map(|member| &member.pod));
    if missing == 0 {
        return Step::Nothing;
    }
    if per_index.is_none() {
        let wait = recent.wait(now);
        if !wait.is_zero() {
            return Step::Wait(wait);
        }
    }
    if !is_indexed(spec) {
        return Step::Create(vec![NewPod::default(); missing]);
    }
    let mut taken = tally.completed.clone();
    per_index.iter().for_each(|per_index| taken.extend(&per_index.failed));
    let there = active.into_iter().chain(leaving).filter_map(|member| member.index);
    there.for_each(|index| taken.insert(index));
    // Of those that wait after a failure others may take the place.
    let waiting = per_index.map_or(0, |per_index| per_index.waiting.len());
    let free = taken.missing(missing + waiting, completions(spec));
    by_index(spec, free, missing, per_index, now)
}

fn wanted(spec: &JobSpec, active: usize, succeeded: i32) -> usize {
    let parallelism = spec.parallelism.unwrap_or(1);
    let wanted = match spec.completions {
        _ if spec.suspend => 0,
        Some(completions) => completions.saturating_sub(succeeded).min(parallelism),
        // One success says that the work is done: the others may finish theirs.
        None if succeeded > 0 => return active,
        None => parallelism,
    };
    usize::try_from(wanted).unwrap_or(0)
}

/// At least so many; of an Indexed Job also those without an index of their own.
fn surplus(spec: &JobSpec, active: &[&Member], at_least: usize, now: SystemTime) -> Vec<ObjectKey> {
    let ranked = |members: Vec<&Member>| {
        let pods = members.into_iter().map(|member| member.pod.clone()).collect();
        rank::first_to_go(pods, &[], now)
    };
    let (mut gone, mut left) = (Vec::new(), active.to_vec());
    if is_indexed(spec) {
        let mut by_index: BTreeMap<Option<u32>, Vec<&Member>> = BTreeMap::new();
        active.iter().for_each(|member| by_index.entry(member.index).or_default().push(member));
        for (index, mut members) in by_index {
            let keep = usize::from(index.is_some());
            if members.len() > keep {
                let last = members.len() - keep;
                gone.extend(ranked(std::mem::take(&mut members)).into_iter().take(last));
            }
        }
        left.retain(|member| gone.iter().all(|pod| pod.object.uid() != member.uid()));
    }
    if gone.len() < at_least {
        gone.extend(ranked(left).into_iter().take(at_least - gone.len()));
    }
    gone.iter().take(BURST_PODS).map(|pod| pod.object.key()).collect()
}

fn by_index(
    spec: &JobSpec,
    free: Vec<u32>,
    count: usize,
    per_index: Option<&PerIndex<'_>>,
    now: SystemTime,
) -> Step {
    let (mut pods, mut soonest) = (Vec::new(), None);
    for index in free {
        if pods.len() == count {
            break;
        }
        let before = per_index.and_then(|per_index| per_index.waiting.get(&index).copied());
        let wait = before.map_or(Duration::ZERO, |member| {
            backoff::left(failures(member).saturating_add(1), member.finished_at(), now)
        });
        if wait.is_zero() {
            let index_failures =
                per_index.map(|_| before.map_or((0, 0), |m| with_its_own(spec, m)));
            pods.push(NewPod { index: Some(index), index_failures });
        } else {
            soonest = Some(soonest.map_or(wait, |soonest: Duration| soonest.min(wait)));
        }
    }
    match soonest {
        Some(wait) if pods.is_empty() => Step::Wait(wait),
        _ if pods.is_empty() => Step::Nothing,
        // Their coming brings the next look, which sees who has to wait.
        _ => Step::Create(pods),
    }
}

fn with_its_own(spec: &JobSpec, failed: &Member) -> (u32, u32) {
    let (counted, ignored) = failed.earlier_failures();
    match failed.outcome(spec) {
        Outcome::Ignore => (counted, ignored.saturating_add(1)),
        _ => (counted.saturating_add(1), ignored),
    }
}
