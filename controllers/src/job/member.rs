//! One pod as its Job sees it.

use std::collections::HashSet;

use skiff_proto::Timestamp;
use skiff_proto::model::JobSpec;

use super::policy::{self, Outcome};
use crate::caches::job::facts::{self, Facts};
use crate::caches::pod::{Phase, Pod, is_active};

#[derive(Debug, Clone)]
pub struct Member {
    pub pod: Pod,
    /// It carries the Job's finalizer: it is not in the counters.
    pub tracked: bool,
    pub state: State,
    /// `None`: it has none, or the Job has no such index (any more).
    pub index: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Active,
    /// On its way out, and not counted as failed before it has ended.
    Leaving,
    Succeeded,
    Failed,
}

impl Member {
    /// `untracked`: the cache still shows a finalizer on these that we took off.
    pub fn new(pod: Pod, spec: &JobSpec, untracked: &HashSet<String>) -> Self {
        let going = pod.object.is_terminating();
        let state = match pod.value.phase {
            Phase::Succeeded => State::Succeeded,
            Phase::Failed => State::Failed,
            _ if going && !replaces_only_failed(spec) => State::Failed,
            _ if going => State::Leaving,
            _ => State::Active,
        };
        debug_assert_eq!(is_active(&pod), state == State::Active);
        let completions = spec.completions.and_then(|count| u32::try_from(count).ok()).unwrap_or(0);
        let index = pod.value.job.as_deref().and_then(|facts| facts.index);
        Self {
            tracked: facts::is_tracked(&pod.object) && !untracked.contains(pod.object.uid()),
            index: index.filter(|index| *index < completions),
            state,
            pod,
        }
    }

    pub fn uid(&self) -> &str {
        self.pod.object.uid()
    }

    /// Asked to go, and its containers may still run.
    pub fn is_terminating(&self) -> bool {
        self.pod.object.is_terminating() && !self.pod.value.phase.is_terminal()
    }

    pub fn finished_at(&self) -> Option<Timestamp> {
        self.facts(|facts| facts.finished_at).flatten()
    }

    pub fn facts<T>(&self, read: impl FnOnce(&Facts) -> T) -> Option<T> {
        self.pod.value.job.as_deref().map(read)
    }

    /// What its failure means to the Job.
    pub fn outcome(&self, spec: &JobSpec) -> Outcome {
        let rules = spec.pod_failure_policy.as_ref();
        let outcome = self.facts(|facts| policy::outcome(rules, &self.pod, facts));
        outcome.unwrap_or(Outcome::Count)
    }

    /// Failures of its index before it: those that count, and those that were ignored.
    pub fn earlier_failures(&self) -> (u32, u32) {
        let earlier = |facts: &Facts| (facts.index_failures, facts.index_ignored_failures);
        self.facts(earlier).unwrap_or_default()
    }
}

/// Whether a pod is replaced only once it has ended.
pub fn replaces_only_failed(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy == "Failed" || spec.pod_failure_policy.is_some()
}
