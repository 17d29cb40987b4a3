//! PersistentVolumes: storage of the cluster.

pub(crate) mod sources;

use serde_json::{Map, Value, json};
use skiff_proto::storage;

use self::sources::{
    AZURE_FILE_PERSISTENT, CEPH_FS_PERSISTENT, CINDER_PERSISTENT, CSI_PERSISTENT, FLEX_PERSISTENT,
    GLUSTERFS_PERSISTENT, ISCSI_PERSISTENT, LOCAL, RBD_PERSISTENT, SCALE_IO_PERSISTENT,
    STORAGE_OS_PERSISTENT,
};
use super::persistent_volume_claim::{self, class_and_mode, positive};
use crate::builtin::shared::enums::{ACCESS_MODE, RECLAIM_POLICY, VOLUME_MODE};
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::cloud_volumes::{
    AWS_ELASTIC_BLOCK_STORE, AZURE_DISK, FC, FLOCKER, GCE_PERSISTENT_DISK, NFS,
    PHOTON_PERSISTENT_DISK, PORTWORX, QUOBYTE, VSPHERE_VOLUME,
};
use crate::builtin::shared::pod_spec::scheduling::{self, NODE_SELECTOR};
use crate::builtin::shared::pod_spec::volume_rules;
use crate::builtin::shared::pod_spec::volumes::HOST_PATH;
use crate::builtin::shared::references::OBJECT_REFERENCE;
use crate::columns::{Column, Columns, access_modes, age, name, or};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, map, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::PERSISTENT_VOLUMES,
    kind: "PersistentVolume",
    singular: "persistentvolume",
    short_names: &["pv"],
    namespaced: false,
    subresources: &["status"],
    fields: &PERSISTENT_VOLUME,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules =
    Rules { has_status: true, prepare_create: begin, validate, validate_change, ..Rules::DEFAULT };

tables! {
    /// Storage that exists independently of pods. Pods use it through a PersistentVolumeClaim that
    /// is bound to it.
    static PERSISTENT_VOLUME = "PersistentVolume" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &PERSISTENT_VOLUME_SPEC).or_empty(),
        3: object("status", &PERSISTENT_VOLUME_STATUS).or_empty(),
    }

    /// A volume's capacity, access modes and storage backend. Set exactly one backend.
    pub(crate) static PERSISTENT_VOLUME_SPEC = "PersistentVolumeSpec" {
        /// Size of the volume, under the key storage.
        1: quantities("capacity"),
        /// Deprecated in favor of csi. Requires the vendor's CSI driver.
        1: object("gcePersistentDisk", &GCE_PERSISTENT_DISK).inside(2),
        /// Deprecated in favor of csi. Requires the vendor's CSI driver.
        2: object("awsElasticBlockStore", &AWS_ELASTIC_BLOCK_STORE).inside(2),
        /// A file or directory on the node. Its content outlives the pod but does not move between
        /// nodes.
        3: object("hostPath", &HOST_PATH).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        4: object("glusterfs", &GLUSTERFS_PERSISTENT).inside(2),
        /// A directory exported by an NFS server.
        5: object("nfs", &NFS).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        6: object("rbd", &RBD_PERSISTENT).inside(2),
        /// An iSCSI disk. The node needs open-iscsi.
        7: object("iscsi", &ISCSI_PERSISTENT).inside(2),
        /// Deprecated in favor of csi. Requires the vendor's CSI driver.
        8: object("cinder", &CINDER_PERSISTENT).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        9: object("cephfs", &CEPH_FS_PERSISTENT).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        10: object("fc", &FC).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        11: object("flocker", &FLOCKER).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        12: object("flexVolume", &FLEX_PERSISTENT).inside(2),
        /// An Azure Files share. Requires its CSI driver.
        13: object("azureFile", &AZURE_FILE_PERSISTENT).inside(2),
        /// Deprecated in favor of csi. Requires the vendor's CSI driver.
        14: object("vsphereVolume", &VSPHERE_VOLUME).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        15: object("quobyte", &QUOBYTE).inside(2),
        /// Deprecated in favor of csi. Requires the vendor's CSI driver.
        16: object("azureDisk", &AZURE_DISK).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        17: object("photonPersistentDisk", &PHOTON_PERSISTENT_DISK).inside(2),
        /// Deprecated in favor of csi. Requires the vendor's CSI driver.
        18: object("portworxVolume", &PORTWORX).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        19: object("scaleIO", &SCALE_IO_PERSISTENT).inside(2),
        /// A directory or block device on one node. Requires nodeAffinity.
        20: object("local", &LOCAL).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        21: object("storageos", &STORAGE_OS_PERSISTENT).inside(2),
        /// A volume provided by a CSI driver.
        22: object("csi", &CSI_PERSISTENT).inside(2),
        /// Access modes that the volume supports: ReadWriteOnce, ReadOnlyMany, ReadWriteMany or
        /// ReadWriteOncePod.
        3: texts("accessModes", "PersistentVolumeAccessMode").one_of(&ACCESS_MODE),
        /// The PersistentVolumeClaim that the volume is bound to or reserved for.
        4: object("claimRef", &OBJECT_REFERENCE).granular(),
        /// What happens when the claim is deleted. Retain (default) keeps the volume and its data,
        /// and Delete removes both. Recycle is deprecated.
        5: text("persistentVolumeReclaimPolicy", "PersistentVolumeReclaimPolicy")
            .one_of(&RECLAIM_POLICY)
            .or("Retain"),
        /// StorageClass of the volume. Only claims for the same class can bind to it.
        6: string("storageClassName"),
        /// Options for mounting the volume, such as noatime.
        7: strings("mountOptions"),
        /// Filesystem (default), or Block for a raw device.
        8: text("volumeMode", "PersistentVolumeMode")
            .one_of(&VOLUME_MODE)
            .pointer()
            .or("Filesystem"),
        /// Nodes that can access the volume. Pods that use it are scheduled only there.
        9: object("nodeAffinity", &VOLUME_NODE_AFFINITY),
        /// VolumeAttributesClass of the volume.
        10: string("volumeAttributesClassName").pointer(),
    }

    /// The nodes that can access a volume.
    static VOLUME_NODE_AFFINITY = "VolumeNodeAffinity" {
        /// Selector that a node must match.
        1: object("required", &NODE_SELECTOR),
    }

    /// The state of a PersistentVolume.
    static PERSISTENT_VOLUME_STATUS = "PersistentVolumeStatus" {
        /// Pending, Available, Bound, Released (its claim was deleted) or Failed (reclaiming it
        /// failed).
        1: text("phase", "PersistentVolumePhase").or("Pending"),
        /// Explanation of the phase, for people to read.
        2: string("message"),
        /// CamelCase code that explains a failure.
        3: string("reason"),
        /// When the phase last changed.
        4: time("lastPhaseTransitionTime"),
    }
}

