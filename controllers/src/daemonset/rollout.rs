//! Replacing pods of an older template, node by node, within `maxUnavailable` or `maxSurge`. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use skiff_client::cache::Entry;
use skiff_proto::IntOrString;
use skiff_proto::model::DaemonSet;

use super::placement::Verdict;
use super::plan::{Changes, OnNode};
use super::pod::hash_of;
use crate::caches::pod::Pod;

pub fn min_ready(set: &Entry<DaemonSet>) -> Duration {
    Duration::from_secs(u64::try_from(set.value.spec.min_ready_seconds).unwrap_or(0))
}

/// `maxUnavailable` and `maxSurge` for so many nodes. One of them is above zero.
fn limits(set: &Entry<DaemonSet>, nodes: usize) -> (usize, usize) {
    let nodes = i32::try_from(nodes).unwrap_or(i32::MAX);
    let rolling = set.value.spec.update_strategy.rolling_update.as_ref();
    let scaled = |limit: Option<&IntOrString>| {
        let scaled = limit.and_then(|limit| limit.scaled(nodes, true));
        scaled.and_then(|n| usize::try_from(n).ok()).unwrap_or(0)
    };
    let surge = scaled(rolling.and_then(|r| r.max_surge.as_ref()));
    let unavailable = scaled(rolling.and_then(|r| r.max_unavailable.as_ref()));
    if surge == 0 { (unavailable.max(1), 0) } else { (unavailable, surge) }
}

fn rolls(set: &Entry<DaemonSet>) -> bool {
    set.value.spec.update_strategy.type_ != "OnDelete"
}

/// Whether a node may have two pods for a while.
pub fn surges(set: &Entry<DaemonSet>) -> bool {
    rolls(set) && limits(set, 1).1 > 0
}

/// Of the pods of one node, oldest first, those that go: all but one of the new template and one
/// of an older, which goes when it does not serve or the new one does.
pub fn surplus<'p>(
    set: &Entry<DaemonSet>,
    running: &[&'p Pod],
    hash: &str,
    now: SystemTime,
) -> Vec<&'p Pod> {
    let (new, old): (Vec<&Pod>, Vec<&Pod>) = running.iter().partition(|pod| hash_of(pod) == hash);
    let mut surplus: Vec<&Pod> = new.iter().chain(&old).copied().collect();
    let kept = |pod: &&Pod| {
        new.first().is_some_and(|n| std::ptr::eq(*n, *pod))
            || old.first().is_some_and(|o| std::ptr::eq(*o, *pod))
    };
    surplus.retain(|pod| !kept(pod));
    if let (Some(new), Some(old)) = (new.first(), old.first())
        && (!old.value.ready || new.value.is_available(min_ready(set), now))
    {
        surplus.push(old);
    }
    surplus
}

/// The next pods to replace. Every node has its pods, or they are on their way.
pub fn next(
    set: &Entry<DaemonSet>,
    nodes: &BTreeMap<String, OnNode>,
    hash: &str,
    now: SystemTime,
) -> Changes {
    if !rolls(set) {
        return Changes::default();
    }
    let wanted = nodes.values().filter(|node| node.verdict == Verdict::Runs).count();
    let (max_unavailable, max_surge) = limits(set, wanted);
    let is_available = |pod: &Pod| pod.value.is_available(min_ready(set), now);
    // Nodes where a change is under way, where the old pod does not serve, and where it does.
    let (mut moving, mut broken, mut healthy) = (0, Vec::new(), Vec::new());
    // Old pods on nodes that cannot get a second pod.
    let mut stranded = Vec::new();
    // The nodes that have an available pod.
    let mut available = 0_usize;
    for (name, node) in nodes.iter().filter(|(_, node)| !node.pods.is_empty()) {
        let present = node.pods.iter().filter(|pod| !pod.object.is_terminating());
        let (new, old): (Vec<&Pod>, Vec<&Pod>) = present.partition(|pod| hash_of(pod) == hash);
        available += usize::from(old.first().or(new.first()).is_some_and(|pod| is_available(pod)));
        match (new.as_slice(), old.as_slice()) {
            ([], [old]) if max_surge > 0 && node.verdict != Verdict::Runs => stranded.push(*old),
            ([new], []) if max_surge > 0 || is_available(new) => {}
            // The pod of an unreachable node stays terminating, and is no surge.
            ([], []) if max_surge > 0 => {}
            ([], [old]) if is_available(old) => healthy.push((name, *old)),
            ([], [old]) => broken.push((name, *old)),
            _ => moving += 1,
        }
    }
    let budget =
        if max_surge > 0 { max_surge } else { max_unavailable.saturating_sub(broken.len()) };
    let more = healthy.into_iter().take(budget.saturating_sub(moving));
    let replaced = broken.into_iter().chain(more);
    let mut changes = Changes::default();
    if max_surge > 0 {
        changes.create = replaced.map(|(name, _)| name.clone()).collect();
        // An available one is deleted only while the set has more available pods than it needs.
        let (serving, idle): (Vec<&Pod>, Vec<&Pod>) =
            stranded.into_iter().partition(|pod| is_available(pod));
        let spare = serving.into_iter().take(available.saturating_sub(wanted));
        changes.delete = idle.into_iter().chain(spare).map(|pod| pod.object.key()).collect();
    } else {
        changes.delete = replaced.map(|(_, pod)| pod.object.key()).collect();
    }
    changes
}
