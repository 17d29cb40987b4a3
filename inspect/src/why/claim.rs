//! PersistentVolumeClaims that are not bound, or whose data is lost.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_proto::resource::{PERSISTENT_VOLUMES, PODS, STORAGE_CLASSES};

use super::{Facts, Finding};
use crate::fields::{last_seen, name, namespace, text, time};

const PROVISIONING_GRACE: Duration = Duration::from_secs(120);
/// The longest time between two repetitions of an Event.
const EVENT_REPEAT: Duration = Duration::from_secs(420);
pub const LOST_DATA: &str = "has lost its data";
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

pub fn missing(namespace: &str, name: &str) -> Finding {
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": namespace, "name": name}});
    Finding::new(&claim, "does not exist").fix("Create the claim, or correct claimName in the pod.")
}

pub fn explain(facts: Facts<'_>, claim: &Value) -> Option<Finding> {
    let volume = text(claim, &["spec", "volumeName"]);
    match text(claim, &["status", "phase"]) {
        "Bound" => lost_data(facts, claim),
        "Lost" => {
            Some(Finding::new(claim, format!("has lost its volume {volume}")).fix(
                "Create the PersistentVolume again, or delete the claim and create a new one.",
            ))
        }
        _ if volume.is_empty() => Some(unprovisioned(facts, claim)),
        _ => Some(named_volume(facts, claim, volume)),
    }
}

/// Only the kubelet knows that a volume's directory is gone. It repeats its Event while a pod waits.
fn lost_data(facts: Facts<'_>, claim: &Value) -> Option<Finding> {
    let event =
        facts.objects.events(claim).into_iter().find(|event| event["reason"] == "VolumeLost")?;
    let is_current = last_seen(event)?.elapsed_at(facts.now) <= EVENT_REPEAT;
    let mut pods = facts.objects.list(&PODS, namespace(claim));
    let is_in_use = pods.any(|pod| {
        let mut containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
        super::pod::claims(pod).any(|used| used == name(claim))
            && containers.any(|container| container["state"]["running"].is_object())
    });
    (is_current && !is_in_use).then(|| {
        Finding::new(claim, LOST_DATA)
            .evidence([text(event, &["message"])])
            .fix("Mount the disk that has the volume, or restore it with `skiff backup restore --claim`.")
    })
}

fn named_volume(facts: Facts<'_>, claim: &Value, volume: &str) -> Finding {
    let found = facts.objects.get(&PERSISTENT_VOLUMES, "", volume);
    if found.is_none() && facts.objects.has(&PERSISTENT_VOLUMES) {
        return Finding::new(claim, format!("names the volume {volume}, which does not exist"))
            .fix(
                "Create the PersistentVolume, or create the claim again without spec.volumeName.",
            );
    }
    let holder = found.and_then(|volume| volume["spec"].get("claimRef"));
    let is_other = |holder: &&Value| {
        let is_recreated = holder["uid"].is_string() && holder["uid"] != claim["metadata"]["uid"];
        is_recreated || holder["name"] != name(claim) || holder["namespace"] != namespace(claim)
    };
    if let Some(holder) = holder.filter(is_other) {
        return Finding::new(
            claim,
            format!("names the volume {volume}, which belongs to another claim"),
        )
        .evidence([format!(
            "Its claimRef is {}/{}.",
            text(holder, &["namespace"]),
            text(holder, &["name"])
        )])
        .fix("Use another volume. If that claim is gone, remove spec.claimRef from the volume.");
    }
    match facts.objects.event(claim, &["VolumeMismatch", "FailedBinding"]) {
        Some(message) => Finding::new(claim, format!("does not match the volume {volume}"))
            .evidence([message])
            .fix("Give both the same StorageClass, access modes and volume mode, and request no more than the volume has."),
        None => Finding::new(claim, "is being bound").in_progress(true),
    }
}

fn unprovisioned(facts: Facts<'_>, claim: &Value) -> Finding {
    let wanted = text(claim, &["spec", "storageClassName"]);
    let classes: Vec<&str> = facts.objects.list(&STORAGE_CLASSES, "").map(name).collect();
    let known = (!classes.is_empty())
        .then(|| format!("The cluster's StorageClasses are: {}.", classes.join(", ")));
    if wanted.is_empty() {
        return Finding::new(claim, "has no StorageClass, and no volume matches it")
            .evidence(known)
            .fix("Create a matching PersistentVolume, or create the claim again with a storageClassName.");
    }
    let class = facts.objects.get(&STORAGE_CLASSES, "", wanted);
    if class.is_none() && facts.objects.has(&STORAGE_CLASSES) {
        return Finding::new(
            claim,
            format!("names the StorageClass {wanted}, which does not exist"),
        )
        .evidence(known)
        .fix("Create that StorageClass, or create the claim again with another storageClassName.");
    }
    if let Some(message) = facts.objects.event(claim, &["ProvisioningFailed"]) {
        let finding =
            Finding::new(claim, "cannot get a volume from its provisioner").evidence([message]);
        return finding.fix("Change what the message names, in the claim or in its StorageClass.");
    }
    let Some(class) = class else {
        return Finding::new(claim, "waits for a volume").in_progress(true);
    };
    let provisioner = text(class, &["provisioner"]);
    let has_node = claim["metadata"]["annotations"][SELECTED_NODE].is_string();
    if class["volumeBindingMode"] == "WaitForFirstConsumer" && !has_node {
        return Finding::new(claim, "waits for a pod that uses it to be scheduled")
            .evidence([format!(
                "The StorageClass {wanted} has the binding mode WaitForFirstConsumer."
            )])
            .fix(
                "Create a pod that mounts the claim. If there is one, ask why that pod is pending.",
            )
            .in_progress(true);
    }
    if provisioner == NO_PROVISIONER {
        return Finding::new(claim, format!("matches no available volume of the StorageClass {wanted}"))
            .fix("This class creates no volumes. Create a PersistentVolume with the claim's size and access modes.");
    }
    let requested = facts
        .objects
        .events(claim)
        .into_iter()
        .find(|event| event["reason"] == "ExternalProvisioning");
    let waited = requested.and_then(|event| time(&event["metadata"]["creationTimestamp"]));
    let is_overdue = waited.is_some_and(|since| since.elapsed_at(facts.now) > PROVISIONING_GRACE);
    Finding::new(claim, format!("waits for the provisioner {provisioner}"))
        .fix(if requested.is_some() {
            "If this takes long, check that the provisioner is installed and running."
        } else {
            ""
        })
        .in_progress(!is_overdue)
}
