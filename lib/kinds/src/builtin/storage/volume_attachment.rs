//! VolumeAttachments: volumes that are to be attached to nodes.

use serde_json::{Value, json};

use super::csi_driver::driver_name;
use crate::builtin::core::persistent_volume::PERSISTENT_VOLUME_SPEC;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::subdomain;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{ALL_METADATA, Rules};
use crate::validation::{Errors, flag, map, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::VOLUME_ATTACHMENTS,
    kind: "VolumeAttachment",
    singular: "volumeattachment",
    namespaced: false,
    subresources: &["status"],
    fields: &VOLUME_ATTACHMENT,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    status_keeps: ALL_METADATA,
    first_status: || json!({"attached": false}),
    validate,
    validate_change,
    ..Rules::DEFAULT
};

tables! {
    /// A request for a CSI driver to attach a volume to a node.
    static VOLUME_ATTACHMENT = "VolumeAttachment" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &VOLUME_ATTACHMENT_SPEC).required(),
        3: object("status", &VOLUME_ATTACHMENT_STATUS).or_empty(),
    }

    /// The volume, node and driver of an attachment. Immutable.
    static VOLUME_ATTACHMENT_SPEC = "VolumeAttachmentSpec" {
        /// Name of the CSI driver.
        1: string("attacher").required(),
        /// Volume to attach.
        2: object("source", &VOLUME_ATTACHMENT_SOURCE).required(),
        /// Node to attach the volume to.
        3: string("nodeName").required(),
    }

    /// The volume to attach. Set exactly one field.
    static VOLUME_ATTACHMENT_SOURCE = "VolumeAttachmentSource" {
        /// Name of a PersistentVolume.
        1: string("persistentVolumeName").pointer(),
        /// A legacy inline volume of a pod, translated to CSI.
        2: object("inlineVolumeSpec", &PERSISTENT_VOLUME_SPEC),
    }

    /// The result of attaching or detaching a volume.
    static VOLUME_ATTACHMENT_STATUS = "VolumeAttachmentStatus" {
        /// Whether the volume is attached.
        1: boolean("attached").required(),
        /// Data that the driver returned on attach and needs for mounting.
        2: string_map("attachmentMetadata"),
        /// Most recent error from attaching.
        3: object("attachError", &VOLUME_ERROR),
        /// Most recent error from detaching.
        4: object("detachError", &VOLUME_ERROR),
    }

    /// An error from attaching or detaching a volume.
    static VOLUME_ERROR = "VolumeError" {
        /// When the error occurred.
        1: time("time").always(),
        /// Text of the error.
        2: string("message"),
        /// gRPC status code that the driver returned.
        3: int32("errorCode").pointer(),
    }
}

fn validate(attachment: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&attachment["spec"], root.field("spec"));
    driver_name(&mut errors, &path.field("attacher"), text(spec, "attacher"));
    if text(spec, "nodeName").is_empty() {
        errors.required(&path.field("nodeName"), "");
    }
    let (source, path) = (&spec["source"], path.field("source"));
    let why = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (source["persistentVolumeName"].as_str(), map(source, "inlineVolumeSpec")) {
        (None, None) => errors.required(&path, why),
        (Some(_), Some(_)) => errors.forbidden(&path, why),
        (Some(name), None) => {
            let path = path.field("persistentVolumeName");
            if name.is_empty() {
                errors.required(&path, "must specify non empty persistentVolumeName");
            }
            errors.faults(&path, name, subdomain(name));
        }
        (None, Some(_)) => {}
    }
    errors.into_vec()
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    errors.immutable(&Path::ROOT.field("spec"), new.get("spec"), old.get("spec"));
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Attacher", "CSI driver that attaches the volume."),
        Column::text("PV", "Name of the PersistentVolume."),
        Column::text("Node", "Node that the volume is attached to."),
        Column { kind: "boolean", ..Column::text("Attached", "Whether the volume is attached.") },
        Column::AGE,
    ],
    cells: |o, now| {
        let spec = &o["spec"];
        vec![
            name(o),
            text(spec, "attacher").into(),
            text(&spec["source"], "persistentVolumeName").into(),
            text(spec, "nodeName").into(),
            flag(&o["status"], "attached").into(),
            age(o, now),
        ]
    },
};
