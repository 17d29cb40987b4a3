//! The next step for one claim. Rules, reasons and texts are upstream's. Pure.

use skiff_proto::Labels;
use skiff_proto::csi::{MADE_BY_DRIVER, migration};
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim, Pod, StorageClass};
use skiff_proto::storage::{
    self, CLAIM_PROTECTION, LOCAL, NO_PROVISIONER, Topology, VolumeSpace, class_of, is_kept_for,
    selected_node,
};

use super::changes::{ClaimChange, Provided, VolumeChange, is_asked, reference};
use super::local::{self, is_local};
use crate::volumes::pre_resize_capacity;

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
#[derive(Default)]
pub struct Offer<'a> {
    /// Of a claim that names a volume, this one is enough.
    pub volumes: &'a [&'a PersistentVolume],
    pub classes: &'a [&'a StorageClass],
    /// Labels of the node that the scheduler has chosen for the claim, while there is such a node.
    pub node: Option<&'a Labels>,
    /// The free space of the claim's node, or of all nodes until it has one.
    pub spaces: &'a [(&'a str, VolumeSpace)],
    /// The claim to clone, if it exists, and the volume that it names.
    pub source: Option<(&'a PersistentVolumeClaim, Option<&'a PersistentVolume>)>,
    /// True if a pod that uses the claim already has a node.
    pub has_bound_pod: bool,
    /// Names of the pods that use the claim and have no node.
    pub waiting: &'a [String],
}

impl Offer<'_> {
    pub fn space(&self, node: &str) -> VolumeSpace {
        let found = self.spaces.iter().find(|(name, _)| *name == node);
        found.map(|(_, space)| space.clone()).unwrap_or_default()
    }
}

/// For a claim that is not being deleted.
pub fn claim(claim: &PersistentVolumeClaim, offer: &Offer<'_>) -> Vec<Action> {
    let name = &claim.spec.volume_name;
    let named = offer.volumes.iter().find(|v| v.metadata.name == *name).copied();
    if claim.metadata.annotations.contains_key(storage::BIND_COMPLETED) {
        bound(claim, named, offer)
    } else if storage::is_held(claim) {
        let why = format!("waiting for the annotation {} to be removed", storage::HELD);
        vec![tell("HeldByMigration", why)]
    } else if name.is_empty() {
        choose(claim, offer)
    } else {
        asked_for(claim, named, offer)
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
        let mut capacity =
            if is_resizers { &status.capacity } else { &volume.spec.capacity }.clone();
        let unexpanded = pre_resize_capacity(volume).filter(|_| !is_resizers && !is_local(volume));
        capacity.extend(unexpanded.map(|size| ("storage".to_owned(), size)));
        let attributes_class = volume.spec.volume_attributes_class_name.clone();
        Provided {
            access_modes: volume.spec.access_modes.clone(),
            capacity,
            attributes_class: attributes_class.filter(|_| status.phase != phase),
        }
    });
    let same = provided.as_ref().is_none_or(|provided| {
        status.capacity == provided.capacity && status.access_modes == provided.access_modes
    });
    (status.phase != phase || !same).then_some(Action::Claim(ClaimChange::Phase(phase, provided)))
}

fn bound(
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    offer: &Offer<'_>,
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
        Some(kept) if kept.uid == claim.metadata.uid => {
            // The end of an expansion writes the new capacity together with the rest of its status.
            let is_expanding = is_local(volume)
                && claim.status.phase == "Bound"
                && claim.status.allocated_resource_statuses.contains_key("storage");
            match phase(claim, "Bound", Some(volume)).filter(|_| !is_expanding) {
                Some(phase) => vec![phase],
                None if is_local(volume) => local::expand(claim, volume, offer),
                None => grow(claim, volume),
            }
        }
        Some(_) if !is_kept_for(volume, claim) => {
            let why = "Two claims are bound to the same volume, this one is bound incorrectly";
            lost("ClaimMisbound", why)
        }
        _ => vec![reserve(volume, claim)],
    }
}

