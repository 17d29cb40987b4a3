//! RuntimeClasses: what runs the containers of a pod.

use serde_json::{Value, json};

use crate::builtin::shared::meta::{self, OBJECT_META};
use crate::builtin::shared::names::dns_label;
use crate::builtin::shared::pod_spec::scheduling::{self, TOLERATION};
use crate::builtin::shared::resources;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, map, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::RUNTIME_CLASSES,
    kind: "RuntimeClass",
    singular: "runtimeclass",
    namespaced: false,
    fields: &RUNTIME_CLASS,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, validate_change, ..Rules::DEFAULT };

tables! {
    /// A container runtime configuration that pods select with runtimeClassName.
    static RUNTIME_CLASS = "RuntimeClass" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Runtime to use. skiff supports runc, and crun, youki and nvidia if they are installed.
        /// Immutable.
        2: string("handler").required(),
        /// Resources that each pod of this class needs on top of its containers' requests.
        3: object("overhead", &OVERHEAD),
        /// Node selector and tolerations that are added to pods of this class.
        4: object("scheduling", &SCHEDULING),
    }

    /// The resources that a runtime itself uses.
    static OVERHEAD = "Overhead" {
        /// Amounts added for each pod.
        1: quantities("podFixed"),
    }

    /// Directs pods to the nodes that support a runtime.
    static SCHEDULING = "Scheduling" {
        /// Labels merged into the pod's nodeSelector. A pod with a conflicting value is rejected.
        1: string_map("nodeSelector").atomic(),
        /// Tolerations added to the pod.
        2: objects("tolerations", &TOLERATION),
    }
}

fn validate(class: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let handler = text(class, "handler");
    errors.faults(&root.field("handler"), handler, dns_label(handler));
    if let Some(fixed) = class["overhead"].get("podFixed") {
        resources::validate(&mut errors, &root.field("overhead"), &json!({"limits": fixed}));
    }
    let (scheduling, path) = (&class["scheduling"], root.field("scheduling"));
    let selector = map(scheduling, "nodeSelector");
    meta::labels(&mut errors, &path.field("nodeSelector"), selector);
    let (tolerations, path) = (list(scheduling, "tolerations"), path.field("tolerations"));
    // Upstream names the field twice.
    scheduling::tolerations(&mut errors, &path.field("tolerations"), tolerations);
    for (at, toleration) in tolerations.iter().enumerate() {
        if tolerations[..at].contains(toleration) {
            errors.duplicate(&path.index(at), toleration.clone());
        }
    }
    errors.into_vec()
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    errors.immutable(&root.field("handler"), new.get("handler"), old.get("handler"));
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[Column::NAME, Column::text("Handler", "Name of the runtime handler."), Column::AGE],
    cells: |o, now| vec![name(o), text(o, "handler").into(), age(o, now)],
};
