//! The state of one container, and the phase of a pod that follows from all of them. Pure.

use std::time::Duration;

use skiff_kit::bounded;
use skiff_proto::model::{
    Container, ContainerStateRunning, ContainerStateStatus, ContainerStateTerminated,
    ContainerStateWaiting, ContainerStatus, ContainerUser, LinuxContainerUser, PodStatus,
    VolumeMount, VolumeMountStatus,
};
use skiff_proto::{Timestamp, go_duration};

use super::{Input, Waiting};
use crate::pod::history::{Exit, USER_ANNOTATION, latest};
use crate::pod::plan::{self, Role};
use crate::pod::resize;
use crate::pod::restart::{begins_again, init_exit_code};
use crate::ports::{ContainerState, Phase};

/// Upstream's reason of a container that waits for its turn in a pod that begins anew.
const RESTARTING_ALL: &str = "RestartingAllContainers";
/// No valid reference is as long. A pod that holds a huge one twice is too large to be stored.
const IMAGE_MAX_BYTES: usize = 1 << 10;
/// Why the containers of a pod wait, all together and each with the same share.
const POD_WAITING_MAX_BYTES: usize = 128 << 10;
/// The volume mounts that a pod's status repeats from its spec, with an equal share per container.
const POD_MOUNTS_MAX_BYTES: usize = 256 << 10;
/// The users and groups in a pod's status, with an equal share per container.
const POD_USERS_MAX_BYTES: usize = 64 << 10;
/// The JSON of one volume mount status, without its name and path.
const MOUNT_OVERHEAD_BYTES: usize = 80;

pub fn status(input: &Input<'_>, container: &Container) -> ContainerStatus {
    let role = plan::role(input.pod, &container.name);
    let newest = latest(input.containers, &container.name);
    if newest.is_none()
        && let Some(last) = final_status(input.previous, &container.name)
    {
        return last.clone();
    }
    let mut status = ContainerStatus {
        name: container.name.clone(),
        image: bounded::beginning(&container.image, IMAGE_MAX_BYTES).to_owned(),
        started: Some(false),
        ..Default::default()
    };
    if let Some(state) = newest {
        status.container_id = format!("containerd://{}", state.id);
        status.image = state.image.clone();
        status.image_id = state.image_id.clone();
        status.restart_count = i32::try_from(state.attempt).unwrap_or(i32::MAX);
        let now = Some(state).filter(|state| state.phase == Phase::Running);
        let runs_with = now.and_then(resize::runs_with);
        status.resources = Some(runs_with.unwrap_or_else(|| container.resources.clone()));
        status.allocated_resources = container.resources.requests.clone();
    }
    let mut exits = exits(input, &container.name);
    let spec = &input.pod.spec;
    let containers =
        spec.init_containers.len() + spec.containers.len() + spec.ephemeral_containers.len();
    status.volume_mounts = volume_mounts(container, POD_MOUNTS_MAX_BYTES / containers.max(1));
    status.user = newest.and_then(|state| user(state, POD_USERS_MAX_BYTES / containers.max(1)));
    for exit in &mut exits {
        exit.message = share(&exit.message, containers).to_owned();
    }
    match newest {
        Some(state) if state.phase == Phase::Running => {
            running(input, container, role, state, &mut status);
            status.last_state = exits.first().map(terminated).unwrap_or_default();
        }
        _ => stopped(input, container, role, &exits, &mut status),
    }
    if let Some(waiting) = &mut status.state.waiting {
        let most = POD_WAITING_MAX_BYTES / containers.max(1);
        waiting.message = bounded::beginning(&waiting.message, most).to_owned();
    }
    status
}

/// What a finished pod has reported for a container. It outlives the runtime's records.
fn final_status<'a>(pod: &'a PodStatus, name: &str) -> Option<&'a ContainerStatus> {
    let all = pod.init_container_statuses.iter().chain(&pod.container_statuses);
    let found = all.chain(&pod.ephemeral_container_statuses).find(|c| c.name == name);
    found.filter(|c| c.state.terminated.is_some() && pod.has_ended())
}

fn user(state: &ContainerState, max_bytes: usize) -> Option<ContainerUser> {
    let text = state.annotations.get(USER_ANNOTATION).filter(|text| text.len() <= max_bytes)?;
    let mut user: serde_json::Value = serde_json::from_str(text).ok()?;
    let (uid, gid) = (user["uid"].as_i64()?, user["gid"].as_i64()?);
    let supplemental_groups = serde_json::from_value(user["additionalGids"].take()).ok()?;
    Some(ContainerUser { linux: LinuxContainerUser { uid, gid, supplemental_groups } })
}

