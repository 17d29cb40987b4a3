//! What the cluster's parts have to agree on about CSI drivers: the calls that controllers make
//! through the kubelet beside a driver (`nodes/NAME/csi`), how a volume's access modes are said to a
//! driver, and which driver serves a kind of volume of old.

pub mod migration;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::grpc::csi::v1::volume_capability::access_mode::Mode;
use crate::grpc::csi::v1::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use crate::grpc::csi::v1::*;
use crate::model::{CsiPersistentVolume, IscsiVolume, PersistentVolumeClaim};

/// On a CSINode: the drivers of the node whose controller service the cluster's controllers call,
/// separated by commas. Others bring programs of their own for that.
pub const CONTROLLED_DRIVERS: &str = "skiff.dev/controlled-csi-drivers";

/// On a volume that the cluster's controllers made with its driver: they take it away there, too.
pub const MADE_BY_DRIVER: &str = "skiff.dev/csi-volume";
/// On a VolumeAttachment and its volume: the driver may have attached something.
pub const ATTACHED_BY_DRIVER: &str = "skiff.dev/csi-attached";
/// On a claim: its volume has grown, and the file system on it has not.
pub const RESIZE_PENDING: &str = "FileSystemResizePending";

/// The attacher of iSCSI volumes. No driver has this name: the VolumeAttachment only permits a node to
/// use the volume.
pub const ISCSI_ATTACHER: &str = "iscsi.skiff.dev";

/// Identifies an iSCSI volume to `unique_name` and `attachment_name`.
pub fn iscsi_handle(volume: &IscsiVolume) -> CsiPersistentVolume {
    let volume_handle = format!("{}:{}:{}", volume.target_portal, volume.iqn, volume.lun);
    CsiPersistentVolume { driver: ISCSI_ATTACHER.to_owned(), volume_handle, ..Default::default() }
}

/// How `volumesInUse` of a Node names a volume.
pub fn unique_name(csi: &CsiPersistentVolume) -> String {
    match csi.driver.as_str() {
        ISCSI_ATTACHER => format!("kubernetes.io/iscsi/{}", csi.volume_handle),
        driver => format!("kubernetes.io/csi/{driver}^{}", csi.volume_handle),
    }
}

/// The name of the VolumeAttachment of a volume and a node.
pub fn attachment_name(csi: &CsiPersistentVolume, node: &str) -> String {
    let digest = Sha256::digest(format!("{}{}{node}", csi.volume_handle, csi.driver));
    format!("csi-{}", HEXLOWER.encode(&digest))
}

