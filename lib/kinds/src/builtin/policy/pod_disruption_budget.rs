//! PodDisruptionBudgets.

use serde_json::{Value, json};

use crate::builtin::shared::meta::{CONDITION, OBJECT_META};
use crate::builtin::shared::names::percent;
use crate::builtin::shared::selector;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::columns::{Column, Columns, age, count, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, number};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::POD_DISRUPTION_BUDGETS,
    kind: "PodDisruptionBudget",
    singular: "poddisruptionbudget",
    short_names: &["pdb"],
    namespaced: true,
    subresources: &["status"],
    fields: &POD_DISRUPTION_BUDGET,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    first_status: || json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0}),
    has_generation: true,
    validate,
    validate_status,
    ..Rules::DEFAULT
};

tables! {
    /// Limits how many pods of a set can be evicted at once, for example by kubectl drain.
    static POD_DISRUPTION_BUDGET = "PodDisruptionBudget" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &POD_DISRUPTION_BUDGET_SPEC).or_empty(),
        3: object("status", &POD_DISRUPTION_BUDGET_STATUS).or_empty(),
    }

    /// The protected pods and their budget. Set either minAvailable or maxUnavailable.
    static POD_DISRUPTION_BUDGET_SPEC = "PodDisruptionBudgetSpec" {
        /// How many pods must remain ready after an eviction, as a number or a percentage.
        1: int_or_string("minAvailable"),
        /// Selects the protected pods. An empty selector matches all pods in the namespace.
        2: object("selector", &LABEL_SELECTOR).replaced(),
        /// How many pods can be unavailable after an eviction, as a number or a percentage.
        3: int_or_string("maxUnavailable"),
        /// When running pods that are not ready can be evicted: IfHealthyBudget (default) only
        /// while the budget is met, AlwaysAllow at any time.
        4: text("unhealthyPodEvictionPolicy", "UnhealthyPodEvictionPolicyType").pointer(),
    }

    /// The current state of a disruption budget.
    static POD_DISRUPTION_BUDGET_STATUS = "PodDisruptionBudgetStatus" {
        /// The metadata.generation that this status was computed from.
        1: int64("observedGeneration"),
        /// Pods whose eviction was allowed but whose deletion the controller has not seen yet, with
        /// the time of each.
        2: times("disruptedPods"),
        /// Number of pods that can be evicted now.
        3: int32("disruptionsAllowed").required().or_int(0),
        /// Number of selected pods that are ready.
        4: int32("currentHealthy").required().or_int(0),
        /// Number of pods that must be ready.
        5: int32("desiredHealthy").required().or_int(0),
        /// Total number of pods that the budget is calculated from.
        6: int32("expectedPods").required().or_int(0),
        /// DisruptionAllowed reports whether an eviction is possible now.
        7: objects("conditions", &CONDITION).keyed(&["type"]).merge("type"),
    }
}

fn validate(budget: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&budget["spec"], root.field("spec"));
    if spec.get("minAvailable").is_some() && spec.get("maxUnavailable").is_some() {
        let why = "minAvailable and maxUnavailable cannot be both set";
        errors.invalid(&path, spec.clone(), why);
    }
    for key in ["minAvailable", "maxUnavailable"] {
        let path = path.field(key);
        match &spec[key] {
            Value::Null => {}
            Value::String(share) => {
                errors.faults(&path, share, percent(share));
                if share.trim_end_matches('%').parse::<i64>().is_ok_and(|share| share > 100) {
                    errors.invalid(&path, share.as_str(), "must not be greater than 100%");
                }
            }
            count => errors.non_negative(&path, count.as_i64().unwrap_or(0)),
        }
    }
    if let Some(chosen) = spec.get("selector") {
        selector::validate(&mut errors, &path.field("selector"), chosen);
    }
    if let Some(policy) = spec.get("unhealthyPodEvictionPolicy").and_then(Value::as_str) {
        let path = path.field("unhealthyPodEvictionPolicy");
        errors.one_of(&path, policy, &["AlwaysAllow", "IfHealthyBudget"]);
    }
    errors.into_vec()
}

fn validate_status(new: &Value, _old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("status");
    for key in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
        errors.non_negative(&path.field(key), number(&new["status"], key).unwrap_or(0));
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Min Available", "How many pods must remain available."),
        Column::text("Max Unavailable", "How many pods can be unavailable."),
        Column::integer("Allowed Disruptions", "How many pods may be evicted now."),
        Column::AGE,
    ],
    cells: |o, now| {
        vec![
            name(o),
            limit(&o["spec"]["minAvailable"]),
            limit(&o["spec"]["maxUnavailable"]),
            count(&o["status"]["disruptionsAllowed"]).into(),
            age(o, now),
        ]
    },
};

/// A number or a share.
fn limit(limit: &Value) -> Value {
    match limit {
        Value::Null => "N/A".into(),
        Value::String(share) => share.as_str().into(),
        number => number.to_string().into(),
    }
}
