//! VolumeAttributesClasses: what of a volume can be changed while it is there.

use serde_json::Value;

use super::storage_class::provisioner;
use crate::builtin::shared::meta::OBJECT_META;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, map, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::VOLUME_ATTRIBUTES_CLASSES,
    kind: "VolumeAttributesClass",
    singular: "volumeattributesclass",
    short_names: &["vac"],
    namespaced: false,
    fields: &VOLUME_ATTRIBUTES_CLASS,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, validate_change, ..Rules::DEFAULT };

tables! {
    /// CSI parameters that can be changed on an existing volume, such as throughput.
    static VOLUME_ATTRIBUTES_CLASS = "VolumeAttributesClass" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Name of the CSI driver. Immutable.
        2: string("driverName").required(),
        /// Driver-specific settings. Immutable.
        3: string_map("parameters"),
    }
}

fn validate(class: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    provisioner(&mut errors, &root.field("driverName"), text(class, "driverName"));
    if map(class, "parameters").is_none_or(|parameters| parameters.is_empty()) {
        errors.required(&root.field("parameters"), "must contain at least one key/value pair");
    }
    errors.into_vec()
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    for key in ["driverName", "parameters"] {
        errors.immutable(&root.field(key), new.get(key), old.get(key));
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[Column::NAME, Column::text("DriverName", "CSI driver of the class."), Column::AGE],
    cells: |o, now| vec![name(o), text(o, "driverName").into(), age(o, now)],
};
