//! Counting the pods of a Job that have ended. Pure.
//!
//! A pod is counted in three steps, so that no crash loses it and none counts it twice:
//!
//! 1. its uid stands in `status.uncountedTerminatedPods`, while its finalizer keeps it in the API;
//! 2. the finalizer goes;
//! 3. the uid leaves the list and the counter rises, in one write.
//!
//! An Indexed Job lists the index in `status.completedIndexes` instead of the uid of a pod that
//! succeeded: listing it again changes nothing.

use std::collections::HashSet;

use skiff_proto::ObjectKey;
use skiff_proto::model::{JobSpec, JobStatus, UncountedTerminatedPods};

use super::indexes::Indexes;
use super::member::{Member, State};
use super::policy::Outcome;

/// Uids in a status, which must stay small; those beyond wait for the next pass.
const MOST_UNCOUNTED: usize = 500;

pub struct Tally {
    /// The counters of the status, with those whose finalizer has gone since.
    succeeded: i32,
    failed: i32,
    uncounted: UncountedTerminatedPods,
    /// The uids in `uncounted`.
    known: HashSet<String>,
    /// Of an Indexed Job, with those that have ended just now.
    pub completed: Indexes,
}

/// How a Job ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Success,
    Failure,
}

impl Tally {
    pub fn new(spec: &JobSpec, status: &JobStatus, members: &[Member]) -> Self {
        let tracked = members.iter().filter(|member| member.tracked);
        let uids: HashSet<&str> = tracked.clone().map(Member::uid).collect();
        let mut uncounted = status.uncounted_terminated_pods.clone().unwrap_or_default();
        let settle = |list: &mut Vec<String>| {
            let before = list.len();
            list.retain(|uid| uids.contains(&**uid));
            count(before - list.len())
        };
        let succeeded = status.succeeded.saturating_add(settle(&mut uncounted.succeeded));
        let failed = status.failed.saturating_add(settle(&mut uncounted.failed));
        let mut completed = Indexes::default();
        if is_indexed(spec) {
            completed = Indexes::parse(&status.completed_indexes, completions(spec));
            let ended = tracked.filter(|member| member.state == State::Succeeded);
            ended.filter_map(|member| member.index).for_each(|index| completed.insert(index));
        }
        let known = uncounted.succeeded.iter().chain(&uncounted.failed).cloned().collect();
        Self { succeeded, failed, uncounted, known, completed }
    }

    /// All that succeeded, those among `members` included that are in no counter yet.
    pub fn succeeded(&self, spec: &JobSpec, members: &[Member]) -> i32 {
        if is_indexed(spec) {
            return count(self.completed.len());
        }
        let new = members.iter().filter(|member| {
            member.tracked && member.state == State::Succeeded && !self.known.contains(member.uid())
        });
        self.succeeded.saturating_add(count(self.uncounted.succeeded.len() + new.count()))
    }

    /// All failures that count.
    pub fn failed(&self, spec: &JobSpec, members: &[Member]) -> i32 {
        let new = members.iter().filter(|member| {
            member.tracked
                && member.state == State::Failed
                && !self.known.contains(member.uid())
                && counts(spec, member)
        });
        self.failed.saturating_add(count(self.uncounted.failed.len() + new.count()))
    }

    /// Puts down who has ended, and returns those whose finalizer may go once that is written.
    /// With the end of its Job every pod is let go; one that still runs then has failed with it.
    /// `kept` are failed pods that wait for their successor.
    pub fn record(
        self,
        spec: &JobSpec,
        status: &mut JobStatus,
        members: &[Member],
        end: Option<End>,
        is_over: bool,
        kept: &HashSet<&str>,
    ) -> Vec<ObjectKey> {
        let Self { succeeded, failed, mut uncounted, mut known, completed } = self;
        let mut released = Vec::new();
        for member in members.iter().filter(|member| member.tracked) {
            let uid = member.uid();
            let list = match member.state {
                State::Succeeded if is_indexed(spec) => None,
                State::Succeeded => Some(&mut uncounted.succeeded),
                State::Failed if !is_over && kept.contains(uid) => continue,
                State::Failed => counts(spec, member).then_some(&mut uncounted.failed),
                _ if !is_over => continue,
                _ if end != Some(End::Failure) => None,
                _ => counts(spec, member).then_some(&mut uncounted.failed),
            };
            if let Some(list) = list
                && !known.contains(uid)
            {
                if known.len() >= MOST_UNCOUNTED {
                    continue;
                }
                known.insert(uid.to_owned());
                list.push(uid.to_owned());
            }
            released.push(member.pod.object.key());
        }
        released.truncate(MOST_UNCOUNTED);
        (status.succeeded, status.failed) = (succeeded, failed);
        if is_indexed(spec) {
            status.succeeded = count(completed.len());
            status.completed_indexes = completed.to_string();
        }
        status.uncounted_terminated_pods = Some(uncounted);
        released
    }
}

/// Whether a pod's failure is one of the Job's.
fn counts(spec: &JobSpec, member: &Member) -> bool {
    let belongs = !is_indexed(spec) || member.index.is_some();
    belongs && member.outcome(spec) != Outcome::Ignore
}

pub fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode == "Indexed"
}

pub fn completions(spec: &JobSpec) -> u32 {
    spec.completions.and_then(|completions| u32::try_from(completions).ok()).unwrap_or(0)
}

pub fn count(of: usize) -> i32 {
    i32::try_from(of).unwrap_or(i32::MAX)
}
