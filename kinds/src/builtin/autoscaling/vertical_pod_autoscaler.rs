//! VerticalPodAutoscalers: how much each pod asks for, by what such pods used.

use serde_json::Value;
use skiff_proto::Quantity;

use crate::builtin::shared::meta::OBJECT_META;
use crate::columns::{Column, Columns, age, items, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{ALL_METADATA, Rules};
use crate::validation::{Errors, list, map, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::VERTICAL_POD_AUTOSCALERS,
    kind: "VerticalPodAutoscaler",
    singular: "verticalpodautoscaler",
    short_names: &["vpa"],
    categories: &[],
    namespaced: true,
    subresources: &["status"],
    fields: &VERTICAL_POD_AUTOSCALER,
    columns: &COLUMNS,
    defaults: |_| {},
    short_lived: false,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    selectable: &[],
};

static RULES: Rules = Rules {
    has_status: true,
    status_keeps: ALL_METADATA,
    has_generation: true,
    validate,
    ..Rules::DEFAULT
};

tables! {
    /// Says how much processor time and memory the pods of a workload need, by what they used, and
    /// gives it to them if asked to.
    static VERTICAL_POD_AUTOSCALER = "VerticalPodAutoscaler" {
        string("apiVersion"),
        string("kind"),
        object("metadata", &OBJECT_META),
        object("spec", &SPEC).or_empty(),
        object("status", &STATUS).or_empty(),
    }

    /// Whose pods they are, and what becomes of them.
    static SPEC = "VerticalPodAutoscalerSpec" {
        /// The workload whose pods are measured.
        object("targetRef", &TARGET_REFERENCE),
        /// What becomes of pods that ask for other amounts than recommended.
        object("updatePolicy", &UPDATE_POLICY),
        /// Bounds for containers.
        object("resourcePolicy", &RESOURCE_POLICY),
        /// Who recommends; none: the cluster's own recommender.
        objects("recommenders", &RECOMMENDER),
    }

    static TARGET_REFERENCE = "CrossVersionObjectReference" {
        string("kind").required(),
        string("name").required(),
        string("apiVersion"),
    }

    /// What becomes of pods that ask for other amounts than recommended.
    static UPDATE_POLICY = "PodUpdatePolicy" {
        /// Off, Initial, Recreate, InPlaceOrRecreate, or Auto, which is Recreate.
        text("updateMode", "UpdateMode").pointer(),
        /// No pod is evicted while there are fewer.
        int32("minReplicas").pointer(),
        /// All of these must hold before a pod is evicted.
        objects("evictionRequirements", &EVICTION_REQUIREMENT),
    }

    static EVICTION_REQUIREMENT = "EvictionRequirement" {
        texts("resources", "ResourceName"),
        text("changeRequirement", "EvictionChangeRequirement").required(),
    }

    static RESOURCE_POLICY = "PodResourcePolicy" {
        objects("containerPolicies", &CONTAINER_POLICY),
    }

    /// Bounds for one container, or with the name * for those without a policy of their own.
    static CONTAINER_POLICY = "ContainerResourcePolicy" {
        string("containerName"),
        /// Off leaves the container alone.
        text("mode", "ContainerScalingMode").pointer(),
        /// Less is not recommended.
        quantities("minAllowed"),
        /// More is not recommended.
        quantities("maxAllowed"),
        /// What is recommended; both cpu and memory if nothing is said.
        texts("controlledResources", "ResourceName"),
        /// RequestsOnly leaves limits as they are; with RequestsAndLimits they stay in proportion.
        text("controlledValues", "ContainerControlledValues").pointer(),
    }

    static RECOMMENDER = "VerticalPodAutoscalerRecommenderSelector" {
        string("name").required(),
    }

    static STATUS = "VerticalPodAutoscalerStatus" {
        object("recommendation", &RECOMMENDATION),
        objects("conditions", &CONDITION),
    }

    static RECOMMENDATION = "RecommendedPodResources" {
        objects("containerRecommendations", &OF_CONTAINER),
    }

    /// What a container needs.
    static OF_CONTAINER = "RecommendedContainerResources" {
        string("containerName"),
        /// What it should ask for.
        quantities("target"),
        /// With less it is likely to suffer.
        quantities("lowerBound"),
        /// More is likely to be wasted.
        quantities("upperBound"),
        /// What it would be without the policy.
        quantities("uncappedTarget"),
    }

    static CONDITION = "VerticalPodAutoscalerCondition" {
        text("type", "VerticalPodAutoscalerConditionType").required(),
        text("status", "ConditionStatus").required(),
        time("lastTransitionTime"),
        string("reason"),
        string("message"),
    }
}

const MODES: [&str; 5] = ["Auto", "InPlaceOrRecreate", "Initial", "Off", "Recreate"];
const CHANGES: [&str; 2] = ["TargetHigherThanRequests", "TargetLowerThanRequests"];
const RESOURCES: [&str; 2] = ["cpu", "memory"];

fn validate(autoscaler: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&autoscaler["spec"], root.field("spec"));
    let target = path.field("targetRef");
    match spec.get("targetRef") {
        None => errors.required(&target, ""),
        Some(reference) => {
            for key in ["kind", "name"] {
                if text(reference, key).is_empty() {
                    errors.required(&target.field(key), "");
                }
            }
        }
    }
    if let Some(policy) = spec.get("updatePolicy") {
        update_policy(&mut errors, &path.field("updatePolicy"), policy);
    }
    let policies = path.field("resourcePolicy");
    let policies = policies.field("containerPolicies");
    for (at, policy) in list(&spec["resourcePolicy"], "containerPolicies").iter().enumerate() {
        container_policy(&mut errors, &policies.index(at), policy);
    }
    if list(spec, "recommenders").len() > 1 {
        let why = "the current version of VPA object shouldn't specify more than one recommenders";
        errors.forbidden(&path.field("recommenders"), why);
    }
    errors.into_vec()
}

