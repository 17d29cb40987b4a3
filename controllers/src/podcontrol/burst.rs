//! Limits on the pods that one reconcile creates or deletes.

use crate::caches::pod::{Phase, Pod};

/// Pods made or removed in one pass; the next pass brings the rest. Upstream's BurstReplicas.
pub const BURST_PODS: usize = 500;
/// Pods of one workload that wait for a node or for their start. More of them, as a Job of ten million has, would only fill the store.
const MOST_WAITING: usize = 10_000;

/// How many of the missing pods to make now.
pub fn burst<'p>(missing: usize, pods: impl IntoIterator<Item = &'p Pod>) -> usize {
    // By the phase, since a template may name a node, even one that is not there.
    let waiting = pods.into_iter().filter(|pod| pod.value.phase == Phase::Pending).count();
    missing.min(BURST_PODS).min(MOST_WAITING.saturating_sub(waiting))
}
