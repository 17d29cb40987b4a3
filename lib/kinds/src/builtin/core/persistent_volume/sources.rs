//! Where the data of a PersistentVolume are: the sources that upstream knows.

use crate::builtin::shared::references::OBJECT_REFERENCE;
use crate::field_table::tables;

tables! {
    // A secret of any namespace: a volume has none.
    /// Identifies a Secret in any namespace.
    static SECRET_REFERENCE = "SecretReference".atomic() {
        /// Name of the Secret.
        1: string("name"),
        /// Namespace of the Secret.
        2: string("namespace"),
    }

    /// A directory or block device on one node.
    pub(crate) static LOCAL = "LocalVolumeSource" {
        /// Path on the node.
        1: string("path").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType").pointer(),
    }

    /// A volume provided by a CSI driver.
    pub(crate) static CSI_PERSISTENT = "CSIPersistentVolumeSource" {
        /// Name of the CSI driver.
        1: string("driver").required(),
        /// The driver's ID for the volume.
        2: string("volumeHandle").required(),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
        /// Filesystem type, such as ext4 or xfs.
        4: string("fsType"),
        /// Driver-specific parameters.
        5: string_map("volumeAttributes"),
        /// Secret passed to the driver when it attaches or detaches the volume.
        6: object("controllerPublishSecretRef", &SECRET_REFERENCE),
        /// Secret passed to the driver when it stages the volume on a node.
        7: object("nodeStageSecretRef", &SECRET_REFERENCE),
        /// Secret passed to the driver when it mounts the volume for a pod.
        8: object("nodePublishSecretRef", &SECRET_REFERENCE),
        /// Secret passed to the driver when it expands the volume.
        9: object("controllerExpandSecretRef", &SECRET_REFERENCE),
        /// Secret passed to the driver when it expands the filesystem on a node.
        10: object("nodeExpandSecretRef", &SECRET_REFERENCE),
    }

    /// A GlusterFS volume. Not supported by skiff.
    pub(crate) static GLUSTERFS_PERSISTENT = "GlusterfsPersistentVolumeSource" {
        /// Endpoints object that lists the Gluster servers.
        1: string("endpoints").required(),
        /// Name of the Gluster volume.
        2: string("path").required(),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
        /// Namespace of the Endpoints object.
        4: string("endpointsNamespace").pointer(),
    }

    /// A Ceph block device. Not supported by skiff.
    pub(crate) static RBD_PERSISTENT = "RBDPersistentVolumeSource" {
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
        7: object("secretRef", &SECRET_REFERENCE),
        /// Mount the volume read-only.
        8: boolean("readOnly"),
    }

    /// An iSCSI disk.
    pub(crate) static ISCSI_PERSISTENT = "ISCSIPersistentVolumeSource" {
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
        10: object("secretRef", &SECRET_REFERENCE),
        /// IQN of the initiator.
        12: string("initiatorName").pointer(),
    }

    /// An OpenStack Cinder volume.
    pub(crate) static CINDER_PERSISTENT = "CinderPersistentVolumeSource" {
        /// ID of the Cinder volume.
        1: string("volumeID").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType"),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
        /// Secret with the credentials for the storage system.
        4: object("secretRef", &SECRET_REFERENCE),
    }

    /// A Ceph filesystem. Not supported by skiff.
    pub(crate) static CEPH_FS_PERSISTENT = "CephFSPersistentVolumeSource" {
        /// Addresses of the Ceph monitors.
        1: strings("monitors").required(),
        /// Directory of the filesystem to mount.
        2: string("path"),
        /// Ceph user to authenticate as.
        3: string("user"),
        /// Path of the user's key on the node.
        4: string("secretFile"),
        /// Secret with the credentials for the storage system.
        5: object("secretRef", &SECRET_REFERENCE),
        /// Mount the volume read-only.
        6: boolean("readOnly"),
    }

    /// A volume of a FlexVolume plugin. Not supported by skiff.
    pub(crate) static FLEX_PERSISTENT = "FlexPersistentVolumeSource" {
        /// Name of the plugin.
        1: string("driver").required(),
        /// Filesystem type, such as ext4 or xfs.
        2: string("fsType"),
        /// Secret with the credentials for the storage system.
        3: object("secretRef", &SECRET_REFERENCE),
        /// Mount the volume read-only.
        4: boolean("readOnly"),
        /// Options passed to the plugin.
        5: string_map("options"),
    }

    /// An Azure Files share.
    pub(crate) static AZURE_FILE_PERSISTENT = "AzureFilePersistentVolumeSource" {
        /// Secret with the storage account's name and key.
        1: string("secretName").required(),
        /// Name of the share.
        2: string("shareName").required(),
        /// Mount the volume read-only.
        3: boolean("readOnly"),
        /// Namespace of the Secret.
        4: string("secretNamespace").pointer().always(),
    }

    /// A ScaleIO volume. Not supported by skiff.
    pub(crate) static SCALE_IO_PERSISTENT = "ScaleIOPersistentVolumeSource" {
        /// Address of the API gateway.
        1: string("gateway").required(),
        /// Name of the ScaleIO system.
        2: string("system").required(),
        /// Secret with the credentials for the storage system.
        3: object("secretRef", &SECRET_REFERENCE).required(),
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
    pub(crate) static STORAGE_OS_PERSISTENT = "StorageOSPersistentVolumeSource" {
        /// Name of the volume.
        1: string("volumeName"),
        /// StorageOS namespace of the volume.
        2: string("volumeNamespace"),
        /// Filesystem type, such as ext4 or xfs.
        3: string("fsType"),
        /// Mount the volume read-only.
        4: boolean("readOnly"),
        /// Secret with the credentials for the storage system.
        5: object("secretRef", &OBJECT_REFERENCE),
    }
}