/// A bound claim asks for more than its volume has: the API lets it where the class says so.
fn grow(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Vec<Action> {
    let wanted = claim.spec.resources.requests.get("storage");
    // The CSI controller expands the volumes that it has made.
    let is_external = volume.spec.capacity.get("storage") < wanted
        && !volume.metadata.finalizers.iter().any(|f| f == MADE_BY_DRIVER);
    let why = "waiting for an external controller to expand this PVC";
    is_external.then(|| tell("ExternalExpanding", why)).into_iter().collect()
}

fn reserve(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Action {
    Action::Volume(volume.metadata.name.clone(), VolumeChange::Reserve(reference(claim)))
}

/// The volume names the claim before the claim names the volume.
fn bind(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    offer: &Offer<'_>,
) -> Vec<Action> {
    let kept = volume.spec.claim_ref.as_ref();
    match kept.is_some_and(|kept| kept.uid == claim.metadata.uid) {
        true if storage::pending_clone_source(volume).is_some() => {
            local::await_clone(claim, volume, offer)
        }
        true => vec![Action::Claim(ClaimChange::Bind(volume.metadata.name.clone()))],
        false => vec![reserve(volume, claim)],
    }
}

/// A user has named the volume.
fn asked_for(
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    offer: &Offer<'_>,
) -> Vec<Action> {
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
        let attributes = volume.spec.volume_attributes_class_name.as_deref().unwrap_or_default();
        let other_attributes = attributes != claim.spec.volume_attributes_class_name;
        let is_deleted = volume.metadata.deletion_timestamp.is_some();
        let why = is_deleted
            .then_some("the volume is marked for deletion")
            .or(storage::mismatch(volume, claim))
            .or(other_class.then_some("storageClassName does not match"))
            .or(other_attributes.then_some("volumeAttributesClassName does not match"));
        why.map(|why| {
            warn("VolumeMismatch", format!("Cannot bind to requested volume {name:?}: {why}"))
        })
    };
    match refused {
        Some(refused) => pending.into_iter().chain([refused]).collect(),
        None => bind(volume, claim, offer),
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
        return bind(volume, claim, offer);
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
        (Some(class), Topology::WaitsForConsumer) if class.provisioner == LOCAL => {
            let checked = local::best_node(claim, class, offer);
            vec![checked.map_or_else(Action::from, |_| wait_for(offer.waiting))]
        }
        (Some(_), Topology::WaitsForConsumer) => vec![wait_for(offer.waiting)],
        (Some(class), _) => provide(claim, class, node, offer),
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

/// No volume is there: one has to be made.
fn provide(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&str>,
    offer: &Offer<'_>,
) -> Vec<Action> {
    match (&*class.provisioner, node) {
        (NO_PROVISIONER, Some(_)) => vec![Action::Claim(ClaimChange::GiveNodeBack)],
        (NO_PROVISIONER, None) => vec![tell(
            "FailedBinding",
            "no persistent volumes available for this claim and no storage class is set",
        )],
        (LOCAL, _) => local::provision(claim, class, node, offer),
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

/// For a claim that is being deleted. `pods` are those of its namespace: one that has a node may
/// be running.
pub fn leaving(claim: &PersistentVolumeClaim, pods: &[Pod]) -> Vec<Action> {
    let uses = |pod: &Pod| {
        let is_owner = storage::is_made_for_pod(claim, &pod.metadata.uid);
        // A pod that is deleted in the foreground waits for the claims that it owns. Its kubelet
        // sets the grace period to zero when it has stopped the pod.
        let has_stopped = pod.metadata.deletion_grace_period_seconds == Some(0);
        let volumes = pod.spec.volumes.iter().filter(|v| is_owner || v.ephemeral.is_none());
        let mut claims = volumes.filter_map(|v| storage::claim_name(pod, v));
        !(pod.spec.node_name.is_empty() || is_owner && has_stopped)
            && claims.any(|name| name == claim.metadata.name)
    };
    let protected = claim.metadata.finalizers.iter().any(|f| f == CLAIM_PROTECTION);
    let goes = protected && !pods.iter().any(uses);
    goes.then_some(Action::Claim(ClaimChange::Unprotect)).into_iter().collect()
}

#[cfg(test)]
pub mod tests {
    use serde_json::{Value, json};
    use skiff_proto::storage::{LOCAL_FOLDER, VOLUME_PROTECTION};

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
                let space = VolumeSpace { default_bytes: Some(1 << 30), node_paths: None };
                let (classes, spaces) = (&classes, &[("n1", space)]);
                let offer = Offer { volumes: &volumes, classes, node, spaces, ..Offer::default() };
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
        let held = || json!({storage::HELD: "yes", storage::SELECTED_NODE: "n1"});
        check(of("local"), held(), &[], "tell HeldByMigration");
        check(of("far"), held(), &[], "tell HeldByMigration");
        check(none(), held(), &[free()], "tell HeldByMigration");
        check(named(), held(), &[free()], "v for u1");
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
            let offer = Offer { volumes: &[&disk], ..Offer::default() };
            assert_eq!(steps(&super::claim(&claim, &offer)), expected, "{asked} {has} {driver}");
        };
        check("1Gi", "1Gi", LOCAL, LOCAL_FOLDER, "");
        check("2Gi", "2Gi", LOCAL, LOCAL_FOLDER, "claim is Bound");
        check("2Gi", "1Gi", "disks.test", MADE_BY_DRIVER, "");
        check("2Gi", "1Gi", "disks.test", VOLUME_PROTECTION, "tell ExternalExpanding");
        // external-resizer has grown the disk, and the file system is still to follow.
        check("2Gi", "2Gi", "disks.test", VOLUME_PROTECTION, "");
    }

    #[test]
    fn a_claim_is_bound_with_the_size_of_the_file_system() {
        for (annotation, expected) in [("1Gi", "1Gi"), ("invalid", "2Gi")] {
            let mut disk = disk("v", json!({"capacity": {"storage": "2Gi"}}), "Bound");
            let key = crate::volumes::PRE_RESIZE_CAPACITY;
            disk.metadata.annotations.insert(key.into(), annotation.into());
            let bound = phase(&wants(json!({}), json!({})), "Bound", Some(&disk));
            let Some(Action::Claim(ClaimChange::Phase(_, Some(provided)))) = bound else {
                panic!("{bound:?}")
            };
            assert_eq!(provided.capacity["storage"].to_string(), expected);
        }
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

    #[test]
    fn a_stopped_pod_does_not_protect_a_claim_that_it_owns() {
        let claim: PersistentVolumeClaim = parse(json!({"metadata": {
            "name": "web-data", "finalizers": [CLAIM_PROTECTION],
            "ownerReferences": [{"uid": "owner", "controller": true}]}}));
        let ephemeral = json!({"name": "data", "ephemeral": {}});
        let named = json!({"name": "data", "persistentVolumeClaim": {"claimName": "web-data"}});
        let is_protected = |uid: &str, volume: &Value, grace_seconds: Option<i64>| {
            let pod = parse(json!({
                "metadata": {"name": "web", "uid": uid, "deletionGracePeriodSeconds": grace_seconds},
                "spec": {"nodeName": "n1", "volumes": [volume]}}));
            leaving(&claim, &[pod]).is_empty()
        };
        for volume in [&ephemeral, &named] {
            assert!(is_protected("owner", volume, None));
            assert!(is_protected("owner", volume, Some(30)));
            assert!(!is_protected("owner", volume, Some(0)));
        }
        assert!(is_protected("other", &named, Some(0)));
        // A new pod with the same name cannot use the claim, and waits until it is gone.
        assert!(!is_protected("other", &ephemeral, None));
    }
}
