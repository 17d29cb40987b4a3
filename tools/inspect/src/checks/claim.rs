//! PersistentVolumeClaims that are not bound or whose data is lost, and their volumes.

use std::time::Duration;

use serde_json::Value;
use skiff_proto::Model;
use skiff_proto::resource::{CSI_DRIVERS, NODES, PERSISTENT_VOLUMES, PODS, STORAGE_CLASSES};
use skiff_proto::storage::{self, LOCAL, NO_PROVISIONER, SELECTED_NODE};

use super::references::missing;
use super::{Cause, Facts, Finding, claim_data, conditions, node, scheduling, usage};
use crate::fields::{is_ready, matches_selector, name, namespace, quantity, text};

const PROVISIONING_GRACE: Duration = Duration::from_secs(120);

pub fn explain(facts: Facts<'_>, claim: &Value) -> Option<Finding> {
    facts.checked("the binding");
    let volume = text(claim, &["spec", "volumeName"]);
    match text(claim, &["status", "phase"]) {
        "Bound" => claim_data::explain(facts, claim)
            .or_else(|| conditions::explain(facts, claim))
            .or_else(|| {
                let cause = facts
                    .quiet()
                    .find(&PERSISTENT_VOLUMES, "", volume)
                    .and_then(|volume| unreachable(facts.quiet(), volume));
                Cause::Dependency
                    .at(claim, "is bound to a volume that no pod can use")
                    .caused_by(cause)
                    .or_else(|| resizing(facts, claim))
                    .or_else(|| usage::of_claim(facts, claim))
            }),
        "Lost" => Some(claim_data::without_volume(facts, claim)),
        _ if volume.is_empty() && claim["metadata"]["annotations"][storage::HELD].is_string() => {
            let migrate = skiff_command::client("", "migrate --apply --from FILE");
            Some(Cause::Unbound.at(claim, "is held, because its original may still get data").fix(
                format!(
                    "Stop the source's pods, run `{migrate}` again, and follow its remaining steps."
                ),
            ))
        }
        _ if volume.is_empty() => Some(unprovisioned(facts, claim)),
        _ => Some(named_volume(facts, claim, volume)),
    }
}

fn resizing(facts: Facts<'_>, claim: &Value) -> Option<Finding> {
    let (wanted, has) = (
        &claim["spec"]["resources"]["requests"]["storage"],
        claim["status"]["capacity"].get("storage")?,
    );
    let error =
        (quantity(wanted) > quantity(has)).then(|| facts.event(claim, &["VolumeResizeFailed"]))?;
    let finding = Cause::TooLarge
        .at(claim, format!("has not grown from {} to {}", text(has, &[]), text(wanted, &[])));
    Some(finding.evidence(error).in_progress(error.is_none()))
}

/// Why a claim cannot have a volume.
fn mismatch(volume: &Value, claim: &Value) -> Option<String> {
    let (holder, class) =
        (&volume["spec"]["claimRef"], text(volume, &["spec", "storageClassName"]));
    let typed = (Model::from_value(volume).ok()?, Model::from_value(claim).ok()?);
    let why = if holder.is_object() && !storage::is_kept_for(&typed.0, &typed.1) {
        let phase = text(volume, &["status", "phase"]);
        format!(
            "it is {phase}, and its claimRef is {}/{}",
            text(holder, &["namespace"]),
            text(holder, &["name"])
        )
    } else if class != text(claim, &["spec", "storageClassName"]) {
        format!(
            "its StorageClass is {class:?}, and the claim's is {:?}",
            text(claim, &["spec", "storageClassName"])
        )
    } else if !matches_selector(&claim["spec"]["selector"], volume) {
        "the claim's selector does not match its labels".to_owned()
    } else {
        storage::mismatch(&typed.0, &typed.1)?.to_owned()
    };
    Some(format!("Volume {}: {why}.", name(volume)))
}

const WRONG_AFFINITY_FIX: &str = "Bring its node back. If the affinity is wrong, delete the claim and the volume, and create both again. Set the reclaim policy to Retain first, to keep the data.";
const MATCH_FIX: &str = "Provide a PersistentVolume with the claim's class, modes and size. To reuse a Released one, remove its spec.claimRef.";

fn named_volume(facts: Facts<'_>, claim: &Value, volume: &str) -> Finding {
    let finding = Cause::Unbound.at(claim, format!("is not bound to the volume {volume}"));
    let absent = missing(facts, &PERSISTENT_VOLUMES, "PersistentVolume", "", volume);
    match facts.find(&PERSISTENT_VOLUMES, "", volume).and_then(|volume| mismatch(volume, claim)) {
        Some(why) => finding.evidence([why]).fix(MATCH_FIX),
        None => finding.in_progress(absent.is_none() && facts.is_new(claim)).because(absent),
    }
}

