//! Decides how much of its disk the trash leaves free, and which entry is erased for that.

use std::time::Duration;

use skiff_host::disk_usage::DiskUsage;
use skiff_kit::fair::{self, Record};
use skiff_proto::model::PersistentVolume;

use crate::config::{Resource, Threshold};

/// The trash leaves a tenth of its disk free, up to these amounts.
const MAX_RESERVE_BYTES: i64 = 2 << 30;
const MAX_RESERVE_INODES: i64 = 100_000;
/// The rate at which pods are assumed to fill a disk.
const FILL_BYTES_PER_SECOND: i64 = 500 << 20;
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Bytes or inodes of a file system. Both are 0 if it does not count them.
#[derive(Debug, Clone, Copy, Default)]
pub struct Space {
    pub available: i64,
    pub capacity: i64,
}

/// An entry that may be erased.
pub struct Candidate<'a> {
    namespace: &'a str,
    /// KiB or inodes, whichever the disk is short of.
    amount: u64,
}

impl<'a> Candidate<'a> {
    pub fn new(volume: &'a PersistentVolume, usage: DiskUsage, resource: Resource) -> Self {
        let namespace = volume.spec.claim_ref.as_ref().map_or("", |claim| &claim.namespace);
        let amount = if resource == Resource::Inodes { usage.inodes } else { usage.bytes >> 10 };
        Self { namespace, amount }
    }
}

/// The position of the oldest entry of the namespace that has the most. `candidates` has the oldest first.
pub fn next_to_erase(candidates: &[Candidate<'_>]) -> Option<usize> {
    // No sum can overflow, whatever an entry's record says.
    let max = usize::MAX / candidates.len().max(1);
    let mut records = Vec::new();
    for Candidate { namespace, amount } in candidates {
        let bytes = usize::try_from(*amount).unwrap_or(max).clamp(1, max);
        records.push(Record { tenant: namespace, source: "", bytes });
    }
    let total: usize = records.iter().map(|record| record.bytes).sum();
    fair::excess(&records, total.checked_sub(1)?).first().copied()
}

/// What must stay available. `thresholds` are those that evict pods because of this file system.
pub fn reserve(resource: Resource, capacity: i64, thresholds: &[Threshold]) -> i64 {
    let max = if resource == Resource::Inodes { MAX_RESERVE_INODES } else { MAX_RESERVE_BYTES };
    let own = (capacity / 10).min(max);
    let thresholds = thresholds.iter().filter(|threshold| threshold.resource == resource);
    let evicts_below = thresholds.map(|threshold| threshold.amount.of(capacity)).max();
    own.max(evicts_below.unwrap_or(0).saturating_add(own / 4))
}

pub fn is_short(resource: Resource, space: Space, thresholds: &[Threshold]) -> bool {
    space.capacity > 0 && space.available < reserve(resource, space.capacity, thresholds)
}

/// False if erasing all of the trash, which holds `amount`, would give the disk less than a hundredth
/// of its reserve. A pod that fills the disk would otherwise erase small volumes for no gain.
pub fn is_worth_erasing(amount: u64, reserve: i64) -> bool {
    amount >= reserve.unsigned_abs() / 100
}

/// No kernel event reports that a disk fills up.
pub fn check_interval(available_bytes: i64) -> Duration {
    let seconds = (available_bytes / FILL_BYTES_PER_SECOND / 2).max(0).unsigned_abs();
    Duration::from_secs(seconds).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)
}

#[cfg(test)]
mod tests {
    use skiff_kit::amount::Amount;

    use super::*;

    #[test]
    fn the_largest_namespace_loses_its_oldest_entry() {
        let next = |entries: &[(&'static str, u64)]| {
            let candidates =
                entries.iter().map(|&(namespace, amount)| Candidate { namespace, amount });
            next_to_erase(&Vec::from_iter(candidates))
        };
        assert_eq!(next(&[]), None);
        assert_eq!(next(&[("a", 0)]), Some(0));
        assert_eq!(next(&[("a", 5), ("b", 1), ("b", 3), ("b", 3)]), Some(1));
        assert_eq!(next(&[("a", 1), ("b", u64::MAX), ("b", u64::MAX)]), Some(1));
    }

    #[test]
    fn the_trash_gives_way_before_an_eviction_threshold() {
        let amount = Amount::Percent(15.0);
        let bytes = [Threshold { dir: "/".into(), resource: Resource::Storage, amount }];
        assert_eq!(reserve(Resource::Storage, 1000, &[]), 100);
        assert_eq!(reserve(Resource::Storage, 1 << 40, &[]), MAX_RESERVE_BYTES);
        assert_eq!(reserve(Resource::Storage, 1000, &bytes), 175);
        assert_eq!(reserve(Resource::Inodes, 1000, &bytes), 100);
        assert!(!is_short(Resource::Inodes, Space::default(), &bytes));
    }

    #[test]
    fn a_disk_is_short_only_below_its_reserve() {
        let short =
            |available| is_short(Resource::Storage, Space { available, capacity: 1000 }, &[]);
        assert!(short(99));
        assert!(!short(100));
    }

    #[test]
    fn a_file_system_that_reports_no_capacity_is_never_short() {
        let amount = Amount::Absolute(100);
        let inodes = [Threshold { dir: "/".into(), resource: Resource::Inodes, amount }];
        assert!(!is_short(Resource::Inodes, Space::default(), &inodes));
    }

    #[test]
    fn a_disk_is_checked_again_before_half_of_its_free_space_can_be_filled() {
        let seconds = |gibibytes: i64| check_interval(gibibytes << 30).as_secs();
        assert_eq!([-1, 0, 5, 10, 1000].map(seconds), [1, 1, 5, 10, 30]);
    }
}
