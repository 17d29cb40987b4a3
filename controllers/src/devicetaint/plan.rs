//! When the pods of a claim must leave because of a device's taint. Pure.

use std::time::{Duration, SystemTime};

use skiff_proto::model::Taint;
use skiff_proto::model::device::AllocatedDevice;
use skiff_proto::placement::tolerates;

use crate::caches::devices::SliceView;

/// How long the device may still be used. `None` if there is no limit. `slices` are those of its pool.
pub fn time_left(
    device: &AllocatedDevice,
    slices: &[&SliceView],
    now: SystemTime,
) -> Option<Duration> {
    let newest = slices.iter().map(|slice| slice.generation).max()?;
    let current = slices.iter().filter(|slice| slice.generation == newest);
    let taints =
        current.flat_map(|slice| &slice.evicting).filter(|(name, _)| *name == device.device);
    let left = taints.filter_map(|(_, taint)| {
        let elapsed = taint.time_added.map_or(Duration::ZERO, |added| added.elapsed_at(now));
        Some(tolerated_for(device, taint)?.saturating_sub(elapsed))
    });
    left.min()
}

/// The shortest limit of the tolerations that match. `None` if one of them has no limit.
fn tolerated_for(device: &AllocatedDevice, taint: &Taint) -> Option<Duration> {
    let matching =
        device.tolerations.iter().filter(|one| tolerates(std::slice::from_ref(one), taint));
    let limits: Option<Vec<i64>> = matching.map(|one| one.toleration_seconds).collect();
    let seconds = limits?.into_iter().min().unwrap_or(0);
    Some(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skiff_proto::Model;

    use super::*;

    fn slice(generation: i64, tainted: &str) -> SliceView {
        let taint =
            json!({"key": "hot", "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:00Z"});
        let evicting = vec![(tainted.to_owned(), Taint::from_value(&taint).expect("a taint"))];
        SliceView { generation, evicting, ..SliceView::default() }
    }

    /// Ten seconds after the taint was added.
    fn seconds_left(tolerations: Value, slices: &[&SliceView]) -> Option<u64> {
        let device =
            AllocatedDevice::from_value(&json!({"device": "a", "tolerations": tolerations}));
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(10);
        time_left(&device.expect("a device"), slices, now).map(|left| left.as_secs())
    }

    #[test]
    fn a_toleration_delays_or_prevents_the_eviction() {
        let toleration = |key: &str, seconds: Option<i64>| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
        let tainted = [&slice(1, "a")];
        assert_eq!(seconds_left(json!([toleration("cold", None)]), &tainted), Some(0));
        assert_eq!(
            seconds_left(json!([toleration("hot", Some(60)), toleration("", Some(30))]), &tainted),
            Some(20)
        );
        assert_eq!(
            seconds_left(json!([toleration("hot", Some(60)), toleration("", None)]), &tainted),
            None
        );
    }

    #[test]
    fn only_the_devices_own_taints_in_the_newest_generation_count() {
        assert_eq!(seconds_left(json!([]), &[&slice(1, "a"), &slice(2, "b")]), None);
    }
}
