//! Volumes: the sources every cluster has. Those of particular storage systems are in
//! `cloud_volumes`, the rules of all in `volume_rules`.

use super::cloud_volumes::{
    AWS_ELASTIC_BLOCK_STORE, AZURE_DISK, AZURE_FILE, CEPH_FS, CINDER, FC, FLEX_VOLUME, FLOCKER,
    GCE_PERSISTENT_DISK, GIT_REPO, GLUSTERFS, ISCSI, NFS, PHOTON_PERSISTENT_DISK, PORTWORX,
    QUOBYTE, RBD, SCALE_IO, STORAGE_OS, VSPHERE_VOLUME,
};
use super::container::PULL_POLICY;
use super::env::{OBJECT_FIELD_SELECTOR, RESOURCE_FIELD_SELECTOR};
use crate::builtin::core::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM_SPEC;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::references::LOCAL_OBJECT_REFERENCE;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::field_table::tables;

tables! {
    /// A volume that a pod's containers can mount. Set a name and one source. Without a source, it
    /// is an emptyDir.
    pub(crate) static VOLUME = "Volume" {
        /// Name that volume mounts refer to, unique within the pod.
        1: string("name").required(),
        /// A file or directory on the node. Its content outlives the pod but does not move between
        /// nodes.
        1: object("hostPath", &HOST_PATH).inside(2),
        /// A scratch directory that starts empty, survives container restarts and is deleted with
        /// the pod.
        2: object("emptyDir", &EMPTY_DIR).inside(2),
        /// Not supported by skiff as an inline volume. Use a PersistentVolumeClaim and the vendor's
        /// CSI driver.
        3: object("gcePersistentDisk", &GCE_PERSISTENT_DISK).inside(2),
        /// Not supported by skiff as an inline volume. Use a PersistentVolumeClaim and the vendor's
        /// CSI driver.
        4: object("awsElasticBlockStore", &AWS_ELASTIC_BLOCK_STORE).inside(2),
        /// Not supported by skiff. Clone into an emptyDir from an init container instead.
        5: object("gitRepo", &GIT_REPO).inside(2),
        /// The keys of a Secret as files, held in memory.
        6: object("secret", &SECRET_VOLUME).inside(2),
        /// A directory exported by an NFS server.
        7: object("nfs", &NFS).inside(2),
        /// An iSCSI disk. The node needs open-iscsi.
        8: object("iscsi", &ISCSI).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        9: object("glusterfs", &GLUSTERFS).inside(2),
        /// Persistent storage, through a PersistentVolumeClaim.
        10: object("persistentVolumeClaim", &PERSISTENT_VOLUME_CLAIM_SOURCE).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        11: object("rbd", &RBD).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        12: object("flexVolume", &FLEX_VOLUME).inside(2),
        /// Not supported by skiff as an inline volume. Use a PersistentVolumeClaim and the vendor's
        /// CSI driver.
        13: object("cinder", &CINDER).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        14: object("cephfs", &CEPH_FS).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        15: object("flocker", &FLOCKER).inside(2),
        /// Fields of the pod as files.
        16: object("downwardAPI", &DOWNWARD_API_VOLUME).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        17: object("fc", &FC).inside(2),
        /// An Azure Files share. Requires its CSI driver.
        18: object("azureFile", &AZURE_FILE).inside(2),
        /// The keys of a ConfigMap as files.
        19: object("configMap", &CONFIG_MAP_VOLUME).inside(2),
        /// Not supported by skiff as an inline volume. Use a PersistentVolumeClaim and the vendor's
        /// CSI driver.
        20: object("vsphereVolume", &VSPHERE_VOLUME).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        21: object("quobyte", &QUOBYTE).inside(2),
        /// Not supported by skiff as an inline volume. Use a PersistentVolumeClaim and the vendor's
        /// CSI driver.
        22: object("azureDisk", &AZURE_DISK).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        23: object("photonPersistentDisk", &PHOTON_PERSISTENT_DISK).inside(2),
        /// Secrets, ConfigMaps, pod fields and service account tokens combined in one directory.
        26: object("projected", &PROJECTED).inside(2),
        /// Not supported by skiff as an inline volume. Use a PersistentVolumeClaim and the vendor's
        /// CSI driver.
        24: object("portworxVolume", &PORTWORX).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        25: object("scaleIO", &SCALE_IO).inside(2),
        /// Not supported by skiff. Use a CSI driver.
        27: object("storageos", &STORAGE_OS).inside(2),
        /// An inline CSI volume that is deleted with the pod. The CSIDriver must allow the
        /// Ephemeral mode.
        28: object("csi", &CSI).inside(2),
        /// A PersistentVolumeClaim that is created for this pod and deleted with it.
        29: object("ephemeral", &EPHEMERAL).inside(2),
        /// The content of an OCI image, mounted read-only.
        30: object("image", &IMAGE_VOLUME).inside(2),
    }

    /// A file or directory on the node.
    pub(crate) static HOST_PATH = "HostPathVolumeSource" {
        /// Path on the node.
        1: string("path").required(),
        /// What must exist at the path: Directory, File, Socket, CharDevice or BlockDevice.
        /// DirectoryOrCreate and FileOrCreate create it if it is missing. Empty skips the check.
        2: text("type", "HostPathType").pointer().or(""),
    }

    /// A scratch directory that is deleted with the pod.
    static EMPTY_DIR = "EmptyDirVolumeSource" {
        /// Empty uses the node's disk. Memory uses a tmpfs, which counts toward memory limits.
        1: text("medium", "StorageMedium"),
        /// Maximum size. A pod that exceeds it on disk is evicted. In memory, writes beyond it
        /// fail.
        2: quantity("sizeLimit"),
    }

    /// Maps a key to a file in the volume.
    static KEY_TO_PATH = "KeyToPath" {
        /// Key whose value becomes the file's content.
        1: string("key").required(),
        /// Path of the file, relative to the volume.
        2: string("path").required(),
        /// Permission bits of the file, overriding defaultMode.
        3: int32("mode").pointer(),
    }

    /// Exposes the keys of a Secret as files.
    static SECRET_VOLUME = "SecretVolumeSource" {
        /// Name of the Secret, in the pod's namespace.
        1: string("secretName"),
        /// Keys to expose, and their paths. By default, every key becomes a file of the same name.
        2: objects("items", &KEY_TO_PATH),
        /// Permission bits of the files. Defaults to 0644, which is 420 in JSON.
        3: int32("defaultMode").pointer().or_int(0o644),
        /// If true, the pod starts even if the Secret or a listed key is missing.
        4: boolean("optional").pointer(),
    }

    /// Exposes the keys of a ConfigMap as files.
    static CONFIG_MAP_VOLUME = "ConfigMapVolumeSource" {
        /// Name of the ConfigMap, in the pod's namespace.
        1: string("name").inside(1),
        /// Keys to expose, and their paths. By default, every key becomes a file of the same name.
        2: objects("items", &KEY_TO_PATH),
        /// Permission bits of the files. Defaults to 0644, which is 420 in JSON.
        3: int32("defaultMode").pointer().or_int(0o644),
        /// If true, the pod starts even if the ConfigMap or a listed key is missing.
        4: boolean("optional").pointer(),
    }

    /// Exposes information about the pod as files.
    static DOWNWARD_API_VOLUME = "DownwardAPIVolumeSource" {
        /// Files to create.
        1: objects("items", &DOWNWARD_API_FILE),
        /// Permission bits of the files. Defaults to 0644, which is 420 in JSON.
        2: int32("defaultMode").pointer().or_int(0o644),
    }

    /// A file that holds information about the pod.
    static DOWNWARD_API_FILE = "DownwardAPIVolumeFile" {
        /// Path of the file, relative to the volume.
        1: string("path").required(),
        /// The pod field to write, such as metadata.labels.
        2: object("fieldRef", &OBJECT_FIELD_SELECTOR),
        /// The container request or limit to write.
        3: object("resourceFieldRef", &RESOURCE_FIELD_SELECTOR),
        /// Permission bits of the file, overriding defaultMode.
        4: int32("mode").pointer(),
    }

    /// Combines several sources in one directory.
    static PROJECTED = "ProjectedVolumeSource" {
        /// Sources of the files.
        1: objects("sources", &VOLUME_PROJECTION).required(),
        /// Permission bits of the files. Defaults to 0644, which is 420 in JSON.
        2: int32("defaultMode").pointer().or_int(0o644),
    }

    /// One source of a projected volume. Set one field.
    static VOLUME_PROJECTION = "VolumeProjection" {
        /// Keys of a Secret.
        1: object("secret", &SECRET_PROJECTION),
        /// Fields of the pod.
        2: object("downwardAPI", &DOWNWARD_API_PROJECTION),
        /// Keys of a ConfigMap.
        3: object("configMap", &CONFIG_MAP_PROJECTION),
        /// A token for the pod's ServiceAccount.
        4: object("serviceAccountToken", &SERVICE_ACCOUNT_TOKEN_PROJECTION),
        /// CA certificates from ClusterTrustBundles. Not supported by skiff: the mount fails unless
        /// optional is true.
        5: object("clusterTrustBundle", &CLUSTER_TRUST_BUNDLE_PROJECTION),
    }

    /// Exposes the keys of a Secret as files.
    static SECRET_PROJECTION = "SecretProjection" {
        /// Name of the Secret, in the pod's namespace.
        1: string("name").inside(1),
        /// Keys to expose, and their paths. By default, every key becomes a file of the same name.
        2: objects("items", &KEY_TO_PATH),
        /// If true, the pod starts even if the Secret or a listed key is missing.
        4: boolean("optional").pointer(),
    }

    /// Exposes the keys of a ConfigMap as files.
    static CONFIG_MAP_PROJECTION = "ConfigMapProjection" {
        /// Name of the ConfigMap, in the pod's namespace.
        1: string("name").inside(1),
        /// Keys to expose, and their paths. By default, every key becomes a file of the same name.
        2: objects("items", &KEY_TO_PATH),
        /// If true, the pod starts even if the ConfigMap or a listed key is missing.
        4: boolean("optional").pointer(),
    }

    /// Exposes information about the pod as files.
    static DOWNWARD_API_PROJECTION = "DownwardAPIProjection" {
        /// Files to create.
        1: objects("items", &DOWNWARD_API_FILE),
    }

    /// A service account token that the kubelet renews before it expires.
    static SERVICE_ACCOUNT_TOKEN_PROJECTION = "ServiceAccountTokenProjection" {
        /// Audience of the token. Defaults to the API server.
        1: string("audience"),
        /// Lifetime of the token in seconds. Defaults to 3600, and must be at least 600.
        2: int64("expirationSeconds").pointer().or_int(3600),
        /// Path of the token file, relative to the volume.
        3: string("path").required(),
    }

    /// CA certificates from ClusterTrustBundles. Not supported by skiff.
    static CLUSTER_TRUST_BUNDLE_PROJECTION = "ClusterTrustBundleProjection" {
        /// Name of one bundle.
        1: string("name").pointer(),
        /// Selects the bundles of this signer.
        2: string("signerName").pointer(),
        /// Selects among the signer's bundles by label.
        3: object("labelSelector", &LABEL_SELECTOR),
        /// If true, the pod starts without the bundle.
        5: boolean("optional").pointer(),
        /// Path of the file, relative to the volume.
        4: string("path").required(),
    }

    /// Uses the volume that is bound to a PersistentVolumeClaim.
    static PERSISTENT_VOLUME_CLAIM_SOURCE = "PersistentVolumeClaimVolumeSource" {
        /// Name of the claim, in the pod's namespace.
        1: string("claimName").required(),
        /// Mount the volume read-only in all containers.
        2: boolean("readOnly"),
    }

    /// A volume provided by a CSI driver.
    static CSI = "CSIVolumeSource" {
        /// Name of the CSI driver.
        1: string("driver").required(),
        /// Mount the volume read-only.
        2: boolean("readOnly").pointer(),
        /// Filesystem type, such as ext4 or xfs.
        3: string("fsType").pointer(),
        /// Driver-specific parameters.
        4: string_map("volumeAttributes"),
        /// Secret passed to the driver when it mounts the volume for a pod.
        5: object("nodePublishSecretRef", &LOCAL_OBJECT_REFERENCE),
    }

    /// A volume whose claim is created and deleted with the pod.
    static EPHEMERAL = "EphemeralVolumeSource" {
        /// Template for the claim, which is named POD-VOLUME.
        1: object("volumeClaimTemplate", &PERSISTENT_VOLUME_CLAIM_TEMPLATE),
    }

    /// The template from which a PersistentVolumeClaim is created.
    static PERSISTENT_VOLUME_CLAIM_TEMPLATE = "PersistentVolumeClaimTemplate" {
        /// Labels and annotations for the claim.
        1: object("metadata", &OBJECT_META).always(),
        /// Spec for the claim.
        2: object("spec", &PERSISTENT_VOLUME_CLAIM_SPEC).required(),
    }

    /// Mounts the content of an OCI image.
    static IMAGE_VOLUME = "ImageVolumeSource" {
        /// Image to mount, written like a container's image.
        1: string("reference"),
        /// Always, IfNotPresent or Never, with the same default as a container's imagePullPolicy.
        2: text("pullPolicy", "PullPolicy").one_of(&PULL_POLICY),
    }
}
