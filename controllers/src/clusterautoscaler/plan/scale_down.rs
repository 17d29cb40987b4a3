//! Which nodes are unneeded, and how each is drained and removed.

use std::cmp::Reverse;
use std::time::Duration;

use skiff_client::event::reference;
use skiff_proto::model::Volume;
use skiff_proto::storage::LOCAL_NODE;

use super::cluster::{Cluster, NodeView, PodView, State, devices, fraction, requests};
use super::group::Operation;
use super::template::{group_of, renamed};
use super::timers::Timer;
use super::{Action, Command, Pass};

const SCALE_DOWN_DISABLED: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";
const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";
const SAFE_VOLUMES: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
const EVICT_DAEMON: &str = "cluster-autoscaler.kubernetes.io/enable-ds-eviction";
const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// The controllers that are known to replace an evicted pod.
const REPLICATING: [&str; 4] = ["ReplicaSet", "StatefulSet", "Job", "ReplicationController"];

const MAX_UTILIZATION: f64 = 0.5;
const UNREADY_TIME: Duration = Duration::from_secs(20 * 60);
/// How long a pod in kube-system without a budget keeps its node.
const SYSTEM_POD_TIME: Duration = Duration::from_secs(3600);
/// The scheduler may still bind a pod just after the node was tainted.
const DELAY_AFTER_TAINT: Duration = Duration::from_secs(5);
const EVICTION_TIMEOUT: Duration = Duration::from_secs(2 * 60);
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(10 * 60);
/// After a failed removal.
pub const NODE_RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
const GROUP_RETRY_DELAY: Duration = Duration::from_secs(3 * 60);
/// Only one of them may have pods to evict.
const MAX_DRAINING_NODES: usize = 10;
/// Limits the simulation. These are drained one at a time anyway.
const MAX_OCCUPIED_UNNEEDED_NODES: usize = 30;

/// The progress of one node's removal.
#[derive(Default)]
pub struct Removal {
    /// The machine is destroyed.
    pub is_removed: bool,
    /// The removal failed, and the node stays until this time.
    pub retry_at: Duration,
    was_occupied: bool,
    has_evicted_daemons: bool,
}

/// The ready and unready nodes, with the best one to remove first. Pods move to the last one first.
/// Nodes that are already unneeded keep their places, so that their timers keep running.
pub fn rank<'a>(pass: &Pass<'a>) -> Vec<&'a NodeView> {
    let nodes = pass.cluster.nodes.iter();
    let mut nodes: Vec<&NodeView> =
        nodes.filter(|node| matches!(node.state, State::Ready | State::Unready)).collect();
    nodes.sort_by_cached_key(|node| {
        let unneeded = pass.planner.timers.peek(Timer::Unneeded, node.object.uid());
        let percent = node.group.map(|_| (utilization(node).0 * 100.0) as u64);
        let is_occupied = node.workload().next().is_some();
        (node.group.is_none(), node.state == State::Ready, is_occupied, Reverse(unneeded), percent)
    });
    nodes
}

/// The requested fraction of the node's GPUs if it has any, or else of its CPU or memory.
fn utilization(node: &NodeView) -> (f64, &str) {
    let requested = requests(node.pods.iter().filter(|pod| !pod.is_stuck(Duration::MAX)));
    let used = |resource| (fraction(&requested, &node.node, 1, resource), resource);
    let (cpu, memory) = (used("cpu"), used("memory"));
    match devices(&node.node).find(|name| name.ends_with("/gpu")) {
        Some(gpu) => used(gpu),
        None if memory.0 > cpu.0 => memory,
        None => cpu,
    }
}

