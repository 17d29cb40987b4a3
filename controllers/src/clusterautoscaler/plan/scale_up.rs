//! Which group grows, and by how many nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use skiff_proto::Quantity;
use skiff_proto::go_duration::GoDuration;

use super::cluster::{NodeView, PodView, State, fraction, is_unhealthy, requests};
use super::group::{Operation, Request};
use super::packing::{Packing, Placements};
use super::template::Template;
use super::timers::Timer;
use super::{Command, Pass};
use crate::caches::pod::controller_of;

const SCALE_UP_DELAY: &str = "cluster-autoscaler.kubernetes.io/pod-scale-up-delay";
/// After this time, the command is called again for a template that is needed.
const TEMPLATE_LIFETIME: Duration = Duration::from_secs(60);

pub fn scale_up(pass: &mut Pass<'_>) {
    let (cluster, groups) = (pass.cluster, 0..pass.planner.groups.len());
    for group in groups.clone() {
        grow_to_minimum(pass, group);
    }
    let pods = pending_pods(pass);
    if pods.is_empty() {
        return;
    }
    let templates: Vec<Option<Template>> =
        groups.clone().map(|group| template(pass, group)).collect();

    // Pods that fit on a ready, starting or requested node need no other.
    let ready = cluster.nodes.iter().filter(|node| node.state == State::Ready);
    let mut nodes: Vec<String> = ready.map(|node| node.name().to_owned()).collect();
    let mut requested = Vec::new();
    for (group, template) in templates.iter().enumerate() {
        let Some(template) = template else { continue };
        for node in cluster.members(group).filter(|node| node.state == State::Starting) {
            let daemons = node.pods.iter().filter(|pod| pod.is_daemon());
            daemons.for_each(|pod| pass.trial.move_pod(pod.uid(), None));
            template.add(&mut *pass.trial, node.name());
            nodes.push(node.name().to_owned());
        }
        let first = nodes.len();
        for number in 0..pass.planner.groups[group].missing(cluster.staying(group)) {
            let name = format!("requested node {group}-{number}");
            template.add(&mut *pass.trial, &name);
            nodes.push(name);
        }
        requested.push((group, first..nodes.len()));
    }
    let identical = requested.iter().map(|(_, nodes)| nodes.clone()).collect();
    let (placements, nodes) = Packing::onto(&mut *pass.trial, nodes, identical).pack(&pods);
    pass.targets.extend(placements.iter().flatten().map(|node| nodes[*node].clone()));

    let unplaced = pods.iter().zip(&placements).filter(|(_, placement)| placement.is_err());
    let unplaced: Vec<&PodView> = unplaced.map(|(pod, _)| *pod).collect();
    let waits_for_template = pass.planner.groups.iter().any(|group| {
        matches!(group.running, Some((Command::Template, _))) && !group.is_slow(pass.now)
    });
    if !unplaced.is_empty() && !waits_for_template {
        let estimates: Vec<Estimate> = groups
            .map(|group| estimate(pass, group, templates[group].as_ref(), &unplaced))
            .collect();
        choose(pass, &unplaced, &estimates);
    }

    // An earlier leader may have stopped between saving a request and running the command.
    for (group, nodes) in requested {
        let is_needed = placements.iter().flatten().any(|node| nodes.contains(node));
        let request = pass.planner.groups[group].request.as_ref();
        if is_needed && request.is_some_and(|request| request.accepted == 0) {
            grow(pass, group, 0, &[]);
        }
    }
}

/// The machines of a group, with requested and draining ones.
fn size(pass: &Pass<'_>, group: usize) -> usize {
    let missing = pass.planner.groups[group].missing(pass.cluster.staying(group));
    pass.cluster.members(group).count() + missing
}

fn grow_to_minimum(pass: &mut Pass<'_>, group: usize) {
    let state = &pass.planner.groups[group];
    let accepted = state.request.as_ref().map_or(0, |request| request.accepted);
    if pass.cluster.members(group).count().max(accepted) < state.limits.least {
        let more = state.limits.least.saturating_sub(size(pass, group));
        grow(pass, group, more, &[]);
    }
}

/// Does nothing while the group is backed off or runs a command.
fn grow(pass: &mut Pass<'_>, group: usize, more: usize, pods: &[&PodView]) {
    let from = size(pass, group);
    let state = &mut pass.planner.groups[group];
    if !state.can_run(Operation::Grow, pass.now) {
        return;
    }
    let (to, limits) = ((from + more).min(state.limits.most), &state.limits);
    let summary = format!("{} {from}->{to} (max: {})", limits.name, limits.most);
    let request = state.request.get_or_insert(Request { since: pass.now, ..Request::default() });
    request.size = to.saturating_sub(pass.cluster.count(group, State::Draining));
    request.pods = pods.iter().map(|pod| pod.object.clone()).collect();
    request.summary = summary;
    pass.actions.push(state.run(Command::Grow(to), pass.now));
}

