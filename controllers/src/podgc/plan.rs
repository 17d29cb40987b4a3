//! When the pods of a missing node go. Pure.

use std::time::Duration;

use skiff_proto::ObjectKey;

use crate::caches::pod::Pod;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// The node may yet come back.
    Wait(Duration),
    /// Ask the server whether the node is gone, and then remove these at once.
    Remove(Vec<ObjectKey>),
}

/// `missing_for`: how long the node has not been there.
pub fn plan(missing_for: Duration, quarantine: Duration, pods: &[Pod]) -> Option<Action> {
    if pods.is_empty() {
        return None;
    }
    if missing_for < quarantine {
        return Some(Action::Wait(quarantine - missing_for));
    }
    Some(Action::Remove(pods.iter().map(|pod| pod.object.key()).collect()))
}

/// True if a finalizer keeps a deleted pod that has no node. No kubelet will report its end, which
/// the finalizer's controller may be waiting for.
pub fn is_abandoned(pod: &Pod) -> bool {
    pod.object.is_terminating() && pod.value.node_name.is_empty() && !pod.value.phase.is_terminal()
}

/// Of pods that have ended, the oldest beyond `threshold`.
pub fn surplus(mut ended: Vec<Pod>, threshold: usize) -> Vec<Pod> {
    ended.sort_by_key(|pod| pod.object.index.metadata.creation_timestamp);
    ended.truncate(ended.len().saturating_sub(threshold));
    ended
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::pod;

    #[test]
    fn pods_wait_out_the_quarantine() {
        let quarantine = Duration::from_secs(40);
        let pods = [pod(json!({"metadata": {"name": "a", "namespace": "shop"}}))];
        let at = |s| plan(Duration::from_secs(s), quarantine, &pods);
        assert_eq!(at(0), Some(Action::Wait(quarantine)));
        assert_eq!(at(39), Some(Action::Wait(Duration::from_secs(1))));
        assert_eq!(at(40), Some(Action::Remove(vec![ObjectKey::new("shop", "a")])));
        assert_eq!(plan(quarantine, quarantine, &[]), None);
    }
}
