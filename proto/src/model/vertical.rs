//! VerticalPodAutoscaler of the autoscaler project, `autoscaling.k8s.io/v1`, and what it has learnt.

use std::collections::BTreeMap;

use super::{AutoscalerCondition, CrossVersionObjectReference};
use crate::meta::ObjectMeta;
use crate::quantity::Quantity;
use crate::timestamp::Timestamp;

model! {
    VerticalPodAutoscaler {
        metadata: ObjectMeta,
        spec: VerticalPodAutoscalerSpec,
        status: VerticalPodAutoscalerStatus,
    }
    VerticalPodAutoscalerSpec {
        target_ref: CrossVersionObjectReference,
        update_policy: Option<PodUpdatePolicy>,
        resource_policy: Option<PodResourcePolicy>,
        /// Who recommends; none: the cluster's own.
        recommenders: Vec<RecommenderSelector>,
    }
    RecommenderSelector [name: String] {}
    PodUpdatePolicy {
        /// `Off`, `Initial`, `Recreate`, `InPlaceOrRecreate` or `Auto`.
        update_mode: String,
        min_replicas: Option<i32>,
        eviction_requirements: Vec<EvictionRequirement>,
    }
    /// `TargetHigherThanRequests` or `TargetLowerThanRequests`, of one of the resources at least.
    EvictionRequirement [resources: Vec<String>, change_requirement: String] {}
    PodResourcePolicy { container_policies: Vec<ContainerResourcePolicy> }
    ContainerResourcePolicy {
        /// `*`: those without a policy of their own.
        container_name: String,
        /// `Auto` or `Off`.
        mode: String,
        min_allowed: BTreeMap<String, Quantity>,
        max_allowed: BTreeMap<String, Quantity>,
        /// Absent: both.
        controlled_resources: Option<Vec<String>>,
        /// `RequestsAndLimits` or `RequestsOnly`.
        controlled_values: String,
    }
    VerticalPodAutoscalerStatus {
        recommendation: Option<RecommendedPodResources>,
        conditions: Vec<AutoscalerCondition>,
        observed_generation: Option<i64>,
    }
    RecommendedPodResources { container_recommendations: Vec<RecommendedContainerResources> }
    RecommendedContainerResources [target: BTreeMap<String, Quantity>] {
        container_name: String,
        lower_bound: BTreeMap<String, Quantity>,
        upper_bound: BTreeMap<String, Quantity>,
        /// What it would be without the policy.
        uncapped_target: BTreeMap<String, Quantity>,
    }

    VerticalPodAutoscalerCheckpoint {
        metadata: ObjectMeta,
        spec: VerticalPodAutoscalerCheckpointSpec,
        status: VerticalPodAutoscalerCheckpointStatus,
    }
    VerticalPodAutoscalerCheckpointSpec {
        #[serde(rename = "vpaObjectName")] autoscaler: String,
        container_name: String,
    }
    VerticalPodAutoscalerCheckpointStatus {
        last_update_time: Option<Timestamp>,
        version: String,
        cpu_histogram: HistogramCheckpoint,
        memory_histogram: HistogramCheckpoint,
        first_sample_start: Option<Timestamp>,
        last_sample_start: Option<Timestamp>,
        total_samples_count: i64,
    }
    HistogramCheckpoint {
        reference_timestamp: Option<Timestamp>,
        /// Shares of the heaviest bucket, which has 10,000.
        bucket_weights: BTreeMap<u32, u32>,
        total_weight: f64,
    }
}
