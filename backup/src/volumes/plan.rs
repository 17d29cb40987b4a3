//! Which volumes a backup copies together, and which objects the restore of a claim needs. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod};
use skiff_proto::storage::{self, FOLDER_MADE, LOCAL, LOCAL_FOLDER, LOCAL_NODE, Location};
use skiff_proto::{ObjectKey, Timestamp};

/// The annotation of a new volume until a restore has written its data.
pub const RESTORING: &str = "skiff.dev/restoring";
const MAX_NAMED_IMAGES: usize = 20;
/// The kubelet reads the annotations that contain one of these.
const POD_ANNOTATIONS: [&str; 2] = ["skiff.dev/backup-", "hook.backup.velero.io/command"];

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Index {
    /// The server that made the backup.
    pub node: String,
    pub all_nodes: Vec<String>,
    /// Of the snapshot.
    pub cluster_id: u64,
    pub revision: i64,
    pub has_manifests: bool,
    /// In version 1, the position is the number in the archive's file name.
    pub volumes: Vec<Volume>,
    /// The UID of `kube-system`, which unlike the cluster ID survives a restore. Version 1 lacks it.
    #[serde(default)]
    pub cluster_uid: Option<String>,
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The paths of the manifests of each other server. Earlier releases did not include them.
    #[serde(default)]
    pub server_manifests: Option<BTreeMap<String, Vec<String>>>,
    /// The imported or otherwise pinned images that were in use.
    #[serde(default)]
    pub pinned_images: Vec<String>,
}

impl Index {
    /// What no backup can hold, as a sentence.
    pub fn not_included(&self) -> String {
        let mut names =
            self.pinned_images.iter().take(MAX_NAMED_IMAGES).cloned().collect::<Vec<_>>();
        if self.pinned_images.len() > MAX_NAMED_IMAGES {
            names.push(format!("and {} more", self.pinned_images.len() - MAX_NAMED_IMAGES));
        }
        let images =
            if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) };
        format!(
            "Not in the backup: imported images{images}, static pods, and the files in /etc/skiff."
        )
        .replace(char::is_control, " ")
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Volume {
    pub volume: PersistentVolume,
    /// `None` for a retained volume whose claim was deleted.
    pub claim: Option<PersistentVolumeClaim>,
    pub data: Data,
    /// The newest modification time of its files. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modified: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Data {
    /// No pod has used the volume, so it has no directory.
    Unused,
    Archive {
        bytes: u64,
    },
    Skipped {
        reason: String,
    },
    Excluded,
    /// The volume was being deleted or restored.
    Absent,
}

pub fn is_local(volume: &PersistentVolume) -> bool {
    volume.spec.csi.as_ref().is_some_and(|csi| csi.driver == LOCAL)
}

pub fn is_restoring(volume: &PersistentVolume) -> bool {
    volume.metadata.annotations.contains_key(RESTORING)
}

pub fn node_of(volume: &PersistentVolume) -> &str {
    volume.metadata.labels.get(LOCAL_NODE).map_or("", String::as_str)
}

/// The `nodeAffinity` of a volume on this node.
pub fn node_affinity(node: &str) -> Value {
    let on_node = json!({"key": "metadata.name", "operator": "In", "values": [node]});
    json!({"required": {"nodeSelectorTerms": [{"matchFields": [on_node]}]}})
}

impl Volume {
    /// `NAMESPACE/NAME` of the claim that has or had the volume.
    pub fn claim_key(&self) -> Option<String> {
        self.volume
            .spec
            .claim_ref
            .as_ref()
            .map(|claim| format!("{}/{}", claim.namespace, claim.name))
    }

    /// Of the claim that has or had the volume. It is empty if there was none.
    pub fn namespace(&self) -> &str {
        self.volume.spec.claim_ref.as_ref().map_or("", |claim| &claim.namespace)
    }

    pub fn label(&self) -> String {
        match self.claim_key().filter(|_| self.claim.is_some()) {
            Some(key) => format!("claim {key}"),
            None => format!("volume {}", self.volume.metadata.name),
        }
    }

    /// Of its directory in the restic snapshot.
    pub fn path(&self) -> String {
        match self.claim_key().filter(|_| self.claim.is_some()) {
            Some(key) => format!("volumes/{key}"),
            None => format!("unclaimed/{}", self.volume.metadata.name),
        }
    }

    pub fn is_included(&self) -> bool {
        matches!(self.data, Data::Unused | Data::Archive { .. })
    }

