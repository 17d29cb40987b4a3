//! What is to be done next for one pod, decided from its spec, what the runtime has, and
//! what happened before. Pure; the order of actions is the order of execution.
//!
//! Follows upstream's `computePodActions`: the sandbox first; init containers one after
//! another, sidecars (init containers that restart always) staying behind them; then all
//! containers. A look that finds nothing to do yields nothing, so looking too often is free.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use skiff_proto::model::{Container, Pod};

use super::history::{Exit, History, IMAGE_ANNOTATION, latest};
use super::resize;
use super::restart::{Anew, begins_again, init_exit_code};
use crate::pod::probes::Results;
use crate::ports::{ContainerState, Phase, SandboxState};

/// Dead containers kept for each name: the last one, and the one before for `--previous`.
const KEPT_CONTAINERS: usize = 2;
/// How long a sidecar runs before the end of the other containers stops it. Upstream notices each
/// start and exit up to a second late, and sidecars rely on that time to set up a signal handler.
const MIN_SIDECAR_RUN: Duration = Duration::from_secs(2);

pub struct Input<'a> {
    pub pod: &'a Pod,
    pub sandboxes: &'a [SandboxState],
    pub containers: &'a [ContainerState],
    pub history: &'a History,
    pub probes: &'a Results,
    /// Containers whose image or configuration failed, and when to try again.
    pub retries: &'a BTreeMap<String, SystemTime>,
    /// Decided before: the pod has failed for good (deadline, eviction).
    pub ended: bool,
    /// The live sandbox has an address outside the node's ranges: the Node came back with others.
    pub out_of_range: bool,
    /// When the kubelet took the pod up.
    pub begun: Option<SystemTime>,
    pub now: SystemTime,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Ends all containers, the sandbox and its network. A pod that begins anew keeps the last two.
    KillPod {
        why: KillPod,
    },
    /// Forgets a dead sandbox together with its containers.
    RemoveSandbox {
        id: String,
    },
    CreateSandbox {
        attempt: u32,
    },
    /// `backoff` is what the container after this one will have to wait for.
    Start {
        name: String,
        role: Role,
        attempt: u32,
        backoff: Duration,
    },
    /// Runs a postStart hook again, because a restart of the kubelet has interrupted it.
    RepeatPostStart {
        id: String,
        name: String,
    },
    Kill {
        id: String,
        name: String,
        why: Kill,
    },
    /// Gives a running container other amounts of processor time and memory.
    Resize {
        id: String,
        name: String,
    },
    RemoveContainer {
        id: String,
    },
    /// Nothing more until then.
    WaitUntil(SystemTime),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Init,
    Sidecar,
    Main,
    /// Put into the running pod by somebody who looks into it.
    Ephemeral,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillPod {
    SandboxChanged,
    /// Nobody reaches its address, and a pod of another node may get the same one.
    OutOfRange,
    /// Everything it had to do is done, or it may not be restarted.
    Finished,
    InitFailed,
    DeadlineExceeded,
    /// A container's rule has all of them restarted. Hooks are not called then.
    BeginsAnew,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kill {
    Liveness,
    Startup,
    ImageChanged,
    /// Its policy wants it to begin anew with other amounts.
    Resized,
}

impl Kill {
    /// Upstream's words in the `Killing` event.
    pub fn message(self, name: &str, role: Role, restarts: bool) -> String {
        let (kind, tail) = match role {
            Role::Sidecar => ("Init container", ""),
            _ => ("Container", if restarts { ", will be restarted" } else { "" }),
        };
        match self {
            Self::Liveness => format!("{kind} {name} failed liveness probe{tail}"),
            Self::Startup => format!("{kind} {name} failed startup probe{tail}"),
            Self::ImageChanged => format!("{kind} {name} definition changed{tail}"),
            Self::Resized => format!("Container {name} resize requires restart"),
        }
    }
}

pub fn role(pod: &Pod, name: &str) -> Role {
    if pod.spec.ephemeral_containers.iter().any(|c| c.name == name) {
        return Role::Ephemeral;
    }
    match pod.spec.init_containers.iter().find(|c| c.name == name) {
        Some(c) if is_sidecar(c) => Role::Sidecar,
        Some(_) => Role::Init,
        None => Role::Main,
    }
}

pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy == "Always"
}

