//! Rollouts that are stuck, workloads that lack pods, and Jobs that fail.

use serde_json::Value;
use skiff_proto::resource::{JOBS, PODS, REPLICA_SETS};

use super::{Facts, Finding};
use crate::fields::{condition, has_ended, is_terminating, name, namespace, number, text};

/// Fixes for a rejected pod, found by a part of the API server's message.
const CREATE_FIXES: &[(&str, &str)] = &[
    ("exceeded quota", "Raise the ResourceQuota, or lower the replicas or their requests."),
    (
        "must specify",
        "The namespace's ResourceQuota needs these requests or limits in every container. Add them to the template.",
    ),
    (
        "violates PodSecurity",
        "Change the fields that the message names, or the namespace's Pod Security label.",
    ),
    ("serviceaccount", "Create the ServiceAccount, or correct serviceAccountName."),
    ("webhook", "Check the admission webhook that the message names."),
];

/// A Deployment, StatefulSet, DaemonSet or ReplicaSet.
pub fn explain(facts: Facts<'_>, workload: &Value) -> Option<Finding> {
    let (kind, status) = (text(workload, &["kind"]), &workload["status"]);
    let (desired, updated, ready, total) = match kind {
        "DaemonSet" => (
            "desiredNumberScheduled",
            "updatedNumberScheduled",
            "numberReady",
            "currentNumberScheduled",
        ),
        "ReplicaSet" => ("", "replicas", "readyReplicas", "replicas"),
        _ => ("", "updatedReplicas", "readyReplicas", "replicas"),
    };
    let desired = number(status.get(desired).unwrap_or(&workload["spec"]["replicas"]));
    let (updated, ready, total) =
        (number(&status[updated]), number(&status[ready]), number(&status[total]));
    let strategy = &workload["spec"]["updateStrategy"];
    let is_manual =
        strategy["type"] == "OnDelete" || number(&strategy["rollingUpdate"]["partition"]) > 0;
    let is_rolling = !is_manual && updated < total;
    if ready >= desired && !is_rolling {
        return None;
    }
    let counts =
        format!("{ready} of {desired} pods are ready, and {updated} have the current template.");
    if workload["spec"]["paused"] == true && is_rolling {
        let fix = format!(
            "Resume it with `skiff -n {} rollout resume deployment/{}`.",
            namespace(workload),
            name(workload)
        );
        return Some(
            Finding::new(workload, "is paused in the middle of a rollout")
                .evidence([counts])
                .fix(fix),
        );
    }
    let owners = facts.objects.owned_by(&REPLICA_SETS, workload).into_iter().chain([workload]);
    let pods =
        owners.flat_map(|owner| facts.objects.owned_by(&PODS, owner)).filter(|pod| !has_ended(pod));
    let mut finding = Finding::new(workload, "")
        .evidence(is_rolling.then_some(counts))
        .because(pods.filter_map(|pod| super::explain(facts, pod)));
    let rejection = match kind {
        "Deployment" | "ReplicaSet" => {
            condition(workload, "ReplicaFailure", "True").map(|failure| text(failure, &["message"]))
        }
        _ => facts
            .objects
            .event(workload, &["FailedCreate"])
            .filter(|_| total < desired && !finding.has_failed_cause()),
    };
    if let Some(message) = rejection {
        return Some(rejected(finding, message));
    }
    let deadline =
        condition(workload, "Progressing", "False").map(|stalled| text(stalled, &["message"]));
    finding.in_progress = !finding.has_failed_cause() && deadline.is_none();
    finding.summary = match (is_rolling, finding.in_progress) {
        (true, true) => "is rolling out".to_owned(),
        (true, false) => "is stuck in a rollout".to_owned(),
        (false, _) => format!("has {ready} of {desired} pods ready"),
    };
    if is_rolling && !finding.in_progress {
        let target = format!("{}/{}", kind.to_lowercase(), name(workload));
        finding.fix = format!(
            "Fix the cause, or go back with `skiff -n {} rollout undo {target}`.",
            namespace(workload)
        );
    }
    Some(finding.evidence(deadline))
}

pub fn explain_job(facts: Facts<'_>, job: &Value) -> Option<Finding> {
    if condition(job, "Complete", "True").is_some() || job["spec"]["suspend"] == true {
        return None;
    }
    let pods = facts.objects.owned_by(&PODS, job).into_iter().filter(|pod| !is_terminating(pod));
    let finding = Finding::new(job, "has pods that fail")
        .because(pods.filter_map(|pod| super::explain(facts, pod)));
    if let Some(failed) = condition(job, "Failed", "True") {
        let finding = Finding { summary: "has failed".to_owned(), ..finding }
            .evidence([text(failed, &["message"])]);
        return Some(finding.fix(
            "A Job does not start again. Fix the cause, then delete the Job and create it again.",
        ));
    }
    match facts.objects.event(job, &["FailedCreate"]) {
        Some(message) if number(&job["status"]["active"]) == 0 => Some(rejected(finding, message)),
        _ => finding.has_failed_cause().then_some(finding),
    }
}

pub fn explain_cron_job(facts: Facts<'_>, cron_job: &Value) -> Option<Finding> {
    let jobs = facts.objects.owned_by(&JOBS, cron_job).into_iter();
    let latest = jobs.max_by_key(|job| text(job, &["metadata", "creationTimestamp"]))?;
    Some(
        Finding::new(cron_job, "has a problem in its latest Job")
            .because([explain_job(facts, latest)?]),
    )
}

fn rejected(finding: Finding, message: &str) -> Finding {
    let fix = CREATE_FIXES.iter().find(|(words, _)| message.contains(words));
    Finding { summary: "cannot create its pods".to_owned(), ..finding }
        .evidence([message])
        .fix(fix.map_or("Change what the message names in the pod template.", |(_, fix)| fix))
}
