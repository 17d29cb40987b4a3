//! The next step for one claim. Rules, reasons and texts are upstream's. Pure.

use std::collections::BTreeMap;

use skiff_proto::csi::{MADE_BY_DRIVER, migration};
use skiff_proto::model::{
    CsiPersistentVolume, DataSource, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod, StorageClass,
    VolumeNodeAffinity,
};
use skiff_proto::storage::{
    self, CLAIM_PROTECTION, LOCAL, LOCAL_FOLDER, LOCAL_NODE, NO_PROVISIONER, PROVISIONED_BY,
    STAGING_DIR, TRASH_DIR, TRASH_RETENTION, Topology, VOLUME_PROTECTION, class_of, is_kept_for,
    requested, selected_node,
};
use skiff_proto::{Labels, ObjectMeta, Quantity};

use super::changes::{ClaimChange, Provided, VolumeChange, is_asked, reference};
use crate::volumes::{SELECTOR, has_selector};

/// The kernel's `NAME_MAX`.
const FILE_NAME_MAX_BYTES: usize = 255;

/// How a class names the folders of its volumes.
const PATH_PATTERN: &str = "pathPattern";

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// An Event about the claim or the volume at hand.
    Tell {
        warning: bool,
        reason: &'static str,
        message: String,
    },
    /// Changes the claim at hand.
    Claim(ClaimChange),
    Volume(String, VolumeChange),
    Make(Box<PersistentVolume>),
    Delete(String),
}

pub fn tell(reason: &'static str, message: impl Into<String>) -> Action {
    Action::Tell { warning: false, reason, message: message.into() }
}

pub fn warn(reason: &'static str, message: impl Into<String>) -> Action {
    Action::Tell { warning: true, reason, message: message.into() }
}

/// What a claim may choose from.
pub struct Offer<'a> {
    /// Of a claim that names a volume, this one is enough.
    pub volumes: &'a [&'a PersistentVolume],
    pub classes: &'a [&'a StorageClass],
    /// Labels of the node that the scheduler has chosen for the claim, while there is such a node.
    pub node: Option<&'a Labels>,
    /// The node whose disk has most room for folders, with the bytes; `None`: nobody knows. For a claim
    /// that has a folder, only the folder's node counts.
    pub roomiest: Option<(&'a str, i64)>,
    /// Names of the pods that use the claim and have no node.
    pub waiting: &'a [String],
}

/// For a claim that is not being deleted.
pub fn claim(claim: &PersistentVolumeClaim, offer: &Offer<'_>) -> Vec<Action> {
    let name = &claim.spec.volume_name;
    let named = offer.volumes.iter().find(|v| v.metadata.name == *name).copied();
    if claim.metadata.annotations.contains_key(storage::BIND_COMPLETED) {
        bound(claim, named, offer.roomiest)
    } else if name.is_empty() {
        choose(claim, offer)
    } else {
        asked_for(claim, named)
    }
}

fn phase(
    claim: &PersistentVolumeClaim,
    phase: &'static str,
    volume: Option<&PersistentVolume>,
) -> Option<Action> {
    let status = &claim.status;
    let provided = volume.map(|volume| {
        // As upstream, the size is copied once, at binding. Later the resizer writes it, when the file
        // system has grown too. The resizer of folders is this controller.
        let is_resizers = status.phase == phase && !is_local(volume);
        let capacity = if is_resizers { &status.capacity } else { &volume.spec.capacity };
        let attributes_class = volume.spec.volume_attributes_class_name.clone();
        Provided {
            access_modes: volume.spec.access_modes.clone(),
            capacity: capacity.clone(),
            attributes_class: attributes_class.filter(|_| status.phase != phase),
        }
    });
    let same = provided.as_ref().is_none_or(|provided| {
        status.capacity == provided.capacity && status.access_modes == provided.access_modes
    });
    (status.phase != phase || !same).then_some(Action::Claim(ClaimChange::Phase(phase, provided)))
}

