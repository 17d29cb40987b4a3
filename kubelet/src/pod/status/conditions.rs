//! The conditions of a pod's status. Pure.

use skiff_proto::allocation::{DEFERRED, INFEASIBLE, RESIZE_IN_PROGRESS, RESIZE_PENDING};
use skiff_proto::model::{ContainerStatus, Pod, PodStatus};
use skiff_proto::{Condition, Timestamp};

use super::Input;
use crate::pod::restart::may_begin_anew;
use crate::pod::termination::TERMINATED;
use crate::pod::termination::is_disruption;
use crate::pod::{plan, resize};
use crate::ports::Phase;

const OURS: [&str; 8] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    RESIZE_PENDING,
    RESIZE_IN_PROGRESS,
    RESTARTING,
];
/// All containers are being ended, since a rule of one asks for it.
const RESTARTING: &str = "AllContainersRestarting";
/// The pod ends through no fault of its own. Others say so, too.
const DISRUPTED: &str = "DisruptionTarget";

struct Verdict {
    status: bool,
    reason: &'static str,
    message: String,
}

impl Verdict {
    fn yes() -> Self {
        Self { status: true, reason: "", message: String::new() }
    }

    fn no(reason: &'static str, message: impl Into<String>) -> Self {
        Self { status: false, reason, message: message.into() }
    }
}

/// Sets the kubelet's conditions; those of others stay. `network`: sandbox and addresses are there.
pub fn update(status: &mut PodStatus, input: &Input<'_>, network: bool) {
    let ready = containers_ready(status, input);
    let ready_pod = if ready.status { gates(input) } else { None };
    let verdicts = [
        ("PodReadyToStartContainers", Verdict { status: network, ..Verdict::yes() }),
        ("Initialized", initialized(status, input)),
        ("Ready", ready_pod.unwrap_or(Verdict { message: ready.message.clone(), ..ready })),
        ("ContainersReady", ready),
        ("PodScheduled", Verdict::yes()),
    ];
    let mut conditions = Vec::with_capacity(verdicts.len());
    for (type_, verdict) in verdicts {
        conditions.push(condition(status, input, type_, verdict));
    }
    if may_begin_anew(input.pod) {
        conditions.push(condition(status, input, RESTARTING, restarting(status, input)));
    }
    for (type_, verdict) in resizes(input) {
        conditions.push(condition(status, input, type_, verdict));
    }
    let disrupted =
        input.failed.filter(|why| why.reason == TERMINATED || is_disruption(why)).map(|why| {
            let message = why.message.clone();
            let verdict = Verdict { status: true, reason: "TerminationByKubelet", message };
            condition(status, input, DISRUPTED, verdict)
        });
    // Those of others are as the API has them: our own copy may be older.
    let others = of_others(input.pod).filter(|c| disrupted.is_none() || c.type_ != DISRUPTED);
    conditions.extend(others.cloned());
    conditions.extend(disrupted);
    status.conditions = conditions;
}

/// A resize that waits for room, and one that is being carried out. Without one there is no condition.
fn resizes(input: &Input<'_>) -> Vec<(&'static str, Verdict)> {
    let told = |reason, message: &str| Verdict { status: true, reason, message: message.into() };
    let pending = input.resize.pending.as_ref().map(|why| {
        let reason = if why.reason == INFEASIBLE { INFEASIBLE } else { DEFERRED };
        (RESIZE_PENDING, told(reason, &why.message))
    });
    let in_progress = resize::is_in_progress(input.pod, input.containers).then(|| {
        let error = input.resize.error.as_deref();
        (RESIZE_IN_PROGRESS, error.map_or_else(Verdict::yes, |why| told("Error", why)))
    });
    pending.into_iter().chain(in_progress).collect()
}

/// Upstream's reasons.
fn restarting(status: &PodStatus, input: &Input<'_>) -> Verdict {
    let (anew, message) = (input.anew(), "container exited with restart policy rule");
    let mut running = input.containers.iter().filter(|state| state.phase == Phase::Running);
    match status.phase.as_str() {
        "Succeeded" => Verdict::no("PodCompleted", ""),
        "Failed" => Verdict::no("PodFailed", ""),
        _ if running.any(|state| anew.is_after(state)) => Verdict {
            status: true,
            reason: "RestartAllContainersStarted",
            message: message.to_owned(),
        },
        _ => Verdict::no("", ""),
    }
}

