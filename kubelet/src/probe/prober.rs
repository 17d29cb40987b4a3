//! The tasks that ask the containers of one pod, and what they found. A verdict that changes
//! something wakes the pod's worker.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use skiff_client::event::Recorder;
use skiff_kit::edge;
use skiff_proto::ObjectReference;
use skiff_proto::model::{Container, Pod, PodStatus, Probe};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::ask::{Answer, ask};
use super::machine::Machine;
use super::metrics::ProbeMetrics;
use super::{Kind, Results};
use crate::pod::plan::{Role, role};
use crate::pod::reference::{about_container, find_container};
use crate::ports::{ContainerState, Phase, Runtime};

/// True if the pod with this UID was frozen at any time since the instant.
pub type FrozenSince = Box<dyn Fn(&str, std::time::Instant) -> bool + Send + Sync>;

/// What the probers of all pods share.
pub struct ProbeDeps {
    pub runtime: Arc<dyn Runtime>,
    pub recorder: Recorder,
    pub probes: Arc<ProbeMetrics>,
    pub node_ip: IpAddr,
    pub frozen_since: FrozenSince,
}

pub struct Prober {
    deps: Arc<ProbeDeps>,
    wake: Arc<Notify>,
    results: Arc<Mutex<Results>>,
    tasks: Mutex<Tasks>,
}

#[derive(Default)]
struct Tasks {
    running: BTreeMap<(Kind, String), AbortHandle>,
    /// The pod is ending: only its readiness still matters, or nothing.
    only_readiness: bool,
    stopped: bool,
}

impl Prober {
    pub fn new(deps: Arc<ProbeDeps>, wake: Arc<Notify>) -> Self {
        Self { deps, wake, results: Arc::default(), tasks: Mutex::default() }
    }

    pub fn results(&self) -> Results {
        self.results.lock().clone()
    }

    /// The container with this id has not started while its postStart hook runs.
    pub fn set_in_hook(&self, id: Option<String>) {
        self.results.lock().in_hook = id;
    }

    /// What an earlier kubelet found about containers that still run: a restart of the
    /// kubelet makes no pod unready.
    pub fn inherit(&self, status: &PodStatus) {
        let mut results = self.results.lock();
        let all = status.init_container_statuses.iter().chain(&status.container_statuses);
        for container in all.filter(|c| c.state.running.is_some()) {
            let id = container.container_id.trim_start_matches("containerd://");
            if container.started == Some(true) {
                results.set(Kind::Startup, id, true);
            }
            if container.ready {
                results.set(Kind::Readiness, id, true);
            }
        }
    }

    /// Has exactly those tasks that the pod's running containers need.
    pub fn reconcile(&self, pod: &Pod, containers: &[ContainerState], ips: &[IpAddr]) {
        let mut tasks = self.tasks.lock();
        let running = |id: &str| containers.iter().any(|c| c.id == id && c.phase == Phase::Running);
        tasks.running.retain(|(_, id), task| {
            let keep = running(id);
            if !keep {
                task.abort();
            }
            keep
        });
        self.results.lock().retain(|id| running(id));
        if tasks.stopped {
            return;
        }
        for state in containers.iter().filter(|c| c.phase == Phase::Running) {
            let Some(container) = find_container(pod, &state.name) else { continue };
            if role(pod, &state.name) == Role::Init || self.results.lock().is_in_hook(&state.id) {
                continue;
            }
            let started = self.results.lock().started(container, &state.id);
            for (kind, probe) in wanted(container, started) {
                if tasks.only_readiness && kind != Kind::Readiness {
                    continue;
                }
                tasks.running.entry((kind, state.id.clone())).or_insert_with(|| {
                    self.spawn(pod, container, state, kind, probe, ips.first().copied())
                });
            }
        }
    }

    fn spawn(
        &self,
        pod: &Pod,
        container: &Container,
        state: &ContainerState,
        kind: Kind,
        probe: &Probe,
        pod_ip: Option<IpAddr>,
    ) -> AbortHandle {
        let host_network = pod.spec.host_network;
        let address = if host_network { Some(self.deps.node_ip) } else { pod_ip };
        let task = Task {
            deps: self.deps.clone(),
            wake: self.wake.clone(),
            results: self.results.clone(),
            metrics: self.deps.probes.series(&pod.metadata, &container.name, kind),
            about: about_container(pod, container),
            container: container.clone(),
            id: state.id.clone(),
            started_at: state.started_at.unwrap_or(state.created_at),
            kind,
            probe: probe.clone(),
            address,
        };
        skiff_kit::spawn(task.run()).abort_handle()
    }

