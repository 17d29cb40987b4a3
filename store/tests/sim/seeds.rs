//! Many seeds, and what they must come to. Each runs in a process of its own: tokio draws
//! from a generator that is shared by all threads, so only there is a seed's run always the
//! same.

use std::ops::RangeInclusive;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use skiff_store::testing::bugs::Bug;

use super::run;

/// The default tests cover the seeds before this one.
const FIRST_SWEEP_SEED: u64 = 13;
const SWEEP_SEEDS: u64 = 8;

pub fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// What a seed's process said.
pub struct Told {
    pub failed: bool,
    pub output: String,
}

impl Told {
    fn outcome(&self) -> &str {
        let line = self.output.lines().find(|line| line.starts_with("outcome:"));
        line.filter(|_| !self.failed).unwrap_or_else(|| panic!("{}", self.end()))
    }

    /// The last of it.
    pub fn end(&self) -> String {
        let lines: Vec<_> = self.output.lines().collect();
        lines[lines.len().saturating_sub(60)..].join("\n")
    }
}

pub fn in_process(seed: u64, bug: Option<Bug>) -> Told {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["sim::seeds::one_seed", "--exact", "--nocapture"]);
    command.env("SKIFF_SIM_SEED", seed.to_string()).env("RUST_BACKTRACE", "0");
    command.env("SKIFF_SIM_BUG", bug.map_or(String::new(), |bug| format!("{bug:?}")));
    let ended = command.output().unwrap();
    let output = String::from_utf8_lossy(&ended.stdout) + String::from_utf8_lossy(&ended.stderr);
    assert!(output.contains("running 1 test"), "the child ran no test: {output}");
    Told { failed: !ended.status.success(), output: output.into_owned() }
}

/// Calls with every seed, on as many threads as there are cores, until one returns `false`.
pub fn for_seeds(seeds: RangeInclusive<u64>, each: impl Fn(u64) -> bool + Sync) {
    let (next, last) = (AtomicU64::new(*seeds.start()), *seeds.end());
    let threads = std::thread::available_parallelism().map_or(2, |cores| cores.get());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > last || !each(seed) {
                        next.store(last + 1, Ordering::Relaxed);
                        return;
                    }
                }
            });
        }
    });
}

/// The seed in `SKIFF_SIM_SEED`, with the fault in `SKIFF_SIM_BUG` put back.
#[test]
fn one_seed() {
    let seed = number("SKIFF_SIM_SEED").unwrap_or(5);
    let bug = std::env::var("SKIFF_SIM_BUG").unwrap_or_default();
    let outcome = run::seed(seed, Bug::named(&bug));
    let (operations, revisions) = (outcome.operations, outcome.revisions);
    if let Some(fault) = outcome.fault {
        println!("{}", outcome.story.join("\n"));
        let with = if bug.is_empty() { bug } else { format!("SKIFF_SIM_BUG={bug} ") };
        panic!(
            "seed {seed}: {fault}\n\nreplay it with\n    SKIFF_SIM_SEED={seed} {with}./dev test sim::seeds::one_seed"
        );
    }
    // With one test thread, the harness has already begun a line.
    println!("\noutcome: {operations} operations, {revisions} revisions, {:?}", outcome.digest);
}

fn replays_to_the_last_byte(seed: u64) {
    assert_eq!(in_process(seed, None).outcome(), in_process(seed, None).outcome());
}

cases!(replays_to_the_last_byte: seed_1(1), seed_2(2), seed_3(3), seed_4(4));

fn passes_the_checker(seed: u64) {
    println!("seed {seed}, {}", in_process(seed, None).outcome());
}

cases!(passes_the_checker:
    seed_6(6), seed_7(7), seed_8(8), seed_9(9), seed_10(10), seed_11(11), seed_12(12),
);

fn sweep(shard: u64, shards: u64) {
    let count = number("SKIFF_SIM_SEEDS").unwrap_or(SWEEP_SEEDS);
    let first = number("SKIFF_SIM_FIRST").unwrap_or(FIRST_SWEEP_SEED);
    (first..first + count).filter(|seed| seed % shards == shard).for_each(passes_the_checker);
}

cases!(long sweep: shard_0(0, 4), shard_1(1, 4), shard_2(2, 4), shard_3(3, 4));

/// The seeds after those of `sweep`.
fn release_check(seeds: std::ops::RangeInclusive<u64>) {
    seeds.for_each(passes_the_checker);
}

cases!(long release_check: to_27(21..=27), to_34(28..=34), to_41(35..=41), to_48(42..=48));

/// A harness that finds nothing proves nothing: each fault has to be found in so many seeds.
fn finds(bug: Bug, seeds: u64) {
    let found: Mutex<Option<(u64, String)>> = Mutex::default();
    for_seeds(1..=seeds, |seed| {
        let told = in_process(seed, Some(bug));
        if told.failed {
            let fault = told.output.lines().find(|line| line.starts_with("seed "));
            let fault = fault.unwrap_or("it panicked").to_owned();
            found.lock().unwrap().get_or_insert((seed, fault));
        }
        !told.failed
    });
    let found = found.lock().unwrap();
    let (seed, fault) =
        found.as_ref().unwrap_or_else(|| panic!("{bug:?} is not found in {seeds} seeds"));
    println!("{bug:?} is found at seed {seed}: {fault}");
}

#[test]
fn finds_a_sync_that_lies() {
    finds(Bug::SyncLies, 20);
}

#[test]
fn finds_reads_without_a_quorum() {
    finds(Bug::ReadWithoutQuorum, 20);
}

#[test]
fn finds_an_applied_index_without_its_data() {
    finds(Bug::AppliedWithoutData, 20);
}

#[test]
fn finds_a_log_that_goes_before_its_snapshot_is_synced() {
    finds(Bug::PurgeBeforeSnapshotSync, 20);
}

#[test]
fn finds_a_vote_that_is_not_synced() {
    finds(Bug::VoteNotSynced, 20);
}

#[test]
fn finds_leases_that_run_out_early() {
    finds(Bug::FastClock, 20);
}

#[test]
fn finds_a_watch_that_skips() {
    finds(Bug::WatchSkipsOne, 20);
}
