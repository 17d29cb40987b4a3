//! Writes one pod's status to the API: only when it changed, the newest only, and again
//! with growing delays until it is there. What somebody else overwrites is put right: the node
//! controller marks the pods of a silent node as not ready, and leaves the way back to the kubelet.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_kit::edge::{self, Pauses};
use skiff_proto::model::{Pod, PodStatus};
use skiff_proto::{Status, resource};
use tokio::sync::{Notify, watch};

use crate::pod::plan::is_terminal;
use crate::pod::source::is_static;
use crate::pod::status::conditions::{is_ours, of_others, with_current_others};

/// Most containers run sooner than this after their pod has come, and then nobody has to read, store and pass on
/// that they are about to.
const ABOUT_TO_START: Duration = Duration::from_millis(150);
/// Between two corrections: while the Node is not Ready again, the node controller insists as well.
const CORRECTION_PAUSE: Duration = Duration::from_secs(2);
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LAST_RETRY: Duration = Duration::from_secs(30);

/// The top-level fields that the kubelet owns; absent ones are removed by a `null`.
const OWNED: &[&str] = &[
    "phase",
    "conditions",
    "message",
    "reason",
    "hostIP",
    "hostIPs",
    "podIP",
    "podIPs",
    "startTime",
    "initContainerStatuses",
    "containerStatuses",
    "ephemeralContainerStatuses",
    "qosClass",
    "observedGeneration",
    "allocatedResources",
    "resources",
];

/// The body of the merge patch, or nothing if nothing changed.
pub fn patch(uid: &str, old: &PodStatus, new: &PodStatus) -> Option<Value> {
    if old == new {
        return None;
    }
    let old = serde_json::to_value(old).ok()?;
    let new = serde_json::to_value(new).ok()?;
    let mut changed = serde_json::Map::new();
    for field in OWNED {
        match (old.get(field), new.get(field)) {
            (before, Some(after)) if before != Some(after) => {
                changed.insert((*field).into(), after.clone());
            }
            (Some(_), None) => {
                changed.insert((*field).into(), Value::Null);
            }
            _ => {}
        }
    }
    // The uid makes it a precondition: a new pod of this name keeps its own status.
    Some(json!({"metadata": {"uid": uid}, "status": changed}))
}

/// The patch that puts the kubelet's part of the status back into this very version of the pod, or
/// nothing if the part is right. A pod that the API calls ended stays so.
fn correction(pod: &Pod, told: &PodStatus) -> Option<Value> {
    // A static pod runs again after a reboot, whatever its mirror pod says.
    let has_ended = is_terminal(pod) && skiff_proto::static_pod::mirrored_uid(pod).is_none();
    if pod.status == *told || has_ended {
        return None;
    }
    let with_others = |status: &PodStatus| {
        let conditions = status.conditions.iter().filter(|c| is_ours(c)).chain(of_others(pod));
        PodStatus { conditions: conditions.cloned().collect(), ..status.clone() }
    };
    let mut body = patch(&pod.metadata.uid, &with_others(&pod.status), &with_others(told))?;
    body["metadata"]["resourceVersion"] = json!(pod.metadata.resource_version);
    (body["status"] != json!({})).then_some(body)
}

/// Whether all that is to be told is that containers will be made.
fn is_about_to_start(status: &PodStatus) -> bool {
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses);
    let waiting = |reason: &str| matches!(reason, "ContainerCreating" | "PodInitializing");
    status.phase == "Pending"
        && status.reason.is_empty()
        && containers
            .map(|container| &container.state)
            .all(|state| state.waiting.as_ref().is_some_and(|state| waiting(&state.reason)))
}

/// Whether it is the status itself that the API does not take: malformed, too large or invalid.
fn is_refusal(status: &Status) -> bool {
    matches!(status.code, 400 | 413 | 422)
}

