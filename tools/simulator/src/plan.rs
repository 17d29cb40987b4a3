//! Decides what a simulated kubelet does with a pod.

use skiff_proto::model::Pod;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Report(State),
    /// Finish a graceful deletion.
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Running { ready: bool },
    Succeeded,
    Killed,
}

pub fn plan(pod: &Pod) -> Option<Action> {
    let Pod { metadata, spec, status } = pod;
    let has_ended = status.has_ended();
    if metadata.deletion_timestamp.is_some() {
        // The owner of a finalizer, such as the Job controller, may wait for the final phase.
        if !has_ended && !metadata.finalizers.is_empty() {
            return Some(Action::Report(State::Killed));
        }
        return (metadata.deletion_grace_period_seconds != Some(0)).then_some(Action::Delete);
    }
    if has_ended {
        return None;
    }
    if metadata.controller().is_some_and(|owner| owner.kind == "Job") {
        return Some(Action::Report(State::Succeeded));
    }
    let is_true =
        |type_: &str| status.conditions.iter().any(|c| c.type_ == type_ && c.status == "True");
    let ready = spec.readiness_gates.iter().all(|gate| is_true(&gate.condition_type));
    let runs_images = spec.containers.iter().all(|container| {
        let mut statuses = status.container_statuses.iter();
        statuses.any(|status| status.name == container.name && status.image == container.image)
    });
    let is_current = status.phase == "Running" && is_true("Ready") == ready && runs_images;
    (!is_current).then_some(Action::Report(State::Running { ready }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skiff_proto::Model;

    use super::*;

    #[track_caller]
    fn check(changes: &[(&str, &str, Value)], expected: Option<Action>) {
        let mut pod = json!({"spec": {"containers": [{"name": "c", "image": "web:1"}]},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
                "containerStatuses": [{"name": "c", "image": "web:1"}]}});
        for (section, field, value) in changes {
            pod[section][field] = value.clone();
        }
        assert_eq!(plan(&Pod::from_value(&pod).expect("a pod")), expected);
    }

    #[test]
    fn a_pod_is_reported_when_its_status_is_out_of_date() {
        let running = |ready| Some(Action::Report(State::Running { ready }));
        check(&[], None);
        check(&[("status", "phase", json!("Pending"))], running(true));
        check(&[("status", "phase", json!("Failed"))], None);
        check(&[("spec", "containers", json!([{"name": "c", "image": "web:2"}]))], running(true));
        let not_ready = ("status", "conditions", json!([]));
        let gate = ("spec", "readinessGates", json!([{"conditionType": "a"}]));
        let open = ("status", "conditions", json!([{"type": "a", "status": "True"}]));
        check(std::slice::from_ref(&not_ready), running(true));
        check(std::slice::from_ref(&gate), running(false));
        check(&[gate.clone(), not_ready], None);
        check(&[gate, open], running(true));
        let job = ("metadata", "ownerReferences", json!([{"kind": "Job", "controller": true}]));
        check(&[job], Some(Action::Report(State::Succeeded)));
    }

    #[test]
    fn a_deleted_pod_with_a_finalizer_ends_first() {
        let deleted = || ("metadata", "deletionTimestamp", json!("2024-01-01T00:00:00Z"));
        let finalizer = || ("metadata", "finalizers", json!(["a"]));
        let failed = || ("status", "phase", json!("Failed"));
        let no_grace = ("metadata", "deletionGracePeriodSeconds", json!(0));
        check(&[deleted()], Some(Action::Delete));
        check(&[deleted(), finalizer()], Some(Action::Report(State::Killed)));
        check(&[deleted(), finalizer(), failed()], Some(Action::Delete));
        check(&[deleted(), finalizer(), failed(), no_grace], None);
    }
}
