//! What one namespace may take of a backup. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skiff_proto::ObjectKey;

use super::plan::Volume;

pub const DEFAULT_VOLUME_TIMEOUT: Duration = Duration::from_secs(3600);
/// Of the claims of one namespace in a backup's index, which cannot be read beyond 128 MiB.
const MAX_CLAIM_BYTES: usize = 4 << 20;

/// The administrator's settings. `None` is the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// For a volume with its hooks. Volumes that must be consistent with each other share it.
    pub volume: Option<Duration>,
    /// For all volumes of a namespace. The default is twice that of a volume.
    pub namespace: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TimedOut {
    #[error(
        "the hooks and the copy took longer than {0:?}, the limit for a volume (--volume-timeout, or backup-volume-timeout for the schedule)"
    )]
    Volume(Duration),
    #[error(
        "the volumes of the namespace took longer than {0:?}, the limit for a namespace (--namespace-timeout, or backup-namespace-timeout for the schedule)"
    )]
    Namespace(Duration),
}

/// The time that each namespace has left.
pub struct Budget {
    volume: Duration,
    namespace: Duration,
    used: BTreeMap<String, Duration>,
}

impl Budget {
    pub fn new(timeouts: Timeouts) -> Self {
        let volume = timeouts.volume.unwrap_or(DEFAULT_VOLUME_TIMEOUT);
        let namespace = timeouts.namespace.unwrap_or(volume.saturating_mul(2));
        Self { volume, namespace, used: BTreeMap::new() }
    }

    /// The time for the next volume of a namespace, and the error if that is not enough.
    pub fn next(&self, namespace: &str) -> (Duration, TimedOut) {
        let used = self.used.get(namespace).copied().unwrap_or_default();
        let left = self.namespace.saturating_sub(used);
        if left < self.volume {
            (left, TimedOut::Namespace(self.namespace))
        } else {
            (self.volume, TimedOut::Volume(self.volume))
        }
    }

    pub fn charge(&mut self, namespace: &str, time: Duration) {
        *self.used.entry(namespace.to_owned()).or_default() += time;
    }
}

/// Reduces the claims beyond a namespace's part of the index to their size, class and access modes.
/// Returns a warning for each such namespace.
pub fn shrink_claims(volumes: &mut [Volume]) -> Vec<String> {
    let mut used = BTreeMap::<String, usize>::new();
    for volume in volumes {
        let Some(claim) = &volume.claim else { continue };
        let bytes = used.entry(claim.metadata.namespace.clone()).or_default();
        *bytes += serde_json::to_vec(claim).map_or(0, |json| json.len());
        if *bytes > MAX_CLAIM_BYTES {
            let key = ObjectKey::new(&*claim.metadata.namespace, &*claim.metadata.name);
            volume.claim = None;
            *volume = volume.claimed_as(&key);
        }
    }
    used.retain(|_, bytes| *bytes > MAX_CLAIM_BYTES);
    let warning = |namespace| {
        format!(
            "the claims of namespace {namespace} are too large, so only the snapshot has all of their labels and annotations"
        )
    };
    used.into_keys().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::plan::tests::volume;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn a_namespace_with_many_volumes_uses_up_only_its_own_time() {
        let mut budget = Budget::new(Timeouts { volume: Some(2 * MINUTE), namespace: None });
        let whole = (2 * MINUTE, TimedOut::Volume(2 * MINUTE));
        assert_eq!(budget.next("shop"), whole);
        budget.charge("shop", 3 * MINUTE);
        assert_eq!(budget.next("shop"), (MINUTE, TimedOut::Namespace(4 * MINUTE)));
        budget.charge("shop", 2 * MINUTE);
        assert_eq!(budget.next("shop").0, Duration::ZERO);
        assert_eq!(budget.next("blog"), whole);
    }

    #[test]
    fn huge_annotations_cannot_make_the_index_unreadable() {
        let mut volumes = ["a", "b", "c"].map(|name| volume(name, "n"));
        for (volume, namespace) in volumes.iter_mut().zip(["shop", "shop", "blog"]) {
            let meta = &mut volume.claim.as_mut().expect("a claim").metadata;
            meta.namespace = namespace.into();
            meta.annotations.insert("note".into(), "x".repeat(3 << 20));
        }
        let warnings = shrink_claims(&mut volumes);
        assert!(matches!(&warnings[..], [one] if one.contains("namespace shop")), "{warnings:?}");
        let metas = volumes.map(|volume| volume.claim.expect("a claim").metadata);
        assert_eq!(metas[1].name, "b");
        assert_eq!(metas.map(|meta| meta.annotations.contains_key("note")), [true, false, true]);
    }
}
