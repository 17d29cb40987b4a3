//! CSINodes: the storage drivers that a node has.

use std::collections::BTreeSet;

use serde_json::Value;

use super::csi_driver::driver_name;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::qualified_name;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CSI_NODES,
    kind: "CSINode",
    singular: "csinode",
    namespaced: false,
    fields: &CSI_NODE,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, ..Rules::DEFAULT };

tables! {
    /// Lists the CSI drivers that are registered on the node of the same name.
    static CSI_NODE = "CSINode" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &CSI_NODE_SPEC).required(),
    }

    /// The CSI drivers on a node.
    static CSI_NODE_SPEC = "CSINodeSpec" {
        /// One entry for each registered driver.
        1: objects("drivers", &CSI_NODE_DRIVER).required().keyed(&["name"]).merge("name"),
    }

    /// A CSI driver on a node.
    static CSI_NODE_DRIVER = "CSINodeDriver" {
        /// Name of the driver.
        1: string("name").required(),
        /// The driver's own ID for this node.
        2: string("nodeID").required(),
        /// Node labels that the driver uses for topology.
        3: strings("topologyKeys").always(),
        /// Volume limits of the driver on this node.
        4: object("allocatable", &VOLUME_NODE_RESOURCES),
    }

    /// The volume limits of a CSI driver on a node.
    static VOLUME_NODE_RESOURCES = "VolumeNodeResources" {
        /// Maximum number of the driver's volumes on the node. Unset means no limit.
        1: int32("count").pointer(),
    }
}

const NODE_ID_MAX: usize = 192;

fn validate(node: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let spec = root.field("spec");
    let (mut names, path) = (BTreeSet::new(), spec.field("drivers"));
    for (at, driver) in list(&node["spec"], "drivers").iter().enumerate() {
        let (here, name, id) = (path.index(at), text(driver, "name"), text(driver, "nodeID"));
        driver_name(&mut errors, &here.field("name"), name);
        if !names.insert(name) {
            errors.duplicate(&here.field("name"), name);
        }
        if id.is_empty() {
            errors.required(&here.field("nodeID"), "");
        } else if id.len() > NODE_ID_MAX {
            errors.too_long(&here.field("nodeID"), NODE_ID_MAX);
        }
        if let Some(count) = number(&driver["allocatable"], "count") {
            errors.non_negative(&here.field("allocatable").field("count"), count);
        }
        let keys = here.field("topologyKeys");
        for (at, key) in list(driver, "topologyKeys").iter().filter_map(Value::as_str).enumerate() {
            errors.faults(&keys.index(at), key, qualified_name(key));
        }
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column { kind: "integer", ..Column::text("Drivers", "How many drivers the node has.") },
        Column::AGE,
    ],
    cells: |o, now| vec![name(o), list(&o["spec"], "drivers").len().into(), age(o, now)],
};
