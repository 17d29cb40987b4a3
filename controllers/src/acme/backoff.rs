//! When a host may be ordered again. Pure.
//!
//! The records are kept by host, as the CA's limits are, so recreating an object does not reset
//! them. Let's Encrypt allows five failed validations per host and hour, and these delays make four.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use skiff_proto::Timestamp;

use crate::stored_time::is_in_future;

const FIRST_DELAY: Duration = Duration::from_secs(5 * 60);
const MAX_DELAY: Duration = Duration::from_secs(8 * 3600);
/// The longest of Let's Encrypt's limits is per week.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);
/// Limits the orders for a Secret that another program keeps deleting.
const DELAY_AFTER_SUCCESS: Duration = Duration::from_secs(60);
/// A record is dropped when no retry has followed for this long.
const RETENTION: Duration = Duration::from_secs(24 * 3600);
const MAX_ERROR_CHARS: usize = 400;
/// Half of what a ConfigMap can hold.
const MAX_DATA_BYTES: usize = 512 << 10;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub failures: u32,
    pub retry_at: Timestamp,
    /// Empty during an order and after a success.
    pub error: String,
}

impl Record {
    /// A delay that is longer than any that could have been set means that the clock was set back.
    fn blocks(&self, now: SystemTime) -> bool {
        let longest = match self.failures {
            _ if !self.error.is_empty() => MAX_RETRY_AFTER,
            0 => DELAY_AFTER_SUCCESS,
            _ => MAX_DELAY,
        };
        self.retry_at.system_time() > now && !is_in_future(self.retry_at, now + longest)
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Records(BTreeMap<String, Record>);

#[derive(Debug)]
pub struct Failed {
    pub error: String,
    /// The hosts whose validation failed. Empty if the order failed for another reason.
    pub hosts: BTreeSet<String>,
    pub retry_after: Option<Duration>,
}

impl Records {
    /// Reads the data of the ConfigMap, without the records that have expired.
    pub fn read(data: &BTreeMap<String, String>, now: SystemTime) -> Self {
        let read = |(host, json): (&String, &String)| {
            let record: Record = serde_json::from_str(json).ok()?;
            (record.retry_at.elapsed_at(now) < RETENTION).then(|| (host.clone(), record))
        };
        Self(data.iter().filter_map(read).collect())
    }

    /// If not all records fit, those with the most failures are dropped, so new orders still back off.
    pub fn data(&self) -> BTreeMap<String, String> {
        let mut records: Vec<_> = self.0.iter().collect();
        records.sort_by_key(|(_, record)| (record.failures, Reverse(record.retry_at)));
        let mut bytes = 0;
        let entries = records
            .into_iter()
            .map(|(host, record)| (host.clone(), serde_json::json!(record).to_string()));
        let fits = |(host, json): &(String, String)| {
            bytes += host.len() + json.len();
            bytes <= MAX_DATA_BYTES
        };
        entries.take_while(fits).collect()
    }

    /// The record that delays an order for these hosts the longest.
    pub fn blocking(&self, hosts: &BTreeSet<String>, now: SystemTime) -> Option<&Record> {
        let records = hosts.iter().filter_map(|host| self.0.get(host));
        records.filter(|record| record.blocks(now)).max_by_key(|record| record.retry_at)
    }

    /// Counts an order as failed before it starts, so that a crash loop backs off too.
    pub fn begin(&mut self, hosts: &BTreeSet<String>, now: SystemTime) {
        for host in hosts {
            let record = self.0.entry(host.clone()).or_default();
            let delay = FIRST_DELAY.saturating_mul(2u32.saturating_pow(record.failures));
            *record = Record {
                failures: record.failures.saturating_add(1),
                retry_at: Timestamp::seconds(now + delay.min(MAX_DELAY)),
                error: String::new(),
            };
        }
    }

    /// `renew_at` is when the new certificate is due.
    pub fn succeed(&mut self, hosts: &BTreeSet<String>, now: SystemTime, renew_at: SystemTime) {
        let retry_at = Timestamp::seconds(renew_at.min(now + DELAY_AFTER_SUCCESS));
        let record = Record { retry_at, ..Record::default() };
        self.0.extend(hosts.iter().map(|host| (host.clone(), record.clone())));
    }

    pub fn fail(&mut self, hosts: &BTreeSet<String>, now: SystemTime, failed: &Failed) {
        let earliest = now + failed.retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
        let first = Timestamp::seconds(now + FIRST_DELAY);
        for host in hosts {
            // The ConfigMap may have been deleted during the order.
            let missing = Record { failures: 1, retry_at: first, ..Record::default() };
            let record = self.0.entry(host.clone()).or_insert(missing);
            if failed.hosts.contains(host) || failed.hosts.is_disjoint(hosts) {
                record.retry_at = record.retry_at.max(Timestamp::seconds(earliest));
                record.error = failed.error.chars().take(MAX_ERROR_CHARS).collect();
            } else {
                // This host is not to blame, so it can be ordered without the others at once.
                record.failures = record.failures.saturating_sub(1);
                record.retry_at = Timestamp::seconds(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_from_before_the_clock_was_set_back_does_not_block() {
        let (hosts, now) = (BTreeSet::from(["a.test".to_owned()]), SystemTime::UNIX_EPOCH);
        let (mut records, ahead) = (Records::default(), now + RETENTION);
        records.begin(&hosts, ahead);
        assert!(records.blocking(&hosts, ahead).is_some());
        assert!(records.blocking(&hosts, now).is_none());
    }
}