fn is_local(volume: &PersistentVolume) -> bool {
    volume.spec.csi.as_ref().is_some_and(|csi| csi.driver == LOCAL)
}

fn bound(
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    room: Option<(&str, i64)>,
) -> Vec<Action> {
    let lost = |reason, why: &str| {
        let phase = phase(claim, "Lost", None);
        phase.into_iter().flat_map(|phase| [phase, warn(reason, why)]).collect()
    };
    let Some(volume) = volume else {
        let what = if claim.spec.volume_name.is_empty() {
            "reference to PersistentVolume"
        } else {
            "its PersistentVolume"
        };
        let why = format!("Bound claim has lost {what}. Data on the volume is lost!");
        return lost("ClaimLost", &why);
    };
    match &volume.spec.claim_ref {
        Some(kept) if kept.uid == claim.metadata.uid => match phase(claim, "Bound", Some(volume)) {
            Some(phase) => vec![phase],
            None => grow(claim, volume, room),
        },
        Some(_) if !is_kept_for(volume, claim) => {
            let why = "Two claims are bound to the same volume, this one is bound incorrectly";
            lost("ClaimMisbound", why)
        }
        _ => vec![reserve(volume, claim)],
    }
}

/// A bound claim asks for more than its volume has: the API lets it where the class says so.
fn grow(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    room: Option<(&str, i64)>,
) -> Vec<Action> {
    let wanted = claim.spec.resources.requests.get("storage");
    let Some(wanted) = wanted.filter(|wanted| volume.spec.capacity.get("storage") < Some(*wanted))
    else {
        return Vec::new();
    };
    // The CSI controller has made the volume. It also expands it, and tells how that goes.
    if volume.metadata.finalizers.iter().any(|f| f == MADE_BY_DRIVER) {
        return Vec::new();
    }
    if !is_local(volume) {
        let why = "waiting for an external controller to expand this PVC";
        return vec![tell("ExternalExpanding", why)];
    }
    // A volume never shrinks, but a request may, as long as the volume has not followed it.
    let has = volume.spec.capacity.get("storage").cloned().unwrap_or_default();
    let more = wanted.value().saturating_sub(has.value());
    if let Some((node, free)) = room.filter(|(_, free)| more > *free) {
        let free = Quantity::from_bytes(free);
        let why = format!(
            "the volume cannot grow from {has} to {wanted}: node {node} has {free} free; request less, or free up disk space on that node"
        );
        return vec![warn("VolumeResizeFailed", why)];
    }
    // The kubelet raises the folder's quota when it sees the volume's new size.
    let (meta, change) = (&claim.metadata, VolumeChange::Grow(wanted.clone()));
    let told = format!("ExpandVolume succeeded for volume {}/{}", meta.namespace, meta.name);
    vec![Action::Volume(volume.metadata.name.clone(), change), tell("VolumeResizeSuccessful", told)]
}