/// The newest known version of the pod. As a precondition, it keeps a request that timed out from
/// being applied after a later one. A static pod has none, because its mirror pod comes and goes.
fn newest_version(pod: &Pod, written: &AtomicU64) -> Option<String> {
    let watched: u64 = pod.metadata.resource_version.parse().ok()?;
    let is_from_api = !is_static(pod) && skiff_proto::static_pod::mirrored_uid(pod).is_none();
    is_from_api.then(|| watched.max(written.load(Relaxed)).to_string())
}

/// Waits at most `timeout` for the watch to bring another version than `seen`.
pub async fn next_version(
    mut in_api: watch::Receiver<Arc<Pod>>,
    seen: &Arc<Pod>,
    timeout: Duration,
) {
    drop(tokio::time::timeout(timeout, in_api.wait_for(|pod| !Arc::ptr_eq(pod, seen))).await);
}

/// A handle on the task that writes. The task ends when the handle is dropped.
pub struct Writer {
    wanted: watch::Sender<Arc<PodStatus>>,
    written: watch::Receiver<Arc<PodStatus>>,
    awaited: Arc<AtomicU64>,
    is_urgent: Arc<Notify>,
}

impl Writer {
    /// `in_api` has every version of the pod that the watch brings.
    pub fn start(api: Arc<dyn Api>, mut in_api: watch::Receiver<Arc<Pod>>) -> Self {
        let pod = in_api.borrow_and_update().clone();
        let begin = Arc::new(pod.status.clone());
        let (wanted, updates) = watch::channel(begin.clone());
        let (done, written) = watch::channel(begin.clone());
        let mut target = Target::one(&resource::PODS, &pod.metadata.namespace, &pod.metadata.name);
        target.subresource = "status".into();
        let awaited = Arc::<AtomicU64>::default();
        let is_urgent = Arc::<Notify>::default();
        let task = Task {
            is_urgent: is_urgent.clone(),
            api,
            target,
            uid: pod.metadata.uid.clone(),
            updates,
            done,
            told: begin,
            in_api,
            awaited: awaited.clone(),
            corrected: None,
        };
        skiff_kit::spawn(task.run());
        Self { wanted, written, awaited, is_urgent }
    }

    /// The version of `pod`, or that of the last write if it is newer.
    pub fn version(&self, pod: &Pod) -> Option<String> {
        newest_version(pod, &self.awaited)
    }

    /// What was asked to be written last.
    pub fn last(&self) -> Arc<PodStatus> {
        self.wanted.borrow().clone()
    }

    pub fn write(&self, status: PodStatus) {
        self.wanted.send_if_modified(|last| {
            if **last == status {
                return false;
            }
            *last = Arc::new(status);
            true
        });
    }

    /// Returns once everything asked for is in the API, or can never be.
    pub async fn flush(&self) {
        let wanted = self.last();
        let mut written = self.written.clone();
        let _ = written.wait_for(|status| **status == *wanted).await;
    }

    /// Like [`Self::flush`], without waiting for containers that are about to start.
    pub async fn flush_now(&self) {
        self.is_urgent.notify_one();
        self.flush().await;
    }
}

struct Task {
    api: Arc<dyn Api>,
    target: Target,
    uid: String,
    updates: watch::Receiver<Arc<PodStatus>>,
    /// What nobody has to wait for any more.
    done: watch::Sender<Arc<PodStatus>>,
    /// What patches begin from. It is behind `done` while the API refuses that.
    told: Arc<PodStatus>,
    in_api: watch::Receiver<Arc<Pod>>,
    /// The version of the last write, until the watch has come so far.
    awaited: Arc<AtomicU64>,
    /// When the status was last corrected.
    corrected: Option<Instant>,
    is_urgent: Arc<Notify>,
}