/// Taints the nodes that have been unneeded for long enough.
pub fn start_drains(pass: &mut Pass<'_>, ranked: &[&NodeView]) {
    let cluster = pass.cluster;
    let mut destinations = destinations(ranked);
    // For each group, the nodes and the ready nodes that it would keep.
    let groups = 0..pass.planner.groups.len();
    let mut left: Vec<(usize, usize)> =
        groups.map(|group| (cluster.staying(group), cluster.count(group, State::Ready))).collect();
    let draining = cluster.nodes.iter().filter(|n| n.group.is_some() && n.state == State::Draining);
    let mut is_evicting = draining.clone().any(|node| node.workload().next().is_some());
    let (mut draining, mut occupied) = (draining.count(), 0);
    for node in ranked {
        let Some(group) = node.group else { continue };
        let (is_ready, is_occupied) =
            (node.state == State::Ready, node.workload().next().is_some());
        // An unready node does not make up for a ready one.
        let size = if is_ready { left[group].1 } else { left[group].0 };
        let is_at_minimum = size.min(left[group].0) <= pass.planner.groups[group].limits.least;
        if (is_at_minimum && is_ready)
            || (is_occupied && occupied == MAX_OCCUPIED_UNNEEDED_NODES)
            || pass.targets.contains(node.name())
            || has_failed_recently(pass, node)
        {
            continue;
        }
        let verdict = match utilization(node) {
            _ if is_at_minimum => Err("its group is at its minimum size".to_owned()),
            (used, resource) if used > MAX_UTILIZATION => {
                Err(format!("pods request more than half of its {resource}"))
            }
            _ => check_node(pass, node, group)
                .and_then(|()| check_budgets(cluster, node))
                .and_then(|()| relocate(pass, node, &mut destinations)),
        };
        if let Err(reason) = verdict {
            pass.explain(
                &node.object,
                "NoScaleDown",
                format!("cannot scale down the node: {reason}"),
            );
            continue;
        }
        left[group] = (left[group].0 - 1, left[group].1 - usize::from(is_ready));
        occupied += usize::from(is_occupied);
        if is_due(pass, node, group)
            && draining < MAX_DRAINING_NODES
            && !(is_occupied && is_evicting)
        {
            draining += 1;
            is_evicting |= is_occupied;
            pass.planner.removals.remove(node.object.uid());
            pass.actions.push(Action::Taint(node.object.clone()));
        }
    }
}

fn has_failed_recently(pass: &Pass<'_>, node: &NodeView) -> bool {
    pass.planner.removals.get(node.object.uid()).is_some_and(|removal| pass.now < removal.retry_at)
}

/// Runs the timer of an unneeded node. True if the node's drain may start.
fn is_due(pass: &mut Pass<'_>, node: &NodeView, group: usize) -> bool {
    let (planner, now) = (&mut *pass.planner, pass.now);
    let (timer, wait) = match node.state {
        State::Ready => (Timer::Unneeded, planner.unneeded_time),
        _ => (Timer::UnneededAndUnready, UNREADY_TIME),
    };
    let state = &planner.groups[group];
    planner.timers.read(timer, node.object.uid(), Duration::ZERO) >= wait
        && planner.last_scale_up.is_none_or(|at| now - at >= planner.delay_after_add)
        && now >= state.next_drain
        && !state.is_backed_off(Operation::Remove, now)
        && state.request.is_none()
}

fn destinations<'a>(ranked: &[&'a NodeView]) -> Vec<&'a str> {
    ranked.iter().rev().filter(|node| node.state == State::Ready).map(|node| node.name()).collect()
}

/// Takes the node out of the trial and moves its pods. On failure, it changes nothing.
fn relocate(
    pass: &mut Pass<'_>,
    node: &NodeView,
    destinations: &mut Vec<&str>,
) -> Result<(), String> {
    let others: Vec<&str> =
        destinations.iter().copied().filter(|name| *name != node.name()).collect();
    let pods: Vec<&PodView> = node.workload().filter(|pod| !pod.is_terminating()).collect();
    let (trial, mut targets) = (&mut *pass.trial, Vec::new());
    trial.remove_node(node.name());
    for pod in &pods {
        trial.move_pod(pod.uid(), None);
        let Ok(target) = trial.first_fit(pod.uid(), &mut others.iter().copied()) else {
            trial.set_node(&node.node);
            pods.iter().for_each(|pod| trial.move_pod(pod.uid(), Some(node.name())));
            return Err(format!("pod {} fits on no other node", pod.object.key()));
        };
        trial.move_pod(pod.uid(), Some(others[target]));
        targets.push(others[target].to_owned());
    }
    pass.targets.extend(targets);
    *destinations = others;
    Ok(())
}

