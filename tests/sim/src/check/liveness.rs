//! The state that a cluster must reach after the faults.

use serde_json::{Value, json};

use super::fields::*;
use crate::history::{History, State};

/// What the components still have to do. `running` has the UIDs of the pods that run.
pub fn unfinished(state: &State, running: &[String]) -> Vec<String> {
    let mut work = Vec::new();
    for (key, object) in &state.0 {
        let (spec, status) = (&object["spec"], &object["status"]);
        let has = |wanted: &Value, fields: &[&str]| {
            status["observedGeneration"] == object["metadata"]["generation"]
                && fields.iter().all(|field| number(&status[field]) == number(wanted))
        };
        let is_ready = match text(&object["kind"]) {
            "Node" => has_condition(object, "Ready") && items(&spec["taints"]).count() == 0,
            "Pod" if is_finished(object) => items(&object["metadata"]["finalizers"]).count() == 0,
            "Pod" => is_healthy(object) && running.iter().any(|own| own == uid(object)),
            "Deployment" | "StatefulSet" => {
                has(&spec["replicas"], &["replicas", "availableReplicas", "updatedReplicas"])
            }
            "DaemonSet" => has(
                &state.list("nodes").count().into(),
                &["numberAvailable", "updatedNumberScheduled"],
            ),
            "Job" => has_condition(object, "Complete"),
            "PersistentVolume" => state.by_uid(&spec["claimRef"]["uid"]).is_some(),
            _ => true,
        };
        let in_namespace = format!("namespaces/{}", namespace(object));
        let problems = [
            (is_terminating(object), "is terminating"),
            (
                !namespace(object).is_empty() && !state.0.contains_key(&in_namespace),
                "has no namespace",
            ),
            (
                !owner(object).is_null() && state.by_uid(&owner(object)["uid"]).is_none(),
                "has no owner",
            ),
            (!is_ready, "is not ready"),
        ];
        work.extend(
            problems.iter().find(|(applies, _)| *applies).map(|(_, what)| format!("{key} {what}")),
        );
    }
    let is_wanted =
        |own: &String| state.list("pods").any(|pod| uid(pod) == own && !is_finished(pod));
    work.extend(
        running.iter().filter(|own| !is_wanted(own)).map(|own| format!("pod {own} still runs")),
    );
    work
}

/// One sorted line for each object, without generated names, times and the records of past work.
/// It also leaves out the node group, whose size depends on the order in which pods were placed.
pub fn summary(History { state, group, .. }: &History) -> Vec<String> {
    let mut lines = Vec::new();
    let is_added = |node: &str| group.iter().any(|machine| machine.name() == node);
    for (key, object) in &state.0 {
        let (spec, status) = (&object["spec"], &object["status"]);
        let (directory, mut name) = key.rsplit_once('/').unwrap_or_default();
        let template_image = &spec["template"]["spec"]["containers"][0]["image"];
        let facts = match text(&object["kind"]) {
            _ if directory.starts_with("ranges") => {
                name = "*";
                Value::Null
            }
            "Event" | "Lease" | "ControllerRevision" | "PersistentVolume" => continue,
            "ConfigMap" if name == "skiff-cluster-autoscaler" => continue,
            "Node" | "CSINode" if is_added(name) => continue,
            "Pod" if is_daemon(object) && is_added(text(&spec["nodeName"])) => continue,
            "Pod" if is_finished(object) => continue,
            "ReplicaSet" if spec["replicas"] == 0 => continue,
            "Job" if !owner(object).is_null() => continue,
            // A StatefulSet may have had more replicas for a moment.
            "PersistentVolumeClaim" if !state.list("pods").any(|pod| claim_key(pod) == *key) => {
                continue;
            }
            "EndpointSlice" => {
                let service = &object["metadata"]["labels"]["kubernetes.io/service-name"];
                lines.extend(
                    items(&object["endpoints"])
                        .map(|endpoint| {
                            let has_pod = state.by_uid(&endpoint["targetRef"]["uid"]).is_some();
                            format!(
                                "{directory}/{} {} {has_pod}",
                                text(service),
                                endpoint["conditions"]
                            )
                        })
                        .filter(|_| service != "kubernetes"),
                );
                continue;
            }
            "Pod" | "ReplicaSet" => {
                name = app(object);
                json!([
                    owner(object)["kind"],
                    spec["containers"][0]["image"],
                    template_image,
                    spec["replicas"]
                ])
            }
            "Deployment" | "StatefulSet" | "DaemonSet" => json!([template_image, spec["replicas"]]),
            "Job" => json!([template_image, spec["completions"]]),
            "CronJob" => json!(items(&status["active"]).count()),
            "Endpoints" if name != "kubernetes" => {
                json!(
                    ["addresses", "notReadyAddresses"]
                        .map(|list| items(&object["subsets"][0][list]).count())
                )
            }
            "PodDisruptionBudget" => {
                json!([status["currentHealthy"], status["disruptionsAllowed"]])
            }
            "ResourceQuota" => status.clone(),
            "Node" => json!(spec["podCIDR"].is_string()),
            "Widget" => spec.clone(),
            _ => status["phase"].clone(),
        };
        lines.push(format!("{directory}/{name} {facts}"));
    }
    lines.sort();
    lines
}

pub fn differences(actual: &[String], expected: &[String]) -> Vec<String> {
    let mut missing: Vec<&String> = expected.iter().collect();
    let mut lines = Vec::new();
    for line in actual {
        match missing.iter().position(|wanted| *wanted == line) {
            Some(index) => drop(missing.remove(index)),
            None => lines.push(format!("unexpected {line}")),
        }
    }
    lines.extend(missing.iter().map(|line| format!("missing {line}")));
    lines
}