fn update_policy(errors: &mut Errors, path: &Path<'_>, policy: &Value) {
    if let Some(mode) = policy.get("updateMode").and_then(Value::as_str) {
        errors.one_of(&path.field("updateMode"), mode, &MODES);
    }
    if let Some(least) = number(policy, "minReplicas").filter(|least| *least <= 0) {
        errors.invalid(&path.field("minReplicas"), least, "must be greater than 0");
    }
    let requirements = path.field("evictionRequirements");
    for (at, requirement) in list(policy, "evictionRequirements").iter().enumerate() {
        let here = requirements.index(at);
        let change = text(requirement, "changeRequirement");
        errors.one_of(&here.field("changeRequirement"), change, &CHANGES);
        resources(errors, &here.field("resources"), list(requirement, "resources"));
    }
}

fn resources(errors: &mut Errors, path: &Path<'_>, names: &[Value]) {
    for (at, name) in names.iter().enumerate() {
        errors.one_of(&path.index(at), name.as_str().unwrap_or_default(), &RESOURCES);
    }
}

fn container_policy(errors: &mut Errors, path: &Path<'_>, policy: &Value) {
    if text(policy, "containerName").is_empty() {
        errors.required(&path.field("containerName"), "");
    }
    if let Some(mode) = policy.get("mode").and_then(Value::as_str) {
        errors.one_of(&path.field("mode"), mode, &["Auto", "Off"]);
    }
    resources(errors, &path.field("controlledResources"), list(policy, "controlledResources"));
    let values = path.field("controlledValues");
    if let Some(controlled) = policy.get("controlledValues").and_then(Value::as_str) {
        errors.one_of(&values, controlled, &["RequestsAndLimits", "RequestsOnly"]);
        if text(policy, "mode") == "Off" {
            let why = "controlledValues shouldn't be specified if container scaling mode is off";
            errors.forbidden(&values, why);
        }
    }
    let most = path.field("maxAllowed");
    for (name, least) in map(policy, "minAllowed").into_iter().flatten() {
        let read = |value: &Value| value.as_str().and_then(Quantity::parse);
        let bound = map(policy, "maxAllowed").and_then(|bounds| bounds.get(name));
        if let (Some(least), Some(bound)) = (read(least), bound.and_then(read))
            && bound < least
        {
            let why = format!("max resource for {name} is lower than min");
            errors.invalid(&most.key(name), bound.to_string(), &why);
        }
    }
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Mode", "What becomes of pods that ask for other amounts."),
        Column::text("CPU", "The processor time that is recommended."),
        Column::text("Mem", "The memory that is recommended."),
        Column::text("Provided", "Whether there is a recommendation."),
        Column::AGE,
    ],
    cells: |o, now| {
        let target = &o["status"]["recommendation"]["containerRecommendations"][0]["target"];
        let mut conditions = items(&o["status"]["conditions"]);
        let provided = conditions.find(|c| c["type"] == "RecommendationProvided");
        let provided = provided.map_or("", |condition| text(condition, "status"));
        let shown = |value: &str| if value.is_empty() { Value::Null } else { value.into() };
        vec![
            name(o),
            shown(text(&o["spec"]["updatePolicy"], "updateMode")),
            shown(text(target, "cpu")),
            shown(text(target, "memory")),
            shown(provided),
            age(o, now),
        ]
    },
};
