//! ReplicaSets.

use serde_json::{Value, json};

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::POD_TEMPLATE_SPEC;
use crate::builtin::shared::pod_spec::defaults::template;
use crate::builtin::shared::replica_status::{self, OF_ALL};
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::builtin::shared::workload::{self, common};
use crate::columns::{Column, Columns, age, containers, count, name, selector};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::Errors;
use crate::{DefaultRoles, FieldError, Kind, warnings};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::REPLICA_SETS,
    kind: "ReplicaSet",
    singular: "replicaset",
    short_names: &["rs"],
    categories: &["all"],
    namespaced: true,
    subresources: &["status", "scale"],
    fields: &REPLICA_SET,
    columns: &COLUMNS,
    defaults: template,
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
    validate_change: workload::selector_is_immutable,
    validate_status,
    spec_warnings: warnings::of_workload,
    ..Rules::DEFAULT
};

tables! {
    /// Keeps a number of identical pods running. Usually managed by a Deployment.
    static REPLICA_SET = "ReplicaSet" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &REPLICA_SET_SPEC).or_empty(),
        3: object("status", &REPLICA_SET_STATUS).or_empty(),
    }

    /// The pod template and the number of replicas.
    static REPLICA_SET_SPEC = "ReplicaSetSpec" {
        /// Desired number of pods. Defaults to 1.
        1: int32("replicas").pointer().or_int(1),
        /// Seconds that a new pod must stay ready before it counts as available. Defaults to 0.
        4: int32("minReadySeconds"),
        /// Selects the pods that belong to this workload. Must match the template's labels.
        /// Immutable.
        2: object("selector", &LABEL_SELECTOR).required(),
        /// Template for new pods. Changing it does not affect existing pods.
        3: object("template", &POD_TEMPLATE_SPEC).or_empty(),
    }

    /// Pod counts and conditions, as last observed by the controller.
    static REPLICA_SET_STATUS = "ReplicaSetStatus" {
        /// Number of pods that currently exist.
        1: int32("replicas").required().or_int(0),
        /// Number of pods that have all of the template's labels.
        2: int32("fullyLabeledReplicas"),
        /// Number of pods that are ready.
        4: int32("readyReplicas"),
        /// Number of pods that have been ready for at least minReadySeconds.
        5: int32("availableReplicas"),
        /// Number of pods that are being deleted and have not yet stopped.
        7: int32("terminatingReplicas").pointer(),
        /// The metadata.generation that this status was computed from.
        3: int64("observedGeneration"),
        /// Conditions of the workload.
        6: objects("conditions", &REPLICA_SET_CONDITION).keyed(&["type"]).merge("type"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static REPLICA_SET_CONDITION = "ReplicaSetCondition" {
        /// Name of the condition.
        1: text("type", "ReplicaSetConditionType").required(),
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

/// Of ReplicaSets and of ReplicationControllers.
pub(crate) fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let counts = [
        "replicas",
        "fullyLabeledReplicas",
        "readyReplicas",
        "availableReplicas",
        "terminatingReplicas",
        "observedGeneration",
    ];
    let parts = [
        ("fullyLabeledReplicas", "replicas", OF_ALL),
        ("readyReplicas", "replicas", OF_ALL),
        ("availableReplicas", "replicas", OF_ALL),
        ("availableReplicas", "readyReplicas", "cannot be greater than readyReplicas"),
    ];
    replica_status::validate(new, old, &counts, &parts)
}

fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    common(&mut errors, &root.field("spec"), &object["spec"], "ReplicaSet", "ReplicaSet");
    errors.into_vec()
}

pub(crate) static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::integer("Desired", "Desired number of pods."),
        Column::integer("Current", "Current number of pods."),
        Column::integer("Ready", "Number of pods that are ready."),
        Column::AGE,
        Column::CONTAINERS,
        Column::IMAGES,
        Column::text("Selector", "Label selector for pods.").wide(),
    ],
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
            selector(&spec["selector"]),
        ]
    },
};
