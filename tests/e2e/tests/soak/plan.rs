//! How long a run is, and how much each batch does.

use std::time::Duration;

use super::faults::Fault;

const HOUR: Duration = Duration::from_secs(3600);

pub struct Plan {
    pub seed: u64,
    /// The run takes longer if it needs that to include every fault.
    pub length: Duration,
    /// The number of servers besides the first.
    pub spare_servers: usize,
    /// The day that the clock reaches with the last batch.
    pub days: u64,
    /// The Jobs of a batch. The other kinds of work are in proportion.
    pub jobs: usize,
    /// A node takes three minutes to drop a vanished client. If this is false, clients vanish only
    /// before the baseline, so that those minutes pass during the work.
    pub vanishes_in_each_batch: bool,
    pub faults: &'static [Fault],
    pub faults_per_batch: usize,
    pub longest_fault_seconds: u64,
    /// How much an agent's memory may grow after the warm-up.
    pub memory_slack_kib: u64,
}

impl Plan {
    pub fn short(seed: u64) -> Self {
        Self {
            seed,
            length: Duration::ZERO,
            spare_servers: 0,
            days: 30,
            jobs: 15,
            vanishes_in_each_batch: false,
            faults: &[Fault::Crash, Fault::Partition, Fault::FullDisk],
            faults_per_batch: 3,
            longest_fault_seconds: 4,
            memory_slack_kib: 24 << 10,
        }
    }

    pub fn long(seed: u64, length: Duration) -> Self {
        // A shorter warm-up does not fill the caches.
        let memory_slack_mib = if length >= HOUR / 2 { 8 } else { 24 };
        Self {
            seed,
            length,
            spare_servers: 2,
            days: 400,
            jobs: (length.as_secs() as usize / 12).clamp(30, 300),
            vanishes_in_each_batch: true,
            faults: &Fault::ALL,
            faults_per_batch: 4,
            longest_fault_seconds: (length.as_secs() / 60).clamp(5, 60),
            memory_slack_kib: memory_slack_mib << 10,
        }
    }

    /// Memory may still rise in a batch that starts this early.
    pub fn is_warm_up(&self, elapsed: Duration) -> bool {
        elapsed < self.length / 3
    }

    /// True if batch `number`, counted from 1 after the baseline, should be the last. Both it and
    /// the final checks are expected to take as long as the previous batch.
    pub fn is_last(&self, number: usize, elapsed: Duration, previous: Duration) -> bool {
        number * self.faults_per_batch >= self.faults.len()
            && elapsed + previous * 5 / 2 >= self.length
    }

    /// The day that the clock should show at this point of the run.
    pub fn day(&self, elapsed: Duration) -> u64 {
        let progress = elapsed.as_secs_f64() / self.length.as_secs_f64().max(1.0);
        (self.days as f64 * progress.min(1.0)) as u64
    }
}

#[test]
fn a_run_includes_every_fault_and_leaves_time_for_its_final_checks() {
    let minutes = |count: u64| Duration::from_secs(count * 60);
    assert!(Plan::short(1).is_last(1, minutes(1), minutes(1)));
    let plan = Plan::long(1, HOUR);
    assert!(!plan.is_last(1, minutes(70), minutes(4)));
    assert!(!plan.is_last(11, minutes(48), minutes(4)));
    assert!(plan.is_last(12, minutes(52), minutes(4)));
    assert_eq!([0, 30, 70].map(|count| plan.day(minutes(count))), [0, 200, 400]);
}
