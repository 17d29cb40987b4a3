//! The pods that a Job makes. Pure.

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::model::Job;

use super::scale::NewPod;
use crate::caches::job::facts::{
    COMPLETION_INDEX, INDEX_FAILURES, INDEX_IGNORED_FAILURES, TRACKING,
};
use crate::ownership::controller_reference;

const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// What the server keeps of the base of a generated name.
const BASE_CHARS: usize = 58;

pub fn new_pod(job: &Entry<Job>, new: &NewPod) -> Value {
    let template = &job.value.spec.template;
    let of = |field: &str| template["metadata"].get(field).filter(|value| value.is_object());
    let mut labels = of("labels").cloned().unwrap_or_else(|| json!({}));
    let mut annotations = of("annotations").cloned().unwrap_or_else(|| json!({}));
    let mut spec = template["spec"].clone();
    let name = job.object.name();
    let mut base = format!("{name}-");
    if let Some(index) = new.index {
        let end = format!("-{index}-");
        let kept: String = name.chars().take(BASE_CHARS - end.len()).collect();
        base = kept + &end;
        labels[COMPLETION_INDEX] = json!(index.to_string());
        annotations[COMPLETION_INDEX] = json!(index.to_string());
        spec["hostname"] = json!(format!("{name}-{index}"));
        tell_index(&mut spec);
    }
    if let Some((counted, ignored)) = new.index_failures {
        annotations[INDEX_FAILURES] = json!(counted.to_string());
        if ignored > 0 {
            annotations[INDEX_IGNORED_FAILURES] = json!(ignored.to_string());
        }
    }
    let mut finalizers = template["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    finalizers.push(json!(TRACKING));
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "generateName": base,
            "namespace": job.object.namespace(),
            "ownerReferences": [controller_reference(&job.object)],
            "labels": labels,
            "annotations": annotations,
            "finalizers": finalizers,
        },
        "spec": spec,
    })
}

/// Every container learns the index, unless it has a variable of that name.
fn tell_index(spec: &mut Value) {
    let variable = json!({"name": INDEX_VARIABLE, "valueFrom": {
        "fieldRef": {"fieldPath": format!("metadata.labels['{COMPLETION_INDEX}']")}}});
    for list in ["initContainers", "containers"] {
        let containers = spec.get_mut(list).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten().filter(|c| c.is_object()) {
            match container["env"].as_array_mut() {
                Some(env) if env.iter().any(|known| known["name"] == INDEX_VARIABLE) => {}
                Some(env) => env.push(variable.clone()),
                None => container["env"] = json!([variable]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::entry;

    #[test]
    fn the_pods_of_an_indexed_job_know_their_index() {
        let job: Entry<Job> = entry(json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": {"name": "sum", "namespace": "shop", "uid": "u1"},
            "spec": {"template": {
                "metadata": {"labels": {"job-name": "sum"}},
                "spec": {"restartPolicy": "Never", "containers": [
                    {"name": "a", "image": "i"}, {"name": "b", "env": [{"name": INDEX_VARIABLE, "value": "x"}]}]}}}
        }));
        let pod = new_pod(&job, &NewPod { index: Some(3), index_failures: Some((2, 0)) });
        let variable = json!({"name": "JOB_COMPLETION_INDEX", "valueFrom": {"fieldRef": {
            "fieldPath": "metadata.labels['batch.kubernetes.io/job-completion-index']"}}});
        assert_eq!(
            pod,
            json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {
                    "generateName": "sum-3-", "namespace": "shop",
                    "labels": {"job-name": "sum", "batch.kubernetes.io/job-completion-index": "3"},
                    "annotations": {
                        "batch.kubernetes.io/job-completion-index": "3",
                        "batch.kubernetes.io/job-index-failure-count": "2"},
                    "finalizers": ["batch.kubernetes.io/job-tracking"],
                    "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": "sum",
                        "uid": "u1", "controller": true, "blockOwnerDeletion": true}],
                },
                "spec": {"restartPolicy": "Never", "hostname": "sum-3", "containers": [
                    {"name": "a", "image": "i", "env": [variable]},
                    {"name": "b", "env": [{"name": "JOB_COMPLETION_INDEX", "value": "x"}]}]},
            })
        );
        assert_eq!(new_pod(&job, &NewPod::default())["metadata"]["generateName"], "sum-");
    }
}
