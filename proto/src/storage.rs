//! Which volume serves which claim, and from where: what the binding controller, the scheduler and
//! the kubelet have to agree on. Rules and annotations are upstream's.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::go_duration::GoDuration;
use crate::model::{PersistentVolume, PersistentVolumeClaim, Pod, StorageClass, Volume};
use crate::placement::NodeTerm;
use crate::quantity::Quantity;
use crate::selector::Labels;
use crate::{ObjectKey, Timestamp};

/// On a claim: its volume is its own for good.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On a claim or a volume: nobody had asked for this very pair.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a volume that was made for a claim.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// On a claim: where the scheduler will place its first pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// On a claim that `skiff migrate` copied without a volume: the source may still bind the original.
pub const HELD: &str = "skiff.dev/held-by-migrate";
pub const IS_DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
/// What older manifests say instead.
const IS_DEFAULT_CLASS_BETA: &str = "storageclass.beta.kubernetes.io/is-default-class";
pub const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";
pub const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
pub const ATTRIBUTES_CLASS_PROTECTION: &str = "kubernetes.io/vac-protection";
/// The provisioner of classes whose volumes administrators make.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// The provisioner, and the driver, of volumes that are folders of a node.
pub const LOCAL: &str = "skiff.dev/local";
/// The label of such a volume that names its node, and its finalizer: the kubelet there takes it
/// away when the folder is gone, or left to its owner.
pub const LOCAL_NODE: &str = "skiff.dev/node";
pub const LOCAL_FOLDER: &str = "skiff.dev/folder";
/// On such a volume, written by its kubelet: the folder was made, so a missing one means lost data.
pub const FOLDER_MADE: &str = "skiff.dev/folder-made";
/// On such a volume, written by its kubelet: the ID of the move for which no pod can use it. While it is there,
/// the volume may be given another node.
pub const MOVE: &str = "skiff.dev/move";
/// On a Node: how much room its disk has for such folders, as the kubelet saw it last.
pub const VOLUMES_FREE: &str = "skiff.dev/volumes-free";
/// On a Node: whether such folders are kept to the size of their claims.
pub const VOLUME_SIZES: &str = "skiff.dev/volume-sizes";
/// On a volume that is to be emptied for the next claim: it is, once that finalizer is gone.
pub const RECYCLING: &str = "skiff.dev/recycling";

/// A StorageClass parameter, copied to its volumes: how long a deleted volume stays in the trash.
pub const TRASH_RETENTION: &str = "trashRetention";
/// The entries of a volumes directory that are not volumes.
pub const TRASH_DIR: &str = ".trash";
pub const STAGING_DIR: &str = ".restoring";
pub const OWNER_FILE: &str = ".owner";
/// A StorageClass parameter: the directory that has its volumes, in [`NODE_PATH_VOLUMES`].
pub const NODE_PATH: &str = "nodePath";
pub const NODE_PATH_VOLUMES: &str = "skiff-volumes";
/// On a Node: a JSON object with a [`NodePathStatus`] for each `nodePath`.
pub const NODE_PATHS: &str = "skiff.dev/node-paths";
/// On a volume: the volume whose files it starts with. It has them once it has [`FOLDER_MADE`].
pub const CLONE_SOURCE: &str = "skiff.dev/clone-source";
/// The kernel's `NAME_MAX`.
const FILE_NAME_MAX_BYTES: usize = 255;

/// Where a `skiff-local` volume is on its node. Its `volumeHandle` is `NAME`, or
/// `NODE_PATH/skiff-volumes/NAME`, which a node without support for `nodePath` rejects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location<'a> {
    /// `None` for `<data-dir>/volumes`.
    pub node_path: Option<&'a str>,
    pub name: &'a str,
}

impl<'a> Location<'a> {
    /// `None` if the volume's handle is invalid.
    pub fn of(volume: &'a PersistentVolume) -> Option<Self> {
        Self::parse(&volume.spec.csi.as_ref()?.volume_handle)
    }

    /// `None` if the handle is invalid.
    pub fn parse(handle: &'a str) -> Option<Self> {
        let location = match handle.rsplit_once('/') {
            None => Self { node_path: None, name: handle },
            Some((dir, name)) => {
                let path = dir.strip_suffix(NODE_PATH_VOLUMES)?.strip_suffix('/')?;
                Self { node_path: Some(path), name }
            }
        };
        location.is_valid().then_some(location)
    }

    pub fn is_valid(&self) -> bool {
        is_file_name(self.name)
            && ![TRASH_DIR, STAGING_DIR, OWNER_FILE].contains(&self.name)
            && self.node_path.is_none_or(is_node_path)
    }

