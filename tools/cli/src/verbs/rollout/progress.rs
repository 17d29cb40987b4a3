//! What `rollout status` says of a workload, and whether its rollout is done. Upstream's
//! `StatusViewer`s. Pure.

use skiff_proto::Object;
use skiff_proto::model::{DaemonSet, Deployment, StatefulSet};

/// `Err`: the rollout cannot be followed, or has failed.
pub fn progress(kind: &str, object: &Object) -> anyhow::Result<(String, bool)> {
    match kind {
        "Deployment" => deployment(&object.parse()?),
        "StatefulSet" => stateful_set(&object.parse()?),
        "DaemonSet" => daemon_set(&object.parse()?),
        _ => anyhow::bail!("no status viewer has been implemented for {kind}"),
    }
}

fn deployment(deployment: &Deployment) -> anyhow::Result<(String, bool)> {
    let (name, spec, status) = (&deployment.metadata.name, &deployment.spec, &deployment.status);
    if deployment.metadata.generation > status.observed_generation {
        return Ok(("Waiting for deployment spec update to be observed...".into(), false));
    }
    let progressing = status.conditions.iter().find(|c| c.type_ == "Progressing");
    if progressing.is_some_and(|c| c.reason == "ProgressDeadlineExceeded") {
        anyhow::bail!("deployment {name:?} exceeded its progress deadline");
    }
    let replicas = spec.replicas.unwrap_or(1);
    let waiting = |what: String| {
        Ok((format!("Waiting for deployment {name:?} rollout to finish: {what}..."), false))
    };
    if status.updated_replicas < replicas {
        return waiting(format!(
            "{} out of {replicas} new replicas have been updated",
            status.updated_replicas
        ));
    }
    if status.replicas > status.updated_replicas {
        return waiting(format!(
            "{} old replicas are pending termination",
            status.replicas - status.updated_replicas
        ));
    }
    if status.available_replicas < status.updated_replicas {
        return waiting(format!(
            "{} of {} updated replicas are available",
            status.available_replicas, status.updated_replicas
        ));
    }
    Ok((format!("deployment {name:?} successfully rolled out"), true))
}

fn must_roll(strategy: &str) -> anyhow::Result<()> {
    match strategy {
        "OnDelete" => {
            anyhow::bail!("rollout status is only available for RollingUpdate strategy type")
        }
        _ => Ok(()),
    }
}

fn stateful_set(set: &StatefulSet) -> anyhow::Result<(String, bool)> {
    let (spec, status) = (&set.spec, &set.status);
    must_roll(&spec.update_strategy.type_)?;
    if status.observed_generation == 0 || set.metadata.generation > status.observed_generation {
        return Ok(("Waiting for statefulset spec update to be observed...".into(), false));
    }
    let replicas = spec.replicas.unwrap_or(1);
    if status.ready_replicas < replicas {
        let missing = replicas - status.ready_replicas;
        return Ok((format!("Waiting for {missing} pods to be ready..."), false));
    }
    let updated = status.updated_replicas;
    if let Some(rolling) = &spec.update_strategy.rolling_update {
        let wanted = replicas - rolling.partition.unwrap_or(0);
        if updated < wanted {
            return Ok((
                format!(
                    "Waiting for partitioned roll out to finish: {updated} out of {wanted} new pods have been updated..."
                ),
                false,
            ));
        }
        let text =
            format!("partitioned roll out complete: {updated} new pods have been updated...");
        return Ok((text, true));
    }
    let (current, update) = (&status.current_revision, &status.update_revision);
    if current != update {
        return Ok((
            format!(
                "waiting for statefulset rolling update to complete {updated} pods at revision {update}..."
            ),
            false,
        ));
    }
    let pods = status.current_replicas;
    Ok((format!("statefulset rolling update complete {pods} pods at revision {current}..."), true))
}