/// The rules that hold until the machine is destroyed.
fn check_node(pass: &Pass<'_>, node: &NodeView, group: usize) -> Result<(), String> {
    let (cluster, metadata) = (pass.cluster, &node.node.metadata);
    if metadata.annotations.get(SCALE_DOWN_DISABLED).is_some_and(|value| value == "true") {
        return Err(format!("it is annotated with {SCALE_DOWN_DISABLED}"));
    }
    if metadata.labels.contains_key(SERVER_LABEL) {
        return Err("it is a server".to_owned());
    }
    if node.is_unreachable() {
        let unreachable = cluster.members(group).filter(|node| node.is_unreachable()).count();
        if unreachable > 1 && unreachable * 2 > cluster.members(group).count() {
            return Err(
                "most nodes of its group are unreachable, as in a network partition".to_owned()
            );
        }
    }
    if let Some((pod, reason)) = node.workload().find_map(|pod| Some((pod, blocks(pass, pod)?))) {
        return Err(format!("pod {} {reason}", pod.object.key()));
    }
    let other = renamed(&node.node, "another node").metadata;
    let local = cluster.volumes.iter().find(|(volume, reach)| {
        volume.metadata.labels.get(LOCAL_NODE) == Some(&metadata.name)
            || (reach.has(&metadata.name, &metadata.labels)
                && !reach.has(&other.name, &other.labels))
    });
    local.map_or(Ok(()), |(volume, _)| {
        Err(format!("it holds the data of the volume {}", volume.metadata.name))
    })
}

/// Whether each of the pod's budgets allows a disruption.
fn budgets<'a>(cluster: &'a Cluster, pod: &'a PodView) -> impl Iterator<Item = bool> + 'a {
    let budgets = cluster.budgets.iter().filter(|budget| {
        budget.namespace == pod.object.namespace() && budget.selector.matches(pod.object.labels())
    });
    budgets.map(|budget| budget.allows_disruption)
}

fn check_budgets(cluster: &Cluster, node: &NodeView) -> Result<(), String> {
    let mut running = node.workload().filter(|pod| !pod.is_terminating());
    running.find(|pod| budgets(cluster, pod).any(|allows| !allows)).map_or(Ok(()), |pod| {
        Err(format!("pod {} has a disruption budget that allows no disruptions", pod.object.key()))
    })
}

