//! ControllerRevisions.

use serde_json::Value;

use crate::builtin::shared::meta::OBJECT_META;
use crate::columns::{Column, Columns, age, count, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, number};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CONTROLLER_REVISIONS,
    kind: "ControllerRevision",
    singular: "controllerrevision",
    namespaced: true,
    fields: &CONTROLLER_REVISION,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReads,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, validate_new, validate_change, ..Rules::DEFAULT };

tables! {
    /// A saved version of the pod template of a StatefulSet or DaemonSet, used for updates and
    /// rollbacks.
    static CONTROLLER_REVISION = "ControllerRevision" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// A patch that restores this version. Immutable.
        2: any("data").always(),
        /// Position in the history. Higher is newer.
        3: int64("revision").required().or_int(0),
    }
}

fn validate(revision: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    errors.non_negative(&root.field("revision"), number(revision, "revision").unwrap_or(0));
    errors.into_vec()
}

fn validate_new(revision: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    match &revision["data"] {
        Value::Null => errors.required(&root.field("data"), "data is mandatory"),
        Value::Object(_) => {}
        _ => errors.required(&root.field("data"), "data must be a valid JSON object"),
    }
    errors.into_vec()
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    errors.immutable(&root.field("data"), new.get("data"), old.get("data"));
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Controller", "Controller of the object"),
        Column::integer("Revision", "Position in the revision history."),
        Column::AGE,
    ],
    cells: |o, now| vec![name(o), controller(o).into(), count(&o["revision"]).into(), age(o, now)],
};

/// `statefulset.apps/web`
fn controller(object: &Value) -> String {
    let mut owners = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let Some(owner) = owners.find(|owner| owner["controller"] == true) else {
        return "<none>".to_owned();
    };
    let part = |key: &str| owner[key].as_str().unwrap_or_default();
    let kind = part("kind").to_lowercase();
    match part("apiVersion").split_once('/') {
        Some((group, _)) => format!("{kind}.{group}/{}", part("name")),
        None => format!("{kind}/{}", part("name")),
    }
}
