//! Claims that have no data, or not their newest.

use std::time::Duration;

use serde_json::Value;
use skiff_proto::ObjectKey;
use skiff_proto::copies::{ClaimCopies, ClaimState};
use skiff_proto::model::ALL_NAMESPACES;
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS};
use skiff_proto::storage::{LOCAL, LOCAL_NODE};

use super::{Cause, Facts, Finding};
use crate::copies::{Restore, may_be_outdated, newer_copy};
use crate::fields::{last_seen, name, namespace, text};

/// The longest time between two repetitions of an Event.
const EVENT_REPEAT: Duration = Duration::from_secs(420);
const MAX_NAMED_COPIES: usize = 2;

fn restore(facts: Facts<'_>) -> Restore {
    Restore { is_local: facts.local().is_some() }
}

/// `scope` is the claim's namespace to have its directories measured.
fn copies_in<'a>(facts: Facts<'a>, scope: &str, key: &ObjectKey) -> Option<&'a ClaimCopies> {
    facts.quiet().copies(scope)?.of(key)
}

fn key_of(claim: &Value) -> ObjectKey {
    ObjectKey::new(namespace(claim), name(claim))
}

fn describe(copies: &ClaimCopies) -> Vec<String> {
    let mut lines = Vec::new();
    for (number, copy) in copies.copies.iter().take(MAX_NAMED_COPIES).enumerate() {
        let which = if number == 0 { "Its newest copy" } else { "Another copy" };
        lines.push(format!("{which} is {copy}."));
    }
    if lines.is_empty() {
        lines.push("No node has a copy, and no backup with it is recorded.".to_owned());
    }
    lines
}

/// For a claim that is bound.
pub fn explain(facts: Facts<'_>, claim: &Value) -> Option<Finding> {
    let volume = facts.quiet().find(&PERSISTENT_VOLUMES, "", text(claim, &["spec", "volumeName"]));
    let key = key_of(claim);
    let is_local = volume.is_some_and(|volume| volume["spec"]["csi"]["driver"] == LOCAL);
    let copies = if is_local { copies_in(facts, ALL_NAMESPACES, &key) } else { None };
    let Some(copies) = copies.filter(|copies| copies.state != ClaimState::Unknown) else {
        return reported_by_node(facts, claim);
    };
    if !copies.state.is_lost() && !may_be_outdated(copies) {
        return None;
    }
    let copies = copies_in(facts, &key.namespace, &key)?;
    let Some(cause) = copies.cause() else {
        let newer = newer_copy(copies)?;
        let finding = Cause::Outdated.at(claim, format!("may lack writes that are in {newer}"));
        let list = skiff_command::admin("volume copies").arg(&key);
        let command = restore(facts).copy(&key, newer)?;
        let fix = format!("Compare the copies with `{list}`. To use that one, run {command}.");
        facts.warn(finding.evidence(describe(copies)).fix(fix));
        return None;
    };
    let command = restore(facts).lost_claims([copies]);
    let fix = if copies.copies.is_empty() {
        format!("Run {command}. To start without the data, add --allow-incomplete.")
    } else {
        format!("To restore the newest copy, run {command}.")
    };
    let finding = Cause::VolumeLost.at(claim, format!("has no data, because {cause}"));
    Some(finding.evidence(describe(copies)).fix(fix))
}

/// The findings about the claims of a pod that have no data.
pub fn of_pod(facts: Facts<'_>, pod: &Value) -> impl Iterator<Item = Finding> {
    let find =
        move |claim: String| facts.quiet().find(&PERSISTENT_VOLUME_CLAIMS, namespace(pod), &claim);
    super::pod::claims(pod).filter_map(find).filter_map(move |claim| explain(facts, claim))
}

/// For a user who may not list the copies. The kubelet repeats its Event while a pod waits.
fn reported_by_node(facts: Facts<'_>, claim: &Value) -> Option<Finding> {
    let event = *facts.events(claim, "VolumeLost").first()?;
    let is_current = last_seen(event)?.elapsed_at(facts.now) <= EVENT_REPEAT;
    let mut pods = facts.each(&PODS, namespace(claim));
    let is_in_use = pods.any(|pod| {
        let mut containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
        super::pod::claims(pod).any(|used| used == name(claim))
            && containers.any(|container| container["state"]["running"].is_object())
    });
    (is_current && !is_in_use).then(|| {
        let command = restore(facts).lost_claims([]);
        Cause::VolumeLost.at(claim, "has lost its data").evidence([text(event, &["message"])]).fix(
            format!(
                "Mount the disk that has the volume. Otherwise, an administrator can run {command}."
            ),
        )
    })
}

/// For a claim whose PersistentVolume was deleted.
pub fn without_volume(facts: Facts<'_>, claim: &Value) -> Finding {
    let volume = text(claim, &["spec", "volumeName"]);
    let finding = Cause::VolumeLost.at(claim, format!("has lost its volume {volume}"));
    let key = key_of(claim);
    let copies = copies_in(facts, &key.namespace, &key);
    let mut all = copies.into_iter().flat_map(|copies| &copies.copies);
    match all.find_map(|copy| Some((copy, restore(facts).copy(&key, copy)?))) {
        Some((copy, command)) => finding
            .evidence(copies.into_iter().flat_map(describe))
            .fix(format!("To give it {copy}, run {command}.")),
        None => finding
            .fix("Create the PersistentVolume again, or delete the claim and create a new one."),
    }
}

/// For a volume whose node is not ready. `None` unless it is a `skiff-local` volume of a claim.
pub fn fix_for_node(facts: Facts<'_>, volume: &Value) -> Option<String> {
    let node = volume["metadata"]["labels"][LOCAL_NODE].as_str()?;
    let claim =
        volume["spec"].get("claimRef").filter(|_| volume["spec"]["csi"]["driver"] == LOCAL)?;
    let key = ObjectKey::new(text(claim, &["namespace"]), text(claim, &["name"]));
    let command = restore(facts).lost_claims(copies_in(facts, ALL_NAMESPACES, &key));
    let delete = skiff_command::client("", "delete node").arg(node);
    Some(format!(
        "Bring its node back. If that is permanently lost, run `{delete}`, and then {command}."
    ))
}
