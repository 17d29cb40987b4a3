//! The plan of one pod sync: every step that is due, in order. [`super::plan`] contributes the
//! actions on the sandbox and the containers.
//!
//! The worker runs each step at most once for an observation of the runtime. After a step that
//! [changes the input](Step::changes_input), it plans again.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use skiff_proto::model::Pod;

use super::history::latest;
use super::plan::{self, Action, KillPod};
use super::resize::{self, Resize};
use super::source::is_static;
use super::status::Waiting;
use super::termination::{StopReason, StopRequest};
use crate::ports::{ContainerState, Phase};

/// How long the status shows `ErrImagePull` before `ImagePullBackOff`.
const SHOW_PULL_ERROR: Duration = Duration::from_secs(2);
/// How long the status waits for the replacement of a container whose spec has changed.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(1);

pub struct Input<'a> {
    /// Its pod has the resources that the node has allocated.
    pub runtime: plan::Input<'a>,
    /// The pod as the API has it.
    pub desired: &'a Pod,
    /// The reported phase is Succeeded or Failed.
    pub finished: bool,
    /// The pod has finished, and that is reported once its resource claims are unprepared.
    pub awaits_unprepare: bool,
    /// The final status is on the node's disk, and the pod's release has begun.
    pub has_exit_record: bool,
    pub admission: AdmissionStage,
    pub stop: Option<&'a StopRequest>,
    pub resize: &'a Resize,
    pub protected_images: &'a [String],
    pub volumes: VolumeStage,
    pub volume_refresh: Option<SystemTime>,
    /// Why containers do not start, by name.
    pub waiting: &'a BTreeMap<String, Waiting>,
    /// The last attempt of each container that has a `BackOff` Event.
    pub reported_back_offs: &'a BTreeMap<String, u32>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AdmissionStage {
    #[default]
    New,
    NeedsDevices,
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeStage {
    /// This worker has not set them up. An earlier kubelet may have.
    Unknown,
    Current,
    /// A ConfigMap, Secret, token or field of the pod has changed, or a republish is due.
    Stale,
    Released,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Reserves the resources of a pod that an earlier kubelet started, even if they do not fit.
    Adopt,
    /// Reserves the resources of a new pod, or fails it.
    Admit,
    AllocateDevices,
    /// Fails the pod because of a stop request.
    Fail(Waiting),
    /// Fails the pod because of `activeDeadlineSeconds`.
    Expire,
    ReserveResize,
    CancelResize,
    ProtectImages,
    ReleaseImages,
    /// Watches the ConfigMaps and Secrets that the pod refers to.
    WatchReferences,
    RefreshVolumes,
    ReportStatus,
    UnprepareClaims,
    /// For a finished pod that keeps its containers.
    ReleaseVolumes,
    /// Ends the plan. Frees all that a finished pod holds, except its logs and its exit record.
    Release,
    /// Ends the plan. The runtime must be observed again afterwards.
    Run(Vec<Action>),
    /// Waits until the API has the status.
    FlushStatus,
    /// Completes the stop request.
    ConfirmStop,
    FinishResize,
    ReportBackOff {
        name: String,
        attempt: u32,
    },
    BackOffPull {
        name: String,
    },
    /// Ends the plan. Nothing is due before this time, unless something changes.
    Sleep(Option<SystemTime>),
}

impl Step {
    /// True if the rest of the plan may be out of date after this step.
    pub fn changes_input(&self) -> bool {
        matches!(
            self,
            Self::Adopt
                | Self::Admit
                | Self::AllocateDevices
                | Self::Fail(_)
                | Self::Expire
                | Self::ReserveResize
                | Self::RefreshVolumes
                | Self::ReportStatus
                | Self::UnprepareClaims
        )
    }
}

/// The images of a pod's containers and volumes.
pub fn images(pod: &Pod) -> impl Iterator<Item = &String> {
    let spec = &pod.spec;
    let containers = spec.init_containers.iter().chain(&spec.containers);
    let volumes = spec.volumes.iter().filter_map(|volume| Some(&volume.image.as_ref()?.reference));
    containers.chain(&spec.ephemeral_containers).map(|container| &container.image).chain(volumes)
}

/// The time until which no status is reported, because a container is being replaced.
///
/// Upstream reports nothing between the stop and the start, so clients expect a pod to stay Ready
/// when its image changes. The wait is limited, so that a pod is not Ready during a long pull.
pub fn status_delay(pod: &Pod, states: &[ContainerState], now: SystemTime) -> Option<SystemTime> {
    let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let stops = containers.filter_map(|container| {
        let started =
            states.iter().filter(|s| s.name == container.name && s.phase != Phase::Created);
        let last = started.max_by_key(|state| state.attempt)?;
        last.finished_at.filter(|_| plan::has_other_spec(pod, container, last))
    });
    stops
        .filter(|stop| *stop <= now)
        .map(|stop| stop + REPLACEMENT_WAIT)
        .filter(|end| *end > now)
        .min()
}

