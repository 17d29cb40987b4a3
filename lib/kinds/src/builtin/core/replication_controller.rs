//! ReplicationControllers.

use serde_json::{Value, json};

use crate::builtin::apps::replica_set;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::POD_TEMPLATE_SPEC;
use crate::builtin::shared::pod_spec::defaults::template;
use crate::builtin::shared::{selector, workload};
use crate::columns::{Columns, age, containers, count, name, pairs};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, map, number};
use crate::{DefaultRoles, FieldError, Kind, warnings};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::REPLICATION_CONTROLLERS,
    kind: "ReplicationController",
    singular: "replicationcontroller",
    short_names: &["rc"],
    categories: &["all"],
    namespaced: true,
    subresources: &["status", "scale"],
    fields: &REPLICATION_CONTROLLER,
    columns: &COLUMNS,
    defaults,
    short_lived: false,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    selectable: &["status.replicas"],
};

static RULES: Rules = Rules {
    has_status: true,
    first_status: || json!({"replicas": 0}),
    has_generation: true,
    validate,
    validate_status: replica_set::validate_status,
    spec_warnings: warnings::of_workload,
    ..Rules::DEFAULT
};

tables! {
    /// Keeps a number of identical pods running. Prefer a Deployment.
    static REPLICATION_CONTROLLER = "ReplicationController" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &REPLICATION_CONTROLLER_SPEC).or_empty(),
        3: object("status", &REPLICATION_CONTROLLER_STATUS).or_empty(),
    }

    /// The pod template and the number of replicas.
    static REPLICATION_CONTROLLER_SPEC = "ReplicationControllerSpec" {
        /// Desired number of pods. Defaults to 1.
        1: int32("replicas").pointer().or_int(1),
        /// Seconds that a new pod must stay ready before it counts as available. Defaults to 0.
        4: int32("minReadySeconds"),
        /// Labels of the pods that belong to this controller. Defaults to the template's labels.
        2: string_map("selector").atomic(),
        /// Template for new pods. Changing it does not affect existing pods.
        3: object("template", &POD_TEMPLATE_SPEC).pointer(),
    }

    /// Pod counts and conditions, as last observed by the controller.
    static REPLICATION_CONTROLLER_STATUS = "ReplicationControllerStatus" {
        /// Number of pods that currently exist.
        1: int32("replicas").required().or_int(0),
        /// Number of pods that have all of the template's labels.
        2: int32("fullyLabeledReplicas"),
        /// Number of pods that are ready.
        4: int32("readyReplicas"),
        /// Number of pods that have been ready for at least minReadySeconds.
        5: int32("availableReplicas"),
        /// The metadata.generation that this status was computed from.
        3: int64("observedGeneration"),
        /// Conditions of the workload.
        6: objects("conditions", &REPLICATION_CONTROLLER_CONDITION).keyed(&["type"]).merge("type"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static REPLICATION_CONTROLLER_CONDITION = "ReplicationControllerCondition" {
        /// Name of the condition.
        1: text("type", "ReplicationControllerConditionType").required(),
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

/// Selector and labels are those of the template where none are given.
fn defaults(controller: &mut Value) {
    template(controller);
    let labels = controller["spec"]["template"]["metadata"]["labels"].clone();
    if labels.as_object().is_none_or(|labels| labels.is_empty()) {
        return;
    }
    for place in ["/spec", "/metadata"] {
        let key = if place == "/spec" { "selector" } else { "labels" };
        let Some(place) = controller.pointer_mut(place).and_then(Value::as_object_mut) else {
            continue;
        };
        let absent =
            place.get(key).and_then(Value::as_object).is_none_or(|labels| labels.is_empty());
        if absent {
            place.insert(key.to_owned(), labels.clone());
        }
    }
}

fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&object["spec"], root.field("spec"));
    for key in ["minReadySeconds", "replicas"] {
        errors.non_negative(&path.field(key), number(spec, key).unwrap_or(0));
    }
    if map(spec, "selector").is_none_or(|labels| labels.is_empty()) {
        errors.required(&path.field("selector"), "");
    }
    match spec.get("template") {
        None => errors.required(&path.field("template"), ""),
        Some(pods) => {
            let chosen = json!({"matchLabels": spec["selector"]});
            let chosen = selector::compile_unchecked(&chosen);
            workload::template(
                &mut errors,
                &path.field("template"),
                pods,
                chosen,
                "ReplicationController",
            );
        }
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: replica_set::COLUMNS.columns,
    cells: |o, now| {
        let (spec, status) = (&o["spec"], &o["status"]);
        vec![
            name(o),
            count(&spec["replicas"]).into(),
            count(&status["replicas"]).into(),
            count(&status["readyReplicas"]).into(),
            age(o, now),
            containers(&spec["template"], "name"),
            containers(&spec["template"], "image"),
            pairs(&spec["selector"]).into(),
        ]
    },
};
