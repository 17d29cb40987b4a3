//! Gives the containers of a new pod the resources that its VerticalPodAutoscaler recommends. This
//! replaces the autoscaler project's webhook.

use serde_json::{Value, json};
use skiff_proto::model::{LimitRange, PodSpec, ResourceRequirements, VerticalPodAutoscaler};
use skiff_proto::resource::{
    CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, LIMIT_RANGES, PODS, REPLICA_SETS,
    REPLICATION_CONTROLLERS, STATEFUL_SETS, VERTICAL_POD_AUTOSCALERS,
};
use skiff_proto::vertical::{Applied, OBSERVED_CONTAINERS, apply, controlling, workload};
use skiff_proto::{Model, OwnerReference, Resource, Status};

use super::{BuiltinPlugin, Env, limit_ranger};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;

/// The pod annotation that says what was changed, and by which autoscaler.
const UPDATES: &str = "vpaUpdates";
/// Owner references can form a cycle.
const MAX_CONTROLLERS: usize = 8;

pub struct Recommended;

impl BuiltinPlugin for Recommended {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Mutate && request.creates(&PODS)
    }

    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[
            VERTICAL_POD_AUTOSCALERS,
            LIMIT_RANGES,
            DEPLOYMENTS,
            REPLICA_SETS,
            STATEFUL_SETS,
            DAEMON_SETS,
            JOBS,
            CRON_JOBS,
            REPLICATION_CONTROLLERS,
        ];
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
        let all: Vec<VerticalPodAutoscaler> = all.iter().filter_map(|o| o.parse().ok()).collect();
        let controllers = controllers(env, request.namespace, pod);
        if let Some(autoscaler) = controlling(all.iter(), &controllers) {
            set_resources(pod, autoscaler, &limit_ranger::ranges(env, request));
        }
        Ok(())
    }
}

/// The pod's controller, that one's controller, and so on through the built-in workloads.
fn controllers(env: &Env, namespace: &str, pod: &Value) -> Vec<OwnerReference> {
    let owners = pod["metadata"].get("ownerReferences").cloned().unwrap_or_default();
    let owners: Vec<OwnerReference> = serde_json::from_value(owners).unwrap_or_default();
    let controller = |owners: &[OwnerReference]| owners.iter().find(|o| o.controller).cloned();
    let parent = |owner: &OwnerReference| {
        let entry = env.look(&workload(&owner.api_version, &owner.kind)?, namespace, &owner.name);
        let entry = entry.filter(|entry| entry.object.uid() == owner.uid)?;
        controller(&entry.object.index.metadata.owner_references)
    };
    std::iter::successors(controller(&owners), parent).take(MAX_CONTROLLERS).collect()
}

fn set_resources(pod: &mut Value, autoscaler: &VerticalPodAutoscaler, ranges: &[LimitRange]) {
    let Ok(spec) = PodSpec::from_value(&pod["spec"]) else { return };
    let mut notes = Vec::new();
    for Applied { index, resources, .. } in apply(autoscaler, &spec, ranges) {
        let changed = changes(&spec.containers[index].resources, &resources);
        if !changed.is_empty() {
            notes.push(format!("container {index}: {}", changed.join(", ")));
            pod["spec"]["containers"][index]["resources"] = json!(resources);
        }
    }
    let annotations = &mut pod["metadata"]["annotations"];
    let names: Vec<&str> = spec.containers.iter().map(|container| &*container.name).collect();
    annotations[OBSERVED_CONTAINERS] = names.join(", ").into();
    if !notes.is_empty() {
        let (name, notes) = (&autoscaler.metadata.name, notes.join("; "));
        annotations[UPDATES] = format!("Pod resources updated by {name}: {notes}").into();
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
        set_resources(&mut pod, &autoscaler, &[]);
        let once = pod.clone();
        set_resources(&mut pod, &autoscaler, &[]);
        assert_eq!(pod, once, "request again, nothing changes");
        assert_eq!(
            pod["spec"]["containers"][1]["resources"],
            json!({"requests": {"cpu": "200m", "memory": "256M"}, "limits": {"cpu": "1"}})
        );
        assert_eq!(pod["metadata"]["annotations"][OBSERVED_CONTAINERS], "side, app");
        assert_eq!(pod["spec"]["containers"][0], json!({"name": "side", "image": "i"}));
        assert_eq!(
            pod["metadata"]["annotations"][UPDATES],
            "Pod resources updated by web: container 1: cpu request, memory request, cpu limit"
        );
    }
}