/// Conditions that somebody else sets and that this kubelet only hands on.
pub fn of_others(pod: &Pod) -> impl Iterator<Item = &Condition> {
    pod.status.conditions.iter().filter(|c| !is_ours(c))
}

/// The conditions of `status`, with those of other writers as `pod` has them now.
pub fn with_current_others<'a>(status: &'a PodStatus, pod: &'a Pod) -> Vec<&'a Condition> {
    let own = || status.conditions.iter().filter(|c| is_ours(c) || c.type_ == DISRUPTED);
    own().chain(of_others(pod).filter(|other| own().all(|c| c.type_ != other.type_))).collect()
}

pub fn is_ours(condition: &Condition) -> bool {
    OURS.contains(&condition.type_.as_str())
}

/// What keeps a pod unready whose containers are ready: somebody else's conditions. Words are upstream's.
fn gates(input: &Input<'_>) -> Option<Verdict> {
    let pod = input.pod;
    let unmet = |type_: &str| match of_others(pod).find(|c| c.type_ == type_) {
        None => {
            Some(format!("corresponding condition of pod readiness gate {type_:?} does not exist."))
        }
        Some(condition) if condition.status == "True" => None,
        Some(condition) => Some(format!(
            "the status of pod readiness gate {type_:?} is not \"True\", but {}",
            condition.status
        )),
    };
    let gates = pod.spec.readiness_gates.iter();
    let messages: Vec<String> = gates.filter_map(|gate| unmet(&gate.condition_type)).collect();
    (!messages.is_empty()).then(|| Verdict::no("ReadinessGatesNotReady", messages.join(", ")))
}

fn condition(status: &PodStatus, input: &Input<'_>, type_: &str, verdict: Verdict) -> Condition {
    let known = status.conditions.iter().find(|c| c.type_ == type_);
    let word = if verdict.status { "True" } else { "False" };
    let since = known
        .filter(|c| c.status == word)
        .and_then(|c| c.last_transition_time)
        // After the clock was set back, `minReadySeconds` would otherwise wait for the old time.
        .filter(|since| since.system_time() <= input.now)
        .unwrap_or_else(|| Timestamp::seconds(input.now));
    Condition {
        type_: type_.into(),
        status: word.into(),
        reason: verdict.reason.into(),
        message: verdict.message,
        last_transition_time: Some(since),
        observed_generation: Some(input.pod.metadata.generation).filter(|number| *number > 0),
        ..Default::default()
    }
}

fn initialized(status: &PodStatus, input: &Input<'_>) -> Verdict {
    let done = |(container, state): &(&_, &ContainerStatus)| {
        if plan::is_sidecar(container) { state.started == Some(true) } else { state.ready }
    };
    let containers = input.pod.spec.init_containers.iter();
    let incomplete: Vec<&str> = containers
        .zip(&status.init_container_statuses)
        .filter(|pair| !done(pair))
        .map(|(c, _)| c.name.as_str())
        .collect();
    let begun = status
        .container_statuses
        .iter()
        .any(|c| c.state.running.is_some() || c.state.terminated.is_some());
    if status.phase == "Succeeded" {
        return Verdict { status: true, reason: "PodCompleted", message: String::new() };
    }
    if incomplete.is_empty() || begun {
        return Verdict::yes();
    }
    let message = format!("containers with incomplete status: [{}]", incomplete.join(" "));
    Verdict::no("ContainersNotInitialized", message)
}

fn containers_ready(status: &PodStatus, input: &Input<'_>) -> Verdict {
    match status.phase.as_str() {
        "Succeeded" => return Verdict::no("PodCompleted", ""),
        "Failed" => return Verdict::no("PodFailed", ""),
        _ => {}
    }
    let sidecars = input
        .pod
        .spec
        .init_containers
        .iter()
        .zip(&status.init_container_statuses)
        .filter(|(container, _)| plan::is_sidecar(container))
        .map(|(_, state)| state);
    let unready: Vec<&str> = sidecars
        .chain(&status.container_statuses)
        .filter(|c| !c.ready)
        .map(|c| c.name.as_str())
        .collect();
    if unready.is_empty() {
        return Verdict::yes();
    }
    let message = format!("containers with unready status: [{}]", unready.join(" "));
    Verdict::no("ContainersNotReady", message)
}