/// Empty if the list would be larger than `max_bytes`.
fn volume_mounts(container: &Container, max_bytes: usize) -> Vec<VolumeMountStatus> {
    let bytes = |m: &VolumeMount| MOUNT_OVERHEAD_BYTES + m.name.len() + m.mount_path.len();
    if container.volume_mounts.iter().map(bytes).sum::<usize>() > max_bytes {
        return Vec::new();
    }
    let status = |mount: &VolumeMount| VolumeMountStatus {
        name: mount.name.clone(),
        mount_path: mount.mount_path.clone(),
        read_only: mount.read_only,
        recursive_read_only: match (mount.read_only, mount.recursive_read_only.as_str()) {
            (false, _) => String::new(),
            (true, "Enabled" | "IfPossible") => "Enabled".into(),
            (true, _) => "Disabled".into(),
        },
    };
    container.volume_mounts.iter().map(status).collect()
}

/// Ends of containers of this name, the newest first.
fn exits(input: &Input<'_>, name: &str) -> Vec<Exit> {
    let message = |c: &ContainerState| input.messages.get(&c.id).map_or("", String::as_str);
    let mut exits: Vec<Exit> = input
        .containers
        .iter()
        .filter(|c| c.name == name)
        .filter_map(|c| Exit::of(c, message(c)))
        .collect();
    if let Some(known) = input.history.exits.get(name)
        && !exits.iter().any(|e| e.attempt == known.attempt)
    {
        exits.push(known.clone());
    }
    exits.sort_by_key(|e| std::cmp::Reverse(e.attempt));
    exits
}

fn running(
    input: &Input<'_>,
    container: &Container,
    role: Role,
    state: &ContainerState,
    status: &mut ContainerStatus,
) {
    let started_at = state.started_at.unwrap_or(state.created_at);
    status.state.running =
        Some(ContainerStateRunning { started_at: Some(Timestamp::seconds(started_at)) });
    let started = input.probes.started(container, &state.id);
    status.started = Some(started);
    // An init container is ready when it is done, a sidecar like any other; nobody waits for an
    // ephemeral one.
    let serves = matches!(role, Role::Main | Role::Sidecar);
    status.ready = serves && input.probes.ready(container, &state.id);
}

fn stopped(
    input: &Input<'_>,
    container: &Container,
    role: Role,
    exits: &[Exit],
    status: &mut ContainerStatus,
) {
    let Some(exit) = exits.first() else {
        status.state = waiting(why_waiting(input, container));
        return;
    };
    status.restart_count = i32::try_from(exit.attempt).unwrap_or(i32::MAX);
    if !exit.id.is_empty() {
        status.container_id = format!("containerd://{}", exit.id);
    }
    let ended = terminated(exit);
    let starts = will_start(input, role, container, exit);
    let held_back = starts.then(|| restart_wait(input, container, exit));
    match held_back.flatten() {
        Some(why) => {
            status.state = waiting(why);
            status.last_state = ended;
        }
        None => {
            status.state = ended;
            status.last_state = exits.get(1).map(terminated).unwrap_or_default();
            status.ready = role == Role::Init
                && init_exit_code(input.pod, input.containers, exit.exit_code, &exit.reason) == 0;
        }
    }
}

fn will_start(input: &Input<'_>, role: Role, container: &Container, exit: &Exit) -> bool {
    let ending = input.pod.metadata.deletion_timestamp.is_some()
        || input.failed.is_some()
        || input.terminated
        || input.previous.has_ended();
    let initialized = || {
        let mut mains = input.pod.spec.containers.iter();
        let now = |state: &ContainerState| !input.anew().is_after(state);
        mains.any(|c| latest(input.containers, &c.name).is_some_and(now))
    };
    !ending
        && plan::should_start(input.pod, input.containers, input.history, container, Some(exit))
        && !(role == Role::Init && initialized())
}

/// Why an ended container has not started again. Nothing: it is about to.
fn restart_wait(input: &Input<'_>, container: &Container, exit: &Exit) -> Option<Waiting> {
    if input.anew().forgives(input.containers, exit) {
        return Some(Waiting::new(RESTARTING_ALL, "all containers of the pod are restarted"));
    }
    let until = plan::not_before(input.pod, input.containers, exit, container, input.now);
    if until > input.now {
        return Some(crash_loop(input, container, exit));
    }
    if let Some(why) = input.waiting.get(&container.name) {
        return Some(why.clone());
    }
    // Under its restart policy, a terminated state could pass for the final one.
    if input.history.requires_restart(&container.name, &exit.id) {
        return Some(Waiting::new("ContainerCreating", ""));
    }
    // Only the memory of it is left: a new sandbox is being made.
    let forgotten = !input.containers.iter().any(|c| c.id == exit.id);
    forgotten.then(|| default_waiting(input))
}

