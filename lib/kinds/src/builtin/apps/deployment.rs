//! Deployments.

use serde_json::{Value, json};

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::POD_TEMPLATE_SPEC;
use crate::builtin::shared::pod_spec::defaults::template;
use crate::builtin::shared::replica_status::{self, OF_ALL};
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::builtin::shared::workload::{self, at_most_all, common, count_or_percent};
use crate::columns::{Column, Columns, age, containers, count, name, selector};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{Rules, entries};
use crate::validation::{Errors, number, text};
use crate::{DefaultRoles, FieldError, Kind, warnings};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::DEPLOYMENTS,
    kind: "Deployment",
    singular: "deployment",
    short_names: &["deploy"],
    categories: &["all"],
    namespaced: true,
    subresources: &["status", "scale"],
    fields: &DEPLOYMENT,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    status_keeps: &["labels"],
    has_generation: true,
    // Annotations are copied to the ReplicaSets. The controller's own one needs no further sync.
    metadata_bumps_generation: |new, old| {
        let counted = |metadata| {
            entries(metadata, "annotations")
                .filter(|(key, _)| *key != "deployment.kubernetes.io/revision")
        };
        counted(new).ne(counted(old))
    },
    validate,
    validate_change: workload::selector_is_immutable,
    validate_status,
    spec_warnings: warnings::of_workload,
    ..Rules::DEFAULT
};

tables! {
    /// Keeps a number of identical pods running, and rolls out changes to their template.
    pub(crate) static DEPLOYMENT = "Deployment" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &DEPLOYMENT_SPEC).or_empty(),
        3: object("status", &DEPLOYMENT_STATUS).or_empty(),
    }

    /// The pod template, replica count and rollout settings of a Deployment.
    static DEPLOYMENT_SPEC = "DeploymentSpec" {
        /// Desired number of pods. Defaults to 1.
        1: int32("replicas").pointer().or_int(1),
        /// Selects the pods that belong to this workload. Must match the template's labels.
        /// Immutable.
        2: object("selector", &LABEL_SELECTOR).required(),
        /// Template for the pods. Changing it starts a rollout.
        3: object("template", &POD_TEMPLATE_SPEC).required().or_empty(),
        /// How a rollout replaces old pods with new ones.
        4: object("strategy", &DEPLOYMENT_STRATEGY).or_empty().retain_keys(),
        /// Seconds that a new pod must stay ready before it counts as available. Defaults to 0.
        5: int32("minReadySeconds"),
        /// Number of old revisions to keep for rollback. Defaults to 10.
        6: int32("revisionHistoryLimit").pointer().or_int(10),
        /// If true, template changes are not rolled out. Scaling still works.
        7: boolean("paused"),
        /// Seconds without progress after which a rollout is reported as ProgressDeadlineExceeded.
        /// Defaults to 600.
        9: int32("progressDeadlineSeconds").pointer().or_int(600),
    }

    /// How a Deployment replaces its pods.
    static DEPLOYMENT_STRATEGY = "DeploymentStrategy" {
        /// RollingUpdate (default) replaces pods gradually. Recreate stops all old pods before it
        /// creates new ones.
        1: text("type", "DeploymentStrategyType").one_of(&STRATEGY_TYPE).or("RollingUpdate"),
        /// Limits for type RollingUpdate.
        2: object("rollingUpdate", &ROLLING_UPDATE_DEPLOYMENT),
    }

    /// Limits on the pace of a rolling update. They cannot both be 0.
    static ROLLING_UPDATE_DEPLOYMENT = "RollingUpdateDeployment" {
        /// How many of the desired pods can be unavailable, as a number or a percentage (rounded
        /// down). Defaults to 25%.
        1: int_or_string("maxUnavailable").or("25%"),
        /// How many pods can exist beyond the desired count, as a number or a percentage (rounded
        /// up). Defaults to 25%.
        2: int_or_string("maxSurge").or("25%"),
    }

    /// Pod counts and conditions, as last observed by the controller.
    static DEPLOYMENT_STATUS = "DeploymentStatus" {
        /// The metadata.generation that this status was computed from.
        1: int64("observedGeneration"),
        /// Number of pods that currently exist.
        2: int32("replicas"),
        /// Number of pods created from the current template.
        3: int32("updatedReplicas"),
        /// Number of pods that are ready.
        7: int32("readyReplicas"),
        /// Number of pods that have been ready for at least minReadySeconds.
        4: int32("availableReplicas"),
        /// Number of desired pods that are missing or not yet available.
        5: int32("unavailableReplicas"),
        /// Number of pods that are being deleted and have not yet stopped.
        9: int32("terminatingReplicas").pointer(),
        /// Conditions of the Deployment, such as Available and Progressing.
        6: objects("conditions", &DEPLOYMENT_CONDITION).keyed(&["type"]).merge("type"),
        /// Counter that the controller adds to the template's hash to resolve name collisions
        /// between revisions.
        8: int32("collisionCount").pointer(),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static DEPLOYMENT_CONDITION = "DeploymentCondition" {
        /// Available, Progressing or ReplicaFailure.
        1: text("type", "DeploymentConditionType").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the condition was last written.
        6: time("lastUpdateTime").always(),
        /// When the condition's status last changed.
        7: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        4: string("reason"),
        /// Explanation of the status, for people to read.
        5: string("message"),
    }
}