/// Whether a pod's own status says that it will never run again.
pub fn is_terminal(pod: &Pod) -> bool {
    pod.status.has_ended()
}

/// When `activeDeadlineSeconds` is over.
pub fn deadline(pod: &Pod, begun: Option<SystemTime>) -> Option<SystemTime> {
    let seconds = u64::try_from(pod.spec.active_deadline_seconds?).ok()?;
    begun?.checked_add(Duration::from_secs(seconds))
}

pub fn plan(input: &Input<'_>) -> Vec<Action> {
    Planner { input }.plan()
}

/// The end of this container that counts: the runtime's newest, else what is remembered.
pub fn last_exit(containers: &[ContainerState], history: &History, name: &str) -> Option<Exit> {
    let seen = containers.iter().filter(|c| c.name == name).filter_map(|c| Exit::of(c, ""));
    let known = history.exits.get(name).cloned();
    // Of equals the remembered one wins: it may know more (a start that failed).
    seen.chain(known).max_by_key(|exit| exit.attempt)
}

/// Whether a container that is not running should run (again).
pub fn should_start(
    pod: &Pod,
    containers: &[ContainerState],
    history: &History,
    container: &Container,
    exit: Option<&Exit>,
) -> bool {
    let Some(exit) = exit else { return true };
    let role = role(pod, &container.name);
    let code = match role {
        Role::Init => init_exit_code(pod, containers, exit.exit_code, &exit.reason),
        _ => exit.exit_code,
    };
    begins_again(pod, role, container, code)
        || history.requires_restart(&container.name, &exit.id)
        || role != Role::Ephemeral && Anew::of(pod, containers).forgives(containers, exit)
}

/// When it may start: not before its back-off is over. A new image owes nothing to the old one, nor
/// does a container that gets other amounts.
pub fn not_before(
    pod: &Pod,
    containers: &[ContainerState],
    exit: &Exit,
    container: &Container,
    now: SystemTime,
) -> SystemTime {
    // The clock was set back.
    if exit.finished_at > now {
        return now;
    }
    let ended = containers.iter().find(|c| c.id == exit.id);
    let other = ended.is_some_and(|ended| has_other_spec(pod, container, ended));
    if other { exit.finished_at } else { exit.next_start() }
}

/// True if the image or the resources have changed since the container was created.
pub fn has_other_spec(pod: &Pod, container: &Container, state: &ContainerState) -> bool {
    has_other_image(container, state) || !resize::changes(pod, container, state).is_empty()
}

fn has_other_image(container: &Container, state: &ContainerState) -> bool {
    state.annotations.get(IMAGE_ANNOTATION).is_some_and(|image| *image != container.image)
}

struct Planner<'a> {
    input: &'a Input<'a>,
}