    pub fn handle(&self) -> String {
        match self.node_path {
            Some(path) => format!("{path}/{NODE_PATH_VOLUMES}/{}", self.name),
            None => self.name.to_owned(),
        }
    }
}

fn is_file_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains('/') && name.len() <= FILE_NAME_MAX_BYTES
}

fn is_node_path(path: &str) -> bool {
    let is_step = |name| is_file_name(name) && name != NODE_PATH_VOLUMES;
    path.strip_prefix('/').is_some_and(|path| path.split('/').all(is_step))
        && !path.contains(char::is_control)
}

/// The `nodePath` of a class, without a final slash.
pub fn node_path(class: &StorageClass) -> Result<Option<&str>, NodePathError> {
    class.parameters.get(NODE_PATH).map(|text| parse_node_path(text)).transpose()
}

pub fn parse_node_path(text: &str) -> Result<&str, NodePathError> {
    let path = Some(text.trim_end_matches('/')).filter(|path| is_node_path(path));
    path.ok_or_else(|| NodePathError::Invalid(text.to_owned()))
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodePathError {
    #[error(
        "the StorageClass's nodePath {0:?} must be an absolute path such as /mnt/disk, without . or .. or {NODE_PATH_VOLUMES} in it"
    )]
    Invalid(String),
    #[error("its release of skiff does not support nodePath or clones: upgrade it")]
    Unsupported,
    #[error("it has not reported the nodePath {0}")]
    NotReported(String),
    #[error("{0}")]
    Unusable(String),
}

/// What a node reports about one `nodePath`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum NodePathStatus {
    /// `quota` is true if the file system enforces the sizes of volumes.
    Usable {
        free: Quantity,
        quota: bool,
    },
    Unusable {
        error: String,
    },
}

/// The free space that a Node reports for `skiff-local` volumes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct VolumeSpace {
    /// In `<data-dir>/volumes`.
    pub default_bytes: Option<i64>,
    /// `None` for a node whose release has neither `nodePath` nor clones.
    pub node_paths: Option<BTreeMap<String, NodePathStatus>>,
}

impl VolumeSpace {
    pub fn read(annotations: &BTreeMap<String, String>) -> Self {
        let node_paths =
            annotations.get(NODE_PATHS).and_then(|json| serde_json::from_str(json).ok());
        Self { default_bytes: volumes_free(annotations), node_paths }
    }

    /// The free bytes, if they are known. Fails if the node cannot use the directory.
    pub fn free(&self, node_path: Option<&str>) -> Result<Option<i64>, NodePathError> {
        let Some(path) = node_path else { return Ok(self.default_bytes) };
        match self.node_paths.as_ref().ok_or(NodePathError::Unsupported)?.get(path) {
            Some(NodePathStatus::Usable { free, .. }) => Ok(Some(free.value())),
            Some(NodePathStatus::Unusable { error }) => Err(NodePathError::Unusable(error.clone())),
            None => Err(NodePathError::NotReported(path.to_owned())),
        }
    }
}

/// The name of the claim, in the same namespace, that this claim is to be a clone of.
pub fn source_claim(claim: &PersistentVolumeClaim) -> Option<&str> {
    let source = claim.spec.data_source_ref.as_ref().filter(|source| {
        source.api_group.is_empty()
            && source.kind == "PersistentVolumeClaim"
            && (source.namespace.is_empty() || source.namespace == claim.metadata.namespace)
    });
    source.map(|source| &*source.name)
}

/// For a clone that does not have its files yet, the name of the volume to copy.
pub fn pending_clone_source(volume: &PersistentVolume) -> Option<&str> {
    let annotations = &volume.metadata.annotations;
    let source = annotations.get(CLONE_SOURCE).filter(|_| !annotations.contains_key(FOLDER_MADE));
    source.map(String::as_str)
}

/// A deleted `skiff-local` volume in a node's trash. Nodes store it and send it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrashEntry {
    pub id: String,
    /// The name and the spec of the deleted PersistentVolume.
    pub volume: PersistentVolume,
    pub deleted: Timestamp,
    pub expires: Timestamp,
    pub bytes: u64,
    /// The volume was not deleted: an undelete or a move replaced these files.
    pub replaced: bool,
    /// A move left these files, and the volume is on another node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moved: bool,
    /// The newest modification time of its files. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modified: Option<Timestamp>,
    /// It was a directory that no volume used, and not a deleted volume, so it neither expires nor is erased for space.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
}