/// Why a pod must not be evicted.
fn blocks(pass: &Pass<'_>, pod: &PodView) -> Option<&'static str> {
    let safe_volumes = pod.annotation(SAFE_VOLUMES).unwrap_or_default();
    let is_local = |volume: &Volume| {
        let is_on_disk = volume.empty_dir.as_ref().is_some_and(|dir| dir.medium != "Memory");
        (is_on_disk || volume.host_path.is_some())
            && !safe_volumes.split(',').any(|name| name.trim() == volume.name)
    };
    let created = pod.pod.metadata.creation_timestamp;
    let is_new_system_pod = pod.object.namespace() == "kube-system"
        && created.is_none_or(|created| created.elapsed_at(pass.wall) <= SYSTEM_POD_TIME);
    match (pod.annotation(SAFE_TO_EVICT), pod.controller_kind()) {
        (Some("true"), _) => None,
        (Some("false"), _) => Some("is annotated as not safe to evict"),
        (Some("on-completion"), _) => Some("is annotated to run to completion"),
        (_, None) => Some("is not replicated"),
        (_, Some(kind)) if !REPLICATING.contains(&kind) => {
            Some("has a custom controller, which may not replace it")
        }
        _ if pod.pod.spec.volumes.iter().any(is_local) => Some("has local storage"),
        _ if is_new_system_pod && budgets(pass.cluster, pod).next().is_none() => {
            Some("is in kube-system and has no disruption budget")
        }
        _ => None,
    }
}

/// Takes each tainted node one step further, or returns it to service.
pub fn continue_drains(pass: &mut Pass<'_>, ranked: &[&NodeView], is_paused: bool) {
    let (cluster, now) = (pass.cluster, pass.now);
    let mut destinations = destinations(ranked);
    for node in &cluster.nodes {
        let object = node.object.clone();
        let group = match (node.state, node.group) {
            (State::Draining, Some(group)) => group,
            // Its group was removed from the settings during the drain.
            (State::Draining, None) if group_of(&node.node).is_some() => {
                pass.actions.push(Action::Untaint(object));
                continue;
            }
            (State::Gone, _) if !object.is_terminating() => {
                pass.actions.push(Action::DeleteNode(object));
                continue;
            }
            _ => continue,
        };
        let state = &pass.planner.groups[group];
        if matches!(&state.running, Some((Command::Remove(n), _)) if n.uid() == object.uid()) {
            continue;
        }
        if has_failed_recently(pass, node) || state.is_backed_off(Operation::Remove, now) {
            pass.actions.push(Action::Untaint(object));
            continue;
        }
        let verdict = if is_paused {
            Err("too many nodes are unready".to_owned())
        } else if cluster.staying(group) < state.limits.least {
            Err("its group would fall below its minimum size".to_owned())
        } else {
            check_node(pass, node, group)
                .and_then(|()| relocate(pass, node, &mut destinations))
                .and_then(|()| drain(pass, node, group))
        };
        if let Err(reason) = verdict {
            pass.planner.groups[group].next_drain = now + GROUP_RETRY_DELAY;
            let removal = Removal { retry_at: now + NODE_RETRY_DELAY, ..Removal::default() };
            pass.planner.removals.insert(object.uid().to_owned(), removal);
            let message = format!("failed to drain the node: {reason}");
            pass.actions.push(Action::Warning {
                about: reference(&object),
                reason: "ScaleDownFailed",
                message,
            });
            pass.actions.push(Action::Untaint(object));
        }
    }
}

/// Evicts the workload, then the DaemonSet pods that it may depend on, and then removes the machine.
fn drain(pass: &mut Pass<'_>, node: &NodeView, group: usize) -> Result<(), String> {
    let (planner, uid) = (&mut *pass.planner, node.object.uid());
    let elapsed = planner.timers.read(Timer::Draining, uid, Duration::ZERO);
    let removal = planner.removals.entry(uid.to_owned()).or_default();
    let is_leaving = |pod: &PodView| pod.is_terminating() && !pod.is_stuck(MAX_GRACE_PERIOD);
    let mut evict: Vec<&PodView> = node.workload().filter(|pod| !pod.is_terminating()).collect();
    if let Some(pod) = evict.first().filter(|_| elapsed > EVICTION_TIMEOUT) {
        return Err(format!("timed out evicting pod {}", pod.object.key()));
    }
    let is_occupied = !evict.is_empty() || node.workload().any(is_leaving);
    removal.was_occupied |= is_occupied;
    if !is_occupied && !std::mem::replace(&mut removal.has_evicted_daemons, true) {
        evict.extend(node.pods.iter().filter(|pod| {
            let wanted = pod.annotation(EVICT_DAEMON).map_or(removal.was_occupied, |v| v == "true");
            wanted && pod.controller_kind() == Some("DaemonSet") && !pod.is_terminating()
        }));
    }
    let is_empty = evict.is_empty() && !node.pods.iter().any(is_leaving);
    pass.actions.extend(evict.iter().map(|pod| Action::Evict(pod.object.clone())));
    let state = &mut planner.groups[group];
    if is_empty && elapsed >= DELAY_AFTER_TAINT && state.can_run(Operation::Remove, pass.now) {
        pass.actions.push(state.run(Command::Remove(node.object.clone()), pass.now));
    }
    Ok(())
}