const STRATEGY_TYPE: &[&str] = &["Recreate", "RollingUpdate"];

fn defaults(deployment: &mut Value) {
    template(deployment);
    let strategy = &mut deployment["spec"]["strategy"];
    if strategy["type"] == "RollingUpdate" && strategy["rollingUpdate"].is_null() {
        strategy["rollingUpdate"] = json!({"maxUnavailable": "25%", "maxSurge": "25%"});
    }
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let counts = [
        "observedGeneration",
        "replicas",
        "updatedReplicas",
        "readyReplicas",
        "availableReplicas",
        "unavailableReplicas",
        "terminatingReplicas",
        "collisionCount",
    ];
    let parts = [
        ("updatedReplicas", "replicas", OF_ALL),
        ("readyReplicas", "replicas", OF_ALL),
        ("availableReplicas", "replicas", OF_ALL),
        ("availableReplicas", "readyReplicas", "cannot be greater than readyReplicas"),
    ];
    replica_status::validate(new, old, &counts, &parts)
}

fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&object["spec"], root.field("spec"));
    common(&mut errors, &path, spec, "deployment", "ReplicaSet");
    strategy(&mut errors, &path.field("strategy"), &spec["strategy"]);
    if let Some(limit) = number(spec, "revisionHistoryLimit") {
        errors.non_negative(&path.field("revisionHistoryLimit"), limit);
    }
    if let Some(seconds) = number(spec, "progressDeadlineSeconds") {
        let path = path.field("progressDeadlineSeconds");
        errors.non_negative(&path, seconds);
        if seconds <= number(spec, "minReadySeconds").unwrap_or(0) {
            errors.invalid(&path, seconds, "must be greater than minReadySeconds");
        }
    }
    errors.into_vec()
}

fn strategy(errors: &mut Errors, path: &Path<'_>, strategy: &Value) {
    let rolling = strategy.get("rollingUpdate");
    let rolling_path = path.field("rollingUpdate");
    match text(strategy, "type") {
        "Recreate" => {
            if rolling.is_some() {
                let why = "may not be specified when strategy `type` is 'Recreate'";
                errors.forbidden(&rolling_path, why);
            }
        }
        "RollingUpdate" => match rolling {
            None => {
                let why = "this should be defaulted and never be nil";
                errors.required(&rolling_path, why);
            }
            Some(rolling) => rolling_update(errors, &rolling_path, rolling),
        },
        _ => errors.not_supported_as(path, strategy, STRATEGY_TYPE),
    }
}

fn rolling_update(errors: &mut Errors, path: &Path<'_>, rolling: &Value) {
    let unavailable = &rolling["maxUnavailable"];
    let unavailable_path = path.field("maxUnavailable");
    let numbers = (
        count_or_percent(errors, &unavailable_path, unavailable),
        count_or_percent(errors, &path.field("maxSurge"), &rolling["maxSurge"]),
    );
    if numbers == (0, 0) {
        let why = "may not be 0 when `maxSurge` is 0";
        errors.invalid(&unavailable_path, unavailable.clone(), why);
    }
    at_most_all(errors, &unavailable_path, unavailable);
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Ready", "Number of the pod with ready state"),
        Column::text("Up-to-date", "Number of pods that have the desired template spec."),
        Column::text("Available", "Number of pods that were ready for at least minReadySeconds."),
        Column::AGE,
        Column::CONTAINERS,
        Column::IMAGES,
        Column::text("Selector", "Label selector for pods.").wide(),
    ],
    cells: |o, now| {
        let (spec, status) = (&o["spec"], &o["status"]);
        vec![
            name(o),
            format!("{}/{}", count(&status["readyReplicas"]), count(&spec["replicas"])).into(),
            count(&status["updatedReplicas"]).into(),
            count(&status["availableReplicas"]).into(),
            age(o, now),
            containers(&spec["template"], "name"),
            containers(&spec["template"], "image"),
            selector(&spec["selector"]),
        ]
    },
};
