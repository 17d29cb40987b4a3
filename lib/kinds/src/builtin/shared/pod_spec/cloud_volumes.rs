//! Volume sources of particular storage systems. Nothing here mounts them; they are known so that
//! real manifests apply unchanged.

use crate::builtin::shared::references::LOCAL_OBJECT_REFERENCE;
use crate::field_table::tables;

tables! {
    /// A Google Compute Engine disk.
    pub(crate) static GCE_PERSISTENT_DISK = "GCEPersistentDiskVolumeSource" {
        /// Name of the disk.
        1: string("pdName").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType"),
        /// Partition to mount. 0 means the whole disk.
        3: int32("partition"),
        /// Mount the volume read-only.
        4: boolean("readOnly"),
    }

    /// An Amazon EBS volume.
    pub(crate) static AWS_ELASTIC_BLOCK_STORE = "AWSElasticBlockStoreVolumeSource" {
        /// ID of the EBS volume.
        1: string("volumeID").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType"),
        /// Partition to mount. 0 means the whole disk.
        3: int32("partition"),
        /// Mount the volume read-only.
        4: boolean("readOnly"),
    }

    /// A clone of a Git repository. Not supported by skiff.
    pub(crate) static GIT_REPO = "GitRepoVolumeSource" {
        /// URL to clone.
        1: string("repository").required(),
        /// Commit to check out.
        2: string("revision"),
        /// Directory to clone into.
        3: string("directory"),
    }

    /// A directory exported by an NFS server.
    pub(crate) static NFS = "NFSVolumeSource" {
        /// Hostname or IP address of the server.
        1: string("server").required(),
        /// Exported path on the server.
        2: string("path").required(),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
    }

    /// An iSCSI disk.
    pub(crate) static ISCSI = "ISCSIVolumeSource" {
        /// Address of the target, as IP or IP:PORT.
        1: string("targetPortal").required(),
        /// IQN of the target.
        2: string("iqn").required(),
        /// Logical unit number.
        3: int32("lun").required(),
        /// Name of the iSCSI interface.
        4: string("iscsiInterface").or("default"),
        /// Filesystem type, such as ext4 or xfs.
        5: string("fsType"),
        /// Mount the volume read-only.
        6: boolean("readOnly"),
        /// More addresses of the target.
        7: strings("portals"),
        /// Use CHAP for discovery.
        8: boolean("chapAuthDiscovery"),
        /// Use CHAP for the session.
        11: boolean("chapAuthSession"),
        /// Secret with the credentials for the storage system.
        10: object("secretRef", &LOCAL_OBJECT_REFERENCE),
        /// IQN of the initiator.
        12: string("initiatorName").pointer(),
    }

    /// A GlusterFS volume. Not supported by skiff.
    pub(crate) static GLUSTERFS = "GlusterfsVolumeSource" {
        /// Endpoints object that lists the Gluster servers.
        1: string("endpoints").required(),
        /// Name of the Gluster volume.
        2: string("path").required(),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
    }

    /// A Ceph block device. Not supported by skiff.
    pub(crate) static RBD = "RBDVolumeSource" {
        /// Addresses of the Ceph monitors.
        1: strings("monitors").required(),
        /// Name of the RBD image.
        2: string("image").required(),
        /// Filesystem type, such as ext4 or xfs.
        3: string("fsType"),
        /// Ceph pool that holds the image.
        4: string("pool").or("rbd"),
        /// Ceph user to authenticate as.
        5: string("user").or("admin"),
        /// Path of the user's key on the node.
        6: string("keyring").or("/etc/ceph/keyring"),
        /// Secret with the credentials for the storage system.
        7: object("secretRef", &LOCAL_OBJECT_REFERENCE),
        /// Mount the volume read-only.
        8: boolean("readOnly"),
    }

    /// A volume of a FlexVolume plugin. Not supported by skiff.
    pub(crate) static FLEX_VOLUME = "FlexVolumeSource" {
        /// Name of the plugin.
        1: string("driver").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType"),
        /// Secret with the credentials for the storage system.
        3: object("secretRef", &LOCAL_OBJECT_REFERENCE),
        /// Mount the volume read-only.
        4: boolean("readOnly"),
        /// Options passed to the plugin.
        5: string_map("options"),
    }

    /// An OpenStack Cinder volume.
    pub(crate) static CINDER = "CinderVolumeSource" {
        /// ID of the Cinder volume.
        1: string("volumeID").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType"),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
        /// Secret with the credentials for the storage system.
        4: object("secretRef", &LOCAL_OBJECT_REFERENCE),
    }

    /// A Ceph filesystem. Not supported by skiff.
    pub(crate) static CEPH_FS = "CephFSVolumeSource" {
        /// Addresses of the Ceph monitors.
        1: strings("monitors").required(),
        /// Directory of the filesystem to mount.
        2: string("path"),
        /// Ceph user to authenticate as.
        3: string("user"),
        /// Path of the user's key on the node.
        4: string("secretFile"),
        /// Secret with the credentials for the storage system.
        5: object("secretRef", &LOCAL_OBJECT_REFERENCE),
        /// Mount the volume read-only.
        6: boolean("readOnly"),
    }

    /// A Flocker dataset. Not supported by skiff.
    pub(crate) static FLOCKER = "FlockerVolumeSource" {
        /// Name of the dataset.
        1: string("datasetName"),
        /// UUID of the dataset.
        2: string("datasetUUID"),
    }

    /// A Fibre Channel disk. Not supported by skiff.
    pub(crate) static FC = "FCVolumeSource" {
        /// WWNs of the targets.
        1: strings("targetWWNs"),
        /// Logical unit number.
        2: int32("lun").pointer(),
        /// Filesystem type, such as ext4 or xfs.
        3: string("fsType"),
        /// Mount the volume read-only.
        4: boolean("readOnly"),
        /// WWIDs of the disk, as an alternative to targetWWNs and lun.
        5: strings("wwids"),
    }

    /// An Azure Files share.
    pub(crate) static AZURE_FILE = "AzureFileVolumeSource" {
        /// Secret with the storage account's name and key.
        1: string("secretName").required(),
        /// Name of the share.
        2: string("shareName").required(),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
    }

    /// A vSphere virtual disk.
    pub(crate) static VSPHERE_VOLUME = "VsphereVirtualDiskVolumeSource" {
        /// Datastore path of the VMDK file.
        1: string("volumePath").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType"),
        /// Name of the storage policy.
        3: string("storagePolicyName"),
        /// ID of the storage policy.
        4: string("storagePolicyID"),
    }

    /// A Quobyte volume. Not supported by skiff.
    pub(crate) static QUOBYTE = "QuobyteVolumeSource" {
        /// Registry addresses as HOST:PORT, separated by commas.
        1: string("registry").required(),
        /// Name of the volume.
        2: string("volume").required(),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
        /// User to access the volume as.
        4: string("user"),
        /// Group to access the volume as.
        5: string("group"),
        /// Tenant that the volume belongs to.
        6: string("tenant"),
    }

    /// An Azure disk.
    pub(crate) static AZURE_DISK = "AzureDiskVolumeSource" {
        /// Name of the disk.
        1: string("diskName").required(),
        /// URI of the disk.
        2: string("diskURI").required(),
        /// None, ReadOnly or ReadWrite (default).
        3: text("cachingMode", "AzureDataDiskCachingMode").pointer().or("ReadWrite"),
        /// Filesystem type, such as ext4 or xfs.
        4: string("fsType").pointer().or("ext4"),
        /// Mount the volume read-only.
        5: boolean("readOnly").pointer().or_bool(false),
        /// Shared, Dedicated or Managed.
        6: text("kind", "AzureDataDiskKind").pointer().or("Shared"),
    }

    /// A Photon Controller disk. Not supported by skiff.
    pub(crate) static PHOTON_PERSISTENT_DISK = "PhotonPersistentDiskVolumeSource" {
        /// ID of the disk.
        1: string("pdID").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType"),
    }

    /// A Portworx volume.
    pub(crate) static PORTWORX = "PortworxVolumeSource" {
        /// ID of the Portworx volume.
        1: string("volumeID").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType"),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
    }

    /// A ScaleIO volume. Not supported by skiff.
    pub(crate) static SCALE_IO = "ScaleIOVolumeSource" {
        /// Address of the API gateway.
        1: string("gateway").required(),
        /// Name of the ScaleIO system.
        2: string("system").required(),
        /// Secret with the credentials for the storage system.
        3: object("secretRef", &LOCAL_OBJECT_REFERENCE).required(),
        /// Connect to the gateway over TLS.
        4: boolean("sslEnabled"),
        /// Protection domain of the volume.
        5: string("protectionDomain"),
        /// Storage pool of the volume.
        6: string("storagePool"),
        /// ThinProvisioned (default) or ThickProvisioned.
        7: string("storageMode").or("ThinProvisioned"),
        /// Name of the volume.
        8: string("volumeName"),
        /// Filesystem type, such as ext4 or xfs.
        9: string("fsType").or("xfs"),
        /// Mount the volume read-only.
        10: boolean("readOnly"),
    }

    /// A StorageOS volume. Not supported by skiff.
    pub(crate) static STORAGE_OS = "StorageOSVolumeSource" {
        /// Name of the volume.
        1: string("volumeName"),
        /// StorageOS namespace of the volume.
        2: string("volumeNamespace"),
        /// Filesystem type, such as ext4 or xfs.
        3: string("fsType"),
        /// Mount the volume read-only.
        4: boolean("readOnly"),
        /// Secret with the credentials for the storage system.
        5: object("secretRef", &LOCAL_OBJECT_REFERENCE),
    }
}