/// The fields of a volume's spec that do not say where it is.
const NOT_A_SOURCE: &[&str] = &[
    "capacity",
    "accessModes",
    "claimRef",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "mountOptions",
    "volumeMode",
    "nodeAffinity",
    "volumeAttributesClassName",
];

/// A new volume or claim waits.
pub(crate) fn begin(object: &mut Value) {
    object["status"] = json!({"phase": "Pending"});
}

fn validate(volume: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&volume["spec"], root.field("spec"));
    let modes = path.field("accessModes");
    if list(spec, "accessModes").is_empty() {
        errors.required(&modes, "");
    }
    persistent_volume_claim::validate_access_modes(&mut errors, &modes, list(spec, "accessModes"));
    let capacity = path.field("capacity");
    let given = map(spec, "capacity").map_or(0, |given| given.len());
    if given == 0 {
        errors.required(&capacity, "");
    }
    match spec["capacity"].get("storage").filter(|_| given == 1) {
        Some(size) => positive(&mut errors, &capacity.key("storage"), size),
        None => errors.not_supported_as(&capacity, &spec["capacity"], &["storage"]),
    }
    let policy = text(spec, "persistentVolumeReclaimPolicy");
    errors.one_of(&path.field("persistentVolumeReclaimPolicy"), policy, RECLAIM_POLICY);
    if let Some(affinity) = spec.get("nodeAffinity") {
        let path = path.field("nodeAffinity");
        match affinity.get("required") {
            Some(required) => {
                scheduling::node_selector(&mut errors, &path.field("required"), required);
            }
            None => {
                errors.required(&path.field("required"), "must specify required node constraints")
            }
        }
    }
    source(&mut errors, &path, spec);
    class_and_mode(&mut errors, &path, spec);
    errors.into_vec()
}

