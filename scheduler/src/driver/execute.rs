//! Carries out one decision. No choices are left here.

use std::time::SystemTime;

use bytes::Bytes;
use serde_json::json;
use skiff_client::event::Recorder;
use skiff_client::{Api, DeleteOptions, Patch, Target, WriteOptions};
use skiff_kit::panics;
use skiff_proto::{ObjectReference, Status, Timestamp, resource};

use super::devices::ClaimWriter;
use super::{Shared, volumes};
use crate::pod::{PREEMPTED, PodInfo};
use crate::preemption::Preemption;
use crate::scheduler::Decision;

pub async fn execute(api: &dyn Api, recorder: &Recorder, shared: &Shared, decision: Decision) {
    panics::drill("scheduler-binding", &decision.pod().key);
    match decision {
        Decision::Bind { pod, node } => match bind(api, recorder, shared, &pod, &node).await {
            Ok(()) => {
                tracing::debug!(%node, "pod bound");
                shared.metrics.scheduled.increment();
                shared.change(|scheduler, now| scheduler.bound(&pod.uid, now));
                let message = format!("Successfully assigned {} to {node}", pod.key);
                recorder.normal(&pod.reference(), "Scheduled", message);
            }
            Err(BindError { status, may_be_bound }) => {
                shared.metrics.errors.increment();
                // A pod deleted or bound meanwhile shows in the watch; it is not tried again.
                tracing::warn!(pod = %pod.key, %node, "binding failed: {status}");
                // Written while the pod is still assumed, so that it cannot follow a later binding.
                let is_reported =
                    !may_be_bound && !status.is_not_found() && shared.lock().is_assumed(&pod.uid);
                let message = format!("binding rejected: {status}");
                if is_reported {
                    tell_why(api, recorder, &pod, "SchedulerError", &message, "").await;
                }
                shared.change(|scheduler, now| match may_be_bound {
                    true => scheduler.bind_unknown(&pod.uid, now),
                    false => scheduler.bind_failed(&pod.uid, now),
                });
                if may_be_bound && !status.is_conflict() {
                    recorder.warning(&pod.reference(), "FailedScheduling", message);
                }
            }
        },
        Decision::Wait { pod, message, nominated_node, preemption } => {
            shared.metrics.unschedulable.increment();
            tell_why(api, recorder, &pod, "Unschedulable", &message, &nominated_node).await;
            if let Some(preemption) = preemption {
                shared.metrics.victims.observe(preemption.victims.len() as f64);
                // Wakes the victims that wait for their volumes.
                shared.storage.send_replace(());
                if !evict(api, recorder, &pod, &preemption).await {
                    shared.change(|scheduler, now| scheduler.preemption_failed(&pod.uid, now));
                }
                for displaced in &preemption.displaced {
                    clear_nomination(api, displaced).await;
                }
            }
        }
        Decision::Release { pod, claim, message } => {
            shared.metrics.unschedulable.increment();
            tell_why(api, recorder, &pod, "Unschedulable", &message, "").await;
            ClaimWriter { api, recorder, shared, pod: &pod }.release(&claim, true).await;
        }
        Decision::Error { pod, message } => {
            shared.metrics.errors.increment();
            tell_why(api, recorder, &pod, "SchedulerError", &message, "").await;
        }
        Decision::Broken { pod, panicked } => {
            shared.metrics.errors.increment();
            let message = panicked.to_string();
            // With its backtrace once; it is tried again every few seconds.
            if says(&pod, "SchedulerError", &message) {
                tracing::warn!(pod = %pod.key, "pod still cannot be scheduled: {message}");
            } else {
                panicked.tell("scheduler", &pod.key);
            }
            tell_why(api, recorder, &pod, "SchedulerError", &message, "").await;
        }
    }
}

