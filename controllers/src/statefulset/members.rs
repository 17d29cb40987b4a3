//! The pods of a set in their row: what the next step is, one after the other or all at once.
//! Pure.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use skiff_client::cache::Entry;
use skiff_proto::ObjectKey;
use skiff_proto::model::StatefulSet;

use super::pod;
use crate::caches::pod::{Phase, Pod};
use crate::podcontrol::burst;

/// Pods made or removed in one pass.
const MAX_BATCH: usize = 500;

pub struct Members<'a> {
    set: &'a Entry<StatefulSet>,
    /// The ordinals that there are to be.
    pub wanted: Range<i64>,
    /// Those within the range.
    pub replicas: BTreeMap<i64, &'a Pod>,
    /// Those beyond.
    pub condemned: BTreeMap<i64, &'a Pod>,
    now: SystemTime,
}

/// What brings the right number of pods about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scale {
    /// They are all there, and no others.
    Done,
    /// A pod has to start or to end first.
    Wait,
    Create(Vec<i64>),
    Delete(Vec<ObjectKey>),
}

impl<'a> Members<'a> {
    pub fn new(set: &'a Entry<StatefulSet>, pods: &'a [Pod], now: SystemTime) -> Self {
        let spec = &set.value.spec;
        let start = spec.ordinals.as_ref().map_or(0, |ordinals| i64::from(ordinals.start));
        let wanted = start..start + i64::from(spec.replicas.unwrap_or(1).max(0));
        let named = pods
            .iter()
            .filter_map(|pod| Some((pod::ordinal(set.object.name(), pod.object.name())?, pod)));
        let (replicas, condemned) = named.partition(|(ordinal, _)| wanted.contains(ordinal));
        Self { set, wanted, replicas, condemned, now }
    }

    fn min_ready(&self) -> Duration {
        let seconds = self.set.value.spec.min_ready_seconds;
        Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
    }

    pub fn is_ready(pod: &Pod) -> bool {
        pod.value.phase == Phase::Running && pod.value.ready
    }

    pub fn is_available(&self, pod: &Pod) -> bool {
        Self::is_ready(pod) && pod.value.is_available(self.min_ready(), self.now)
    }

    fn serves(&self, pod: &Pod) -> bool {
        self.is_available(pod) && !pod.object.is_terminating()
    }

    /// When a ready pod becomes available by the mere passing of time.
    pub fn next_availability(&self) -> Option<Duration> {
        let pods = self.replicas.values().chain(self.condemned.values());
        let waits = pods.filter_map(|pod| pod.value.available_in(self.min_ready(), self.now));
        waits.filter(|wait| !wait.is_zero()).min()
    }

    /// `OrderedReady`: a pod comes when all before it are available, and the last goes first.
    pub fn scale_in_order(&self) -> Scale {
        for ordinal in self.wanted.clone() {
            let Some(pod) = self.replicas.get(&ordinal) else {
                return Scale::Create(vec![ordinal]);
            };
            if pod.object.is_terminating() {
                return Scale::Wait;
            }
            // Its name is free for another only when it is gone.
            if pod.value.phase.is_terminal() {
                return Scale::Delete(vec![pod.object.key()]);
            }
            if !self.is_available(pod) {
                return Scale::Wait;
            }
        }
        let Some((last, pod)) = self.condemned.last_key_value() else { return Scale::Done };
        if pod.object.is_terminating() {
            return Scale::Wait;
        }
        // One that does not serve holds up those behind it, but not one that never will.
        let broken_before = self.condemned.range(..last).any(|(_, pod)| !self.serves(pod));
        if broken_before && !self.is_available(pod) && !pod.value.phase.is_terminal() {
            return Scale::Wait;
        }
        Scale::Delete(vec![pod.object.key()])
    }

    /// `Parallel`: all that is missing and all that is too much, whatever the others do.
    pub fn scale_at_once(&self) -> Scale {
        let goes = |pod: &&&Pod| !pod.object.is_terminating();
        let ended = self.replicas.values().filter(|pod| pod.value.phase.is_terminal());
        let surplus = self.condemned.values().rev().chain(ended).filter(goes);
        let surplus: Vec<ObjectKey> = surplus.take(MAX_BATCH).map(|p| p.object.key()).collect();
        if !surplus.is_empty() {
            return Scale::Delete(surplus);
        }
        let missing = self.wanted.clone().filter(|ordinal| !self.replicas.contains_key(ordinal));
        let missing: Vec<i64> =
            missing.take(burst(MAX_BATCH, self.replicas.values().copied())).collect();
        if missing.is_empty() { Scale::Done } else { Scale::Create(missing) }
    }

    /// How many pods of this revision do not serve.
    pub fn unavailable_of(&self, revision: &str) -> usize {
        let of_revision =
            self.replicas.values().filter(|pod| pod::revision(&pod.object) == revision);
        of_revision.filter(|pod| !self.serves(pod)).count()
    }

    /// Pods of another revision that may be replaced now, the last first. Those that do not serve
    /// come first, unless `max_unavailable` updated pods do not serve either, because the new revision may be broken.
    pub fn outdated(&self, revision: &str, partition: i64, max_unavailable: usize) -> Vec<&'a Pod> {
        let from = self.wanted.start.saturating_add(partition);
        let old =
            |pod: &&Pod| pod::revision(&pod.object) != revision && !pod.object.is_terminating();
        let candidates = self.replicas.range(from..).rev().map(|(_, pod)| *pod).filter(old);
        let (healthy, broken): (Vec<&Pod>, Vec<&Pod>) = candidates.partition(|p| self.serves(p));
        // An update of one pod at a time does not wait for the pods below the partition.
        let first = if max_unavailable == 1 { from } else { self.wanted.start };
        let serving = self.replicas.range(first..).filter(|(_, pod)| self.serves(pod)).count();
        let wanted = usize::try_from(self.wanted.end.saturating_sub(first)).unwrap_or(0);
        let budget = max_unavailable.saturating_sub(wanted.saturating_sub(serving));
        let replaced = self
            .replicas
            .values()
            .filter(|pod| pod.object.is_terminating() && pod::revision(&pod.object) != revision);
        let stalled = self.unavailable_of(revision) + replaced.count();
        let broken = broken.into_iter().take(max_unavailable.saturating_sub(stalled));
        broken.chain(healthy.into_iter().take(budget)).take(MAX_BATCH).collect()
    }
}