/// The pods that may trigger a scale-up. Every plan packs them in the same order, so that they fit
/// again on the nodes that were requested for them.
fn pending_pods<'a>(pass: &mut Pass<'a>) -> Vec<&'a PodView> {
    let cluster = pass.cluster;
    let mut pods: Vec<&PodView> =
        cluster.pending.iter().filter(|pod| !is_delayed(pass, pod)).collect();
    pods.sort_by_cached_key(|pod| {
        let (spec, requests) = (&pod.pod.spec, requests([*pod]));
        let size = ["cpu", "memory"].map(|name| requests.get(name).map_or(0, Quantity::nanos));
        let follows_others = spec.affinity.as_ref().is_some_and(|a| a.pod_affinity.is_some());
        let controller = controller_of(&pod.object).map(|owner| owner.uid.clone());
        (follows_others, Reverse((spec.priority, size)), controller)
    });
    pods
}

fn is_delayed(pass: &mut Pass<'_>, pod: &PodView) -> bool {
    let Some(delay) = pod.annotation(SCALE_UP_DELAY) else { return false };
    let delay = match delay.parse::<GoDuration>() {
        Ok(delay) => delay.positive().unwrap_or_default(),
        Err(error) => {
            if pass.planner.timers.peek(Timer::Exists, pod.uid()).is_none() {
                let message = format!("ignoring the annotation {SCALE_UP_DELAY}: {error}");
                pass.explain(&pod.object, "InvalidScaleUpDelay", message);
            }
            Duration::ZERO
        }
    };
    let age = pod.pod.metadata.creation_timestamp.map(|created| created.elapsed_at(pass.wall));
    pass.planner.timers.read(Timer::Exists, pod.uid(), age.unwrap_or_default()) < delay
}

/// Prefers the newest ready node: if a pod does not fit on the node that was added for it, no
/// further node is added. Next are the command's template, and any other node.
fn template(pass: &mut Pass<'_>, group: usize) -> Option<Template> {
    let (cluster, state) = (pass.cluster, &mut pass.planner.groups[group]);
    let is_good = |node: &NodeView| node.state == State::Ready && !node.node.spec.unschedulable;
    let best = cluster.members(group).min_by_key(|node| (!is_good(node), node.age));
    let mut model = best.map(|node| (&node.node, node.pods.as_slice()));
    if !best.is_some_and(is_good) {
        let is_fresh =
            state.template.as_ref().is_some_and(|(_, at)| pass.now < *at + TEMPLATE_LIFETIME);
        if !is_fresh && state.can_run(Operation::Template, pass.now) {
            pass.actions.push(state.run(Command::Template, pass.now));
        }
        model = state.template.as_ref().map(|(node, _)| (node, &[][..])).or(model);
    }
    Some(Template::new(&state.limits.name, model?, &cluster.daemon_sets, &mut *pass.trial))
}

/// What growing one group would achieve.
struct Estimate {
    nodes: usize,
    placements: Placements,
    /// The unused fraction of the new nodes' CPU, plus that of their memory.
    waste: f64,
}

fn estimate(
    pass: &mut Pass<'_>,
    group: usize,
    template: Option<&Template>,
    pods: &[&PodView],
) -> Estimate {
    let state = &pass.planner.groups[group];
    let reject = |reason: &str| Estimate {
        nodes: 0,
        placements: vec![Err(reason.to_owned()); pods.len()],
        waste: 0.0,
    };
    let template = match template {
        _ if state.is_backed_off(Operation::Grow, pass.now) => {
            return reject("in backoff after failed scale-up");
        }
        _ if state.is_slow(pass.now) => return reject("node group command still running"),
        _ if is_unhealthy(pass.cluster.members(group)) => return reject("not ready for scale-up"),
        None => return reject("no node template"),
        Some(template) => template,
    };
    let max_nodes = state.limits.most.saturating_sub(size(pass, group));
    let (placements, nodes) = Packing::onto_new(&mut *pass.trial, template, max_nodes).pack(pods);
    pods.iter().for_each(|pod| pass.trial.move_pod(pod.uid(), None));
    nodes.iter().for_each(|node| pass.trial.remove_node(node));
    let requested = requests(placed(pods, &placements));
    let unused = |resource| 1.0 - fraction(&requested, &template.node, nodes.len(), resource);
    Estimate { nodes: nodes.len(), waste: unused("cpu") + unused("memory"), placements }
}

fn placed<'a>(pods: &[&'a PodView], placements: &Placements) -> Vec<&'a PodView> {
    pods.iter().zip(placements).filter(|(_, node)| node.is_ok()).map(|(pod, _)| *pod).collect()
}

/// Grows the group that wastes least. Pods that only another group helps wait for the next plan.
fn choose(pass: &mut Pass<'_>, pods: &[&PodView], estimates: &[Estimate]) {
    let useful = estimates.iter().enumerate().filter(|(_, estimate)| estimate.nodes > 0);
    if let Some((group, best)) = useful.min_by(|(_, a), (_, b)| a.waste.total_cmp(&b.waste)) {
        grow(pass, group, best.nodes, &placed(pods, &best.placements));
    }
    for (index, pod) in pods.iter().enumerate() {
        let reasons = estimates.iter().map(|estimate| estimate.placements[index].as_ref().err());
        let Some(reasons) = reasons.collect::<Option<Vec<&String>>>() else { continue };
        let mut counts = BTreeMap::<&String, usize>::new();
        reasons.into_iter().for_each(|reason| *counts.entry(reason).or_default() += 1);
        let counts: Vec<String> =
            counts.iter().map(|(reason, n)| format!("{n} {reason}")).collect();
        let message = format!("pod didn't trigger scale-up: {}", counts.join(", "));
        pass.explain(&pod.object, "NotTriggerScaleUp", message);
    }
}