/// A call of the controller service of a driver.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DriverCall {
    pub driver: String,
    pub call: Call,
    /// The volume is ReadWriteOncePod. The kubelet applies this with [`count_writers`].
    #[serde(default)]
    pub is_for_one_pod: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Call {
    Create(CreateVolumeRequest),
    /// `Create` with `mutable_parameters`. An older kubelet rejects this instead of ignoring them.
    CreateWithAttributes(CreateVolumeRequest),
    Delete(DeleteVolumeRequest),
    Modify(ControllerModifyVolumeRequest),
    Publish(ControllerPublishVolumeRequest),
    Unpublish(ControllerUnpublishVolumeRequest),
    Expand(ControllerExpandVolumeRequest),
    /// The kubelet itself completes it: what grows is in use on its node.
    ExpandOnNode(NodeExpandVolumeRequest),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum DriverAnswer {
    Create(CreateVolumeResponse),
    Publish(ControllerPublishVolumeResponse),
    Expand(ControllerExpandVolumeResponse),
    Done,
    /// The driver lacks the capability. For `ExpandOnNode`: the volume is not mounted for writing.
    Unsupported,
    /// A gRPC status of the driver.
    Failed {
        code: i32,
        message: String,
    },
}

/// What a volume has to be capable of.
pub fn capability(
    access_modes: &[String],
    is_block: bool,
    fs_type: &str,
    mount_options: &[String],
) -> VolumeCapability {
    let access_type = match is_block {
        true => AccessType::Block(BlockVolume {}),
        false => AccessType::Mount(MountVolume {
            fs_type: fs_type.to_owned(),
            mount_flags: mount_options.to_vec(),
            volume_mount_group: String::new(),
        }),
    };
    let mode = access_mode(access_modes).into();
    VolumeCapability { access_type: Some(access_type), access_mode: Some(AccessMode { mode }) }
}

/// Distinguishes one writer from several, for a driver that has `SINGLE_NODE_MULTI_WRITER`.
pub fn count_writers(capability: &mut VolumeCapability, is_for_one_pod: bool) {
    if let Some(mode) = &mut capability.access_mode
        && mode.mode() == Mode::SingleNodeWriter
    {
        mode.set_mode(match is_for_one_pod {
            true => Mode::SingleNodeSingleWriter,
            false => Mode::SingleNodeMultiWriter,
        });
    }
}

/// The step that the claim's expansion is at, such as `NodeResizePending`. Empty if there is none.
pub fn resize_status(claim: &PersistentVolumeClaim) -> &str {
    claim.status.allocated_resource_statuses.get("storage").map_or("", String::as_str)
}

pub fn has_condition(claim: &PersistentVolumeClaim, kind: &str) -> bool {
    claim.status.conditions.iter().any(|c| c.type_ == kind && c.status == "True")
}

/// True if the claim's volume has grown, and its nodes have yet to expand it.
pub fn awaits_node_expansion(claim: &PersistentVolumeClaim) -> bool {
    match resize_status(claim) {
        // An older resizer sets only the condition.
        "" => has_condition(claim, RESIZE_PENDING),
        status => matches!(status, "NodeResizePending" | "NodeResizeInProgress"),
    }
}

fn access_mode(modes: &[String]) -> Mode {
    let has = |wanted: &str| modes.iter().any(|mode| mode == wanted);
    let writes = has("ReadWriteOnce") || has("ReadWriteOncePod");
    match (has("ReadWriteMany"), has("ReadOnlyMany"), writes) {
        (true, ..) => Mode::MultiNodeMultiWriter,
        (_, true, true) => Mode::MultiNodeSingleWriter,
        (_, true, false) => Mode::MultiNodeReaderOnly,
        _ => Mode::SingleNodeWriter,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_modes_are_said_in_the_words_of_the_specification() {
        let check = |modes: &[&str], expected: Mode| {
            let modes: Vec<String> = modes.iter().map(|mode| (*mode).to_owned()).collect();
            assert_eq!(access_mode(&modes), expected, "{modes:?}");
        };
        check(&["ReadWriteOnce"], Mode::SingleNodeWriter);
        check(&["ReadWriteOncePod"], Mode::SingleNodeWriter);
        check(&["ReadOnlyMany"], Mode::MultiNodeReaderOnly);
        check(&["ReadWriteOnce", "ReadOnlyMany"], Mode::MultiNodeSingleWriter);
        check(&["ReadWriteOnce", "ReadWriteMany"], Mode::MultiNodeMultiWriter);
    }

    #[test]
    fn a_call_goes_through_json() {
        let volume_capabilities = vec![capability(&["ReadWriteOnce".into()], false, "ext4", &[])];
        let request =
            CreateVolumeRequest { name: "pvc-1".into(), volume_capabilities, ..Default::default() };
        let (driver, call) = ("disks.example.com".into(), Call::Create(request));
        let call = DriverCall { driver, call, is_for_one_pod: false };
        let json = serde_json::to_string(&call).expect("is written");
        assert_eq!(serde_json::from_str::<DriverCall>(&json).expect("is read"), call);

        let older = json.replace(r#","mutable_parameters":{}"#, "");
        let older = older.replace(r#","is_for_one_pod":false"#, "");
        assert!(!older.contains("mutable") && !older.contains("one_pod"), "{older}");
        assert_eq!(serde_json::from_str::<DriverCall>(&older).expect("is read"), call);
    }
}
