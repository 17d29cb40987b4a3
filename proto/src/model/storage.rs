//! PersistentVolume, PersistentVolumeClaim, StorageClass: storage that outlives pods; and what a
//! cluster knows of the CSI drivers that serve it.

use std::collections::BTreeMap;

use crate::meta::{Condition, ObjectMeta, ObjectReference};
use crate::model::{HostPathVolume, NfsVolume, NodeSelector};
use crate::quantity::Quantity;
use crate::selector::LabelSelector;
use crate::timestamp::Timestamp;

model! {
    PersistentVolume {
        metadata: ObjectMeta,
        spec: PersistentVolumeSpec,
        status: PersistentVolumeStatus,
    }
    PersistentVolumeSpec {
        capacity: BTreeMap<String, Quantity>,
        access_modes: Vec<String>,
        /// Whom it is for. Without a uid: for whoever comes by that name.
        claim_ref: Option<ObjectReference>,
        persistent_volume_reclaim_policy: String,
        storage_class_name: String,
        volume_attributes_class_name: Option<String>,
        volume_mode: String,
        node_affinity: Option<VolumeNodeAffinity>,
        host_path: Option<HostPathVolume>,
        local: Option<LocalVolume>,
        nfs: Option<NfsVolume>,
        iscsi: Option<Box<IscsiVolume>>,
        mount_options: Vec<String>,
        csi: Option<CsiPersistentVolume>,
        // Served by CSI drivers: see `csi::migration`.
        aws_elastic_block_store: Option<Box<serde_json::Value>>,
        azure_disk: Option<Box<serde_json::Value>>,
        azure_file: Option<Box<serde_json::Value>>,
        cinder: Option<Box<serde_json::Value>>,
        gce_persistent_disk: Option<Box<serde_json::Value>>,
        portworx_volume: Option<Box<serde_json::Value>>,
        vsphere_volume: Option<Box<serde_json::Value>>,
        // Served by nobody.
        cephfs: Option<Box<serde_json::Value>>,
        fc: Option<Box<serde_json::Value>>,
        rbd: Option<Box<serde_json::Value>>,
    }
    VolumeNodeAffinity { required: Option<NodeSelector> }
    LocalVolume [path: String] { fs_type: String }
    CsiPersistentVolume [driver: String, volume_handle: String] {
        read_only: bool,
        fs_type: String,
        volume_attributes: BTreeMap<String, String>,
        controller_publish_secret_ref: Option<SecretReference>,
        node_stage_secret_ref: Option<SecretReference>,
        node_publish_secret_ref: Option<SecretReference>,
        controller_expand_secret_ref: Option<SecretReference>,
        node_expand_secret_ref: Option<SecretReference>,
    }
    IscsiVolume [target_portal: String, iqn: String, lun: i32] {
        portals: Vec<String>,
        iscsi_interface: String,
        initiator_name: Option<String>,
        fs_type: String,
        read_only: bool,
        chap_auth_discovery: bool,
        chap_auth_session: bool,
        /// The namespace defaults to the pod's. Only a PersistentVolume can set it.
        secret_ref: Option<SecretReference>,
    }
    SecretReference { name: String, namespace: String }
    PersistentVolumeStatus { phase: String, message: String }

    PersistentVolumeClaim {
        metadata: ObjectMeta,
        spec: PersistentVolumeClaimSpec,
        status: PersistentVolumeClaimStatus,
    }
    PersistentVolumeClaimSpec {
        access_modes: Vec<String>,
        selector: Option<LabelSelector>,
        resources: VolumeResources,
        volume_name: String,
        /// `None`: the default class, once there is one. Empty: none.
        storage_class_name: Option<String>,
        volume_attributes_class_name: String,
        volume_mode: String,
        /// What the volume has from the beginning.
        data_source_ref: Option<DataSource>,
    }
    DataSource [kind: String, name: String] { api_group: String, namespace: String }
    VolumeResources { requests: BTreeMap<String, Quantity> }
    PersistentVolumeClaimStatus {
        phase: String,
        access_modes: Vec<String>,
        capacity: BTreeMap<String, Quantity>,
        conditions: Vec<Condition>,
        allocated_resources: BTreeMap<String, Quantity>,
        allocated_resource_statuses: BTreeMap<String, String>,
        current_volume_attributes_class_name: String,
        modify_volume_status: Option<ModifyVolumeStatus>,
    }
    ModifyVolumeStatus [status: String] { target_volume_attributes_class_name: String }
    VolumeAttributesClass [driver_name: String] { parameters: BTreeMap<String, String> }

    StorageClass [provisioner: String] {
        metadata: ObjectMeta,
        parameters: BTreeMap<String, String>,
        mount_options: Vec<String>,
        reclaim_policy: String,
        volume_binding_mode: String,
        allow_volume_expansion: bool,
        allowed_topologies: Vec<TopologySelectorTerm>,
    }
    TopologySelectorTerm { match_label_expressions: Vec<TopologyRequirement> }
    TopologyRequirement [key: String, values: Vec<String>] {}

    /// What a CSI driver wants of the cluster. It has the driver's name.
    CsiDriver { metadata: ObjectMeta, spec: CsiDriverSpec }
    CsiDriverSpec {
        attach_required: Option<bool>,
        pod_info_on_mount: bool,
        /// `ReadWriteOnceWithFSType`, `File` or `None`.
        fs_group_policy: String,
        /// `Persistent`, `Ephemeral`, or both.
        volume_lifecycle_modes: Vec<String>,
        storage_capacity: bool,
        requires_republish: bool,
        token_requests: Vec<DriverToken>,
        service_account_token_in_secrets: bool,
        node_allocatable_update_period_seconds: Option<i64>,
    }
    DriverToken [audience: String] { expiration_seconds: Option<i64> }

    /// The CSI drivers that are registered on a node. It has the node's name.
    CsiNode [spec: CsiNodeSpec] { metadata: ObjectMeta }
    CsiNodeSpec [drivers: Vec<CsiNodeDriver>] {}
    CsiNodeDriver [name: String, #[serde(rename = "nodeID")] node_id: String] {
        topology_keys: Vec<String>,
        allocatable: Option<VolumeNodeResources>,
    }
    VolumeNodeResources { count: Option<i32> }

    /// How much room a CSI driver has for volumes of a class in one part of the cluster.
    CsiStorageCapacity [storage_class_name: String] {
        metadata: ObjectMeta,
        /// The nodes of that part; `None`: no node reaches it.
        node_topology: Option<LabelSelector>,
        capacity: Option<Quantity>,
        maximum_volume_size: Option<Quantity>,
    }

    /// A volume is to be attached to a node; its status says whether it is.
    VolumeAttachment [spec: VolumeAttachmentSpec] {
        metadata: ObjectMeta,
        status: VolumeAttachmentStatus,
    }
    VolumeAttachmentSpec [attacher: String, source: VolumeAttachmentSource, node_name: String] {}
    VolumeAttachmentSource {
        persistent_volume_name: String,
        inline_volume_spec: Option<PersistentVolumeSpec>,
    }
    VolumeAttachmentStatus [attached: bool] {
        attachment_metadata: BTreeMap<String, String>,
        attach_error: Option<AttachmentError>,
        detach_error: Option<AttachmentError>,
    }
    AttachmentError { time: Option<Timestamp>, message: String, error_code: Option<i32> }
}