    pub fn bytes(&self) -> u64 {
        if let Data::Archive { bytes } = self.data { bytes } else { 0 }
    }

    /// With a claim of this name. A volume that had no claim gets one that fits it.
    pub fn claimed_as(&self, key: &ObjectKey) -> Self {
        let mut claim = self.claim.clone().unwrap_or_else(|| {
            let (spec, mut claim) = (&self.volume.spec, PersistentVolumeClaim::default());
            claim.spec.access_modes.clone_from(&spec.access_modes);
            claim.spec.storage_class_name = Some(spec.storage_class_name.clone());
            claim.spec.resources.requests.clone_from(&spec.capacity);
            claim
        });
        (claim.metadata.namespace, claim.metadata.name) =
            (key.namespace.to_string(), key.name.to_string());
        Self { claim: Some(claim), ..self.clone() }
    }

    pub fn node(&self) -> &str {
        node_of(&self.volume)
    }

    /// Where its directory is, or as an error its invalid handle.
    pub fn location(&self) -> Result<Location<'_>, &str> {
        let handle = self.volume.spec.csi.as_ref().map_or("", |csi| &csi.volume_handle);
        Location::of(&self.volume).ok_or(handle)
    }

    pub fn skipped(&self) -> Option<&str> {
        match &self.data {
            Data::Skipped { reason } => Some(reason),
            _ => None,
        }
    }
}

/// The `skiff-local` volumes, except those that are about to be removed, or wait for a restore without a claim.
pub fn volumes(all: Vec<PersistentVolume>, claims: &[PersistentVolumeClaim]) -> Vec<Volume> {
    let with_claim = |volume: PersistentVolume| {
        let claim = claims.iter().find(|claim| storage::is_kept_for(&volume, claim)).cloned();
        let is_passing = volume.metadata.deletion_timestamp.is_some() || is_restoring(&volume);
        (claim.is_some() || !is_passing).then_some(Volume {
            volume,
            claim,
            data: Data::Unused,
            modified: None,
        })
    };
    all.into_iter().filter(is_local).filter_map(with_claim).collect()
}

/// False if `now` is another volume, or is losing its data because its claim is gone.
pub fn keeps_data(before: &PersistentVolume, now: &PersistentVolume) -> bool {
    let is_reclaimed =
        now.spec.persistent_volume_reclaim_policy != "Retain" && now.status.phase == "Released";
    let is_deleted = now.metadata.deletion_timestamp.is_some() && now.status.phase != "Bound";
    before.metadata.uid == now.metadata.uid && !is_reclaimed && !is_deleted
}

/// Volumes that are copied while the same pods are held. Both are positions in the inputs of [`groups`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Group {
    pub pods: BTreeSet<usize>,
    pub volumes: BTreeSet<usize>,
}

/// A pod is held once, for all of its volumes, so that they are consistent with each other.
pub fn groups(volumes: &[Volume], pods: &[Pod]) -> Vec<Group> {
    let alone = |number| Group { volumes: BTreeSet::from([number]), ..Group::default() };
    let included = (0..volumes.len()).filter(|number| volumes[*number].is_included());
    let mut groups: Vec<_> = included.map(alone).collect();
    for (number, pod) in pods.iter().enumerate().filter(|(_, pod)| wants_hold(pod)) {
        let claims = pod.spec.volumes.iter().filter_map(|volume| storage::claim_name(pod, volume));
        let keys: Vec<_> =
            claims.map(|name| format!("{}/{name}", pod.metadata.namespace)).collect();
        let is_used = |volume: &Volume| {
            volume.claim.is_some() && volume.claim_key().is_some_and(|key| keys.contains(&key))
        };
        let mut merged = Group { pods: BTreeSet::from([number]), ..Group::default() };
        for group in groups.extract_if(.., |g| g.volumes.iter().any(|v| is_used(&volumes[*v]))) {
            merged.pods.extend(group.pods);
            merged.volumes.extend(group.volumes);
        }
        groups.extend((!merged.volumes.is_empty()).then_some(merged));
    }
    groups
}

/// The volumes whose copy waits for a pod's hooks or freeze.
pub fn held(volumes: &[Volume], pods: &[Pod]) -> BTreeSet<usize> {
    let groups = groups(volumes, pods).into_iter().filter(|group| !group.pods.is_empty());
    groups.flat_map(|group| group.volumes).collect()
}

