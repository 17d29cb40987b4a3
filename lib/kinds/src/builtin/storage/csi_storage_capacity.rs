//! CSIStorageCapacities: how much room a driver has for volumes of a class.

use serde_json::Value;
use skiff_proto::Quantity;

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::subdomain;
use crate::builtin::shared::selector;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::columns::{Column, Columns, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CSI_STORAGE_CAPACITIES,
    kind: "CSIStorageCapacity",
    singular: "csistoragecapacity",
    namespaced: true,
    fields: &CSI_STORAGE_CAPACITY,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, validate_change, ..Rules::DEFAULT };

tables! {
    /// Free space that a CSI driver reports for one StorageClass on a set of nodes.
    static CSI_STORAGE_CAPACITY = "CSIStorageCapacity" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Selects the nodes that can access this storage. Immutable.
        2: object("nodeTopology", &LABEL_SELECTOR),
        /// StorageClass that the free space applies to. Immutable.
        3: string("storageClassName").required(),
        /// Total free space.
        4: quantity("capacity").pointer(),
        /// Size of the largest volume that can be created.
        5: quantity("maximumVolumeSize").pointer(),
    }
}

fn validate(capacity: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let class = text(capacity, "storageClassName");
    errors.faults(&root.field("storageClassName"), class, subdomain(class));
    if let Some(topology) = capacity.get("nodeTopology") {
        selector::validate(&mut errors, &root.field("nodeTopology"), topology);
    }
    for key in ["capacity", "maximumVolumeSize"] {
        let size = capacity.get(key).and_then(Value::as_str);
        if size.and_then(Quantity::parse).is_some_and(|size| size.is_negative()) {
            let why = "must be greater than or equal to 0";
            errors.invalid(&root.field(key), capacity[key].clone(), why);
        }
    }
    errors.into_vec()
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    for key in ["nodeTopology", "storageClassName"] {
        errors.immutable(&root.field(key), new.get(key), old.get(key));
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("StorageClassName", "StorageClass that has the free space."),
        Column::text("Capacity", "Free space."),
    ],
    cells: |o, _| vec![name(o), text(o, "storageClassName").into(), text(o, "capacity").into()],
};