impl Task {
    async fn run(mut self) {
        let object = format!("{}/{}", self.target.namespace, self.target.name);
        let mut pauses = Pauses::default();
        loop {
            let in_api = async {
                if let Some(at) = self.corrected {
                    tokio::time::sleep(CORRECTION_PAUSE.saturating_sub(at.elapsed())).await;
                }
                self.in_api.changed().await
            };
            let changed = tokio::select! {
                changed = self.updates.changed() => changed,
                changed = in_api => changed,
            };
            if changed.is_err() {
                return;
            }
            let more = self.updates.wait_for(|status| !is_about_to_start(status));
            // Late or not, the newest is written.
            tokio::select! {
                _ = tokio::time::timeout(ABOUT_TO_START, more) => {}
                () = self.is_urgent.notified() => {}
            }
            let begun = Instant::now();
            while edge::caught("kubelet-status", &object, self.write()).await.is_err() {
                tokio::time::sleep(pauses.after(begun.elapsed())).await;
                if self.updates.has_changed().is_err() {
                    return;
                }
            }
        }
    }

    fn correction(&mut self, told: &PodStatus) -> Option<Value> {
        let pod = self.in_api.borrow_and_update().clone();
        if pod.metadata.resource_version.parse().unwrap_or(0) < self.awaited.load(Relaxed) {
            return None;
        }
        self.awaited.store(0, Relaxed);
        let body = correction(&pod, told)?;
        tracing::debug!(pod = self.target.name, %body, "status was overwritten");
        self.corrected = Some(Instant::now());
        Some(body)
    }

    /// The status of a static pod goes to its mirror pod, which can be replaced at any time.
    fn follow_mirror(&mut self) {
        let pod = self.in_api.borrow().clone();
        if pod.metadata.uid != self.uid {
            self.uid.clone_from(&pod.metadata.uid);
            self.told = Arc::new(pod.status.clone());
            self.awaited.store(0, Relaxed);
        }
    }

    fn settle(&mut self, status: Arc<PodStatus>) {
        self.told = status.clone();
        self.done.send_replace(status);
    }

    async fn write(&mut self) {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        loop {
            let wanted = self.updates.borrow_and_update().clone();
            self.follow_mirror();
            let seen = self.in_api.borrow().clone();
            let mut body = patch(&self.uid, &self.told, &wanted);
            let version = newest_version(&seen, &self.awaited).filter(|_| body.is_some());
            if let (Some(body), Some(version)) = (&mut body, &version) {
                body["metadata"]["resourceVersion"] = json!(version);
                // The patch replaces the list, which may have changed since `wanted` was computed.
                if let Some(conditions) = body["status"].get_mut("conditions") {
                    *conditions = json!(with_current_others(&wanted, &seen));
                }
                // A controller or an earlier kubelet may have written a final phase.
                if is_terminal(&seen) {
                    body["status"]["phase"] = json!(seen.status.phase);
                }
            }
            let body = body.or_else(|| self.correction(&wanted));
            let Some(body) = body else { return self.settle(wanted) };
            let body = Patch::Merge(Bytes::from(body.to_string()));
            match self.api.patch(&self.target, body, &WriteOptions::default()).await {
                Ok(written) => {
                    self.awaited
                        .store(written.object.resource_version().parse().unwrap_or(0), Relaxed);
                    tracing::debug!(
                        pod = self.target.name,
                        phase = wanted.phase,
                        "pod status updated"
                    );
                    return self.settle(wanted);
                }
                Err(status) if status.is_conflict() && version.is_some() => {
                    self.awaited.store(0, Relaxed);
                    next_version(self.in_api.clone(), &seen, backoff.next()).await;
                    if self.updates.has_changed().and(self.in_api.has_changed()).is_err() {
                        return;
                    }
                }
                Err(status) if status.is_not_found() || status.is_conflict() => {
                    tracing::debug!(
                        pod = self.target.name,
                        "pod status not updated, the pod was deleted or has changed: {status}"
                    );
                    return self.settle(wanted);
                }
                Err(status) => {
                    let (pod, wait) = (&self.target.name, backoff.next());
                    if !status.is_unavailable() {
                        tracing::warn!(
                            pod,
                            ?wait,
                            "failed to update the pod status; retrying: {status}"
                        );
                    }
                    if is_refusal(&status) {
                        // The pod's end does not wait for it, and the next one may be taken.
                        self.done.send_replace(wanted);
                        drop(tokio::time::timeout(wait, self.updates.changed()).await);
                    } else {
                        // Newer ones do not wait longer for an old failure than the last retry.
                        tokio::time::sleep(wait).await;
                    }
                    if self.updates.has_changed().is_err() {
                        return;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use skiff_client::testing::FakeApi;
    use skiff_proto::Model;

    use super::*;

    #[tokio::test]
    async fn a_write_keeps_a_condition_that_was_added_after_the_status_was_computed() {
        let api = FakeApi::new();
        let status = |kind| json!({"conditions": [{"type": kind, "status": "True"}]});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "web", "namespace": "default"}, "status": status("Gate"),
        });
        let pod: Pod = api.put(&resource::PODS, pod).parse().expect("a pod");
        let in_api = watch::Sender::new(Arc::new(pod));
        let writer = Writer::start(api.clone(), in_api.subscribe());
        writer.write(PodStatus::from_value(&status("Ready")).expect("a status"));
        writer.flush().await;
        let conditions = &api.value(&resource::PODS, "default", "web")["status"]["conditions"];
        assert_eq!([&conditions[0]["type"], &conditions[1]["type"]], ["Ready", "Gate"]);
    }

    #[tokio::test]
    async fn a_write_keeps_a_final_phase() {
        let (api, metadata) = (FakeApi::new(), json!({"name": "web", "namespace": "default"}));
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "status": {"phase": "Failed"}});
        let pod: Pod = api.put(&resource::PODS, pod).parse().expect("a pod");
        let in_api = watch::Sender::new(Arc::new(pod));
        let writer = Writer::start(api.clone(), in_api.subscribe());
        writer.write(PodStatus { phase: "Running".into(), ..PodStatus::default() });
        writer.flush().await;
        assert_eq!(api.value(&resource::PODS, "default", "web")["status"]["phase"], "Failed");
    }

