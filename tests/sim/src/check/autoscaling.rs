//! Checks of the machines that the cluster autoscaler adds and removes.

use serde_json::Value;

use super::fields::*;
use super::{Verdict, Violation, require};
use crate::history::{GroupMachine, History, State};
use crate::plan::Fault;

/// How old the autoscaler's view of the cluster may be when there is no fault.
const VIEW_MAX_AGE_MS: u64 = 15_000;

pub fn check(history: &History) -> Verdict {
    for machine in &history.group {
        let at = |time_ms: u64| {
            let changes = history.changes.iter().take_while(|change| change.time_ms <= time_ms);
            let revision = changes.last().map(|change| change.revision);
            move |violation| Violation { revision, ..violation }
        };
        is_needed(history, machine).map_err(at(machine.requested_ms))?;
        if let Some(removed_ms) = machine.removed_ms {
            loses_no_volume(history, machine, removed_ms).map_err(at(removed_ms))?;
        }
    }
    Ok(())
}

/// Calls `look` with each state that the autoscaler may have seen when it acted at `time_ms`.
/// A fault can keep its caches outdated from the moment when the fault begins.
fn for_each_view(history: &History, time_ms: u64, mut look: impl FnMut(&State)) {
    let mut since_ms = time_ms.saturating_sub(VIEW_MAX_AGE_MS);
    for (_, times) in history.faults.iter().rev().filter(|(fault, _)| delays_caches(fault)) {
        if times.start <= time_ms && times.end + VIEW_MAX_AGE_MS >= since_ms {
            since_ms = since_ms.min(times.start.saturating_sub(VIEW_MAX_AGE_MS));
        }
    }
    let mut state = State::default();
    for change in history.changes.iter().take_while(|change| change.time_ms <= time_ms) {
        if change.time_ms >= since_ms {
            look(&state);
        }
        state.apply(change);
    }
    look(&state);
}

fn delays_caches(fault: &Fault) -> bool {
    !matches!(fault, Fault::Provider(_) | Fault::MachineLost | Fault::ClockStep { .. })
}

/// The pending pods must have a use for this machine, and for the others that have no pod yet.
fn is_needed(history: &History, machine: &GroupMachine) -> Verdict {
    let now_ms = machine.requested_ms;
    let is_spare = |other: &&GroupMachine| {
        let changes = history.changes.iter().take_while(|change| change.time_ms <= now_ms);
        let was_used = changes.map(|change| change.object()).any(|o| runs_on(o, &other.name()));
        let has_failed = history.faults.iter().any(|(fault, times)| {
            fault.can_stop_a_node() && times.start <= now_ms && times.end >= other.requested_ms
        });
        other.removed_ms.is_none_or(|ms| ms > now_ms) && !was_used && !has_failed
    };
    let earlier = history.group.iter().filter(|other| other.index < machine.index);
    let spare = earlier.filter(is_spare).count();
    let mut needed = 0;
    for_each_view(history, now_ms, |state| needed = needed.max(nodes_for_pending_pods(state)));
    require!(
        spare < needed,
        "useless-node",
        "{} was added beside {spare} unused machines, but the pending pods fit on {needed}",
        machine.name()
    );
    Ok(())
}

/// A node has 8 GiB. A pod that requests more than half of it gets a node of its own.
fn nodes_for_pending_pods(state: &State) -> usize {
    let pods = state.list("pods").filter(|pod| pod["spec"]["nodeName"].is_null());
    let requests: Vec<i64> = pods.filter(|pod| !is_daemon(pod)).map(requested_memory).collect();
    let large = requests.iter().filter(|bytes| **bytes > 4 << 30).count();
    let medium = requests.iter().filter(|bytes| (1..=4 << 30).contains(*bytes)).count();
    (large + medium.div_ceil(2)).max(usize::from(!requests.is_empty()))
}

fn loses_no_volume(history: &History, machine: &GroupMachine, removed_ms: u64) -> Verdict {
    let mut always_had_one = true;
    for_each_view(history, removed_ms, |state| always_had_one &= has_volume(state, machine));
    require!(!always_had_one, "volume-destroyed", "{} was removed with a volume", machine.name());
    Ok(())
}

fn has_volume(state: &State, machine: &GroupMachine) -> bool {
    let mut volumes = state.list("persistentvolumes").filter(|volume| phase(volume) == "Bound");
    volumes.any(|volume| volume["metadata"]["labels"]["skiff.dev/node"] == machine.name())
}

fn runs_on(object: &Value, node: &str) -> bool {
    object["spec"]["nodeName"] == node && !is_daemon(object) && !is_finished(object)
}

/// What the autoscalers still have to do.
pub fn unfinished(history: &History) -> Vec<String> {
    let (state, mut work) = (&history.state, Vec::new());
    for machine in history.machines() {
        let name = machine.name();
        if !state.list("pods").any(|pod| runs_on(pod, &name)) && !has_volume(state, machine) {
            work.push(format!("the machine {name} is empty"));
        }
    }
    for deployment in state.list("deployments.apps").filter(|d| name(d) == "elastic") {
        let (replicas, needed) = (number(&deployment["spec"]["replicas"]), load(deployment).max(1));
        if replicas != needed {
            work.push(format!("elastic has {replicas} replicas, but its load needs {needed}"));
        }
    }
    work
}