impl Planner<'_> {
    fn plan(&self) -> Vec<Action> {
        let Input { pod, now, .. } = *self.input;
        if is_terminal(pod) || self.input.ended {
            return self.kill_all(KillPod::Finished);
        }
        let deadline = deadline(pod, self.input.begun);
        if deadline.is_some_and(|at| at <= now) {
            return vec![Action::KillPod { why: KillPod::DeadlineExceeded }];
        }
        if self.init_failed() {
            return self.finish(KillPod::InitFailed);
        }
        // The next look finds a dead sandbox and knows how its containers ended.
        if self.input.out_of_range {
            return vec![Action::KillPod { why: KillPod::OutOfRange }];
        }
        let newest = self.input.sandboxes.iter().max_by_key(|s| (s.attempt, s.created_at));
        let mut actions = match newest {
            Some(sandbox) if sandbox.phase == Phase::Running => self.in_sandbox(sandbox),
            other => self.new_sandbox(other),
        };
        actions.extend(deadline.map(Action::WaitUntil));
        one_wait(actions)
    }

    /// Like `kill_all`, but first waits for sidecars that have only just started.
    fn finish(&self, why: KillPod) -> Vec<Action> {
        let Input { pod, containers, begun, now, .. } = *self.input;
        let sidecars = containers
            .iter()
            .filter(|c| c.phase == Phase::Running && role(pod, &c.name) == Role::Sidecar);
        let started = sidecars.filter_map(|c| c.started_at).filter(|at| *at <= now).max();
        // The wait must not make a finished pod miss its deadline.
        let has_time = |end| deadline(pod, begun).is_none_or(|at| end + MIN_SIDECAR_RUN < at);
        match started.map(|at| at + MIN_SIDECAR_RUN) {
            Some(end) if end > now && has_time(end) => vec![Action::WaitUntil(end)],
            _ => self.kill_all(why),
        }
    }

    /// Nothing to do once nothing runs.
    fn kill_all(&self, why: KillPod) -> Vec<Action> {
        let runs = |phase| matches!(phase, Phase::Running | Phase::Unknown | Phase::Created);
        let alive = self.input.sandboxes.iter().any(|s| runs(s.phase))
            || self.input.containers.iter().any(|c| c.phase == Phase::Running);
        if alive { vec![Action::KillPod { why }] } else { Vec::new() }
    }

    fn exit(&self, name: &str) -> Option<Exit> {
        last_exit(self.input.containers, self.input.history, name)
    }

    fn starts(&self, container: &Container, exit: Option<&Exit>) -> bool {
        should_start(self.input.pod, self.input.containers, self.input.history, container, exit)
    }

    /// True if an init container has failed and may not run again, in this sandbox or a new one.
    fn init_failed(&self) -> bool {
        let Input { pod, containers, .. } = *self.input;
        pod.spec.init_containers.iter().any(|container| {
            let newest = latest(self.input.containers, &container.name);
            let failed = |exit: Exit| {
                init_exit_code(pod, containers, exit.exit_code, &exit.reason) != 0
                    && !self.starts(container, Some(&exit))
            };
            newest.is_none_or(|state| state.phase != Phase::Running)
                && self.exit(&container.name).is_some_and(failed)
        })
    }

    fn new_sandbox(&self, newest: Option<&SandboxState>) -> Vec<Action> {
        let spec = &self.input.pod.spec;
        let never = |c: &Container| match c.restart_policy.as_str() {
            "" => spec.restart_policy == "Never",
            own => own == "Never",
        };
        let begun = spec.containers.iter().any(|c| {
            self.exit(&c.name).is_some() || latest(self.input.containers, &c.name).is_some()
        });
        let starts = |c: &&Container| match self.exit(&c.name) {
            Some(exit) => self.starts(c, Some(&exit)),
            // The pod has had its turn.
            None => !(begun && never(c)),
        };
        let mains: Vec<&Container> = spec.containers.iter().filter(starts).collect();
        if mains.is_empty() {
            return self.kill_all(KillPod::Finished);
        }
        let mut actions = Vec::new();
        if !self.input.sandboxes.is_empty() {
            actions.push(Action::KillPod { why: KillPod::SandboxChanged });
        }
        let olds = self.input.sandboxes.iter();
        actions.extend(olds.map(|s| Action::RemoveSandbox { id: s.id.clone() }));
        actions.push(Action::CreateSandbox { attempt: newest.map_or(0, |s| s.attempt + 1) });
        match spec.init_containers.first() {
            Some(first) => actions.extend(self.start(first)),
            None => actions.extend(mains.into_iter().flat_map(|c| self.start(c))),
        }
        actions
    }

    fn in_sandbox(&self, sandbox: &SandboxState) -> Vec<Action> {
        let anew = Anew::of(self.input.pod, self.input.containers);
        let here = self.input.containers.iter().filter(|c| c.sandbox_id == sandbox.id);
        let (before, here): (Vec<_>, Vec<_>) = here.cloned().partition(|c| anew.is_after(c));
        if before.iter().any(|c| c.phase == Phase::Running) {
            return vec![Action::KillPod { why: KillPod::BeginsAnew }];
        }
        let olds = self.input.sandboxes.iter().filter(|s| s.id != sandbox.id);
        let mut actions: Vec<Action> =
            olds.map(|s| Action::RemoveSandbox { id: s.id.clone() }).collect();
        actions.extend(self.leftovers());
        actions.extend(self.ephemeral());
        let spec = &self.input.pod.spec;
        let initialized = spec
            .containers
            .iter()
            .any(|c| latest(&here, &c.name).is_some_and(|s| s.phase != Phase::Created));

        let mains = self.mains(&here);
        if mains.is_empty() && !self.any_main_runs(&here) {
            return self.finish(KillPod::Finished);
        }
        match self.init(&here, initialized) {
            Init::Pending(more) => actions.extend(more),
            Init::Done(more) => {
                actions.extend(more);
                actions.extend(mains);
            }
        }
        actions
    }

    /// Each is started once, also while the others fail: that may be what it is to look into.
    fn ephemeral(&self) -> Vec<Action> {
        let containers = self.input.pod.spec.ephemeral_containers.iter();
        let unstarted = containers.filter(|c| {
            let known = latest(self.input.containers, &c.name);
            self.exit(&c.name).is_none() && known.is_none_or(|state| state.phase == Phase::Created)
        });
        unstarted.filter_map(|c| self.start(c)).collect()
    }

    fn any_main_runs(&self, here: &[ContainerState]) -> bool {
        let mut mains = self.input.pod.spec.containers.iter();
        mains.any(|c| latest(here, &c.name).is_some_and(|s| s.phase == Phase::Running))
    }

    fn mains(&self, here: &[ContainerState]) -> Vec<Action> {
        let mut actions = Vec::new();
        for container in &self.input.pod.spec.containers {
            match latest(here, &container.name) {
                Some(state) if state.phase == Phase::Running => {
                    actions.extend(self.unhealthy(container, state));
                }
                _ if self.starts(container, self.exit(&container.name).as_ref()) => {
                    actions.extend(self.start(container));
                }
                _ => {}
            }
        }
        actions
    }

    /// Why a running container has to end, if it has to.
    fn unhealthy(&self, container: &Container, state: &ContainerState) -> Option<Action> {
        let why = if has_other_image(container, state) {
            Kill::ImageChanged
        } else if self.input.probes.startup_failed(&state.id) {
            Kill::Startup
        } else if self.input.probes.liveness_failed(&state.id) {
            Kill::Liveness
        } else {
            return self.resize(container, state);
        };
        Some(Action::Kill { id: state.id.clone(), name: container.name.clone(), why })
    }

    fn resize(&self, container: &Container, state: &ContainerState) -> Option<Action> {
        let pod = self.input.pod;
        if !resize::is_outdated(pod, container, state) {
            return None;
        }
        let (id, name) = (state.id.clone(), container.name.clone());
        let changes = resize::changes(pod, container, state);
        if role(pod, &name) != Role::Init && resize::needs_restart(container, &changes) {
            return Some(Action::Kill { id, name, why: Kill::Resized });
        }
        let retry = self.input.retries.get(&name).filter(|at| **at > self.input.now);
        Some(retry.map_or(Action::Resize { id, name }, |at| Action::WaitUntil(*at)))
    }

    fn init(&self, here: &[ContainerState], initialized: bool) -> Init {
        let mut actions = Vec::new();
        let containers = &self.input.pod.spec.init_containers;
        let last_started = containers.iter().rposition(|c| latest(here, &c.name).is_some());
        for (index, container) in containers.iter().enumerate() {
            let state = latest(here, &container.name);
            let running = state.filter(|s| s.phase == Phase::Running);
            if is_sidecar(container) {
                match running {
                    Some(state) => actions.extend(self.unhealthy(container, state)),
                    None => actions.extend(self.start(container)),
                }
                let up = running.is_some_and(|s| self.input.probes.started(container, &s.id));
                // Later containers wait for a sidecar's start, not for its restarts.
                if !up && !initialized && last_started.is_none_or(|last| last <= index) {
                    return Init::Pending(actions);
                }
            } else if !initialized {
                let succeeded = |s: &ContainerState| {
                    s.phase == Phase::Exited && s.exit_code == Some(0) && !s.oom_killed
                };
                match running {
                    Some(state) => actions.extend(self.resize(container, state)),
                    None if state.is_some_and(succeeded) => continue,
                    None => actions.extend(self.start(container)),
                }
                return Init::Pending(actions);
            }
        }
        Init::Done(actions)
    }

    fn start(&self, container: &Container) -> Option<Action> {
        let exit = self.exit(&container.name);
        let Input { pod, containers, now, .. } = *self.input;
        let backoff_ends = exit.as_ref().map(|e| not_before(pod, containers, e, container, now));
        let retry = self.input.retries.get(&container.name).copied();
        let wait = backoff_ends.into_iter().chain(retry).max();
        if let Some(at) = wait.filter(|at| *at > self.input.now) {
            return Some(Action::WaitUntil(at));
        }
        // A start that was cut short is done again under its own number.
        let newest = latest(containers, &container.name);
        let unstarted = newest.filter(|c| c.phase == Phase::Created).map(|c| c.attempt);
        let attempt = unstarted.or(exit.as_ref().map(|e| e.attempt + 1)).unwrap_or(0);
        // A new image resets the back-off.
        let exit = exit.filter(|_| newest.is_none_or(|state| !has_other_image(container, state)));
        Some(Action::Start {
            name: container.name.clone(),
            role: role(self.input.pod, &container.name),
            attempt,
            backoff: exit.map_or(Duration::ZERO, |e| e.next_backoff()),
        })
    }

    /// Records that nobody needs any more: unstarted ones, and all but the newest dead.
    fn leftovers(&self) -> Vec<Action> {
        let anew = Anew::of(self.input.pod, self.input.containers);
        let mut by_name: BTreeMap<&str, Vec<&ContainerState>> = BTreeMap::new();
        for container in self.input.containers {
            by_name.entry(&container.name).or_default().push(container);
        }
        let mut actions = Vec::new();
        for group in by_name.values_mut() {
            group.sort_by_key(|c| std::cmp::Reverse((c.attempt, c.created_at)));
            for (place, container) in group.iter().enumerate() {
                let old = place >= KEPT_CONTAINERS
                    && container.phase != Phase::Running
                    && !anew.is_since(container);
                let unusable = matches!(container.phase, Phase::Created | Phase::Unknown);
                if old || unusable {
                    actions.push(Action::RemoveContainer { id: container.id.clone() });
                }
            }
        }
        actions
    }
}

enum Init {
    Pending(Vec<Action>),
    Done(Vec<Action>),
}

/// The nearest of all waits, at the end.
fn one_wait(actions: Vec<Action>) -> Vec<Action> {
    let mut wait: Option<SystemTime> = None;
    let mut kept: Vec<Action> = Vec::new();
    for action in actions {
        match action {
            Action::WaitUntil(at) => wait = Some(wait.map_or(at, |w| w.min(at))),
            other => kept.push(other),
        }
    }
    kept.extend(wait.map(Action::WaitUntil));
    kept
}

#[cfg(test)]
#[path = "plan_tests.rs"]
pub(super) mod tests;