pub fn plan(input: &Input<'_>) -> Vec<Step> {
    let plan::Input { pod, sandboxes, containers, now, .. } = input.runtime;
    if input.has_exit_record {
        return vec![Step::Release];
    }
    let mut actions = plan::plan(&input.runtime);
    if let Some(step) = verdict(input, &actions) {
        return vec![step];
    }
    if let Some(hook) = interrupted_hook(input, &actions) {
        actions = vec![hook];
    }
    let has_sandbox = sandboxes.iter().any(|sandbox| sandbox.phase == Phase::Running);
    let runs = has_sandbox || containers.iter().any(|state| state.phase == Phase::Running);
    let mut steps = prepare(input, has_sandbox);
    let starts = actions.iter().any(|action| matches!(action, Action::Start { .. }));
    if !starts || status_delay(pod, containers, now).is_none() {
        steps.push(Step::ReportStatus);
    }
    if input.awaits_unprepare && !runs {
        steps.push(Step::UnprepareClaims);
    }
    if input.finished && actions.is_empty() && !keeps_containers(input) {
        steps.push(Step::Release);
        return steps;
    }
    if input.finished && !runs && input.volumes != VolumeStage::Released {
        steps.push(Step::ReleaseVolumes);
    }
    let wait = match actions[..] {
        [] => None,
        [Action::WaitUntil(time)] => Some(time),
        _ => return [steps, vec![Step::Run(actions)]].concat(),
    };
    if input.finished && input.stop.is_some() {
        steps.extend([Step::FlushStatus, Step::ConfirmStop]);
    }
    steps.extend(settle(input, vec![wait, input.volume_refresh.filter(|_| has_sandbox)]));
    steps
}

/// The postStart hook that an earlier kubelet did not finish. The next container waits for it.
fn interrupted_hook(input: &Input<'_>, actions: &[Action]) -> Option<Action> {
    let plan::Input { containers, probes, ended, .. } = input.runtime;
    if ended || actions.iter().any(|action| matches!(action, Action::KillPod { .. })) {
        return None;
    }
    let mut running = containers.iter().filter(|state| state.phase == Phase::Running);
    let state = running.find(|state| probes.is_in_hook(&state.id))?;
    Some(Action::RepeatPostStart { id: state.id.clone(), name: state.name.clone() })
}

/// True if a finished pod must not get an exit record, because it may run again after a reboot.
/// A static pod does. So does a pod that a shutdown has stopped, if the API never learns of that.
fn keeps_containers(input: &Input<'_>) -> bool {
    is_static(input.runtime.pod)
        || input.stop.is_some_and(|stop| stop.reason == StopReason::NodeShutdown)
}

/// The step that decides whether the pod may run. All others wait for it.
fn verdict(input: &Input<'_>, actions: &[Action]) -> Option<Step> {
    let plan::Input { sandboxes, begun, ended, .. } = input.runtime;
    match input.admission {
        _ if ended => None,
        AdmissionStage::New if begun.is_some() || !sandboxes.is_empty() => Some(Step::Adopt),
        AdmissionStage::New => Some(Step::Admit),
        AdmissionStage::NeedsDevices => Some(Step::AllocateDevices),
        AdmissionStage::Done => {
            let expired = actions.contains(&Action::KillPod { why: KillPod::DeadlineExceeded });
            input
                .stop
                .and_then(StopRequest::failure)
                .map(Step::Fail)
                .or(expired.then_some(Step::Expire))
        }
    }
}

/// The steps that bring the pod's resources, images and volumes up to date.
fn prepare(input: &Input<'_>, has_sandbox: bool) -> Vec<Step> {
    let plan::Input { pod, containers, ended, .. } = input.runtime;
    let is_allocated = resize::is_same(&input.desired.spec, &pod.spec);
    let is_stale = match input.volumes {
        VolumeStage::Stale => true,
        // Otherwise they are set up with the first container.
        VolumeStage::Unknown => !containers.is_empty(),
        VolumeStage::Current | VolumeStage::Released => false,
    };
    let steps = [
        (!is_allocated, Step::ReserveResize),
        (is_allocated && input.resize.pending.is_some(), Step::CancelResize),
        (!ended && images(pod).ne(input.protected_images), Step::ProtectImages),
        (ended && !input.protected_images.is_empty(), Step::ReleaseImages),
        (!ended, Step::WatchReferences),
        (!ended && has_sandbox && is_stale, Step::RefreshVolumes),
    ];
    steps.into_iter().filter_map(|(is_due, step)| is_due.then_some(step)).collect()
}

/// The last steps for a pod whose containers need nothing.
fn settle(input: &Input<'_>, mut waits: Vec<Option<SystemTime>>) -> Vec<Step> {
    let plan::Input { pod, containers, history, retries, now, .. } = input.runtime;
    let mut steps = Vec::new();
    if input.resize.granted && !resize::is_in_progress(pod, containers) {
        steps.push(Step::FinishResize);
    }
    for container in pod.spec.init_containers.iter().chain(&pod.spec.containers) {
        let name = &container.name;
        if !input.runtime.ended
            && latest(containers, name).is_none_or(|state| state.phase != Phase::Running)
            && let Some(exit) = plan::last_exit(containers, history, name)
            && input.reported_back_offs.get(name) != Some(&exit.attempt)
            && plan::should_start(pod, containers, history, container, Some(&exit))
            && plan::not_before(pod, containers, &exit, container, now) > now
        {
            steps.push(Step::ReportBackOff { name: name.clone(), attempt: exit.attempt });
        }
    }
    for (name, why) in input.waiting {
        if why.reason == "ErrImagePull" && retries.get(name).is_some_and(|retry| *retry > now) {
            steps.push(Step::BackOffPull { name: name.clone() });
            waits.push(Some(now + SHOW_PULL_ERROR));
        }
    }
    steps.push(Step::Sleep(waits.into_iter().flatten().min()));
    steps
}

#[cfg(test)]
mod tests;