    #[test]
    fn only_what_will_soon_be_otherwise_waits() {
        let check = |phase: &str, state: Value| {
            let containers = json!([{"name": "c", "state": state}]);
            let status = json!({"phase": phase, "containerStatuses": containers});
            is_about_to_start(&PodStatus::from_value(&status).expect("a status"))
        };
        assert!(check("Pending", json!({"waiting": {"reason": "ContainerCreating"}})));
        assert!(!check("Pending", json!({"waiting": {"reason": "ErrImagePull"}})));
        assert!(!check("Pending", json!({"running": {}})));
        assert!(!check("Running", json!({"waiting": {"reason": "ContainerCreating"}})));
    }

    #[test]
    fn only_what_changed_is_written_and_what_went_is_nulled() {
        let old = PodStatus {
            phase: "Pending".into(),
            message: "m".into(),
            qos_class: "BestEffort".into(),
            ..Default::default()
        };
        let new = PodStatus {
            phase: "Running".into(),
            qos_class: "BestEffort".into(),
            ..Default::default()
        };
        assert_eq!(
            patch("u", &old, &new),
            Some(
                json!({"metadata": {"uid": "u"}, "status": {"phase": "Running", "message": null}})
            )
        );
        assert_eq!(patch("u", &new, &new), None);
    }

    #[tokio::test]
    async fn nobody_waits_for_a_status_that_is_refused() {
        let api = FakeApi::new();
        let pod = api.put(&resource::PODS, json!({"metadata": {"namespace": "n", "name": "p"}}));
        let (_in_api, versions) = watch::channel(Arc::new(pod.parse::<Pod>().expect("a pod")));
        api.fail("patch status", &resource::PODS, 2, Status::request_too_large(1));
        let writer = Writer::start(api.clone(), versions);
        let status = || api.value(&resource::PODS, "n", "p")["status"].clone();
        let first = PodStatus { phase: "Running".into(), ..Default::default() };
        writer.write(first.clone());
        writer.flush().await;
        assert_ne!(status()["phase"], "Running");
        // What was refused is not taken for written.
        writer.write(PodStatus { message: "m".into(), ..first });
        api.until("it is written", |_| status()["message"] == "m").await;
        assert_eq!(status()["phase"], "Running");
    }
}