impl TrashEntry {
    /// `None` if the entry's record is damaged.
    pub fn claim(&self) -> Option<ObjectKey> {
        let claim = self.volume.spec.claim_ref.as_ref()?;
        Some(ObjectKey::new(&*claim.namespace, &*claim.name))
    }
}

impl fmt::Display for TrashEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "deleted volume {}", self.id)?;
        self.claim().map_or(Ok(()), |claim| write!(f, " of claim {claim}"))
    }
}

/// The value of [`TRASH_RETENTION`], or `None` if it is invalid.
pub fn parse_retention(text: &str) -> Option<Duration> {
    text.trim().parse::<GoDuration>().ok()?.positive()
}

/// Where a claim will be used.
#[derive(Debug, Clone, Copy)]
pub enum Topology<'a> {
    Any,
    /// On the node of this name and labels.
    Node(&'a str, &'a Labels),
    /// Its first consumer decides, and there is none yet.
    WaitsForConsumer,
}

fn size(of: &BTreeMap<String, Quantity>) -> i128 {
    of.get("storage").map_or(0, Quantity::nanos)
}

/// What a claim asks for, in bytes.
pub fn requested(claim: &PersistentVolumeClaim) -> i64 {
    claim.spec.resources.requests.get("storage").map_or(0, Quantity::value)
}

/// The room for folders that a Node tells of.
pub fn volumes_free(annotations: &BTreeMap<String, String>) -> Option<i64> {
    annotations.get(VOLUMES_FREE).and_then(|free| Quantity::parse(free)).map(|free| free.value())
}

pub fn class_of(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.storage_class_name.as_deref().unwrap_or_default()
}

/// The claim behind a pod's volume: one that it names, or the one that is made for it.
pub fn claim_name<'a>(pod: &Pod, volume: &'a Volume) -> Option<Cow<'a, str>> {
    if let Some(claim) = &volume.persistent_volume_claim {
        return Some(Cow::Borrowed(&claim.claim_name));
    }
    volume.ephemeral.as_ref()?;
    Some(Cow::Owned(format!("{}-{}", pod.metadata.name, volume.name)))
}

/// Whether the claim of an ephemeral volume was made for this pod: another may have its name.
pub fn is_made_for_pod(claim: &PersistentVolumeClaim, pod_uid: &str) -> bool {
    claim.metadata.controller().is_some_and(|owner| owner.uid == pod_uid)
}

/// Upstream's words for a claim that is in the place of an ephemeral volume's.
pub fn not_made_for_pod(namespace: &str, claim: &str, pod: &str) -> String {
    format!("PVC {namespace}/{claim} was not created for pod {namespace}/{pod} (pod is not owner)")
}

/// Whether one pod alone may use the volume or claim of these access modes.
pub fn is_for_one_pod(access_modes: &[String]) -> bool {
    access_modes == ["ReadWriteOncePod"]
}

pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    !claim.spec.volume_name.is_empty() && claim.metadata.annotations.contains_key(BIND_COMPLETED)
}

pub fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.metadata.annotations.get(SELECTED_NODE).map(String::as_str)
}

/// Whether the volume names this claim, or one of its name that is still to come.
pub fn is_kept_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let meta = &claim.metadata;
    volume.spec.claim_ref.as_ref().is_some_and(|kept| {
        kept.namespace == meta.namespace
            && kept.name == meta.name
            && (kept.uid.is_empty() || kept.uid == meta.uid)
    })
}

/// Why a volume cannot serve a claim, whoever wants it to.
pub fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let (has, wants) = (&volume.spec, &claim.spec);
    if size(&has.capacity) < size(&wants.resources.requests) {
        Some("requested PV is too small")
    } else if is_block(&has.volume_mode) != is_block(&wants.volume_mode) {
        Some("incompatible volumeMode")
    } else if !wants.access_modes.iter().all(|mode| has.access_modes.contains(mode)) {
        Some("incompatible accessMode")
    } else {
        None
    }
}

fn is_block(mode: &str) -> bool {
    mode == "Block"
}

/// The nodes that a volume can be used on.
#[derive(Debug)]
pub struct Reach(Option<Vec<NodeTerm>>);

impl Reach {
    pub fn of(volume: &PersistentVolume) -> Self {
        let affinity = volume.spec.node_affinity.as_ref().and_then(|a| a.required.as_ref());
        let compile = |term| NodeTerm::compile(term);
        Self(affinity.map(|nodes| nodes.node_selector_terms.iter().map(compile).collect()))
    }

    pub fn has(&self, node: &str, labels: &Labels) -> bool {
        self.0.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(node, labels)))
    }
}

