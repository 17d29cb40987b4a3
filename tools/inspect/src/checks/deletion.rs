//! Objects that stay after a delete.

use std::time::Duration;

use serde_json::Value;
use skiff_proto::device_claims;
use skiff_proto::phrases::kubelet::FAILED_UNPREPARE_CLAIMS;
use skiff_proto::resource::{JOBS, PODS, REPLICA_SETS};

use super::{Cause, Facts, Finding, pod};
use crate::advice::Advice;
use crate::fields::{
    condition, has_ended, is_owned_by, is_terminating, items, name, namespace, text, time,
};

/// How long a deletion may take after its deadline before it counts as stuck.
const NORMAL_DELAY: Duration = Duration::from_secs(10);
/// Owner references can form a cycle.
const MAX_DEPTH: usize = 4;
const MAX_CAUSES: usize = 200;

fn is_kind(object: &Value, kind: &str) -> bool {
    object["apiVersion"] == "v1" && object["kind"] == kind
}

fn finalizers(object: &Value) -> impl Iterator<Item = &str> {
    items(&object["metadata"]["finalizers"]).iter().filter_map(Value::as_str)
}

/// The objects that the deletion may wait for.
fn candidates<'a>(facts: Facts<'a>, object: &Value) -> Vec<&'a Value> {
    if is_kind(object, "Namespace") {
        // `Some resources are remaining: widgets.example.com has 1 resource instances, pods. has 2`
        let message = condition(object, "NamespaceContentRemaining", "True")
            .map_or("", |left| text(left, &["message"]));
        let words: Vec<&str> = message.split(' ').map(|word| word.trim_end_matches('.')).collect();
        let remaining =
            facts.kinds().unwrap_or_default().iter().filter(|info| {
                info.namespaced && words.contains(&&*info.resource.group_resource())
            });
        return remaining.flat_map(|info| facts.each(&info.resource, name(object))).collect();
    }
    [PODS, REPLICA_SETS, JOBS].iter().flat_map(|all| facts.each(all, namespace(object))).collect()
}

pub fn explain(facts: Facts<'_>, object: &Value) -> Finding {
    explain_at(facts, object, 0)
}