fn source_of(spec: &Value) -> Map<String, Value> {
    let fields = spec.as_object().into_iter().flatten();
    let sources =
        fields.filter(|(key, value)| !NOT_A_SOURCE.contains(&key.as_str()) && !value.is_null());
    sources.map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn source(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let given = source_of(spec);
    for (at, (kind, source)) in given.iter().enumerate() {
        let here = path.field(kind);
        if at > 0 {
            errors.forbidden(&here, "may not specify more than 1 volume type");
            continue;
        }
        volume_rules::one(errors, &here, kind, source);
        let place = text(source, "path");
        match &**kind {
            "local" => {
                if place.is_empty() {
                    errors.required(&here.field("path"), "");
                }
                if place.split('/').any(|part| part == "..") {
                    errors.invalid(&here.field("path"), place, "must not contain '..'");
                }
                if spec["nodeAffinity"].get("required").is_none() {
                    let why = "Local volume requires node affinity";
                    errors.required(&path.field("nodeAffinity"), why);
                }
            }
            "csi" if text(source, "volumeHandle").is_empty() => {
                errors.required(&here.field("volumeHandle"), "");
            }
            "hostPath"
                if place == "/" && text(spec, "persistentVolumeReclaimPolicy") == "Recycle" =>
            {
                let why = "may not be 'recycle' for a hostPath mount of '/'";
                errors.forbidden(&path.field("persistentVolumeReclaimPolicy"), why);
            }
            _ => {}
        }
    }
    if given.is_empty() {
        errors.required(path, "must specify a volume type");
    }
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    let is_moved = is_moved(new, old);
    let (new, old) = (&new["spec"], &old["spec"]);
    if source_of(new) != source_of(old) {
        let why = "spec.persistentvolumesource is immutable after creation";
        errors.forbidden(&path.field("persistentvolumesource"), why);
    }
    errors.immutable(&path.field("volumeMode"), new.get("volumeMode"), old.get("volumeMode"));
    let is_renamed =
        with_current_labels(&new["nodeAffinity"], &old["nodeAffinity"]) == new["nodeAffinity"];
    if old.get("nodeAffinity").is_some() && !is_moved && !is_renamed {
        let affinity = path.field("nodeAffinity");
        errors.immutable(&affinity, new.get("nodeAffinity"), old.get("nodeAffinity"));
    }
    errors.into_vec()
}

/// The old node affinity, in which beta labels have their current names wherever the new one has those.
fn with_current_labels(new: &Value, old: &Value) -> Value {
    const RENAMED: [(&str, &str); 5] = [
        ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
        ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
        ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type"),
        ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
        ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ];
    let mut renamed = old.clone();
    let terms = renamed.pointer_mut("/required/nodeSelectorTerms").and_then(Value::as_array_mut);
    for (position, term) in terms.into_iter().flatten().enumerate() {
        let new_expressions = &new["required"]["nodeSelectorTerms"][position]["matchExpressions"];
        let expressions = term.get_mut("matchExpressions").and_then(Value::as_array_mut);
        for (index, expression) in expressions.into_iter().flatten().enumerate() {
            let new_key = &new_expressions[index]["key"];
            if RENAMED
                .iter()
                .any(|(beta, current)| expression["key"] == *beta && new_key == current)
            {
                expression["key"] = new_key.clone();
            }
        }
    }
    renamed
}

/// True for the write that commits `skiff volume move`.
fn is_moved(new: &Value, old: &Value) -> bool {
    let (new_meta, old_meta) = (&new["metadata"], &old["metadata"]);
    old["spec"]["csi"]["driver"] == storage::LOCAL
        && old_meta["annotations"][storage::MOVE].is_string()
        && new_meta["labels"][storage::LOCAL_NODE] != old_meta["labels"][storage::LOCAL_NODE]
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Capacity", "Size of the volume."),
        Column::text("Access Modes", "Access modes that the volume supports."),
        Column::text("Reclaim Policy", "What happens when the claim is deleted."),
        Column::text("Status", "Phase, such as Available, Bound or Released."),
        Column::text("Claim", "Claim that the volume is bound to."),
        Column::text("StorageClass", "StorageClass of the volume."),
        Column::text("VolumeAttributesClass", "VolumeAttributesClass of the volume."),
        Column::text("Reason", "Reason for the status."),
        Column::AGE,
        Column::text("VolumeMode", "Filesystem or Block.").wide(),
    ],
    cells: |o, now| {
        let (spec, status) = (&o["spec"], &o["status"]);
        let claim = &spec["claimRef"];
        let claim = match text(claim, "name") {
            "" => String::new(),
            name => format!("{}/{name}", text(claim, "namespace")),
        };
        let terminating = o["metadata"]["deletionTimestamp"].is_string();
        vec![
            name(o),
            text(&spec["capacity"], "storage").into(),
            access_modes(&spec["accessModes"]).into(),
            text(spec, "persistentVolumeReclaimPolicy").into(),
            if terminating { "Terminating" } else { text(status, "phase") }.into(),
            claim.into(),
            text(spec, "storageClassName").into(),
            or(text(spec, "volumeAttributesClassName"), "<unset>").into(),
            text(status, "reason").into(),
            age(o, now),
            or(text(spec, "volumeMode"), "<unset>").into(),
        ]
    },
};
