//! DaemonSets.

use serde_json::{Value, json};

use crate::builtin::shared::enums::UPDATE_STRATEGY;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::POD_TEMPLATE_SPEC;
use crate::builtin::shared::pod_spec::defaults::template;
use crate::builtin::shared::replica_status;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::builtin::shared::workload::{self, at_most_all, common, count_or_percent};
use crate::columns::{Column, Columns, age, containers, count, name, pairs, selector};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, number, text};
use crate::{DefaultRoles, FieldError, Kind, warnings};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::DAEMON_SETS,
    kind: "DaemonSet",
    singular: "daemonset",
    short_names: &["ds"],
    categories: &["all"],
    namespaced: true,
    subresources: &["status"],
    fields: &DAEMON_SET,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    first_status: || json!({"currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0}),
    has_generation: true,
    prepare_create: |set| {
        let given = template_generation(set);
        set_template_generation(set, given);
    },
    prepare_update: |new, old| {
        let is_changed = new["spec"]["template"] != old["spec"]["template"];
        set_template_generation(new, template_generation(old).saturating_add(is_changed.into()));
    },
    prepare_status: |new, old| set_template_generation(new, template_generation(old)),
    validate,
    validate_change: workload::selector_is_immutable,
    validate_status,
    spec_warnings: warnings::of_template,
    ..Rules::DEFAULT
};

tables! {
    /// Runs one pod on every eligible node.
    static DAEMON_SET = "DaemonSet" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &DAEMON_SET_SPEC).or_empty(),
        3: object("status", &DAEMON_SET_STATUS).or_empty(),
    }

    /// The pod template and update settings of a DaemonSet.
    static DAEMON_SET_SPEC = "DaemonSetSpec" {
        /// Selects the pods that belong to this workload. Must match the template's labels.
        /// Immutable.
        1: object("selector", &LABEL_SELECTOR).required(),
        /// Template for the pods. Its nodeSelector, affinity and tolerations decide which nodes are
        /// eligible.
        2: object("template", &POD_TEMPLATE_SPEC).required().or_empty(),
        /// How pods are replaced when the template changes.
        3: object("updateStrategy", &DAEMON_SET_UPDATE_STRATEGY).or_empty(),
        /// Seconds that a new pod must stay ready before it counts as available. Defaults to 0.
        4: int32("minReadySeconds"),
        /// Number of old revisions to keep for rollback. Defaults to 10.
        6: int32("revisionHistoryLimit").pointer().or_int(10),
    }

    /// How pods are replaced when the template changes.
    static DAEMON_SET_UPDATE_STRATEGY = "DaemonSetUpdateStrategy" {
        /// RollingUpdate (default) replaces pods automatically. OnDelete replaces a pod only after
        /// you delete it.
        1: text("type", "DaemonSetUpdateStrategyType").one_of(&UPDATE_STRATEGY).or("RollingUpdate"),
        /// Settings for type RollingUpdate.
        2: object("rollingUpdate", &ROLLING_UPDATE_DAEMON_SET),
    }

    /// Limits on the pace of a rolling update. Exactly one must be above 0.
    static ROLLING_UPDATE_DAEMON_SET = "RollingUpdateDaemonSet" {
        /// How many nodes can be without an available pod, as a number or a percentage. Defaults to
        /// 1.
        1: int_or_string("maxUnavailable").or_int(1),
        /// How many nodes can run the old and the new pod at once, as a number or a percentage.
        /// Defaults to 0.
        2: int_or_string("maxSurge").or_int(0),
    }

    /// Pod counts and conditions, as last observed by the controller.
    static DAEMON_SET_STATUS = "DaemonSetStatus" {
        /// Number of eligible nodes that run the pod.
        1: int32("currentNumberScheduled").required().or_int(0),
        /// Number of nodes that run the pod but are not eligible.
        2: int32("numberMisscheduled").required().or_int(0),
        /// Number of eligible nodes.
        3: int32("desiredNumberScheduled").required().or_int(0),
        /// Number of eligible nodes whose pod is ready.
        4: int32("numberReady").required().or_int(0),
        /// The metadata.generation that this status was computed from.
        5: int64("observedGeneration"),
        /// Number of nodes whose pod was created from the current template.
        6: int32("updatedNumberScheduled"),
        /// Number of eligible nodes whose pod has been ready for at least minReadySeconds.
        7: int32("numberAvailable"),
        /// Number of eligible nodes without an available pod.
        8: int32("numberUnavailable"),
        /// Counter that the controller adds to the template's hash to resolve name collisions
        /// between revisions.
        9: int32("collisionCount").pointer(),
        /// Conditions of the workload.
        10: objects("conditions", &DAEMON_SET_CONDITION).keyed(&["type"]).merge("type"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static DAEMON_SET_CONDITION = "DaemonSetCondition" {
        /// Name of the condition.
        1: text("type", "DaemonSetConditionType").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the condition's status last changed.
        3: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        4: string("reason"),
        /// Explanation of the status, for people to read.
        5: string("message"),
    }
}

/// The annotation that counts changes of the pod template. The server maintains it.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

fn template_generation(set: &Value) -> i64 {
    text(&set["metadata"]["annotations"], TEMPLATE_GENERATION).parse().unwrap_or(1).max(1)
}

fn set_template_generation(set: &mut Value, generation: i64) {
    set["metadata"]["annotations"][TEMPLATE_GENERATION] = generation.to_string().into();
}

fn defaults(set: &mut Value) {
    template(set);
    // As in Kubernetes, a creator manages the annotation, and mutating admission sees it.
    if set.pointer("/metadata/annotations").is_none_or(|all| all[TEMPLATE_GENERATION].is_null()) {
        set_template_generation(set, 0);
    }
    let strategy = &mut set["spec"]["updateStrategy"];
    if strategy["type"] == "RollingUpdate" && strategy["rollingUpdate"].is_null() {
        strategy["rollingUpdate"] = json!({"maxUnavailable": 1, "maxSurge": 0});
    }
}

fn validate(set: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&set["spec"], root.field("spec"));
    common(&mut errors, &path, spec, "daemonset", "DaemonSet");
    strategy(&mut errors, &path.field("updateStrategy"), &spec["updateStrategy"]);
    if let Some(limit) = number(spec, "revisionHistoryLimit") {
        errors.non_negative(&path.field("revisionHistoryLimit"), limit);
    }
    errors.into_vec()
}