    /// A pod that ends is not restarted for its health, but may still become unready.
    pub fn only_readiness(&self) {
        let mut tasks = self.tasks.lock();
        tasks.only_readiness = true;
        tasks.running.retain(|(kind, _), task| {
            if *kind != Kind::Readiness {
                task.abort();
            }
            *kind == Kind::Readiness
        });
    }

    pub fn stop(&self) {
        let mut tasks = self.tasks.lock();
        tasks.stopped = true;
        tasks.running.values().for_each(AbortHandle::abort);
        tasks.running.clear();
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The startup probe holds the others back until it succeeds.
fn wanted(container: &Container, started: bool) -> Vec<(Kind, &Probe)> {
    let probes = if started {
        vec![
            (Kind::Liveness, &container.liveness_probe),
            (Kind::Readiness, &container.readiness_probe),
        ]
    } else {
        vec![(Kind::Startup, &container.startup_probe)]
    };
    probes.into_iter().filter_map(|(kind, probe)| Some((kind, probe.as_ref()?))).collect()
}

struct Task {
    deps: Arc<ProbeDeps>,
    wake: Arc<Notify>,
    results: Arc<Mutex<Results>>,
    metrics: Arc<crate::probe::metrics::ProbeSeries>,
    about: ObjectReference,
    container: Container,
    id: String,
    started_at: SystemTime,
    kind: Kind,
    probe: Probe,
    address: Option<IpAddr>,
}

impl Task {
    async fn run(self) {
        let mut machine = Machine::new(self.kind, &self.probe);
        let now = SystemTime::now();
        let jitter = jitter(&self.results.lock(), self.kind, &self.id);
        let first = machine.first_ask(self.started_at, now, jitter);
        tokio::time::sleep(first.duration_since(now).unwrap_or_default()).await;
        let mut ticks = tokio::time::interval(machine.period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !machine.is_over() {
            ticks.tick().await;
            let start = std::time::Instant::now();
            // A pod that a backup has frozen cannot respond.
            let was_frozen = || (self.deps.frozen_since)(&self.about.uid, start);
            if was_frozen() {
                continue;
            }
            let asked = ask(
                &*self.deps.runtime,
                &self.container,
                &self.id,
                &self.probe,
                self.address,
                machine.timeout,
            );
            // One that panics has said nothing; the period is its pause.
            let answer = edge::caught("kubelet-probe", self.object(), asked).await;
            let answer = answer.unwrap_or_else(|panicked| Answer::Unknown(panicked.to_string()));
            if was_frozen() {
                continue;
            }
            self.metrics.record(answer.success(), start.elapsed());
            self.tell(&answer);
            if let Some(verdict) = machine.answer(answer.success())
                && self.results.lock().set(self.kind, &self.id, verdict)
            {
                self.wake.notify_one();
            }
            if answer.success() == Some(false)
                && let Some(delay) =
                    machine.early_retry(self.results.lock().ready(&self.container, &self.id))
            {
                ticks.reset_after(delay);
            }
        }
    }

    fn object(&self) -> String {
        format!("{}/{}", self.about.namespace, self.about.name)
    }

    fn tell(&self, answer: &Answer) {
        let kind = self.kind.name();
        match answer {
            Answer::Success => {}
            Answer::Warning(why) => {
                let text = format!("{kind} probe warning: {why}");
                self.deps.recorder.warning(&self.about, "ProbeWarning", text);
            }
            Answer::Failure(why) => {
                let text = format!("{kind} probe failed: {why}");
                self.deps.recorder.warning(&self.about, "Unhealthy", text);
            }
            Answer::Unknown(why) => {
                let text = format!("{kind} probe errored and resulted in unknown state: {why}");
                self.deps.recorder.warning(&self.about, "Unhealthy", text);
            }
        }
    }
}

/// Between 0 and 1, the same for the same container.
/// Zero if the pod is waiting for this probe, as after a slow startup probe or postStart hook.
fn jitter(results: &Results, kind: Kind, id: &str) -> f64 {
    if kind != Kind::Liveness && results.get(kind, id).is_none() {
        return 0.0;
    }
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(id);
    (hash % 1024) as f64 / 1024.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_that_the_pod_is_waiting_for_is_not_delayed() {
        let mut results = Results::default();
        assert_eq!(jitter(&results, Kind::Startup, "web"), 0.0);
        results.set(Kind::Startup, "web", true);
        assert_eq!(jitter(&results, Kind::Readiness, "web"), 0.0);
        assert!(jitter(&results, Kind::Liveness, "web") > 0.0);
        // A restarted kubelet inherits this result.
        results.set(Kind::Readiness, "web", true);
        assert!(jitter(&results, Kind::Readiness, "web") > 0.0);
    }
}