fn daemon_set(set: &DaemonSet) -> anyhow::Result<(String, bool)> {
    let (name, status) = (&set.metadata.name, &set.status);
    must_roll(&set.spec.update_strategy.type_)?;
    if set.metadata.generation > status.observed_generation {
        return Ok(("Waiting for daemon set spec update to be observed...".into(), false));
    }
    let waiting = |what: String| {
        Ok((format!("Waiting for daemon set {name:?} rollout to finish: {what}..."), false))
    };
    let (updated, available) = (status.updated_number_scheduled, status.number_available);
    let desired = status.desired_number_scheduled;
    if updated < desired {
        return waiting(format!("{updated} out of {desired} new pods have been updated"));
    }
    if available < desired {
        return waiting(format!("{available} of {desired} updated pods are available"));
    }
    Ok((format!("daemon set {name:?} successfully rolled out"), true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[track_caller]
    fn check(kind: &str, spec: Value, status: Value, expected: &str, done: bool) {
        let object = json!({"apiVersion": "apps/v1", "kind": kind,
            "metadata": {"name": "web", "generation": 2}, "spec": spec, "status": status});
        let object = Object::from_json(object.to_string().into()).expect("an object");
        let said = progress(kind, &object).unwrap_or_else(|error| (error.to_string(), done));
        assert_eq!(said, (expected.to_owned(), done), "{status}");
    }

    #[test]
    fn deployments() {
        for (status, text, done) in [
            (
                json!({"observedGeneration": 1}),
                "Waiting for deployment spec update to be observed...",
                false,
            ),
            (
                json!({"observedGeneration": 2, "updatedReplicas": 1}),
                "Waiting for deployment \"web\" rollout to finish: 1 out of 3 new replicas have been updated...",
                false,
            ),
            (
                json!({"observedGeneration": 2, "updatedReplicas": 3, "replicas": 4}),
                "Waiting for deployment \"web\" rollout to finish: 1 old replicas are pending termination...",
                false,
            ),
            (
                json!({"observedGeneration": 2, "updatedReplicas": 3, "replicas": 3, "availableReplicas": 2}),
                "Waiting for deployment \"web\" rollout to finish: 2 of 3 updated replicas are available...",
                false,
            ),
            (
                json!({"observedGeneration": 2, "updatedReplicas": 3, "replicas": 3, "availableReplicas": 3}),
                "deployment \"web\" successfully rolled out",
                true,
            ),
            (
                json!({"observedGeneration": 2, "conditions": [{"type": "Progressing", "reason": "ProgressDeadlineExceeded"}]}),
                "deployment \"web\" exceeded its progress deadline",
                false,
            ),
        ] {
            check("Deployment", json!({"replicas": 3}), status, text, done);
        }
    }

    #[test]
    fn stateful_sets() {
        let rolling = |rolling: Value| json!({"replicas": 3, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling}});
        let status = |ready: i32, updated: i32| {
            json!({"observedGeneration": 2, "readyReplicas": ready, "updatedReplicas": updated,
                   "currentReplicas": 3, "currentRevision": "web-a", "updateRevision": "web-b"})
        };
        let set = |spec, status, text, done| check("StatefulSet", spec, status, text, done);
        set(
            rolling(json!({"partition": 0})),
            json!({}),
            "Waiting for statefulset spec update to be observed...",
            false,
        );
        set(rolling(Value::Null), status(1, 0), "Waiting for 2 pods to be ready...", false);
        set(
            rolling(json!({"partition": 1})),
            status(3, 1),
            "Waiting for partitioned roll out to finish: 1 out of 2 new pods have been updated...",
            false,
        );
        set(
            rolling(json!({"partition": 1})),
            status(3, 2),
            "partitioned roll out complete: 2 new pods have been updated...",
            true,
        );
        set(
            rolling(Value::Null),
            status(3, 2),
            "waiting for statefulset rolling update to complete 2 pods at revision web-b...",
            false,
        );
        set(
            json!({"updateStrategy": {"type": "OnDelete"}}),
            status(3, 3),
            "rollout status is only available for RollingUpdate strategy type",
            false,
        );
    }

    #[test]
    fn daemon_sets() {
        for (updated, available, text, done) in [
            (
                1,
                3,
                "Waiting for daemon set \"web\" rollout to finish: 1 out of 3 new pods have been updated...",
                false,
            ),
            (
                3,
                2,
                "Waiting for daemon set \"web\" rollout to finish: 2 of 3 updated pods are available...",
                false,
            ),
            (3, 3, "daemon set \"web\" successfully rolled out", true),
        ] {
            let status = json!({"observedGeneration": 2, "desiredNumberScheduled": 3,
                "updatedNumberScheduled": updated, "numberAvailable": available});
            check("DaemonSet", json!({}), status, text, done);
        }
    }
}