fn strategy(errors: &mut Errors, path: &Path<'_>, strategy: &Value) {
    let rolling_path = path.field("rollingUpdate");
    match (text(strategy, "type"), strategy.get("rollingUpdate")) {
        ("OnDelete", _) => {}
        ("RollingUpdate", None) => errors.required(&rolling_path, ""),
        ("RollingUpdate", Some(rolling)) => rolling_update(errors, &rolling_path, rolling),
        _ => errors.not_supported_as(path, strategy, UPDATE_STRATEGY),
    }
}

fn rolling_update(errors: &mut Errors, path: &Path<'_>, rolling: &Value) {
    let (unavailable, surge) = (&rolling["maxUnavailable"], &rolling["maxSurge"]);
    let (unavailable_path, surge_path) = (path.field("maxUnavailable"), path.field("maxSurge"));
    let numbers = (
        count_or_percent(errors, &unavailable_path, unavailable),
        count_or_percent(errors, &surge_path, surge),
    );
    at_most_all(errors, &unavailable_path, unavailable);
    at_most_all(errors, &surge_path, surge);
    match numbers {
        (0, 0) => errors.required(&unavailable_path, "cannot be 0 when maxSurge is 0"),
        (_, 0) | (0, _) => {}
        _ => {
            let why = "may not be set when maxUnavailable is non-zero";
            errors.invalid(&surge_path, surge.clone(), why);
        }
    }
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let counts = [
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "observedGeneration",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
        "collisionCount",
    ];
    replica_status::validate(new, old, &counts, &[])
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::integer("Desired", "Number of nodes that should run the daemon pod."),
        Column::integer("Current", "Number of eligible nodes that run the pod."),
        Column::integer("Ready", "Number of those nodes whose daemon pod is ready."),
        Column::integer("Up-to-date", "Number of nodes that run the updated daemon pod."),
        Column::integer("Available", "Number of nodes whose daemon pod is available."),
        Column::text("Node Selector", "Labels of the nodes that should run the daemon pod."),
        Column::AGE,
        Column::CONTAINERS,
        Column::IMAGES,
        Column::text("Selector", "Label selector for pods.").wide(),
    ],
    cells: |o, now| {
        let (spec, status) = (&o["spec"], &o["status"]);
        vec![
            name(o),
            count(&status["desiredNumberScheduled"]).into(),
            count(&status["currentNumberScheduled"]).into(),
            count(&status["numberReady"]).into(),
            count(&status["updatedNumberScheduled"]).into(),
            count(&status["numberAvailable"]).into(),
            pairs(&spec["template"]["spec"]["nodeSelector"]).into(),
            age(o, now),
            containers(&spec["template"], "name"),
            containers(&spec["template"], "image"),
            selector(&spec["selector"]),
        ]
    },
};
