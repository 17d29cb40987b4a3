//! Deployment and ReplicaSet. Pod templates stay raw: they are passed on, not read.

use serde_json::Value;

use crate::int_or_string::IntOrString;
use crate::meta::{Condition, ObjectMeta};
use crate::selector::LabelSelector;

model! {
    Deployment { metadata: ObjectMeta, spec: DeploymentSpec, status: DeploymentStatus }
    DeploymentSpec [selector: LabelSelector, template: Value] {
        replicas: Option<i32>,
        strategy: DeploymentStrategy,
        min_ready_seconds: i32,
        revision_history_limit: Option<i32>,
        paused: bool,
        progress_deadline_seconds: Option<i32>,
    }
    DeploymentStrategy { #[serde(rename = "type")] type_: String, rolling_update: Option<RollingUpdateDeployment> }
    RollingUpdateDeployment { max_unavailable: Option<IntOrString>, max_surge: Option<IntOrString> }
    DeploymentStatus {
        observed_generation: i64,
        replicas: i32,
        updated_replicas: i32,
        ready_replicas: i32,
        available_replicas: i32,
        unavailable_replicas: i32,
        terminating_replicas: Option<i32>,
        conditions: Vec<Condition>,
        collision_count: Option<i32>,
    }
    ReplicaSet { metadata: ObjectMeta, spec: ReplicaSetSpec, status: ReplicaSetStatus }
    ReplicaSetSpec [selector: LabelSelector] { replicas: Option<i32>, min_ready_seconds: i32, template: Value }
    ReplicaSetStatus [replicas: i32] {
        fully_labeled_replicas: i32,
        ready_replicas: i32,
        available_replicas: i32,
        terminating_replicas: Option<i32>,
        observed_generation: i64,
        conditions: Vec<Condition>,
    }
}