/// By an event, and in the pod's status.
async fn tell_why(
    api: &dyn Api,
    recorder: &Recorder,
    pod: &PodInfo,
    reason: &str,
    message: &str,
    nominated: &str,
) {
    recorder.warning(&pod.reference(), "FailedScheduling", message);
    if let Some(patch) = waiting_patch(pod, reason, message, nominated, SystemTime::now())
        && let Err(status) = patch_status(api, pod, patch).await
        && !status.is_not_found()
        && !status.is_conflict()
    {
        tracing::warn!(pod = %pod.key, "failed to update the pod's PodScheduled condition: {status}");
    }
}

struct BindError {
    status: Status,
    may_be_bound: bool,
}

/// Prepares the pod's devices and volumes, and binds it.
async fn bind(
    api: &dyn Api,
    recorder: &Recorder,
    shared: &Shared,
    pod: &PodInfo,
    node: &str,
) -> Result<(), BindError> {
    let plan = shared.lock().device_plan(&pod.uid);
    let Some(plan) = plan else { return bind_with_volumes(api, shared, pod, node).await };
    let claims = ClaimWriter { api, recorder, shared, pod };
    let result = match Box::pin(claims.bind(&plan, node)).await {
        Ok(()) if pod.claims.is_empty() && !shared.lock().start_binding(&pod.uid) => {
            Err(BindError { status: volumes::preempted(pod), may_be_bound: false })
        }
        Ok(()) => bind_with_volumes(api, shared, pod, node).await,
        Err(status) => Err(BindError { status, may_be_bound: false }),
    };
    // Someone else may have bound the pod, which then needs its claims.
    if result.as_ref().is_err_and(|error| !error.may_be_bound) && shared.lock().is_assumed(&pod.uid)
    {
        Box::pin(claims.undo(&plan)).await;
    }
    result
}

async fn bind_with_volumes(
    api: &dyn Api,
    shared: &Shared,
    pod: &PodInfo,
    node: &str,
) -> Result<(), BindError> {
    if !pod.claims.is_empty() && !shared.lock().may_be_bound(&pod.uid) {
        let bound = volumes::bind(api, shared, pod, node).await;
        bound.map_err(|status| BindError { status, may_be_bound: false })?;
    }
    let (namespace, name) = (&pod.key.namespace, &pod.key.name);
    let binding = json!({
        "apiVersion": "v1",
        "kind": "Binding",
        "metadata": {"name": name, "namespace": namespace, "uid": &*pod.uid},
        "target": {"apiVersion": "v1", "kind": "Node", "name": node},
    });
    let target = Target::one(&resource::PODS, namespace, name).subresource("binding");
    let created = api.create(&target, binding.to_string().into(), &WriteOptions::default()).await;
    created.map(drop).map_err(|status| {
        // Any other error leaves open whether this request, or an earlier one, binds the pod.
        let is_rejected = matches!(status.code, 400 | 403 | 404 | 422);
        BindError { status, may_be_bound: !is_rejected }
    })
}

/// The change of status that tells why a pod waits; `None` if it says so already. Strategic,
/// since other conditions must stay.
pub fn waiting_patch(
    pod: &PodInfo,
    reason: &str,
    message: &str,
    nominated: &str,
    now: SystemTime,
) -> Option<serde_json::Value> {
    let mut status = serde_json::Map::new();
    if !says(pod, reason, message) {
        let mut condition = json!({
            "type": "PodScheduled",
            "observedGeneration": pod.generation,
            "status": "False",
            "reason": reason,
            "message": message,
        });
        if pod.not_scheduled.is_none() {
            condition["lastTransitionTime"] = Timestamp::seconds(now).to_string().into();
        }
        status.insert("conditions".into(), json!([condition]));
    }
    if nominated != pod.nominated_node {
        let node = Some(nominated).filter(|node| !node.is_empty());
        status.insert("nominatedNodeName".into(), json!(node));
    }
    (!status.is_empty()).then(|| json!({"metadata": {"uid": &*pod.uid}, "status": status}))
}

