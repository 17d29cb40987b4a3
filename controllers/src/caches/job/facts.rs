//! What a Job wants to know of its pods beyond what all controllers do: kept beside the pods
//! of Jobs alone.

use std::collections::BTreeMap;

use skiff_proto::model::{ContainerStatus, PodStatus};
use skiff_proto::{Object, Timestamp};

/// Keeps a pod in the API until its Job has counted it.
pub const TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// Label and annotation of the pods of Indexed Jobs.
pub const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// How often pods of this index had failed before, with and without those that a policy ignores.
pub const INDEX_FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
pub const INDEX_IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Facts {
    pub index: Option<u32>,
    pub index_failures: u32,
    pub index_ignored_failures: u32,
    /// Of all containers together.
    pub restarts: i32,
    /// The containers that ended with another code than 0.
    pub exits: Vec<Exit>,
    /// Types and states.
    pub conditions: Vec<(String, String)>,
    pub finished_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exit {
    pub container: String,
    pub code: i32,
}

impl Facts {
    /// `None`: no Job's pod.
    pub fn of(
        object: &Object,
        annotations: &BTreeMap<String, String>,
        grace_seconds: i64,
        status: &PodStatus,
    ) -> Option<Box<Self>> {
        let metadata = &object.index.metadata;
        let owned = metadata.owner_references.iter().any(|o| o.controller && o.kind == "Job");
        if !owned && !is_tracked(object) {
            return None;
        }
        let number = |key: &str| annotations.get(key).and_then(|text| text.parse::<u32>().ok());
        let (main, init) = (&status.container_statuses, &status.init_container_statuses);
        let all = || main.iter().chain(init);
        let conditions = status.conditions.iter();
        Some(Box::new(Self {
            index: number(COMPLETION_INDEX),
            index_failures: number(INDEX_FAILURES).unwrap_or(0),
            index_ignored_failures: number(INDEX_IGNORED_FAILURES).unwrap_or(0),
            restarts: all().map(|container| container.restart_count).fold(0, i32::saturating_add),
            exits: all().filter_map(exit).collect(),
            conditions: conditions.map(|c| (c.type_.clone(), c.status.clone())).collect(),
            finished_at: containers_end(main)
                .or_else(|| unready_since(status))
                .or_else(|| asked_to_go(object, grace_seconds))
                .or(metadata.creation_timestamp),
        }))
    }
}

pub fn is_tracked(object: &Object) -> bool {
    object.index.metadata.finalizers.iter().any(|finalizer| finalizer == TRACKING)
}

fn exit(container: &ContainerStatus) -> Option<Exit> {
    let code = container.state.terminated.as_ref()?.exit_code;
    (code != 0).then(|| Exit { container: container.name.clone(), code })
}

/// When the last container ended, if all have.
fn containers_end(containers: &[ContainerStatus]) -> Option<Timestamp> {
    let ends = containers.iter().map(|container| container.state.terminated.as_ref()?.finished_at);
    ends.collect::<Option<Vec<_>>>()?.into_iter().max()
}

fn unready_since(status: &PodStatus) -> Option<Timestamp> {
    let ready = status.conditions.iter().find(|c| c.type_ == "Ready" && c.status == "False")?;
    ready.last_transition_time
}

fn asked_to_go(object: &Object, grace_seconds: i64) -> Option<Timestamp> {
    let latest = object.index.metadata.deletion_timestamp?;
    Timestamp::from_unix(latest.unix().saturating_sub(grace_seconds))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::pod;
    use serde_json::json;

    #[test]
    fn facts_are_kept_of_the_pods_of_jobs_alone() {
        let owner =
            |kind: &str| json!([{"kind": kind, "name": "x", "uid": "u", "controller": true}]);
        let ended = |name: &str, code: i32, at: &str| {
            json!({"name": name, "restartCount": 2,
                   "state": {"terminated": {"exitCode": code, "finishedAt": at}}})
        };
        let mut json = json!({
            "metadata": {"name": "p", "ownerReferences": owner("Job"), "annotations": {
                COMPLETION_INDEX: "7", INDEX_FAILURES: "x"}},
            "status": {"phase": "Failed", "containerStatuses": [
                ended("a", 0, "2024-01-01T00:00:09Z"), ended("b", 3, "2024-01-01T00:00:05Z")]}
        });
        let kept = pod(json.clone());
        let facts = kept.value.job.as_deref().expect("it is a Job's");
        assert_eq!((facts.index, facts.index_failures, facts.restarts), (Some(7), 0, 4));
        assert_eq!(facts.exits, [Exit { container: "b".into(), code: 3 }]);
        assert_eq!(facts.finished_at, Timestamp::parse("2024-01-01T00:00:09Z"));
        json["metadata"]["ownerReferences"] = owner("ReplicaSet");
        assert_eq!(pod(json.clone()).value.job, None);
        json["metadata"]["finalizers"] = json!([TRACKING]);
        assert!(pod(json).value.job.is_some());
    }

    #[test]
    fn a_pod_that_is_removed_ended_when_it_was_asked_to_go() {
        let pod = pod(json!({"metadata": {
            "name": "p", "finalizers": [TRACKING], "creationTimestamp": "2024-01-01T00:00:00Z",
            "deletionTimestamp": "2024-01-01T00:01:00Z", "deletionGracePeriodSeconds": 30}}));
        let facts = pod.value.job.as_deref().expect("it is a Job's");
        assert_eq!(facts.finished_at, Timestamp::parse("2024-01-01T00:00:30Z"));
    }
}