fn wants_hold(pod: &Pod) -> bool {
    !pod.spec.node_name.is_empty()
        && !pod.status.has_ended()
        && pod
            .metadata
            .annotations
            .keys()
            .any(|key| POD_ANNOTATIONS.iter().any(|a| key.contains(a)))
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    #[error("the backup has no claim {0}. It has: {1}")]
    NotInBackup(String, String),
    #[error(
        "several retained volumes had this claim: choose one with --claim VOLUME. They are: {0}"
    )]
    Ambiguous(String),
    #[error("the volume never had a claim: name the new one with --to-claim")]
    NoName,
    #[error("the backup has no data for this claim: {0}")]
    NoData(String),
    #[error("a pod is using the volume: stop {0} first, for example by scaling its workload to 0")]
    InUse(String),
    #[error("the claim is being deleted: wait until it is gone")]
    Terminating,
    #[error("the claim is not bound to a skiff-local volume: delete the claim first")]
    OtherVolume,
    #[error(
        "the claim's volume is on node {0}. To restore it on another node, delete the claim and set --node-name"
    )]
    Bound(String),
    #[error("the claim's node {0} no longer exists: run `{command}`", command = restore_lost())]
    NodeGone(String),
    #[error("node {0} does not exist: choose another with --node-name")]
    NoNode(String),
}

/// The command for the claims that have no data.
pub fn restore_lost() -> skiff_command::Command {
    skiff_command::backup("restore --lost-claims")
}

/// The position of a volume with data in the index. `key` is its name, or that of its current or former claim.
pub fn find_claim(index: &Index, key: &str) -> Result<usize, ClaimError> {
    let is_named =
        |v: &Volume| v.claim_key().as_deref() == Some(key) || v.volume.metadata.name == key;
    let mut found: Vec<_> = index.volumes.iter().enumerate().filter(|(_, v)| is_named(v)).collect();
    if found.iter().any(|(_, volume)| volume.claim.is_some()) {
        found.retain(|(_, volume)| volume.claim.is_some());
    }
    let (number, volume) = match found[..] {
        [only] => only,
        [] => {
            let name = |v: &Volume| v.claim_key().unwrap_or_else(|| v.volume.metadata.name.clone());
            let keys = Vec::from_iter(index.volumes.iter().map(name)).join(", ");
            return Err(ClaimError::NotInBackup(
                key.to_owned(),
                if keys.is_empty() { "none".into() } else { keys },
            ));
        }
        _ => {
            let names = Vec::from_iter(found.iter().map(|(_, v)| &*v.volume.metadata.name));
            return Err(ClaimError::Ambiguous(names.join(", ")));
        }
    };
    Err(ClaimError::NoData(match &volume.data {
        Data::Archive { .. } => return Ok(number),
        Data::Unused => "no pod had used it".to_owned(),
        Data::Excluded => "it was excluded".to_owned(),
        Data::Absent => "it was being deleted or restored".to_owned(),
        Data::Skipped { reason } => format!("it was skipped with the error {reason:?}"),
    }))
}

/// The node checks again when it replaces the data.
pub fn check_unused(claim: &str, pods: &[Pod]) -> Result<(), ClaimError> {
    let is_using =
        |pod: &&Pod| {
            let mut containers =
                pod.status.container_statuses.iter().chain(&pod.status.init_container_statuses);
            containers.any(|container| container.state.running.is_some())
                && pod.spec.volumes.iter().any(|volume| {
                    storage::claim_name(pod, volume).is_some_and(|name| name == claim)
                })
        };
    pods.iter()
        .find(is_using)
        .map_or(Ok(()), |pod| Err(ClaimError::InUse(pod.metadata.name.clone())))
}

/// What the cluster has now.
#[derive(Default)]
pub struct Observed {
    pub claim: Option<PersistentVolumeClaim>,
    /// The volume that the claim names.
    pub volume: Option<PersistentVolume>,
    /// The first one gets a claim whose own node no longer exists.
    pub nodes: Vec<String>,
}

/// Create `new_volume`, write the data, then create `new_claim`.
#[derive(Debug, PartialEq)]
pub struct ClaimPlan {
    pub node: String,
    pub volume: String,
    pub new_volume: Option<Value>,
    pub new_claim: Option<Value>,
}