pub fn crash_loop(input: &Input<'_>, container: &Container, exit: &Exit) -> Waiting {
    let meta = &input.pod.metadata;
    Waiting::new(
        "CrashLoopBackOff",
        format!(
            "back-off {} restarting failed container={} pod={}_{}({})",
            go_duration::format(Duration::from_secs(exit.backoff.as_secs())),
            container.name,
            meta.name,
            meta.namespace,
            meta.uid
        ),
    )
}

fn why_waiting(input: &Input<'_>, container: &Container) -> Waiting {
    input.waiting.get(&container.name).cloned().unwrap_or_else(|| default_waiting(input))
}

fn default_waiting(input: &Input<'_>) -> Waiting {
    let none = input.pod.spec.init_containers.is_empty();
    Waiting::new(if none { "ContainerCreating" } else { "PodInitializing" }, "")
}

fn waiting(why: Waiting) -> ContainerStateStatus {
    ContainerStateStatus {
        waiting: Some(ContainerStateWaiting { reason: why.reason, message: why.message }),
        ..Default::default()
    }
}

fn terminated(exit: &Exit) -> ContainerStateStatus {
    let id = &exit.id;
    ContainerStateStatus {
        terminated: Some(ContainerStateTerminated {
            exit_code: exit.exit_code,
            signal: exit.signal,
            reason: exit.reason.clone(),
            message: exit.message.clone(),
            started_at: exit.started_at.map(Timestamp::seconds),
            finished_at: Some(Timestamp::seconds(exit.finished_at)),
            container_id: if id.is_empty() { String::new() } else { format!("containerd://{id}") },
        }),
        ..Default::default()
    }
}

/// The end of a container that counts as such for the phase: also one that waits to be restarted.
fn ended(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    match &status.state {
        ContainerStateStatus { running: Some(_), .. } => None,
        ContainerStateStatus { terminated: Some(ended), .. } => Some(ended),
        _ => status.last_state.terminated.as_ref(),
    }
}

/// A pod is not Succeeded or Failed until all its containers have stopped, including sidecars.
pub fn phase(input: &Input<'_>, status: &PodStatus) -> &'static str {
    let runs = input.containers.iter().any(|container| container.phase == Phase::Running);
    let main_has_run = status.container_statuses.iter().any(|c| ended(c).is_some());
    match phase_of_containers(input, status) {
        "Succeeded" | "Failed" if runs && main_has_run => "Running",
        "Succeeded" | "Failed" if runs => "Pending",
        // Deleted before all its containers had started.
        "Pending" if input.terminated => "Failed",
        phase => phase,
    }
}

/// Upstream's `getPhase`.
fn phase_of_containers(input: &Input<'_>, status: &PodStatus) -> &'static str {
    let spec = &input.pod.spec;
    let mut initializing = false;
    for (container, status) in spec.init_containers.iter().zip(&status.init_container_statuses) {
        if plan::is_sidecar(container) {
            initializing |= status.started != Some(true) && status.last_state.terminated.is_none();
            continue;
        }
        let ended = status.state.terminated.as_ref();
        match ended.map(|e| init_exit_code(input.pod, input.containers, e.exit_code, &e.reason)) {
            Some(0) => {}
            Some(code) if !begins_again(input.pod, Role::Init, container, code) => return "Failed",
            _ => initializing = true,
        }
    }
    let (mut running, mut stopped, mut succeeded, mut waiting) = (0, 0, 0, 0);
    let mut restarts = false;
    for (container, status) in spec.containers.iter().zip(&status.container_statuses) {
        match ended(status) {
            _ if status.state.running.is_some() => running += 1,
            Some(ended) => {
                stopped += 1;
                succeeded += usize::from(ended.exit_code == 0);
                let waits = status.state.waiting.as_ref();
                restarts |= waits.is_some_and(|why| why.reason == RESTARTING_ALL)
                    || input.history.requires_restart(&container.name, &ended.container_id)
                    || begins_again(input.pod, Role::Main, container, ended.exit_code);
            }
            None => waiting += 1,
        }
    }
    if initializing && running == 0 && stopped == 0 || waiting > 0 {
        "Pending"
    } else if running > 0 {
        "Running"
    } else if input.terminated {
        if stopped == succeeded { "Succeeded" } else { "Failed" }
    } else if restarts {
        "Running"
    } else if stopped == succeeded {
        "Succeeded"
    } else {
        "Failed"
    }
}

/// The messages of all containers of a pod together, each with the same share.
pub const POD_MESSAGES_MAX_BYTES: usize = 12 * 1024;

/// What one container of a pod of `containers` may say, where all of them together are too much.
pub fn share(message: &str, containers: usize) -> &str {
    bounded::beginning(message, POD_MESSAGES_MAX_BYTES / containers.max(1))
}
