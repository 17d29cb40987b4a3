//! PriorityClasses: how important pods are.

use serde_json::Value;

use crate::builtin::shared::enums::PREEMPTION_POLICY;
use crate::builtin::shared::meta::OBJECT_META;
use crate::columns::{Column, Columns, age, count, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, flag, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::PRIORITY_CLASSES,
    kind: "PriorityClass",
    singular: "priorityclass",
    short_names: &["pc"],
    namespaced: false,
    fields: &PRIORITY_CLASS,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { has_generation: true, validate, validate_change, ..Rules::DEFAULT };

tables! {
    /// A named pod priority. Pods with higher priority are scheduled first and can preempt others.
    static PRIORITY_CLASS = "PriorityClass" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Priority of the pods in this class. Higher is more important. Immutable.
        2: int32("value").required(),
        /// Use this class for pods without a priorityClassName. Only one class can set it.
        3: boolean("globalDefault"),
        /// Free text that tells users when to choose this class.
        4: string("description"),
        /// PreemptLowerPriority (default) lets these pods evict lower-priority pods. Never makes
        /// them wait for free capacity.
        5: text("preemptionPolicy", "PreemptionPolicy")
            .one_of(&PREEMPTION_POLICY)
            .pointer()
            .or("PreemptLowerPriority"),
    }
}

/// Names that begin so are the cluster's own.
const SYSTEM: &str = "system-";
/// More is for what the cluster cannot be without.
const HIGHEST: i64 = 1_000_000_000;
/// The classes that every cluster has, with their values.
pub const SYSTEM_PRIORITIES: [(&str, i64); 2] =
    [("system-cluster-critical", 2 * HIGHEST), ("system-node-critical", 2 * HIGHEST + 1000)];

fn validate(class: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (name, value) = (text(&class["metadata"], "name"), number(class, "value").unwrap_or(0));
    if name.starts_with(SYSTEM) {
        let known = SYSTEM_PRIORITIES.iter().find(|(known, _)| *known == name);
        let why = match known {
            None => Some(format!("{name} is not a known system priority class")),
            Some((_, wanted)) if *wanted != value => {
                Some(format!("value of {name} PriorityClass must be {wanted}"))
            }
            Some(_) if flag(class, "globalDefault") => {
                Some(format!("globalDefault of {name} PriorityClass must be false"))
            }
            Some(_) => None,
        };
        if let Some(why) = why {
            let why = format!(
                "priority class names with '{SYSTEM}' prefix are reserved for system use only. error: {why}"
            );
            errors.forbidden(&root.field("metadata").field("name"), &why);
        }
    } else if value > HIGHEST {
        let why = format!("maximum allowed value of a user defined priority is {HIGHEST}");
        errors.forbidden(&root.field("value"), &why);
    }
    let policy = text(class, "preemptionPolicy");
    errors.required_one_of(&root.field("preemptionPolicy"), policy, PREEMPTION_POLICY);
    errors.into_vec()
}

/// Pods have taken it over.
fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    if number(new, "value") != number(old, "value") {
        errors.forbidden(&root.field("value"), "may not be changed in an update.");
    }
    let key = "preemptionPolicy";
    errors.immutable(&root.field(key), new.get(key), old.get(key));
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::integer("Value", "Priority of its pods. Higher is more important."),
        Column {
            kind: "boolean",
            ..Column::text("Global-Default", "Whether this is the default class.")
        },
        Column::AGE,
        Column::text("PreemptionPolicy", "Whether its pods can preempt others."),
    ],
    cells: |o, now| {
        vec![
            name(o),
            count(&o["value"]).into(),
            flag(o, "globalDefault").into(),
            age(o, now),
            Value::from(text(o, "preemptionPolicy")),
        ]
    },
};
