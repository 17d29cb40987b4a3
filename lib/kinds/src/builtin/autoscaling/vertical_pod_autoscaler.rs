//! VerticalPodAutoscalers: how much each pod asks for, by what such pods used.

use serde_json::{Value, json};
use skiff_proto::Quantity;
use skiff_proto::value::items;

use crate::builtin::shared::meta::OBJECT_META;
use crate::columns::{Column, Columns, age, name};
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
    namespaced: true,
    subresources: &["status"],
    fields: &VERTICAL_POD_AUTOSCALER,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    status_keeps: ALL_METADATA,
    has_generation: true,
    prepare_create: default_update_policy,
    prepare_update: |autoscaler, _| default_update_policy(autoscaler),
    validate,
    spec_warnings,
    ..Rules::DEFAULT
};

tables! {
    /// Recommends CPU and memory requests for a workload from its past use, and can apply them.
    static VERTICAL_POD_AUTOSCALER = "VerticalPodAutoscaler" {
        string("apiVersion"),
        string("kind"),
        object("metadata", &OBJECT_META),
        object("spec", &SPEC).or_empty(),
        object("status", &STATUS).or_empty(),
    }

    /// The workload to measure, and how recommendations are applied.
    static SPEC = "VerticalPodAutoscalerSpec" {
        /// Workload whose pods are measured.
        object("targetRef", &TARGET_REFERENCE),
        /// Whether and how recommendations are applied to pods.
        object("updatePolicy", &UPDATE_POLICY),
        /// Per-container bounds on the recommendations.
        object("resourcePolicy", &RESOURCE_POLICY),
        /// Recommender to use, at most one. Empty or default selects the built-in one.
        objects("recommenders", &RECOMMENDER),
    }

    /// Identifies an object in the same namespace.
    static TARGET_REFERENCE = "CrossVersionObjectReference" {
        /// Kind of the object, such as Deployment.
        string("kind").required(),
        /// Name of the object.
        string("name").required(),
        /// API group and version of the object, such as apps/v1.
        string("apiVersion"),
    }

    /// How recommendations are applied to pods.
    static UPDATE_POLICY = "PodUpdatePolicy" {
        /// Off only recommends. Initial applies to new pods. Recreate and Auto also evict running
        /// pods. InPlaceOrRecreate tries an in-place resize before evicting.
        text("updateMode", "UpdateMode").pointer(),
        /// Pods are evicted only if the workload has at least this many. Defaults to 2.
        int32("minReplicas").pointer(),
        /// Requirements that must all be met before a pod is evicted.
        objects("evictionRequirements", &EVICTION_REQUIREMENT),
    }

    /// Allows eviction only if the recommendation moves in a given direction.
    static EVICTION_REQUIREMENT = "EvictionRequirement" {
        /// Resources to compare: cpu, memory or both. One match is enough.
        texts("resources", "ResourceName"),
        /// TargetHigherThanRequests or TargetLowerThanRequests.
        text("changeRequirement", "EvictionChangeRequirement").required(),
    }

    /// Per-container bounds on recommendations.
    static RESOURCE_POLICY = "PodResourcePolicy" {
        /// One policy per container.
        objects("containerPolicies", &CONTAINER_POLICY),
    }

    /// Bounds on the recommendations for one container.
    static CONTAINER_POLICY = "ContainerResourcePolicy" {
        /// Name of the container, or "*" for all containers without a policy of their own.
        string("containerName"),
        /// Auto (default), or Off to exclude the container.
        text("mode", "ContainerScalingMode").pointer(),
        /// Lowest amounts to recommend.
        quantities("minAllowed"),
        /// Highest amounts to recommend.
        quantities("maxAllowed"),
        /// Resources to recommend. Defaults to cpu and memory. An empty list selects none.
        texts("controlledResources", "ResourceName").pointer(),
        /// RequestsAndLimits (default) scales limits in proportion to requests. RequestsOnly leaves
        /// limits unchanged.
        text("controlledValues", "ContainerControlledValues").pointer(),
    }

    /// Identifies a recommender.
    static RECOMMENDER = "VerticalPodAutoscalerRecommenderSelector" {
        /// Name of the recommender.
        string("name").required(),
    }

    /// The latest recommendation of a VerticalPodAutoscaler.
    static STATUS = "VerticalPodAutoscalerStatus" {
        /// Recommended requests.
        object("recommendation", &RECOMMENDATION),
        /// Conditions of the autoscaler, such as RecommendationProvided.
        objects("conditions", &CONDITION),
        /// Generation of the spec that the status is based on.
        int64("observedGeneration").pointer(),
    }

    /// The recommended requests for a pod.
    static RECOMMENDATION = "RecommendedPodResources" {
        /// One recommendation per container.
        objects("containerRecommendations", &OF_CONTAINER),
    }

    /// The recommended requests for a container.
    static OF_CONTAINER = "RecommendedContainerResources" {
        /// Name of the container.
        string("containerName"),
        /// Recommended requests, within the bounds of the resource policy.
        quantities("target"),
        /// Requests below this are probably too small.
        quantities("lowerBound"),
        /// Requests above this are probably wasted.
        quantities("upperBound"),
        /// Recommended requests before the resource policy is applied.
        quantities("uncappedTarget"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static CONDITION = "VerticalPodAutoscalerCondition" {
        /// Name of the condition.
        text("type", "VerticalPodAutoscalerConditionType").required(),
        /// True, False or Unknown.
        text("status", "ConditionStatus").required(),
        /// When the condition's status last changed.
        time("lastTransitionTime"),
        /// CamelCase code that explains the status.
        string("reason"),
        /// Explanation of the status, for people to read.
        string("message"),
    }
}

const MODES: [&str; 5] = ["Auto", "InPlaceOrRecreate", "Initial", "Off", "Recreate"];
const CHANGES: [&str; 2] = ["TargetHigherThanRequests", "TargetLowerThanRequests"];
const RESOURCES: [&str; 2] = ["cpu", "memory"];

fn default_update_policy(autoscaler: &mut Value) {
    if let Some(spec) = autoscaler.get_mut("spec").and_then(Value::as_object_mut) {
        spec.entry("updatePolicy").or_insert_with(|| json!({"updateMode": "Recreate"}));
    }
}

fn spec_warnings(autoscaler: &Value, _is_new: bool) -> Vec<String> {
    let warning =
        "spec.updatePolicy.updateMode: Auto is deprecated; use Recreate or InPlaceOrRecreate";
    let is_auto = autoscaler["spec"]["updatePolicy"]["updateMode"] == "Auto";
    is_auto.then(|| warning.to_owned()).into_iter().collect()
}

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
        if text(policy, "mode") == "Off" && controlled == "RequestsAndLimits" {
            let why = "controlledValues shouldn't be specified if container scaling mode is off";
            errors.forbidden(&values, why);
        }
    }
    let units = [("cpu", 1_000_000, "milli CPUs"), ("memory", 1_000_000_000, "bytes")];
    for key in ["minAllowed", "maxAllowed"] {
        for (name, nanos, unit) in units {
            let amount = text(&policy[key], name);
            if Quantity::parse(amount).is_some_and(|amount| amount.nanos() % nanos != 0) {
                let why = format!("must be a whole number of {unit}");
                errors.invalid(&path.field(key).key(name), amount, &why);
            }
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
        Column::text("Mode", "How recommendations are applied."),
        Column::text("CPU", "Recommended CPU request."),
        Column::text("Mem", "Recommended memory request."),
        Column::text("Provided", "Whether there is a recommendation."),
        Column::AGE,
    ],
    cells: |o, now| {
        let target = &o["status"]["recommendation"]["containerRecommendations"][0]["target"];
        let mut conditions = items(&o["status"]["conditions"]).iter();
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

#[cfg(test)]
mod tests {
    use skiff_proto::FieldValidation;

    use super::*;

    fn decode(policy: &Value) -> Result<Value, skiff_proto::Status> {
        let autoscaler = json!({"apiVersion": "autoscaling.k8s.io/v1", "kind": KIND.kind,
            "metadata": {"name": "web"}, "spec": {"targetRef": {"kind": "Deployment", "name": "web"},
                "resourcePolicy": {"containerPolicies": [policy]}}});
        let decoded = KIND.decode(autoscaler.to_string().as_bytes(), FieldValidation::Strict);
        decoded.map(|(autoscaler, _)| autoscaler)
    }

    #[test]
    fn an_empty_list_of_resources_is_kept_and_the_mode_has_a_default() {
        let policy = json!({"containerName": "*", "controlledResources": []});
        let mut autoscaler = decode(&policy).expect("an autoscaler");
        KIND.prepare_for_create(&mut autoscaler);
        assert_eq!(autoscaler["spec"]["resourcePolicy"]["containerPolicies"], json!([policy]));
        assert_eq!(autoscaler["spec"]["updatePolicy"], json!({"updateMode": "Recreate"}));
        assert_eq!(spec_warnings(&autoscaler, true).len(), 0);
        autoscaler["spec"]["updatePolicy"]["updateMode"] = "Auto".into();
        assert_eq!(spec_warnings(&autoscaler, true).len(), 1);
    }

    #[test]
    fn container_policies_are_validated() {
        let check = |mut policy: Value, expected: &[&str]| {
            policy["containerName"] = "*".into();
            let errors = validate(&decode(&policy).expect("an autoscaler"));
            let fields = errors.iter().filter_map(|error| error.field.split("[0].").nth(1));
            assert_eq!(fields.collect::<Vec<_>>(), expected);
        };
        check(json!({"mode": "Off", "controlledValues": "RequestsOnly"}), &[]);
        check(
            json!({"mode": "Off", "controlledValues": "RequestsAndLimits"}),
            &["controlledValues"],
        );
        check(json!({"minAllowed": {"cpu": "1m", "memory": "100m"}}), &["minAllowed[memory]"]);
        check(json!({"maxAllowed": {"cpu": "1500u", "memory": "1.5Gi"}}), &["maxAllowed[cpu]"]);
        decode(&json!({"oomBumpUpRatio": "2"})).expect_err("alpha fields are unknown");
    }
}