fn unprovisioned(facts: Facts<'_>, claim: &Value) -> Finding {
    let wanted = text(claim, &["spec", "storageClassName"]);
    let waiting = || Cause::Starting.at(claim, "waits for a volume");
    let Some(class) = facts.get(&STORAGE_CLASSES, "", wanted) else {
        return waiting();
    };
    let provisioner = class.map_or(NO_PROVISIONER, |class| text(class, &["provisioner"]));
    if provisioner == NO_PROVISIONER {
        let Some(mut volumes) = facts.list(&PERSISTENT_VOLUMES, "") else {
            return waiting();
        };
        let has_class = |volume: &&Value| text(volume, &["spec", "storageClassName"]) == wanted;
        // A class does not have to exist for volumes that were created by hand.
        let is_manual = wanted.is_empty() || volumes.iter().any(has_class);
        volumes.retain(|volume| has_class(volume) || volume["status"]["phase"] == "Available");
        volumes.sort_by_key(|volume| (!has_class(volume), volume["status"]["phase"] == "Bound"));
        let obstacle = |volume: &&Value| {
            mismatch(volume, claim).or_else(|| Some(unreachable(facts, volume)?.aside()))
        };
        if let Some(reasons) = volumes.iter().map(obstacle).collect::<Option<Vec<_>>>() {
            let finding = Cause::Unbound
                .at(claim, format!("matches no available volume of the StorageClass {wanted:?}"));
            let finding = finding.evidence(reasons.iter().take(3));
            return match missing(facts, &STORAGE_CLASSES, "StorageClass", "", wanted)
                .filter(|_| !is_manual)
            {
                Some(absent) => finding.because([absent]),
                None => finding.fix(MATCH_FIX),
            };
        }
    }
    let Some(class) = class else { return waiting() };
    if let Some(message) = facts.event(claim, &["ProvisioningFailed"]) {
        return Cause::Unbound
            .at(claim, "cannot get a volume from its provisioner")
            .evidence([message]);
    }
    let user = facts
        .each(&PODS, namespace(claim))
        .find(|pod| super::pod::claims(pod).any(|used| used == name(claim)));
    let is_delayed = class["volumeBindingMode"] == "WaitForFirstConsumer";
    if is_delayed && claim["metadata"]["annotations"][SELECTED_NODE].is_null() {
        let Some(pod) = user else {
            return Cause::Idle.at(claim, "gets its volume when a pod uses it");
        };
        let finding =
            Cause::Starting.at(claim, format!("waits for the pod {} to be scheduled", name(pod)));
        let cause =
            (facts.depth == 0).then(|| super::pod::lifecycle(facts.deeper(), pod)).flatten();
        return finding.clone().caused_by(cause).unwrap_or(finding);
    }
    if let Some(copying) = facts.event(claim, &["Provisioning"]).filter(|_| provisioner == LOCAL) {
        return Cause::Starting.at(claim, "waits for its files to be copied").evidence([copying]);
    }
    let waited =
        facts.since(&user.filter(|_| is_delayed).unwrap_or(claim)["metadata"]["creationTimestamp"]);
    let is_absent = ![LOCAL, NO_PROVISIONER].contains(&provisioner)
        && facts.quiet().get(&CSI_DRIVERS, "", provisioner) == Some(None);
    Cause::NoController
        .at(claim, format!("waits for the provisioner {provisioner}"))
        .evidence(is_absent.then_some("No CSIDriver has this name."))
        .fix("Check that the provisioner is installed and running.")
        .in_progress(waited <= if is_absent { crate::snapshot::GRACE } else { PROVISIONING_GRACE })
        .shared(provisioner)
}

fn unreachable(facts: Facts<'_>, volume: &Value) -> Option<Finding> {
    let required = volume["spec"]["nodeAffinity"].get("required")?;
    let mut nodes = facts.list(&NODES, "")?;
    nodes.retain(|node| scheduling::has_affinity(required, node));
    (!nodes.iter().any(|node| is_ready(node))).then(|| {
        Cause::NoMatchingNode
            .at(volume, "is on no node that is ready")
            .evidence([format!("Its node affinity is {}.", required["nodeSelectorTerms"])])
            .fix(
                claim_data::fix_for_node(facts, volume)
                    .unwrap_or_else(|| WRONG_AFFINITY_FIX.to_owned()),
            )
            .because(nodes.into_iter().filter_map(node::rejects_pods))
    })
}

pub fn explain_volume(facts: Facts<'_>, volume: &Value) -> Option<Finding> {
    facts.checked("the phase and node affinity");
    conditions::explain(facts, volume).or_else(|| unreachable(facts, volume)).or_else(|| {
        let finding = Cause::Idle.at(volume, "is Released, so no claim can bind it");
        (volume["status"]["phase"] == "Released")
            .then(|| finding.fix("To reuse it with its data, remove spec.claimRef."))
    })
}

pub fn explain_attachment(facts: Facts<'_>, attachment: &Value) -> Option<Finding> {
    facts.checked("the status");
    let error = attachment["status"]["attachError"]["message"].as_str();
    let finding =
        Cause::Mount.at(attachment, "is not attached").evidence(error).fix("Check its CSI driver.");
    (attachment["status"]["attached"] != true)
        .then(|| finding.in_progress(error.is_none() && facts.is_new(attachment)))
}
