//! PersistentVolumeClaims: what a namespace wants of the cluster's storage.

use serde_json::Value;
use skiff_proto::Quantity;

use super::persistent_volume;
use crate::builtin::shared::enums::{ACCESS_MODE, VOLUME_MODE};
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::subdomain;
use crate::builtin::shared::references::TYPED_LOCAL_OBJECT_REFERENCE;
use crate::builtin::shared::selector;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::columns::{Column, Columns, access_modes, age, name, or};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, map, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::PERSISTENT_VOLUME_CLAIMS,
    kind: "PersistentVolumeClaim",
    singular: "persistentvolumeclaim",
    short_names: &["pvc"],
    namespaced: true,
    subresources: &["status"],
    fields: &PERSISTENT_VOLUME_CLAIM,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    prepare_create: |claim| {
        persistent_volume::begin(claim);
        name_source(&mut claim["spec"]);
    },
    validate,
    validate_change,
    ..Rules::DEFAULT
};

tables! {
    /// A request for storage of a given size and class. Pods mount it as a volume.
    pub(crate) static PERSISTENT_VOLUME_CLAIM = "PersistentVolumeClaim" {
        string("apiVersion").or("v1"),
        string("kind").or("PersistentVolumeClaim"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &PERSISTENT_VOLUME_CLAIM_SPEC).or_empty(),
        3: object("status", &PERSISTENT_VOLUME_CLAIM_STATUS).or_empty(),
    }

    /// The state of a PersistentVolumeClaim.
    static PERSISTENT_VOLUME_CLAIM_STATUS = "PersistentVolumeClaimStatus" {
        /// Pending, Bound, or Lost if the bound volume no longer exists.
        1: text("phase", "PersistentVolumeClaimPhase").or("Pending"),
        /// Access modes of the bound volume.
        2: texts("accessModes", "PersistentVolumeAccessMode").one_of(&ACCESS_MODE),
        /// Actual size of the bound volume.
        3: quantities("capacity"),
        /// Conditions of the claim, such as Resizing.
        4: objects("conditions", &PERSISTENT_VOLUME_CLAIM_CONDITION).keyed(&["type"]).merge("type"),
        /// Size that the volume is being expanded to. It can exceed capacity until the expansion
        /// finishes.
        5: quantities("allocatedResources"),
        /// Stage of an expansion in progress, by resource name.
        7: string_map("allocatedResourceStatuses"),
        /// VolumeAttributesClass in effect for the volume.
        8: string("currentVolumeAttributesClassName").pointer(),
        /// Progress of a change of VolumeAttributesClass.
        9: object("modifyVolumeStatus", &MODIFY_VOLUME_STATUS).pointer(),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static PERSISTENT_VOLUME_CLAIM_CONDITION = "PersistentVolumeClaimCondition" {
        /// Name of the condition.
        1: text("type", "PersistentVolumeClaimConditionType").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the condition was last checked.
        3: time("lastProbeTime").always(),
        /// When the condition's status last changed.
        4: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        5: string("reason"),
        /// Explanation of the status, for people to read.
        6: string("message"),
    }

    /// Progress of a change of VolumeAttributesClass.
    static MODIFY_VOLUME_STATUS = "ModifyVolumeStatus" {
        /// Class that is being applied.
        1: string("targetVolumeAttributesClassName"),
        /// Pending, InProgress or Infeasible.
        2: text("status", "PersistentVolumeClaimModifyVolumeStatus").required(),
    }

    /// The storage that a claim requests.
    pub(crate) static PERSISTENT_VOLUME_CLAIM_SPEC = "PersistentVolumeClaimSpec" {
        /// Required access modes: ReadWriteOnce (one node), ReadOnlyMany or ReadWriteMany (many
        /// nodes), or ReadWriteOncePod (one pod).
        1: texts("accessModes", "PersistentVolumeAccessMode").one_of(&ACCESS_MODE),
        /// Labels that an existing volume must have to be bound.
        4: object("selector", &LABEL_SELECTOR),
        /// Requested size, in requests.storage.
        2: object("resources", &VOLUME_RESOURCE_REQUIREMENTS).or_empty(),
        /// PersistentVolume that the claim is bound to. Set it to request a specific volume.
        3: string("volumeName"),
        /// StorageClass of the volume. If unset, the default class is used. "" binds only to
        /// volumes without a class.
        5: string("storageClassName").pointer(),
        /// Filesystem (default), or Block for a raw device.
        6: text("volumeMode", "PersistentVolumeMode")
            .one_of(&VOLUME_MODE)
            .pointer()
            .or("Filesystem"),
        /// VolumeSnapshot or PersistentVolumeClaim to copy into the new volume, if the provisioner
        /// supports it.
        7: object("dataSource", &TYPED_LOCAL_OBJECT_REFERENCE),
        /// Like dataSource, but can also name a custom resource that a volume populator handles.
        8: object("dataSourceRef", &TYPED_OBJECT_REFERENCE),
        /// VolumeAttributesClass for the volume. It needs a CSI driver that can modify volumes.
        9: string("volumeAttributesClassName").pointer(),
    }

    /// The size of a claim.
    static VOLUME_RESOURCE_REQUIREMENTS = "VolumeResourceRequirements" {
        /// Maximum size, under the key storage.
        1: quantities("limits"),
        /// Minimum size, under the key storage, such as 10Gi.
        2: quantities("requests"),
    }

    /// Identifies an object of any kind.
    static TYPED_OBJECT_REFERENCE = "TypedObjectReference" {
        /// API group of the object. Omit it for the core group.
        1: string("apiGroup").pointer().always(),
        /// Kind of the object.
        2: string("kind").required(),
        /// Name of the object.
        3: string("name").required(),
        /// Namespace of the object. Defaults to that of the claim.
        4: string("namespace").pointer(),
    }
}

/// Two fields say what a volume is filled from. The older one knows claims and snapshots alone, and drops what
/// else it is told.
fn name_source(spec: &mut Value) {
    let given = |key: &str| spec.get(key).filter(|source| source.is_object());
    let change = match (given("dataSource"), given("dataSourceRef")) {
        (Some(old), None) => {
            let known = match text(old, "apiGroup") {
                "" => "PersistentVolumeClaim",
                "snapshot.storage.k8s.io" => "VolumeSnapshot",
                _ => "",
            };
            match text(old, "kind") == known {
                true => ("dataSourceRef", old.clone()),
                false => ("dataSource", Value::Null),
            }
        }
        (None, Some(new)) if text(new, "namespace").is_empty() => ("dataSource", new.clone()),
        _ => return,
    };
    let Some(spec) = spec.as_object_mut() else { return };
    match change {
        (key, Value::Null) => drop(spec.remove(key)),
        (key, source) => drop(spec.insert(key.to_owned(), source)),
    }
}

fn data_sources(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    for key in ["dataSource", "dataSourceRef"] {
        let Some(source) = spec.get(key) else { continue };
        let path = path.field(key);
        for part in ["name", "kind"] {
            if text(source, part).is_empty() {
                errors.required(&path.field(part), "");
            }
        }
        let kind = text(source, "kind");
        if text(source, "apiGroup").is_empty() && kind != "PersistentVolumeClaim" {
            errors.invalid(&path, kind, "");
        }
    }
    let (Some(old), Some(new)) = (spec.get("dataSource"), spec.get("dataSourceRef")) else {
        return;
    };
    let path = path.field("dataSource");
    if !text(new, "namespace").is_empty() {
        let why = "may not be specified when dataSourceRef.namespace is specified";
        errors.invalid(&path, old.clone(), why);
    } else if ["apiGroup", "kind", "name"].iter().any(|part| text(old, part) != text(new, part)) {
        errors.invalid(&path, old.clone(), "must match dataSourceRef");
    }
}

fn validate(claim: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    claim_spec(&mut errors, &root.field("spec"), &claim["spec"]);
    errors.into_vec()
}

pub(crate) fn claim_spec(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let modes = path.field("accessModes");
    if list(spec, "accessModes").is_empty() {
        errors.required(&modes, "at least 1 access mode is required");
    }
    validate_access_modes(errors, &modes, list(spec, "accessModes"));
    if let Some(chosen) = spec.get("selector") {
        selector::validate(errors, &path.field("selector"), chosen);
    }
    let resources = path.field("resources");
    match spec["resources"]["requests"].get("storage") {
        None => errors.required(&resources.key("storage"), ""),
        Some(size) => positive(errors, &resources.key("storage"), size),
    }
    class_and_mode(errors, path, spec);
    data_sources(errors, path, spec);
}

pub(crate) fn validate_access_modes(errors: &mut Errors, path: &Path<'_>, modes: &[Value]) {
    for mode in modes.iter().filter_map(Value::as_str) {
        errors.one_of(path, mode, ACCESS_MODE);
    }
    if modes.len() > 1 && modes.iter().any(|mode| mode == "ReadWriteOncePod") {
        errors.forbidden(path, "may not use ReadWriteOncePod with other access modes");
    }
}

pub(crate) fn positive(errors: &mut Errors, path: &Path<'_>, size: &Value) {
    let quantity = size.as_str().and_then(Quantity::parse);
    if quantity.is_some_and(|size| size.is_zero() || size.is_negative()) {
        errors.invalid(path, size.clone(), "must be greater than zero");
    }
}

pub(crate) fn class_and_mode(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let class = text(spec, "storageClassName");
    if !class.is_empty() {
        errors.faults(&path.field("storageClassName"), class, subdomain(class));
    }
    if let Some(mode) = spec.get("volumeMode").and_then(Value::as_str) {
        errors.one_of(&path.field("volumeMode"), mode, VOLUME_MODE);
    }
}

/// A claim gets its class and its volume once; what it asks for may grow when it is bound.
fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    let bound = text(&old["status"], "phase") == "Bound";
    let comparable = |claim: &Value| {
        let mut spec = map(claim, "spec").cloned().unwrap_or_default();
        for given_once in ["volumeName", "storageClassName"] {
            if old["spec"].get(given_once).is_none() {
                spec.remove(given_once);
            }
        }
        if bound {
            spec.remove("volumeAttributesClassName");
            if let Some(resources) = spec.get_mut("resources").and_then(Value::as_object_mut) {
                resources.remove("requests");
            }
        }
        spec
    };
    if comparable(new) != comparable(old) {
        let why = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        errors.forbidden(&path, why);
    }
    let size = |size: &Value| size.as_str().and_then(Quantity::parse);
    let wanted = size(&new["spec"]["resources"]["requests"]["storage"]);
    let has = size(&old["status"]["capacity"]["storage"]);
    let asked = size(&old["spec"]["resources"]["requests"]["storage"]);
    if wanted != asked && wanted.zip(has).is_some_and(|(wanted, has)| wanted < has) {
        let resources = path.field("resources");
        let requests = resources.field("requests");
        errors.forbidden(&requests.field("storage"), "field can not be less than status.capacity");
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Status", "Whether the claim is bound."),
        Column::text("Volume", "Name of the bound volume."),
        Column::text("Capacity", "Size of the bound volume."),
        Column::text("Access Modes", "Access modes of the bound volume."),
        Column::text("StorageClass", "StorageClass of the claim."),
        Column::text("VolumeAttributesClass", "VolumeAttributesClass of the claim."),
        Column::AGE,
        Column::text("VolumeMode", "Filesystem or Block.").wide(),
    ],
    cells: |o, now| {
        let (spec, status) = (&o["spec"], &o["status"]);
        let bound = !text(spec, "volumeName").is_empty();
        let terminating = o["metadata"]["deletionTimestamp"].is_string();
        let if_bound = |shown: String| if bound { shown } else { String::new() };
        vec![
            name(o),
            if terminating { "Terminating" } else { text(status, "phase") }.into(),
            text(spec, "volumeName").into(),
            if_bound(or(text(&status["capacity"], "storage"), "0").to_owned()).into(),
            if_bound(access_modes(&status["accessModes"])).into(),
            text(spec, "storageClassName").into(),
            or(text(spec, "volumeAttributesClassName"), "<unset>").into(),
            age(o, now),
            or(text(spec, "volumeMode"), "<unset>").into(),
        ]
    },
};
