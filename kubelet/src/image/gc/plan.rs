//! Which images to remove, in which order, and how much space to free. Pure.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use skiff_proto::model::Pod;
use skiff_registry::reference::Reference;
use skiff_registry::stored::StoredImage;

use crate::config::image_gc::Policy;
use crate::ports::image_store::DiskSpace;

/// Beyond this many references, the oldest time of use is dropped.
const MAX_LAST_USED: usize = 4096;

impl Policy {
    pub fn is_disabled(&self) -> bool {
        self.high_threshold_percent >= 100 && self.max_age.is_none()
    }

    /// The first time after `since` at which an unpinned image reaches the minimum age.
    pub fn next_eligible(&self, images: &[StoredImage], since: SystemTime) -> Option<SystemTime> {
        let unpinned = images.iter().filter(|image| !image.pinned);
        let times = unpinned.filter_map(|image| image.updated_at.checked_add(self.min_age));
        times.filter(|time| *time > since).min()
    }

    /// The free space to reach, or `None` if usage is below the high threshold.
    pub fn target_available_bytes(&self, disk: DiskSpace) -> Option<u64> {
        let high = self.high_threshold_percent;
        let free_percent = 100_u8.saturating_sub(self.low_threshold_percent);
        let target = u128::from(disk.capacity_bytes) * u128::from(free_percent) / 100;
        (high < 100 && usage_percent(disk) >= high).then_some(target as u64)
    }
}

/// Rounded up. Blocks that are reserved for root count as used.
fn usage_percent(disk: DiskSpace) -> u8 {
    let available = u128::from(disk.available_bytes.min(disk.capacity_bytes));
    let free_percent = (available * 100).checked_div(u128::from(disk.capacity_bytes));
    100 - free_percent.unwrap_or(0) as u8
}

/// The message of the Event `FreeDiskSpaceFailed`.
pub fn insufficient_space_message(disk: DiskSpace, freed_bytes: u64) -> String {
    let mut size = format!("{} B", disk.capacity_bytes);
    for (unit, bits) in [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)] {
        if disk.capacity_bytes >> bits > 0 {
            size = format!("{:.1} {unit}", disk.capacity_bytes as f64 / (1_u64 << bits) as f64);
        }
    }
    format!(
        "Insufficient free disk space on the node's image filesystem ({}% of {size} used). \
         Failed to free sufficient space by deleting unused images (freed {freed_bytes} bytes). \
         Investigate disk usage, as it could be used by active images, logs, volumes, or other data.",
        usage_percent(disk)
    )
}

/// The normalized references of a pod's containers and image volumes.
pub fn references(pod: &Pod) -> BTreeSet<String> {
    let parsed = crate::pod::sync::images(pod).filter_map(|text| Reference::parse(text).ok());
    parsed.map(|reference| reference.to_string()).collect()
}

/// Which images pods need now, and when they last needed the others.
#[derive(Debug, Default)]
pub struct Usage {
    by_pod: HashMap<String, BTreeSet<String>>,
    /// By reference or image ID.
    last_used: HashMap<String, SystemTime>,
}

/// An image that may be removed.
#[derive(Debug, PartialEq, Eq)]
pub struct Candidate {
    pub image: StoredImage,
    /// It has been unused for longer than the maximum age.
    pub expired: bool,
}

impl Usage {
    /// Sets what a pod needs. Returns true if that has changed.
    pub fn set(&mut self, uid: &str, references: BTreeSet<String>, now: SystemTime) -> bool {
        if self.by_pod.get(uid).map_or(references.is_empty(), |known| *known == references) {
            return false;
        }
        for reference in self.by_pod.remove(uid).unwrap_or_default() {
            self.record_use(reference, now);
        }
        if !references.is_empty() {
            self.by_pod.insert(uid.to_owned(), references);
        }
        true
    }

    pub fn needed(&self) -> BTreeSet<String> {
        self.by_pod.values().flatten().cloned().collect()
    }

