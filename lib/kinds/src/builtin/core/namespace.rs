//! Namespaces: where names are unique.

use serde_json::{Value, json};

use crate::builtin::shared::meta::{NameRule, OBJECT_META};
use crate::builtin::shared::names::qualified_name;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{Rules, put};
use crate::validation::{Errors, list, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::NAMESPACES,
    kind: "Namespace",
    singular: "namespace",
    short_names: &["ns"],
    namespaced: false,
    subresources: &["status", "finalize"],
    fields: &NAMESPACE,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReads,
    selectable: &["status.phase"],
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    name: NameRule::Label,
    has_status: true,
    prepare_create,
    prepare_update,
    validate,
    ..Rules::DEFAULT
};

tables! {
    /// A scope for object names, permissions and quotas. Deleting it deletes everything in it.
    static NAMESPACE = "Namespace" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &NAMESPACE_SPEC).or_empty(),
        3: object("status", &NAMESPACE_STATUS).or_empty(),
    }

    /// The finalizers of a namespace.
    static NAMESPACE_SPEC = "NamespaceSpec" {
        /// Cleanup steps that must finish before the namespace is removed.
        1: texts("finalizers", "FinalizerName"),
    }

    /// The state of a namespace.
    static NAMESPACE_STATUS = "NamespaceStatus" {
        /// Active, or Terminating while it is being deleted.
        1: text("phase", "NamespacePhase").one_of(&NAMESPACE_PHASE).or("Active"),
        /// What is blocking deletion, if anything.
        2: objects("conditions", &NAMESPACE_CONDITION).keyed(&["type"]).merge("type"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static NAMESPACE_CONDITION = "NamespaceCondition" {
        /// Name of the condition.
        1: text("type", "NamespaceConditionType").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the condition's status last changed.
        4: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        5: string("reason"),
        /// Explanation of the status, for people to read.
        6: string("message"),
    }
}

const NAMESPACE_PHASE: &[&str] = &["Active", "Terminating"];

/// Every namespace can be selected by its name.
fn defaults(namespace: &mut Value) {
    let name = namespace["metadata"].get("name").cloned();
    let Some(name) = name.filter(|name| name.as_str().is_some_and(|n| !n.is_empty())) else {
        return;
    };
    if let Some(metadata) = namespace["metadata"].as_object_mut() {
        let labels = metadata.entry("labels").or_insert_with(|| json!({}));
        labels["kubernetes.io/metadata.name"] = name;
    }
}

/// The `kubernetes` finalizer holds a namespace until everything in it is gone.
fn prepare_create(namespace: &mut Value) {
    // A name made from a prefix was not there yet when defaults were filled in.
    defaults(namespace);
    put(namespace, "status", Some(json!({"phase": "Active"})));
    if !namespace["spec"].is_object() {
        namespace["spec"] = json!({});
    }
    let finalizers = namespace["spec"]["finalizers"].take();
    let mut finalizers = finalizers.as_array().cloned().unwrap_or_default();
    if !finalizers.contains(&json!("kubernetes")) {
        finalizers.push(json!("kubernetes"));
    }
    namespace["spec"]["finalizers"] = json!(finalizers);
}

/// Finalizers of the spec are taken off by the `finalize` subresource only.
fn prepare_update(new: &mut Value, old: &Value) {
    put(new, "spec", old.get("spec").cloned());
}

/// Finalizers of a namespace's spec.
fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    let path = path.field("finalizers");
    for finalizer in list(&object["spec"], "finalizers").iter().filter_map(Value::as_str) {
        errors.faults(&path, finalizer, qualified_name(finalizer));
        if !finalizer.contains('/') && finalizer != "kubernetes" {
            let why = "name is neither a standard finalizer name nor is it fully qualified";
            errors.invalid(&path, finalizer, why);
        }
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[Column::NAME, Column::text("Status", "The status of the namespace"), Column::AGE],
    cells: |o, now| vec![name(o), text(&o["status"], "phase").into(), age(o, now)],
};
