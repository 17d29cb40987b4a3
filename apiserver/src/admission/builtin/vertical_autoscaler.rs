//! The autoscaler project's webhook, as a plugin: the containers of a new pod ask for what the
//! VerticalPodAutoscaler of its workload recommends. Also in the modes that evict: the new pod is why
//! the old one had to go.

use serde_json::{Value, json};
use skiff_proto::model::{Container, ResourceRequirements, VerticalPodAutoscaler};
use skiff_proto::resource::{JOBS, PODS, REPLICA_SETS, VERTICAL_POD_AUTOSCALERS};
use skiff_proto::vertical::{Mode, is_ours, oldest, resized, targets};
use skiff_proto::{OwnerReference, Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;

/// On a pod: what was changed, and by whom.
const ANNOTATION: &str = "vpaUpdates";

pub struct Recommended;

impl BuiltinPlugin for Recommended {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Mutate && request.creates(&PODS)
    }

    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[VERTICAL_POD_AUTOSCALERS, REPLICA_SETS, JOBS];
        READS
    }

    fn mutate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        pod: &mut Value,
    ) -> Result<(), Status> {
        let mut all = Vec::new();
        if let Some(cache) = env.cache(&VERTICAL_POD_AUTOSCALERS) {
            cache.visit(request.namespace, |entry| all.push(entry.object.clone()));
        }
        if all.is_empty() {
            return Ok(());
        }
        let owners = owners(env, request.namespace, pod);
        let all = all.iter().filter_map(|object| object.parse::<VerticalPodAutoscaler>().ok());
        let its = all.filter(|one| is_ours(one) && Mode::of(one) != Mode::Off);
        let its = its.filter(|one| owners.iter().any(|owner| targets(one, owner)));
        if let Some(autoscaler) = oldest(its) {
            give(pod, &autoscaler);
        }
        Ok(())
    }
}

/// Who controls the pod, and who controls that: a Deployment through its ReplicaSet.
fn owners(env: &Env, namespace: &str, pod: &Value) -> Vec<OwnerReference> {
    let owners = pod["metadata"].get("ownerReferences").cloned().unwrap_or_default();
    let owners: Vec<OwnerReference> = serde_json::from_value(owners).unwrap_or_default();
    let controller = |owners: &[OwnerReference]| owners.iter().find(|o| o.controller).cloned();
    let Some(first) = controller(&owners) else { return Vec::new() };
    let between = match first.kind.as_str() {
        "ReplicaSet" => env.look(&REPLICA_SETS, namespace, &first.name),
        "Job" => env.look(&JOBS, namespace, &first.name),
        _ => None,
    };
    let above = between.filter(|entry| entry.object.uid() == first.uid);
    let above = above.and_then(|entry| controller(&entry.object.index.metadata.owner_references));
    [Some(first), above].into_iter().flatten().collect()
}

/// Changes the containers, and notes it on the pod in the project's words.
fn give(pod: &mut Value, autoscaler: &VerticalPodAutoscaler) {
    let mut notes = Vec::new();
    let containers = pod["spec"].get_mut("containers").and_then(Value::as_array_mut);
    for (at, value) in containers.into_iter().flatten().enumerate() {
        let Ok(container) = serde_json::from_value::<Container>(value.clone()) else { continue };
        let Some(resources) = resized(autoscaler, &container) else { continue };
        let changed = changes(&container.resources, &resources);
        notes.push(format!("container {at}: {}", changed.join(", ")));
        // Claims of devices are not its own to change.
        value["resources"]["requests"] = json!(resources.requests);
        if !resources.limits.is_empty() {
            value["resources"]["limits"] = json!(resources.limits);
        }
    }
    if !notes.is_empty() {
        let name = &autoscaler.metadata.name;
        let note = format!("Pod resources updated by {name}: {}", notes.join("; "));
        pod["metadata"]["annotations"][ANNOTATION] = note.into();
    }
}

/// `cpu request`, `memory limit`: what is not as before.
fn changes(old: &ResourceRequirements, new: &ResourceRequirements) -> Vec<String> {
    let sides = [("request", &old.requests, &new.requests), ("limit", &old.limits, &new.limits)];
    let changed = sides.into_iter().flat_map(|(side, old, new)| {
        let changed = new.iter().filter(|(name, amount)| old.get(*name) != Some(amount));
        changed.map(move |(name, _)| format!("{name} {side}"))
    });
    changed.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_ask_for_what_is_recommended_and_the_pod_says_so() {
        let autoscaler = json!({"metadata": {"name": "web"}, "spec": {"targetRef": {}},
            "status": {"recommendation": {"containerRecommendations": [
                {"containerName": "app", "target": {"cpu": "200m", "memory": "256M"}}]}}});
        let autoscaler = serde_json::from_value(autoscaler).expect("an autoscaler");
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [
            {"name": "side", "image": "i"},
            {"name": "app", "image": "i", "resources": {"requests": {"cpu": "100m"}, "limits": {"cpu": "500m"}}}]}});
        give(&mut pod, &autoscaler);
        let once = pod.clone();
        give(&mut pod, &autoscaler);
        assert_eq!(pod, once, "request again, nothing changes");
        assert_eq!(
            pod["spec"]["containers"][1]["resources"],
            json!({"requests": {"cpu": "200m", "memory": "256M"}, "limits": {"cpu": "1"}})
        );
        assert_eq!(pod["spec"]["containers"][0], json!({"name": "side", "image": "i"}));
        assert_eq!(
            pod["metadata"]["annotations"][ANNOTATION],
            "Pod resources updated by web: container 1: cpu request, memory request, cpu limit"
        );
    }
}