fn reserve(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Action {
    Action::Volume(volume.metadata.name.clone(), VolumeChange::Reserve(reference(claim)))
}

/// The volume names the claim before the claim names the volume.
fn bind(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Action {
    let kept = volume.spec.claim_ref.as_ref();
    match kept.is_some_and(|kept| kept.uid == claim.metadata.uid) {
        true => Action::Claim(ClaimChange::Bind(volume.metadata.name.clone())),
        false => reserve(volume, claim),
    }
}

/// A user has named the volume.
fn asked_for(claim: &PersistentVolumeClaim, volume: Option<&PersistentVolume>) -> Vec<Action> {
    let pending = phase(claim, "Pending", None);
    let Some(volume) = volume else { return pending.into_iter().collect() };
    let name = &volume.metadata.name;
    let refused = if volume.spec.claim_ref.is_some() {
        let why = || {
            warn("FailedBinding", format!("volume {name:?} already bound to a different claim."))
        };
        (!is_kept_for(volume, claim)).then(why)
    } else {
        let other_class = volume.spec.storage_class_name != class_of(claim);
        let why = storage::mismatch(volume, claim)
            .or(other_class.then_some("storageClassName does not match"));
        why.map(|why| {
            warn("VolumeMismatch", format!("Cannot bind to requested volume {name:?}: {why}"))
        })
    };
    match refused {
        Some(refused) => pending.into_iter().chain([refused]).collect(),
        None => vec![bind(volume, claim)],
    }
}

fn choose(claim: &PersistentVolumeClaim, offer: &Offer<'_>) -> Vec<Action> {
    let class = offer.classes.iter().find(|c| c.metadata.name == class_of(claim)).copied();
    let node = selected_node(claim);
    let topology = match (node, offer.node) {
        (Some(node), Some(labels)) => Topology::Node(node, labels),
        _ if class.is_some_and(storage::waits_for_consumer) => Topology::WaitsForConsumer,
        _ => Topology::Any,
    };
    if let Some(volume) = storage::matching(claim, offer.volumes.iter().copied(), topology) {
        return vec![bind(volume, claim)];
    }
    if claim.spec.storage_class_name.is_none()
        && let Some(default) = storage::default_class(offer.classes.iter().copied())
    {
        return vec![Action::Claim(ClaimChange::Class(default.metadata.name.clone()))];
    }
    let mut actions: Vec<Action> = phase(claim, "Pending", None).into_iter().collect();
    actions.extend(match (class, topology) {
        (None, _) if class_of(claim).is_empty() => vec![tell(
            "FailedBinding",
            "no persistent volumes available for this claim and no storage class is set",
        )],
        (None, _) => {
            let why = format!("storageclass.storage.k8s.io {:?} not found", class_of(claim));
            vec![warn("ProvisioningFailed", why)]
        }
        // The node is gone: another has to be found.
        (Some(_), Topology::WaitsForConsumer) if node.is_some() => {
            vec![Action::Claim(ClaimChange::GiveNodeBack)]
        }
        (Some(class), Topology::WaitsForConsumer) if is_too_large(claim, class, offer) => {
            let (node, free) = offer.roomiest.unwrap_or_default();
            let free = Quantity::from_bytes(free);
            let size = claim.spec.resources.requests.get("storage").cloned().unwrap_or_default();
            let why = format!(
                "no node has {size} free for a volume of {LOCAL}: {node} has the most, {free}"
            );
            vec![warn("ProvisioningFailed", why)]
        }
        (Some(_), Topology::WaitsForConsumer) => vec![wait_for(offer.waiting)],
        (Some(class), _) => provide(claim, class, node, offer.volumes),
    });
    actions
}

fn wait_for(pods: &[String]) -> Action {
    let pods = match pods {
        [] => {
            let why = "waiting for first consumer to be created before binding";
            return tell("WaitForFirstConsumer", why);
        }
        [pod] => format!("pod {pod}"),
        pods => format!("pods {}", pods.join(",")),
    };
    tell("WaitForPodScheduled", format!("waiting for {pods} to be scheduled"))
}

/// The scheduler will find no node for its pods.
fn is_too_large(claim: &PersistentVolumeClaim, class: &StorageClass, offer: &Offer<'_>) -> bool {
    let is_local = class.provisioner == LOCAL;
    is_local && offer.roomiest.is_some_and(|(_, free)| requested(claim) > free)
}

/// No volume is there: one has to be made.
fn provide(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&str>,
    volumes: &[&PersistentVolume],
) -> Vec<Action> {
    let failed = |why: &str| vec![warn("ProvisioningFailed", why)];
    if let Some(why) = no_folder(claim).filter(|_| class.provisioner == LOCAL) {
        return failed(&why);
    }
    match (&*class.provisioner, node) {
        (NO_PROVISIONER, Some(_)) => vec![Action::Claim(ClaimChange::GiveNodeBack)],
        (NO_PROVISIONER, None) => vec![tell(
            "FailedBinding",
            "no persistent volumes available for this claim and no storage class is set",
        )],
        (LOCAL, None) => failed(
            "skiff.dev/local creates directories on the pod's node: the StorageClass's volumeBindingMode must be WaitForFirstConsumer",
        ),
        (LOCAL, Some(node)) => {
            let retention = class.parameters.get(TRASH_RETENTION);
            if let Some(text) = retention.filter(|text| storage::parse_retention(text).is_none()) {
                return failed(&format!(
                    "the StorageClass's {TRASH_RETENTION} {text:?} must be a duration such as 72h, or 0"
                ));
            }
            let folder = match folder(claim, class, node, volumes) {
                Ok(folder) => folder,
                Err(why) => return failed(&why),
            };
            let volume = local(claim, class, node, folder);
            let made = format!("Successfully provisioned volume {}", volume.metadata.name);
            vec![Action::Make(Box::new(volume)), tell("ProvisioningSucceeded", made)]
        }
        (other, _) => {
            let other = migration::provisioner(other);
            let waiting = format!(
                "Waiting for a volume to be created by the external provisioner '{other}', or for a matching PersistentVolume. If the claim stays Pending, check the provisioner's pods and their logs."
            );
            let ask = || Action::Claim(ClaimChange::AskProvisioner(other.to_owned()));
            let ask = (!is_asked(claim, other)).then(ask);
            ask.into_iter().chain([tell("ExternalProvisioning", waiting)]).collect()
        }
    }
}

/// Why a new folder is not what a claim asks for.
fn no_folder(claim: &PersistentVolumeClaim) -> Option<String> {
    let spec = &claim.spec;
    if let Some(DataSource { kind, name }) = &spec.data_source_ref {
        return Some(format!(
            "skiff.dev/local only creates empty directories: use another provisioner to populate a volume from {kind} {name:?}"
        ));
    }
    if has_selector(claim) {
        return Some(SELECTOR.to_owned());
    }
    let why = || "skiff.dev/local creates directories: volumeMode must be Filesystem".to_owned();
    (spec.volume_mode == "Block").then(why)
}

/// What a class with a pattern calls the folder of a claim.
pub fn named_folder(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<String> {
    let (meta, pattern) = (&claim.metadata, class.parameters.get(PATH_PATTERN)?);
    let name = pattern.replace("${pvc.namespace}", &meta.namespace);
    let own = format!("pvc-{}", meta.uid);
    Some(name.replace("${pvc.name}", &meta.name).replace("${pv.name}", &own))
}

/// The name of a claim's folder: its volume's, or what the class makes of the claim's own name.
fn folder(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &str,
    volumes: &[&PersistentVolume],
) -> Result<String, String> {
    let Some(name) = named_folder(claim, class) else {
        return Ok(format!("pvc-{}", claim.metadata.uid));
    };
    if name.contains('/')
        || matches!(&*name, "" | "." | ".." | TRASH_DIR | STAGING_DIR)
        || name.len() > FILE_NAME_MAX_BYTES
    {
        return Err(format!(
            "the StorageClass's pathPattern expands to {name:?}, which is not a valid directory name in <data-dir>/volumes"
        ));
    }
    let has_it = |volume: &&&PersistentVolume| {
        let csi = volume.spec.csi.as_ref().filter(|csi| csi.driver == LOCAL);
        csi.is_some_and(|csi| csi.volume_handle == name)
            && volume.metadata.labels.get(LOCAL_NODE).is_some_and(|home| home == node)
    };
    match volumes.iter().find(has_it) {
        None => Ok(name),
        Some(other) => Err(format!(
            "the directory {name} on {node} belongs to the volume {}: give the claim another name, or delete that volume first; retained data stays in the directory",
            other.metadata.name
        )),
    }
}

/// A volume that is a folder of the node. Its name is the claim's uid, so that it is made once.
fn local(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &str,
    folder: String,
) -> PersistentVolume {
    let name = format!("pvc-{}", claim.metadata.uid);
    let text = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
    let on_node = NodeSelectorRequirement {
        key: "metadata.name".into(),
        operator: "In".into(),
        values: vec![node.into()],
    };
    let term = NodeSelectorTerm { match_fields: vec![on_node], ..Default::default() };
    let required = Some(NodeSelector { node_selector_terms: vec![term] });
    let capacity = claim.spec.resources.requests.get("storage").cloned();
    let access = class
        .parameters
        .iter()
        .filter(|(key, _)| matches!(&***key, "mode" | "owner" | TRASH_RETENTION));
    let access = access.map(|(key, value)| (key.clone(), value.clone()));
    PersistentVolume {
        metadata: ObjectMeta {
            name,
            labels: BTreeMap::from([text((LOCAL_NODE, node))]),
            annotations: BTreeMap::from([text((PROVISIONED_BY, LOCAL))]),
            finalizers: vec![VOLUME_PROTECTION.into(), LOCAL_FOLDER.into()],
            ..Default::default()
        },
        spec: PersistentVolumeSpec {
            capacity: capacity.into_iter().map(|size| ("storage".to_owned(), size)).collect(),
            access_modes: claim.spec.access_modes.clone(),
            claim_ref: Some(reference(claim)),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: class.metadata.name.clone(),
            volume_mode: "Filesystem".into(),
            mount_options: class.mount_options.clone(),
            node_affinity: Some(VolumeNodeAffinity { required }),
            csi: Some(CsiPersistentVolume {
                driver: LOCAL.into(),
                volume_handle: folder,
                volume_attributes: access.collect(),
                ..Default::default()
            }),
            ..Default::default()
        },
        ..Default::default()
    }
}

/// For a claim that is being deleted. `pods` are those of its namespace: one that has a node may
/// be running.
pub fn leaving(claim: &PersistentVolumeClaim, pods: &[Pod]) -> Vec<Action> {
    let uses = |pod: &Pod| {
        let mut claims = pod.spec.volumes.iter().filter_map(|v| storage::claim_name(pod, v));
        !pod.spec.node_name.is_empty() && claims.any(|name| name == claim.metadata.name)
    };
    let protected = claim.metadata.finalizers.iter().any(|f| f == CLAIM_PROTECTION);
    let goes = protected && !pods.iter().any(uses);
    goes.then_some(Action::Claim(ClaimChange::Unprotect)).into_iter().collect()
}

#[cfg(test)]
pub mod tests {
    use serde_json::{Value, json};

    use super::*;

    pub fn parse<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).expect("of this kind")
    }

    pub fn wants(spec: Value, annotations: Value) -> PersistentVolumeClaim {
        let mut claim = json!({
            "metadata": {"name": "data", "namespace": "shop", "uid": "u1", "annotations": annotations},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
            "status": {"phase": "Pending"},
        });
        for (key, value) in spec.as_object().into_iter().flatten() {
            claim["spec"][key] = value.clone();
        }
        parse(claim)
    }

    pub fn disk(name: &str, spec: Value, phase: &str) -> PersistentVolume {
        let mut volume = json!({
            "metadata": {"name": name}, "status": {"phase": phase},
            "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]},
        });
        for (key, value) in spec.as_object().into_iter().flatten() {
            volume["spec"][key] = value.clone();
        }
        parse(volume)
    }

    fn class(name: &str, provisioner: &str) -> StorageClass {
        parse(json!({"metadata": {"name": name}, "provisioner": provisioner,
                     "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer"}))
    }

    /// The plan in short: the reasons of Events and what is changed.
    pub fn steps(actions: &[Action]) -> String {
        let step = |action: &Action| match action {
            Action::Tell { reason, .. } => format!("tell {reason}"),
            Action::Claim(ClaimChange::Phase(phase, _)) => format!("claim is {phase}"),
            Action::Claim(change) => format!("{change:?}"),
            Action::Volume(name, VolumeChange::Reserve(claim)) => {
                format!("{name} for {}", claim.uid)
            }
            Action::Volume(name, VolumeChange::Phase(phase, _)) => format!("{name} is {phase}"),
            Action::Volume(name, VolumeChange::Grow(size)) => format!("{name} has {size}"),
            Action::Volume(name, change) => format!("{name} {change:?}"),
            Action::Make(volume) => format!("make {}", volume.metadata.name),
            Action::Delete(name) => format!("delete {name}"),
        };
        actions.iter().map(step).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_claim_gets_what_it_asks_for() {
        let mine = json!({"claimRef": {"namespace": "shop", "name": "data", "uid": "u1"}});
        let other = json!({"claimRef": {"namespace": "shop", "name": "other", "uid": "u2"}});
        let (local, fixed, far) = (
            class("local", LOCAL),
            class("fixed", NO_PROVISIONER),
            class("far", "example.com/far"),
        );
        let classes = [&local, &fixed, &far];
        let labels = Labels::new();
        let check =
            |spec: Value, annotations: Value, volumes: &[PersistentVolume], expected: &str| {
                let wanted = wants(spec, annotations);
                let volumes: Vec<&PersistentVolume> = volumes.iter().collect();
                let node = selected_node(&wanted).filter(|node| *node == "n1").map(|_| &labels);
                let roomiest = Some(("n1", 1 << 30));
                let (classes, waiting) = (&classes, &[]);
                let offer = Offer { volumes: &volumes, classes, node, roomiest, waiting };
                assert_eq!(steps(&claim(&wanted, &offer)), expected, "{wanted:?}");
            };
        let none = || json!({});
        let free = || disk("v", none(), "Available");
        let on = |node: &str| json!({storage::SELECTED_NODE: node});
        let done = || json!({storage::BIND_COMPLETED: "yes"});
        let of = |class: &str| json!({"storageClassName": class});
        let named = || json!({"volumeName": "v"});
        check(none(), none(), &[], "tell FailedBinding");
        check(none(), none(), &[free()], "v for u1");
        check(none(), none(), &[disk("v", mine.clone(), "Available")], r#"Bind("v")"#);
        check(none(), none(), &[disk("v", other.clone(), "Available")], "tell FailedBinding");
        check(of("local"), none(), &[], "tell WaitForFirstConsumer");
        let huge =
            json!({"storageClassName": "local", "resources": {"requests": {"storage": "1Ti"}}});
        check(huge, none(), &[], "tell ProvisioningFailed");
        check(of("local"), on("n1"), &[], "make pvc-u1, tell ProvisioningSucceeded");
        let copy = json!({"storageClassName": "local",
                          "dataSourceRef": {"kind": "PersistentVolumeClaim", "name": "old"}});
        check(copy, on("n1"), &[], "tell ProvisioningFailed");
        let chosen = json!({"storageClassName": "local", "selector": {"matchLabels": {"a": "b"}}});
        check(chosen, on("n1"), &[], "tell ProvisioningFailed");
        check(of("local"), on("gone"), &[], "GiveNodeBack");
        check(of("fixed"), on("n1"), &[], "GiveNodeBack");
        check(of("missing"), none(), &[], "tell ProvisioningFailed");
        let asks = r#"AskProvisioner("example.com/far"), tell ExternalProvisioning"#;
        check(of("far"), on("n1"), &[], asks);
        check(named(), none(), &[], "");
        check(named(), none(), &[free()], "v for u1");
        check(named(), none(), &[disk("v", of("far"), "Available")], "tell VolumeMismatch");
        check(named(), none(), &[disk("v", other.clone(), "Bound")], "tell FailedBinding");
        check(named(), done(), &[disk("v", mine, "Bound")], "claim is Bound");
        check(named(), done(), &[disk("v", other, "Bound")], "claim is Lost, tell ClaimMisbound");
        check(named(), done(), &[], "claim is Lost, tell ClaimLost");
    }

    #[test]
    fn a_claim_says_whom_it_waits_for() {
        let check = |pods: &[&str], expected: &str| {
            let pods: Vec<String> = pods.iter().map(|pod| (*pod).to_owned()).collect();
            let Action::Tell { message, .. } = wait_for(&pods) else { panic!("no event") };
            assert_eq!(message, expected);
        };
        check(&[], "waiting for first consumer to be created before binding");
        check(&["db-0"], "waiting for pod db-0 to be scheduled");
        check(&["db-0", "db-1"], "waiting for pods db-0,db-1 to be scheduled");
    }

    #[test]
    fn a_class_may_name_the_folders() {
        let taken = json!({"csi": {"driver": LOCAL, "volumeHandle": "shop_data"}});
        let mut taken = disk("old", taken, "Released");
        taken.metadata.labels.insert(LOCAL_NODE.into(), "n1".into());
        let check = |pattern: &str, volumes: &[&PersistentVolume], expected: &str| {
            let mut class = class("local", LOCAL);
            class.parameters.insert("pathPattern".into(), pattern.into());
            let name = folder(&wants(json!({}), json!({})), &class, "n1", volumes);
            let name = name.unwrap_or_else(|why| why);
            assert!(name.starts_with(expected), "{pattern}: {name}");
        };
        check("${pvc.namespace}_${pvc.name}", &[], "shop_data");
        check(
            "${pvc.namespace}_${pvc.name}",
            &[&taken],
            "the directory shop_data on n1 belongs to",
        );
        check("${pv.name}", &[&taken], "pvc-u1");
        check("../${pvc.name}", &[], "the StorageClass's pathPattern expands to");
        check("..", &[], "the StorageClass's pathPattern expands to");
    }

    #[test]
    fn a_volume_grows_with_its_claim() {
        // The claim is bound with 1Gi.
        let check = |asked: &str, has: &str, driver: &str, finalizer: &str, expected: &str| {
            let spec = json!({"claimRef": {"namespace": "shop", "name": "data", "uid": "u1"},
                              "capacity": {"storage": has},
                              "csi": {"driver": driver, "volumeHandle": "v"}});
            let mut disk = disk("v", spec, "Bound");
            disk.metadata.finalizers.push(finalizer.into());
            let requests = json!({"requests": {"storage": asked}});
            let mut claim = wants(
                json!({"volumeName": "v", "resources": requests}),
                json!({storage::BIND_COMPLETED: "yes"}),
            );
            claim.status = parse(json!({"phase": "Bound", "capacity": {"storage": "1Gi"},
                                        "accessModes": ["ReadWriteOnce"]}));
            let (volumes, classes, waiting) = (&[&disk], &[], &[]);
            let offer =
                Offer { volumes, classes, node: None, roomiest: Some(("n1", 1 << 30)), waiting };
            assert_eq!(steps(&super::claim(&claim, &offer)), expected, "{asked} {has} {driver}");
        };
        check("1Gi", "1Gi", LOCAL, LOCAL_FOLDER, "");
        check("2Gi", "1Gi", LOCAL, LOCAL_FOLDER, "v has 2Gi, tell VolumeResizeSuccessful");
        check("3Gi", "1Gi", LOCAL, LOCAL_FOLDER, "tell VolumeResizeFailed");
        check("2Gi", "2Gi", LOCAL, LOCAL_FOLDER, "claim is Bound");
        check("2Gi", "1Gi", "disks.test", MADE_BY_DRIVER, "");
        check("2Gi", "1Gi", "disks.test", VOLUME_PROTECTION, "tell ExternalExpanding");
        // external-resizer has grown the disk, and the file system is still to follow.
        check("2Gi", "2Gi", "disks.test", VOLUME_PROTECTION, "");
    }

    #[test]
    fn a_claim_stays_while_a_pod_may_use_it() {
        let mut claim = wants(json!({}), json!({}));
        claim.metadata.finalizers = vec![CLAIM_PROTECTION.into()];
        let pod = |node: &str, name: &str| -> Pod {
            parse(json!({"spec": {"nodeName": node, "volumes": [
                {"name": "v", "persistentVolumeClaim": {"claimName": name}}]}}))
        };
        assert_eq!(leaving(&claim, &[pod("n1", "data")]), []);
        let goes = [Action::Claim(ClaimChange::Unprotect)];
        assert_eq!(leaving(&claim, &[pod("n1", "other"), pod("", "data")]), goes);
    }
}