pub fn reaches(volume: &PersistentVolume, node: &str, labels: &Labels) -> bool {
    Reach::of(volume).has(node, labels)
}

/// The volume that is kept for a claim; else the smallest free one that fits. Without a node, fewer access modes
/// count first, so that a shared volume stays free for a claim that needs it.
pub fn matching<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
    topology: Topology<'_>,
) -> Option<&'a PersistentVolume> {
    let in_reach = |volume: &&PersistentVolume| match topology {
        Topology::Node(node, labels) => reaches(volume, node, labels),
        Topology::Any => true,
        Topology::WaitsForConsumer => is_kept_for(volume, claim),
    };
    fitting(claim, volumes).filter(in_reach).min_by_key(|volume| {
        let (is_free, size, name) = rank(volume, claim);
        let modes =
            if matches!(topology, Topology::Any) { volume.spec.access_modes.len() } else { 0 };
        (is_free, modes, size, name)
    })
}

/// Of several volumes that fit, a claim gets the one of the lowest rank.
pub fn rank<'a>(
    volume: &'a PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> (bool, i128, &'a str) {
    (!is_kept_for(volume, claim), size(&volume.spec.capacity), &volume.metadata.name)
}

/// The volumes that a claim may have, wherever they are.
pub fn fitting<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
) -> impl Iterator<Item = &'a PersistentVolume> {
    let selector = claim.spec.selector.as_ref().map(|selector| selector.compile());
    let selected = move |labels: &Labels| match &selector {
        None => true,
        Some(selector) => selector.as_ref().is_ok_and(|selector| selector.matches(labels)),
    };
    let free = move |volume: &PersistentVolume| {
        volume.spec.claim_ref.is_none()
            && volume.status.phase == "Available"
            && volume.spec.storage_class_name == class_of(claim)
            && volume.spec.volume_attributes_class_name.as_deref().unwrap_or_default()
                == claim.spec.volume_attributes_class_name
            && selected(&volume.metadata.labels)
    };
    // Nearly all are somebody's: that is seen first.
    volumes.into_iter().filter(move |volume| {
        (is_kept_for(volume, claim) || free(volume))
            && volume.metadata.deletion_timestamp.is_none()
            && mismatch(volume, claim).is_none()
    })
}

/// The class of claims that name none: of several the newest.
pub fn default_class<'a>(
    classes: impl IntoIterator<Item = &'a StorageClass>,
) -> Option<&'a StorageClass> {
    let is_default = |class: &&StorageClass| {
        is_default_class(|key| class.metadata.annotations.get(key).map(String::as_str))
    };
    let default = classes.into_iter().filter(is_default);
    default.min_by_key(|c| (Reverse(c.metadata.creation_timestamp), c.metadata.name.clone()))
}

/// Whether a class with these annotations is a default one.
pub fn is_default_class<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> bool {
    [IS_DEFAULT_CLASS, IS_DEFAULT_CLASS_BETA].iter().any(|key| annotation(key) == Some("true"))
}

/// True if no volume may be chosen or provisioned for the claim.
pub fn is_held(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.volume_name.is_empty() && claim.metadata.annotations.contains_key(HELD)
}

/// Whether volumes of this class wait for the first pod that uses them.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode == "WaitForFirstConsumer"
}

