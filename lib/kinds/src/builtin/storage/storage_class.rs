//! StorageClasses: who makes volumes, and how.

use serde_json::Value;
use skiff_proto::storage::is_default_class;

use crate::builtin::shared::enums::RECLAIM_POLICY;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::qualified_name;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, flag, list, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::STORAGE_CLASSES,
    kind: "StorageClass",
    singular: "storageclass",
    short_names: &["sc"],
    namespaced: false,
    fields: &STORAGE_CLASS,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, validate_change, ..Rules::DEFAULT };

tables! {
    /// Defines how volumes are provisioned for the claims that name this class.
    static STORAGE_CLASS = "StorageClass" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Provisioner that creates the volumes, such as the name of a CSI driver. Immutable.
        2: string("provisioner").required(),
        /// Provisioner-specific settings. Immutable.
        3: string_map("parameters"),
        /// What happens to a provisioned volume when its claim is deleted: Delete (default) or
        /// Retain.
        4: text("reclaimPolicy", "PersistentVolumeReclaimPolicy")
            .one_of(&RECLAIM_POLICY)
            .pointer()
            .or("Delete"),
        /// Mount options for provisioned volumes.
        5: strings("mountOptions"),
        /// Whether a claim's requested size can be increased later.
        6: boolean("allowVolumeExpansion").pointer(),
        /// Immediate (default) provisions a volume when the claim is created. WaitForFirstConsumer
        /// waits until a node is chosen for a pod that uses it.
        7: text("volumeBindingMode", "VolumeBindingMode")
            .one_of(&VOLUME_BINDING_MODE)
            .pointer()
            .or("Immediate"),
        /// Zones or other topology domains in which volumes can be provisioned. Empty allows all.
        8: objects("allowedTopologies", &TOPOLOGY_SELECTOR_TERM),
    }

    /// Selects topology domains by node label.
    pub(crate) static TOPOLOGY_SELECTOR_TERM = "TopologySelectorTerm".atomic() {
        /// Requirements that must all be met.
        1: objects("matchLabelExpressions", &TOPOLOGY_SELECTOR_LABEL_REQUIREMENT),
    }

    /// A requirement on one topology label.
    static TOPOLOGY_SELECTOR_LABEL_REQUIREMENT = "TopologySelectorLabelRequirement" {
        /// Key of the label.
        1: string("key").required(),
        /// Allowed values.
        2: strings("values").required(),
    }
}

const VOLUME_BINDING_MODE: &[&str] = &["Immediate", "WaitForFirstConsumer"];

fn validate(class: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    provisioner(&mut errors, &root.field("provisioner"), text(class, "provisioner"));
    let policy = text(class, "reclaimPolicy");
    errors.one_of(&root.field("reclaimPolicy"), policy, &["Delete", "Retain"]);
    errors.one_of(
        &root.field("volumeBindingMode"),
        text(class, "volumeBindingMode"),
        VOLUME_BINDING_MODE,
    );
    let path = root.field("allowedTopologies");
    for (at, term) in list(class, "allowedTopologies").iter().enumerate() {
        let path = path.index(at);
        let path = path.field("matchLabelExpressions");
        for (at, wanted) in list(term, "matchLabelExpressions").iter().enumerate() {
            let here = path.index(at);
            if list(wanted, "values").is_empty() {
                errors.required(&here.field("values"), "");
            }
            let key = text(wanted, "key");
            errors.faults(&here.field("key"), key, qualified_name(key));
        }
    }
    errors.into_vec()
}

/// Capitals are allowed. Upstream checks the name without them, and shows it so.
pub(super) fn provisioner(errors: &mut Errors, path: &Path<'_>, name: &str) {
    match name.to_lowercase().as_str() {
        "" => errors.required(path, ""),
        name => errors.faults(path, name, qualified_name(name)),
    }
}

/// Volumes were made by what a class said.
fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    for key in ["parameters", "provisioner", "reclaimPolicy"] {
        if new.get(key) != old.get(key) {
            errors.forbidden(&root.field(key), &format!("updates to {key} are forbidden."));
        }
    }
    let key = "volumeBindingMode";
    errors.immutable(&root.field(key), new.get(key), old.get(key));
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Provisioner", "Provisioner that creates the volumes."),
        Column::text("ReclaimPolicy", "What happens when a claim is deleted."),
        Column::text("VolumeBindingMode", "When a claim gets its volume."),
        Column {
            kind: "boolean",
            ..Column::text("AllowVolumeExpansion", "Whether volumes can grow.")
        },
        Column::AGE,
    ],
    cells: |o, now| {
        let default = is_default_class(|key| o["metadata"]["annotations"][key].as_str());
        let shown = match name(o) {
            Value::String(name) if default => format!("{name} (default)").into(),
            name => name,
        };
        vec![
            shown,
            text(o, "provisioner").into(),
            text(o, "reclaimPolicy").into(),
            text(o, "volumeBindingMode").into(),
            flag(o, "allowVolumeExpansion").into(),
            age(o, now),
        ]
    },
};
