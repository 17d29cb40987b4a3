//! Executes one plan in this process.

use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use crate::check::{self, Verdict, Violation, autoscaling, liveness, require};
use crate::cluster::Cluster;
use crate::cluster::shared::{running_pods, shared};
use crate::os::now_ms;
use crate::plan::{Plan, Step};
use crate::workload::User;

/// Longer than the controllers' longest backoff.
const TIMEOUT_MS: u64 = 25 * 60_000;
/// A cluster has stopped writing after this long without a write.
const QUIET_MS: u64 = 45_000;
/// The same for the cluster autoscaler, whose backoff and delays add up.
const AUTOSCALED_TIMEOUT_MS: u64 = 90 * 60_000;
/// Longer than the HPA's stabilization window, and than the time until an unneeded node goes.
const AUTOSCALED_QUIET_MS: u64 = 330_000;
/// Ends a run in which components fight over an object.
const MAX_CHANGES: usize = 30_000;

static PANIC: OnceLock<String> = OnceLock::new();

#[derive(Serialize, Deserialize)]
pub struct Input {
    pub plan: Plan,
    /// The summary of the reference run.
    pub expected: Option<Vec<String>>,
    pub verbose: bool,
}

#[derive(Default, Clone, Serialize, Deserialize)]
pub struct Outcome {
    pub violation: Option<Violation>,
    pub summary: Vec<String>,
    /// The steps and commits up to the violation.
    pub timeline: Vec<String>,
    pub digest: u64,
    pub simulated_ms: u64,
    pub changes: usize,
    pub writes_since_fault: u64,
}

pub fn run(input: &Input) -> Outcome {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANIC.get_or_init(|| panic.to_string());
        print(panic);
    }));
    // The process exits without stopping the simulated ones.
    let cluster = Box::leak(Box::new(Cluster::new(&input.plan)));
    let executed = execute(cluster, input);
    let shared = shared();
    let history = &shared.history;
    let panic = PANIC.get().map(|message| Violation::new("panic", message));
    let violation = panic.or(check::history(history).and(executed).err());
    let mut timeline = Vec::new();
    if violation.is_some() || input.verbose {
        let last = violation.as_ref().and_then(|v| v.revision).unwrap_or(history.revision);
        let start_ms = cluster.log.first().map_or(0, |(ms, _)| *ms);
        let end_ms =
            history.changes.iter().find(|c| c.revision > last).map_or(now_ms(), |c| c.time_ms);
        let steps = cluster.log.iter().filter(|(ms, _)| *ms <= end_ms);
        timeline.extend(steps.map(|(ms, text)| (*ms, format!("== {text}"))));
        let changes =
            history.changes.iter().filter(|c| c.time_ms >= start_ms && c.revision <= last);
        let changes =
            changes.filter(|c| c.revision == last || !c.is_periodic() && c.resource() != "events");
        timeline.extend(changes.map(|change| (change.time_ms, history.describe(change))));
        timeline.sort_by_key(|(ms, _)| *ms);
    }
    Outcome {
        violation,
        summary: liveness::summary(history),
        timeline: timeline
            .iter()
            .map(|(ms, text)| format!("{:9.3} {text}", *ms as f64 / 1e3))
            .collect(),
        digest: history.digest.0,
        simulated_ms: now_ms(),
        changes: history.changes.len(),
        writes_since_fault: shared.writes,
    }
}

fn execute(cluster: &mut Cluster, Input { plan, expected, .. }: &Input) -> Verdict {
    let has_started = || {
        let mut nodes: Vec<_> = shared().history.state.list("nodes").cloned().collect();
        nodes.retain(|node| node["spec"]["podCIDR"].is_string());
        nodes.len() == plan.nodes
    };
    while !has_started() {
        require!(now_ms() < 60_000, "liveness", "the cluster did not start");
        wait(cluster, 1000, || false)?;
    }
    let user = User(cluster.admin());
    let mut snapshot = None;
    for (index, step) in plan.steps.iter().enumerate() {
        cluster.log(format!("{step:?}"));
        match step {
            Step::Run(operation) => complete(cluster, user.clone().run(*operation))?,
            Step::Wait { ms } => wait(cluster, *ms, || false).map(drop)?,
            Step::Inject { fault, ms } => cluster.inject(fault.clone(), *ms),
            Step::Snapshot => snapshot = cluster.snapshot().map(|bytes| (bytes, index)),
            Step::Restore => {
                let Some((bytes, taken_at)) = snapshot.take() else { continue };
                check::history(&shared().history)?;
                cluster.restore(&bytes).map_err(|e| Violation::new("restore", format!("{e:#}")))?;
                for step in &plan.steps[taken_at..index] {
                    let Step::Run(operation) = step else { continue };
                    cluster.log(format!("{step:?}"));
                    complete(cluster, user.clone().run(*operation))?;
                }
            }
        }
    }
    wait(cluster, TIMEOUT_MS, || shared().faults.is_empty())?;
    if plan.bug.is_some() {
        // It may never converge, and waiting for that takes long.
        check::history(&shared().history)?;
    }
    complete(cluster, user.finish())?;
    converge(cluster, plan, expected.as_deref())
}

fn wait(cluster: &mut Cluster, ms: u64, is_done: impl Fn() -> bool) -> Result<bool, Violation> {
    let is_runaway = || shared().history.changes.len() > MAX_CHANGES;
    let is_done = cluster.run_until(ms, || is_done() || is_runaway());
    require!(!is_runaway(), "write-loop", "the cluster made more than {MAX_CHANGES} changes");
    Ok(is_done)
}

fn unfinished() -> Vec<String> {
    let shared = shared();
    let mut work = liveness::unfinished(&shared.history.state, &running_pods(&shared.runtimes));
    work.extend(autoscaling::unfinished(&shared.history));
    work
}

fn complete(cluster: &mut Cluster, work: impl Future<Output = ()> + Send + 'static) -> Verdict {
    let task = cluster.spawn_as_user(work);
    let is_done = wait(cluster, TIMEOUT_MS, || task.is_finished())?;
    require!(is_done, "liveness", "an operation cannot finish: {}", unfinished().join("; "));
    Ok(())
}

fn converge(cluster: &mut Cluster, plan: &Plan, expected: Option<&[String]>) -> Verdict {
    let (quiet_ms, timeout_ms) = match plan.group_max {
        0 => (QUIET_MS, TIMEOUT_MS),
        _ if plan.bug.is_some() => (QUIET_MS, AUTOSCALED_QUIET_MS),
        _ => (AUTOSCALED_QUIET_MS, AUTOSCALED_TIMEOUT_MS),
    };
    let start_ms = now_ms();
    loop {
        wait(cluster, 5000, || false)?;
        let is_quiet = now_ms() >= shared().history.last_write_ms.max(start_ms) + quiet_ms;
        let is_late = now_ms() >= start_ms + timeout_ms;
        if !is_quiet && !is_late {
            continue;
        }
        let mut problems = unfinished();
        if let Some(expected) = expected.filter(|_| problems.is_empty()) {
            problems = liveness::differences(&liveness::summary(&shared().history), expected);
        }
        if problems.is_empty() {
            require!(is_quiet, "write-loop", "the cluster does not stop writing");
            return Ok(());
        }
        require!(!is_late, "liveness", "{}", problems.join("; "));
    }
}