/// Whether the pod's status tells this already.
fn says(pod: &PodInfo, reason: &str, message: &str) -> bool {
    pod.not_scheduled.as_deref().is_some_and(|(known, text)| known == reason && text == message)
}

async fn patch_status(
    api: &dyn Api,
    pod: &PodInfo,
    patch: serde_json::Value,
) -> Result<(), Status> {
    let target = Target::one(&resource::PODS, &pod.key.namespace, &pod.key.name);
    let patch = Patch::Strategic(Bytes::from(patch.to_string()));
    api.patch(&target.subresource("status"), patch, &WriteOptions::default()).await?;
    Ok(())
}

async fn clear_nomination(api: &dyn Api, pod: &PodInfo) {
    let patch = json!({"metadata": {"uid": &*pod.uid}, "status": {"nominatedNodeName": null}});
    if let Err(status) = patch_status(api, pod, patch).await
        && !status.is_not_found()
    {
        tracing::warn!(pod = %pod.key, "failed to clear the pod's nominatedNodeName: {status}");
    }
}

/// Tells in the victim's status why it goes, so that a Job's failure policy can ignore the failure.
async fn mark(api: &dyn Api, pod: &PodInfo, victim: &PodInfo) {
    let condition = json!({
        "type": "DisruptionTarget",
        "observedGeneration": victim.generation,
        "status": "True",
        "reason": PREEMPTED,
        "message": format!("{}: preempting to accommodate a higher priority pod", pod.scheduler_name),
        "lastTransitionTime": Timestamp::seconds(SystemTime::now()),
    });
    // The uid keeps the mark off a new pod of the same name.
    let patch = json!({"metadata": {"uid": &*victim.uid}, "status": {"conditions": [condition]}});
    if let Err(status) = patch_status(api, victim, patch).await
        && !status.is_not_found()
    {
        tracing::warn!(victim = %victim.key, "failed to set the preempted pod's DisruptionTarget condition: {status}");
    }
}

/// Removes the pods that make room; their end wakes the pod that waits for it. Returns false if a
/// deletion failed.
async fn evict(api: &dyn Api, recorder: &Recorder, pod: &PodInfo, preemption: &Preemption) -> bool {
    let mut all_deleted = true;
    for victim in &preemption.victims {
        // One that is ending already needs no second delete.
        if victim.terminating {
            continue;
        }
        mark(api, pod, victim).await;
        let target = Target::one(&resource::PODS, &victim.key.namespace, &victim.key.name);
        let options = DeleteOptions { uid: victim.uid.to_string(), ..Default::default() };
        match api.delete(&target, &options).await {
            Ok(_) => {
                let about: ObjectReference = victim.reference();
                let message = format!("Preempted by pod {} on node {}", pod.uid, preemption.node);
                recorder.normal(&about, "Preempted", message);
            }
            Err(status) if status.is_not_found() => {}
            Err(status) => {
                tracing::warn!(victim = %victim.key, pod = %pod.key, "preemption failed: {status}");
                all_deleted = false;
            }
        }
    }
    all_deleted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_has_the_pods_generation() {
        let pod = serde_json::from_value(json!({"metadata": {"generation": 3}})).expect("a pod");
        let pod = PodInfo::from_pod(&pod);
        let patch = waiting_patch(&pod, "Unschedulable", "", "", SystemTime::UNIX_EPOCH);
        assert_eq!(patch.expect("a patch")["status"]["conditions"][0]["observedGeneration"], 3);
    }

    #[test]
    fn the_condition_cannot_land_on_another_pod_of_the_same_name() {
        let pod = serde_json::from_value(json!({"metadata": {"uid": "old"}})).expect("a pod");
        let pod = PodInfo::from_pod(&pod);
        let patch = waiting_patch(&pod, "Unschedulable", "", "", SystemTime::UNIX_EPOCH);
        assert_eq!(patch.expect("a patch")["metadata"]["uid"], "old");
    }
}