/// `new_name` is the name of the volume if one has to be created.
pub fn restore_claim(
    saved: &Volume,
    now: &Observed,
    node: Option<&str>,
    new_name: &str,
) -> Result<ClaimPlan, ClaimError> {
    if now.claim.as_ref().is_some_and(|claim| claim.metadata.deletion_timestamp.is_some()) {
        return Err(ClaimError::Terminating);
    }
    let exists = |node: &str| now.nodes.iter().any(|name| name == node);
    // A claim whose volume was deleted can only be bound to one of the same name.
    let lost = now.claim.as_ref().filter(|claim| storage::is_bound(claim) && now.volume.is_none());
    if lost.is_none() && now.claim.as_ref().is_some_and(|claim| !claim.spec.volume_name.is_empty())
    {
        let volume = now.volume.as_ref().filter(|v| is_local(v)).ok_or(ClaimError::OtherVolume)?;
        let home = node_of(volume).to_owned();
        if !exists(&home) {
            return Err(ClaimError::NodeGone(home));
        }
        if node.is_some_and(|node| node != home) {
            return Err(ClaimError::Bound(home));
        }
        let volume = volume.metadata.name.clone();
        return Ok(ClaimPlan { node: home, volume, new_volume: None, new_claim: None });
    }
    let node = match (node, &now.nodes[..]) {
        (Some(node), _) => node,
        // The same one for each claim, because a pod may use several.
        (None, [first, ..]) if !exists(saved.node()) => first,
        (None, _) => saved.node(),
    };
    if !exists(node) {
        return Err(ClaimError::NoNode(node.to_owned()));
    }
    let claim = now.claim.as_ref().or(saved.claim.as_ref()).cloned().unwrap_or_default();
    let mut volume = new_volume(&saved.volume, &claim, node, new_name);
    if let Some(claim) = lost {
        volume["metadata"]["name"] = json!(claim.spec.volume_name);
        volume["spec"]["claimRef"]["uid"] = json!(claim.metadata.uid);
    }
    Ok(ClaimPlan {
        node: node.to_owned(),
        volume: lost.map_or(new_name, |claim| &claim.spec.volume_name).to_owned(),
        new_volume: Some(volume),
        new_claim: now.claim.is_none().then(|| new_claim(&claim, new_name)),
    })
}

/// It is marked as having had a directory, so no pod starts with an empty one before the data arrives.
fn new_volume(
    saved: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    node: &str,
    name: &str,
) -> Value {
    let mut spec = json!(saved.spec);
    spec["claimRef"] = json!({"namespace": claim.metadata.namespace, "name": claim.metadata.name});
    spec["nodeAffinity"] = node_affinity(node);
    let node_path = Location::of(saved).and_then(|location| location.node_path);
    spec["csi"]["volumeHandle"] = json!(Location { node_path, name }.handle());
    spec["accessModes"] = json!(claim.spec.access_modes);
    let sizes = [saved.spec.capacity.get("storage"), claim.spec.resources.requests.get("storage")];
    spec["capacity"] = json!({"storage": sizes.into_iter().max()});
    let metadata = json!({
        "name": name,
        "labels": {LOCAL_NODE: node},
        "annotations": {storage::PROVISIONED_BY: LOCAL, FOLDER_MADE: "yes"},
        "finalizers": [storage::VOLUME_PROTECTION, LOCAL_FOLDER],
    });
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec})
}