/// Whether a volume of this class can be made for a pod on this node.
pub fn is_made_for(class: &StorageClass, labels: &Labels) -> bool {
    let topologies = &class.allowed_topologies;
    class.provisioner != NO_PROVISIONER
        && (topologies.is_empty()
            || topologies.iter().any(|term| {
                term.match_label_expressions.iter().all(|wanted| {
                    labels.get(&wanted.key).is_some_and(|value| wanted.values.contains(value))
                })
            }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn claim(spec: Value) -> PersistentVolumeClaim {
        let claim =
            json!({"metadata": {"name": "data", "namespace": "shop", "uid": "u"}, "spec": spec});
        serde_json::from_value(claim).expect("a claim")
    }

    fn volume(name: &str, size: &str, more: Value) -> PersistentVolume {
        let mut spec = json!({"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"]});
        for (key, value) in more.as_object().into_iter().flatten() {
            spec[key] = value.clone();
        }
        let volume = json!({"metadata": {"name": name, "labels": {"disk": name}}, "spec": spec,
                            "status": {"phase": "Available"}});
        serde_json::from_value(volume).expect("a volume")
    }

    #[test]
    fn a_shared_volume_is_taken_last() {
        let shared = json!({"accessModes": ["ReadWriteOnce", "ReadWriteMany"]});
        let volumes = [volume("shared", "5Gi", shared), volume("single", "10Gi", json!({}))];
        let claim = claim(json!({"accessModes": ["ReadWriteOnce"]}));
        let found = matching(&claim, &volumes, Topology::Any).expect("a volume");
        assert_eq!(found.metadata.name, "single");
    }

    #[test]
    fn the_smallest_that_fits_is_taken() {
        let on_n1 = json!({"required": {"nodeSelectorTerms": [
            {"matchExpressions": [{"key": "host", "operator": "In", "values": ["n1"]}]}]}});
        let volumes = [
            volume("large", "100Gi", json!({})),
            volume("fast", "5Gi", json!({"storageClassName": "fast"})),
            volume("near", "6Gi", json!({"nodeAffinity": on_n1})),
            volume("middle", "10Gi", json!({})),
            volume("small", "1Gi", json!({})),
            volume("kept", "200Gi", json!({"claimRef": {"namespace": "shop", "name": "kept"}})),
        ];
        let check = |spec: Value, topology: Topology<'_>, expected: &str| {
            let mut wanted = json!({"accessModes": ["ReadWriteOnce"],
                                    "resources": {"requests": {"storage": "2Gi"}}});
            for (key, value) in spec.as_object().into_iter().flatten() {
                wanted[key] = value.clone();
            }
            let found = matching(&claim(wanted), &volumes, topology);
            assert_eq!(found.map_or("", |v| &v.metadata.name), expected, "{spec} {topology:?}");
        };
        let (n1, n2) = (
            Labels::from([("host".into(), "n1".into())]),
            Labels::from([("host".into(), "n2".into())]),
        );
        check(json!({}), Topology::Node("n1", &n1), "near");
        check(json!({}), Topology::Node("n2", &n2), "middle");
        check(json!({}), Topology::WaitsForConsumer, "");
        check(json!({"storageClassName": "fast"}), Topology::Any, "fast");
        check(json!({"accessModes": ["ReadWriteMany"]}), Topology::Any, "");
        check(json!({"volumeAttributesClassName": "gold"}), Topology::Any, "");
        check(json!({"volumeMode": "Block"}), Topology::Any, "");
        check(json!({"selector": {"matchLabels": {"disk": "large"}}}), Topology::Any, "large");
        let mut own = claim(json!({"accessModes": ["ReadWriteOnce"]}));
        own.metadata.name = "kept".into();
        let found =
            matching(&own, &volumes, Topology::WaitsForConsumer).expect("one is kept for it");
        assert_eq!(found.metadata.name, "kept");
    }

    #[test]
    fn a_handle_names_one_entry_of_a_volumes_directory() {
        let check = |handle: &str| {
            let volume = volume("v", "1Gi", json!({"csi": {"volumeHandle": handle}}));
            Location::of(&volume).map(|location| location.handle())
        };
        for valid in ["pvc-1", "/mnt/my disk/skiff-volumes/pvc-1"] {
            assert_eq!(check(valid).as_deref(), Some(valid));
        }
        let invalid = "/etc/ssh /skiff-volumes/a mnt/skiff-volumes/a /mnt/skiff-volumes/.. \
            /mnt/skiff-volumes/ /mnt/../skiff-volumes/a /mnt/my-skiff-volumes/a /mnt//skiff-volumes/a \
            /mnt/skiff-volumes/a/skiff-volumes/b /mnt/skiff-volumes/.owner /a\nb/skiff-volumes/a";
        invalid.split(' ').for_each(|handle| assert_eq!(check(handle), None, "{handle}"));
        assert_eq!(parse_node_path("/mnt/disk/"), Ok("/mnt/disk"));
        assert!(["", "/", "disk"].iter().all(|path| parse_node_path(path).is_err()));
    }

    #[test]
    fn the_newest_default_class_counts() {
        let class = |name: &str, (key, default): (&str, &str), created: &str| -> StorageClass {
            let metadata = json!({"name": name, "creationTimestamp": created,
                                  "annotations": {key: default}});
            serde_json::from_value(json!({"metadata": metadata})).expect("a class")
        };
        let classes = [
            class("old", (IS_DEFAULT_CLASS, "true"), "2024-01-01T00:00:00Z"),
            class("new", (IS_DEFAULT_CLASS_BETA, "true"), "2024-02-01T00:00:00Z"),
            class("no", (IS_DEFAULT_CLASS, "false"), "2024-03-01T00:00:00Z"),
        ];
        assert_eq!(default_class(&classes).map(|c| &*c.metadata.name), Some("new"));
        assert_eq!(default_class(&classes[2..]), None);
    }
}