    fn record_use(&mut self, reference: String, now: SystemTime) {
        self.last_used.insert(reference, now);
        if self.last_used.len() > MAX_LAST_USED {
            let oldest = self.last_used.iter().min_by_key(|(_, time)| **time);
            let oldest = oldest.map(|(reference, _)| reference.clone()).unwrap_or_default();
            self.last_used.remove(&oldest);
        }
    }

    /// Records the images that are in use, and forgets those that are gone.
    pub fn observe(&mut self, images: &[StoredImage], now: SystemTime) {
        self.last_used.retain(|reference, _| images.iter().any(|image| image.matches(reference)));
        for image in images.iter().filter(|image| image.in_use) {
            self.record_use(image.id.clone(), now);
        }
    }

    /// The images that may be removed, least recently used first. Times of use do not survive a
    /// restart, so nothing expires until the kubelet's `uptime` exceeds the maximum age.
    pub fn candidates(
        &self,
        images: Vec<StoredImage>,
        policy: &Policy,
        now: SystemTime,
        uptime: Duration,
    ) -> Vec<Candidate> {
        let mut found = Vec::new();
        for image in images.into_iter().filter(|image| !image.pinned && !image.in_use) {
            // A time in the future means that the clock was set back. It must not keep an image.
            if now.duration_since(image.updated_at).is_ok_and(|age| age < policy.min_age) {
                continue;
            }
            let uses = self.last_used.iter().filter(|(reference, _)| image.matches(reference));
            let last_used = uses.map(|(_, time)| *time).fold(image.updated_at, SystemTime::max);
            let unused_for = now.duration_since(last_used).unwrap_or(uptime).min(uptime);
            let expired = policy.max_age.is_some_and(|max_age| unused_for > max_age);
            found.push((last_used, Candidate { image, expired }));
        }
        found.sort_by_key(|(last_used, _)| *last_used);
        found.into_iter().map(|(_, candidate)| candidate).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn image(name: &str, updated_at_seconds: u64) -> StoredImage {
        StoredImage {
            id: format!("sha256:{name}"),
            names: vec![name.to_owned()],
            pinned: false,
            in_use: false,
            updated_at: at(updated_at_seconds),
        }
    }

    fn disk(available_bytes: u64) -> DiskSpace {
        DiskSpace { capacity_bytes: 1000, available_bytes }
    }

    #[test]
    fn collection_starts_at_the_high_threshold_and_aims_for_the_low_one() {
        let policy = Policy::default();
        assert_eq!(policy.target_available_bytes(disk(160)), None);
        assert_eq!(policy.target_available_bytes(disk(159)), Some(200));
        assert_eq!(policy.target_available_bytes(disk(5000)), None);
        let disabled = Policy { high_threshold_percent: 100, ..policy };
        assert_eq!(disabled.target_available_bytes(disk(0)), None);
        assert!(
            disabled.is_disabled() && !Policy { max_age: Some(HOUR), ..disabled }.is_disabled()
        );
    }

    #[test]
    fn the_event_has_the_usage_and_the_size() {
        let disk = DiskSpace { capacity_bytes: 3 << 29, available_bytes: 3 << 26 };
        let message = insufficient_space_message(disk, 7);
        assert!(message.contains("(88% of 1.5 GiB used). Failed"), "{message}");
        assert!(message.contains("(freed 7 bytes). Investigate"), "{message}");
        let message = insufficient_space_message(DiskSpace { capacity_bytes: 3 << 19, ..disk }, 7);
        assert!(message.contains(" of 1.5 MiB used"), "{message}");
    }

    #[test]
    fn the_least_recently_used_image_goes_first() {
        let images = vec![
            image("used-by-name", 10),
            image("used-by-digest", 20),
            image("never-used", 30),
            image("too-young", 900),
            image("from-the-future", 5000),
            StoredImage { pinned: true, ..image("pinned", 0) },
            StoredImage { in_use: true, ..image("in-use", 0) },
        ];
        let mut usage = Usage::default();
        for (reference, until) in [("used-by-name", 600), ("web@sha256:used-by-digest", 500)] {
            assert!(usage.set("pod", [reference.to_owned()].into(), at(100)));
            assert!(!usage.set("pod", [reference.to_owned()].into(), at(200)));
            assert!(usage.set("pod", BTreeSet::new(), at(until)));
        }
        assert!(usage.needed().is_empty());
        assert_eq!(Policy::default().next_eligible(&images, at(1000)), Some(at(1020)));
        usage.observe(&images, at(1000));
        let candidates = usage.candidates(images, &Policy::default(), at(1000), HOUR);
        let names: Vec<_> = candidates.iter().map(|one| one.image.names[0].as_str()).collect();
        assert_eq!(names, ["never-used", "used-by-digest", "used-by-name", "from-the-future"]);
        assert!(candidates.iter().all(|one| !one.expired));
    }

    #[test]
    fn the_maximum_age_counts_from_the_last_use_or_the_restart() {
        let policy = Policy { max_age: Some(HOUR), ..Policy::default() };
        let mut usage = Usage::default();
        usage.observe(&[StoredImage { in_use: true, ..image("web", 0) }], at(5000));
        let expired = |now, uptime| {
            usage.candidates(vec![image("web", 0)], &policy, at(now), uptime)[0].expired
        };
        assert!(!expired(8600, HOUR * 9));
        assert!(expired(8601, HOUR * 9));
        assert!(!expired(99_999, HOUR));
        assert!(!expired(1000, HOUR) && expired(1000, HOUR * 2), "the clock was set back");
    }

    #[test]
    fn times_of_use_are_bounded() {
        let mut usage = Usage::default();
        (0..=MAX_LAST_USED as u64).for_each(|n| usage.record_use(n.to_string(), at(n)));
        assert!(usage.last_used.len() == MAX_LAST_USED && !usage.last_used.contains_key("0"));
        usage.observe(&[image("7", 0)], at(0));
        assert_eq!(usage.last_used.len(), 1);
    }

    #[test]
    fn a_pod_needs_the_images_of_all_containers_and_volumes() {
        let pod = json!({"metadata": {"name": "web"}, "spec": {
            "initContainers": [{"name": "a", "image": "init"}],
            "containers": [{"name": "b", "image": "a.test/b:1"}, {"name": "c", "image": "not valid"}],
            "ephemeralContainers": [{"name": "d", "image": "a.test/d:1"}],
            "volumes": [{"name": "e", "image": {"reference": "a.test/e:1"}}],
        }});
        let found = references(&serde_json::from_value(pod).expect("a pod"));
        let expected = ["a.test/b:1", "a.test/d:1", "a.test/e:1", "docker.io/library/init:latest"];
        assert_eq!(found.iter().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn an_image_is_needed_until_its_last_pod_is_gone() {
        let mut usage = Usage::default();
        usage.set("a", ["web".to_owned(), "db".to_owned()].into(), at(0));
        usage.set("b", ["web".to_owned()].into(), at(0));
        assert_eq!(Vec::from_iter(usage.needed()), ["db", "web"]);
        usage.set("a", BTreeSet::new(), at(1));
        assert_eq!(Vec::from_iter(usage.needed()), ["web"]);
    }

    #[test]
    fn an_image_is_a_candidate_from_the_moment_it_reaches_the_minimum_age() {
        let policy = Policy { min_age: HOUR, ..Policy::default() };
        let state = |now| {
            let candidates =
                Usage::default().candidates(vec![image("web", 0)], &policy, at(now), HOUR);
            (candidates.len(), policy.next_eligible(&[image("web", 0)], at(now)))
        };
        assert_eq!(state(3599), (0, Some(at(3600))));
        assert_eq!(state(3600), (1, None));
    }
}