/// Without the old binding, and without owners, which may be gone.
fn new_claim(saved: &PersistentVolumeClaim, volume: &str) -> Value {
    let (meta, mut annotations) = (&saved.metadata, saved.metadata.annotations.clone());
    annotations
        .retain(|key, _| !key.starts_with("pv.kubernetes.io/") && key != storage::SELECTED_NODE);
    let spec = PersistentVolumeClaimSpec {
        volume_name: volume.to_owned(),
        data_source_ref: None,
        ..saved.spec.clone()
    };
    let metadata = json!({"namespace": meta.namespace, "name": meta.name, "labels": meta.labels, "annotations": annotations});
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn volume(claim: &str, node: &str) -> Volume {
        let volume = json!({
            "metadata": {"name": format!("pv-{claim}"), "labels": {LOCAL_NODE: node}},
            "spec": {"csi": {"driver": LOCAL, "volumeHandle": claim}, "capacity": {"storage": "1Gi"},
                     "claimRef": {"namespace": "shop", "name": claim, "uid": "u"}},
        });
        let claim = json!({
            "metadata": {"namespace": "shop", "name": claim, "uid": "u",
                         "annotations": {storage::BIND_COMPLETED: "yes", "own": "kept"}},
            "spec": {"volumeName": format!("pv-{claim}")},
        });
        let (volume, claim) = (serde_json::from_value(volume), serde_json::from_value(claim));
        Volume {
            volume: volume.expect("a volume"),
            claim: claim.expect("a claim"),
            data: Data::Unused,
            modified: None,
        }
    }

    #[test]
    fn the_volumes_of_held_pods_are_copied_together() {
        let pod = |annotation: &str, phase: &str, claims: &[&str]| -> Pod {
            let mount = |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
            let pod = json!({
                "metadata": {"namespace": "shop", "annotations": {annotation: "true"}},
                "spec": {"nodeName": "n", "volumes": claims.iter().map(mount).collect::<Vec<_>>()},
                "status": {"phase": phase},
            });
            serde_json::from_value(pod).expect("a pod")
        };
        let freeze = "skiff.dev/backup-freeze";
        let pods = [
            pod(freeze, "Running", &["a", "b"]),
            pod(freeze, "Running", &["b", "c"]),
            pod("other", "Running", &["c", "d"]),
            pod(freeze, "Succeeded", &["d"]),
            pod(freeze, "Running", &["nfs"]),
        ];
        let expected = [
            Group { pods: [].into(), volumes: [3].into() },
            Group { pods: [0, 1].into(), volumes: [0, 1, 2].into() },
        ];
        assert_eq!(groups(&["a", "b", "c", "d"].map(|name| volume(name, "n")), &pods), expected);
    }

    #[test]
    fn a_retained_volume_is_found_by_its_name_or_its_former_claim() {
        let saved = |name: &str, has_claim: bool| {
            let mut saved = Volume { data: Data::Archive { bytes: 1 }, ..volume("data", "n") };
            saved.volume.metadata.name = name.to_owned();
            Volume { claim: saved.claim.filter(|_| has_claim), ..saved }
        };
        let find = |volumes: &[Volume], key| {
            find_claim(&Index { volumes: volumes.into(), ..Index::default() }, key)
        };
        let all = [saved("old", false), saved("older", false), saved("new", true)];
        assert_eq!((find(&all, "shop/data"), find(&all, "older")), (Ok(2), Ok(1)));
        assert_eq!(find(&all[..2], "shop/data"), Err(ClaimError::Ambiguous("old, older".into())));
        assert_eq!(find(&all[..1], "shop/data"), Ok(0));
    }

    #[test]
    fn a_claim_keeps_its_volume_or_gets_a_new_one() {
        let (saved, nodes) = (volume("data", "gone"), vec!["a".to_owned(), "b".to_owned()]);
        let bound = |node| {
            let Volume { volume, claim, .. } = volume("data", node);
            Observed { claim, volume: Some(volume), nodes: nodes.clone() }
        };
        let plan = |now: &Observed, node| restore_claim(&saved, now, node, "new");
        let kept = plan(&bound("a"), None).expect("a plan");
        assert_eq!((&*kept.node, &*kept.volume, kept.new_volume), ("a", "pv-data", None));
        assert_eq!(plan(&bound("a"), Some("b")), Err(ClaimError::Bound("a".into())));
        assert_eq!(plan(&bound("gone"), None), Err(ClaimError::NodeGone("gone".into())));
        let lost = plan(&Observed { volume: None, ..bound("a") }, Some("b")).expect("a plan");
        let volume = lost.new_volume.expect("a volume");
        assert_eq!((&*lost.volume, lost.new_claim), ("pv-data", None));
        assert_eq!(volume["spec"]["claimRef"]["uid"], "u");

        let deleted = Observed { nodes: nodes.clone(), ..Observed::default() };
        assert_eq!(plan(&deleted, None).expect("a plan").node, "a");
        assert_eq!(plan(&deleted, Some("gone")), Err(ClaimError::NoNode("gone".into())));
        let ClaimPlan { new_volume, new_claim, .. } = plan(&deleted, Some("b")).expect("a plan");
        let (volume, claim) = (new_volume.expect("a volume"), new_claim.expect("a claim"));
        assert_eq!(volume["metadata"]["labels"][LOCAL_NODE], "b");
        assert_eq!(volume["spec"]["claimRef"], json!({"namespace": "shop", "name": "data"}));
        assert_eq!(claim["metadata"]["annotations"], json!({"own": "kept"}));
        assert_eq!(claim["spec"]["volumeName"], "new");
    }
}