fn explain_at(facts: Facts<'_>, object: &Value, depth: usize) -> Finding {
    let overdue = time(&object["metadata"]["deletionTimestamp"])
        .map(|deadline| deadline.elapsed_at(facts.now));
    let is_recent = overdue.is_some_and(|overdue| overdue < NORMAL_DELAY);
    let waiting_for = |summary: &str, is_cause: &dyn Fn(&Value) -> bool| {
        let causes = candidates(facts, object)
            .into_iter()
            .filter(|other| depth < MAX_DEPTH && is_terminating(other) && is_cause(other));
        let finding = Cause::Deletion
            .at(object, summary)
            .because(causes.take(MAX_CAUSES).map(|cause| explain_at(facts, cause, depth + 1)));
        let in_progress = !finding.has_failed_cause() && (is_recent || !finding.causes.is_empty());
        finding.in_progress(in_progress)
    };
    let force = || {
        skiff_command::client(namespace(object), "delete pod").arg(name(object)).words("--force")
    };
    if is_kind(object, "Pod")
        && !has_ended(object)
        && let Some(node) = pod::lost_node(facts, object)
    {
        return Cause::Deletion.at(object, "cannot be deleted while its node is not ready")
            .fix(format!("Bring the node back, or delete the Node. `{}` does not wait, but the containers may still run.", force()))
            .because([node]);
    }
    let has_grace_period = object["metadata"]["deletionGracePeriodSeconds"] != 0;
    if is_kind(object, "Pod")
        && has_grace_period
        && let Some(failure) = facts.event(object, &["FailedUnmount"])
    {
        return Cause::Deletion.at(object, "cannot be deleted until its volumes are unmounted")
            .evidence([failure])
            .fix(format!("Repair the volume's driver on the pod's node. `{}` does not wait, but the volume stays mounted.", force()));
    }
    if is_kind(object, "Pod")
        && !has_ended(object)
        && let Some(failure) = facts.event(object, &[FAILED_UNPREPARE_CLAIMS])
    {
        return Cause::Deletion.at(object, "cannot be deleted until its devices are released")
            .evidence([failure])
            .fix(format!("Repair the DRA driver on the pod's node. `{}` does not wait, but the devices stay prepared.", force()));
    }
    // A namespace that is being deleted takes no Events.
    if is_kind(object, "Pod")
        && !has_ended(object)
        && !is_recent
        && let Some(lost) =
            super::devices::lost(facts, object).filter(|lost| lost.cause == Cause::NoDriver)
    {
        return Cause::Deletion
            .at(object, "cannot be deleted until its devices are released")
            .because([lost]);
    }
    if is_kind(object, "Namespace") {
        let problems = items(&object["status"]["conditions"])
            .iter()
            .filter(|condition| condition["status"] == "True");
        let finding = waiting_for("cannot be deleted until it is empty", &|other| {
            namespace(other) == name(object)
        })
        .evidence(problems.map(|problem| text(problem, &["message"])));
        if condition(object, "NamespaceDeletionDiscoveryFailure", "True").is_some() {
            let list = skiff_command::client("", "get apiservices");
            let fix =
                format!("Repair or delete the APIService that is unavailable. `{list}` shows it.");
            return finding.fix(fix).in_progress(false);
        }
        if !finding.evidence.is_empty() || finalizers(object).next().is_none() {
            return finding;
        }
    }
    // A finalizer that no built-in controller removes is the likelier cause.
    let is_built_in =
        |finalizer: &&str| finalizer.starts_with("kubernetes.io/") || !finalizer.contains('/');
    let finalizer = finalizers(object).min_by_key(is_built_in);
    match finalizer {
        None if is_recent => Cause::Deletion.at(object, "is shutting down").in_progress(true),
        None => Cause::Deletion.at(object, "is shutting down").advise(Advice::InspectSlowShutdown),
        Some("foregroundDeletion") => waiting_for("waits for the objects that it owns to be deleted", &|other| is_owned_by(other, object)),
        Some("kubernetes.io/pvc-protection") => {
            let pods = facts.each(&PODS, namespace(object));
            let users: Vec<&Value> = pods.filter(|pod| pod::claims(pod).any(|claim| claim == name(object))).collect();
            if !users.is_empty() && users.iter().all(|pod| is_terminating(pod)) {
                return waiting_for("waits for the pods that use it to be deleted", &|other| users.iter().any(|pod| std::ptr::eq(*pod, other)));
            }
            Cause::Deletion.at(object, "cannot be deleted while a pod uses it")
                .evidence(users.iter().map(|pod| format!("Pod {} mounts it.", name(pod))))
                .fix("Delete these pods, or scale their workload to 0.")
                .in_progress(is_recent)
        }
        Some(device_claims::FINALIZER) if !items(&object["status"]["reservedFor"]).is_empty() => {
            let users = items(&object["status"]["reservedFor"]).iter().map(|user| format!("It is reserved for {}.", text(user, &["name"])));
            Cause::Deletion.at(object, "cannot be deleted while a pod uses it")
                .evidence(users)
                .fix("Delete these pods, or scale their workload to 0.")
                .in_progress(is_recent)
        }
        Some("kubernetes.io/pv-protection") => {
            let claim = &object["spec"]["claimRef"];
            Cause::Deletion.at(object, "cannot be deleted while it is bound")
                .fix(format!("Delete its claim {}/{}.", text(claim, &["namespace"]), text(claim, &["name"])))
                .in_progress(is_recent)
        }
        Some(finalizer) => Cause::Deletion.at(object, format!("cannot be deleted until the finalizer {finalizer} is removed"))
            .fix("Check the controller that owns this finalizer. If it is permanently gone, edit the object and remove the entry from metadata.finalizers. That skips the controller's cleanup.")
            .shared(finalizer)
            .in_progress(is_recent),
    }
}
