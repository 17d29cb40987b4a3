//! Divides bounded resources among tenants, so that a flood from one source displaces or delays
//! only that source: [`excess`] for records, [`Turns`] for queues and [`Slots`] for concurrency.

mod slots;
mod turns;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

pub use slots::{Slot, Slots};
pub use turns::Turns;

#[derive(Debug, Clone, Copy)]
pub struct Record<'a> {
    /// Such as a namespace.
    pub tenant: &'a str,
    /// One of the tenant's writers.
    pub source: &'a str,
    pub bytes: usize,
}

/// The total size of a source's records, and their positions.
type Source = (usize, VecDeque<usize>);

/// Returns the positions of the records to drop so that the rest fit in `max_bytes`. Each is the
/// oldest record of the largest source of the largest tenant. `records` has the oldest first.
pub fn excess(records: &[Record<'_>], max_bytes: usize) -> Vec<usize> {
    let mut total: usize = records.iter().map(|record| record.bytes).sum();
    if total <= max_bytes {
        return Vec::new();
    }
    let mut tenants: BTreeMap<&str, (usize, BTreeMap<&str, Source>)> = BTreeMap::new();
    for (position, record) in records.iter().enumerate() {
        let tenant = tenants.entry(record.tenant).or_default();
        let source = tenant.1.entry(record.source).or_default();
        tenant.0 += record.bytes;
        source.0 += record.bytes;
        source.1.push_back(position);
    }
    let mut dropped = Vec::new();
    while total > max_bytes
        && let Some(tenant) = tenants.values_mut().max_by_key(|tenant| tenant.0)
        && let Some(source) = tenant
            .1
            .values_mut()
            .max_by_key(|source| (source.0, Reverse(source.1.front().copied())))
        && let Some(position) = source.1.pop_front()
    {
        let bytes = records[position].bytes;
        (total, tenant.0, source.0) = (total - bytes, tenant.0 - bytes, source.0 - bytes);
        dropped.push(position);
    }
    dropped
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a record of one byte: its tenant's letter, and its source's.
    #[track_caller]
    fn check(words: &str, max_bytes: usize, expected: &[usize]) {
        let records = words.split(' ').map(|word| word.split_at(1));
        let records = records.map(|(tenant, source)| Record { tenant, source, bytes: 1 });
        assert_eq!(excess(&Vec::from_iter(records), max_bytes), expected);
    }

    #[test]
    fn a_flood_displaces_only_its_own_records() {
        check("ax by", 2, &[]);
        check("ax ay ay ay ay", 3, &[1, 2]);
        check("ax ax b1 b2 b3 b4 b5", 5, &[2, 3]);
        check("ax ax", 0, &[0, 1]);
    }
}
