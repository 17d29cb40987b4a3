//! Creates and deletes volumes, as external-provisioner does.

use std::collections::BTreeSet;

use skiff_client::cache::Entry;
use skiff_client::event::reference;
use skiff_proto::Quantity;
use skiff_proto::csi::{ATTACHED_BY_DRIVER, Call, DriverAnswer, MADE_BY_DRIVER, migration};
use skiff_proto::grpc::csi::v1::volume_content_source::{Type as ContentSource, VolumeSource};
use skiff_proto::grpc::csi::v1::{
    CreateVolumeRequest, DeleteVolumeRequest, TopologyRequirement, VolumeContentSource,
};
use skiff_proto::model::{DataSource, PersistentVolume, PersistentVolumeClaim, StorageClass};
use skiff_proto::storage::{is_made_for, reaches, requested, selected_node, waits_for_consumer};

use super::{Action, Edit, Observed, Plan, Query, is_bound_to, or_actions};
use crate::caches::csi::{PROVISIONER, has_finalizer};
use crate::csi::places::{self, Segments};
use crate::csi::requests::{self, DELETION_SECRET};
use crate::csi::rpc::{NOT_FOUND, RESOURCE_EXHAUSTED};
use crate::volumes::{SELECTOR, has_selector};

/// A `CreateVolume` call. It is repeated until its outcome is known, even if its claim is deleted,
/// because a volume without a PersistentVolume would never be deleted.
#[derive(Debug, Clone, PartialEq)]
pub struct Attempt {
    pub node: String,
    /// True if the scheduler chose the node.
    pub is_selected: bool,
    pub request: CreateVolumeRequest,
    /// It lacks what the driver returns.
    pub volume: PersistentVolume,
}

impl Attempt {
    pub fn clones(&self, volume: &PersistentVolume) -> bool {
        let source = self.request.volume_content_source.as_ref().and_then(|s| s.r#type.as_ref());
        let handle = migration::of_volume(volume).map(|csi| csi.volume_handle.clone());
        source.is_some_and(|ContentSource::Volume(s)| Some(&s.volume_id) == handle.as_ref())
    }
}

fn retry(why: String) -> Vec<Action> {
    vec![Action::ProvisioningFailed(why.clone()), Action::Retry(why)]
}

pub fn create(claim: &Entry<PersistentVolumeClaim>, observed: &Observed) -> Plan {
    if let Some(attempt) = &observed.attempt {
        return resume(attempt, observed);
    }
    let (about, claim) = (reference(&claim.object), &*claim.value);
    let driver = claim.metadata.annotations.get(PROVISIONER).map_or("", String::as_str);
    let (Some(class), Some(_), None) =
        (&observed.class, observed.place(driver, None), &observed.volume)
    else {
        return Ok(Vec::new());
    };
    let (class, selected) = (&*class.value, selected_node(claim));
    if selected.is_none() && waits_for_consumer(class) {
        return Ok(Vec::new());
    }
    if has_selector(claim) {
        return Ok(vec![Action::ProvisioningFailed(SELECTOR.into())]);
    }
    let source = match &claim.spec.data_source_ref {
        None => None,
        Some(source) if source.kind == "PersistentVolumeClaim" && source.api_group.is_empty() => {
            Some(or_actions!(clone_source(claim, source, driver, observed), retry))
        }
        Some(source) if source.kind == "VolumeSnapshot" => {
            let why =
                format!("restoring a VolumeSnapshot needs the sidecars of the driver {driver}");
            return Ok(vec![Action::ProvisioningFailed(why)]);
        }
        Some(_) => {
            let message = "Assuming an external populator will provision the volume".into();
            return Ok(vec![Action::Normal("Provisioning", message)]);
        }
    };
    let Some((node, topology)) = choose_node(claim, class, driver, source, observed) else {
        return Ok(match selected {
            Some(node) => {
                let why =
                    format!("the driver {driver} is not registered on the selected node {node}");
                vec![Action::ProvisioningFailed(why), Action::Edit(Edit::ClearSelectedNode)]
            }
            None => {
                retry(format!("no ready node with the driver {driver} is in an allowed topology"))
            }
        });
    };
    let volume = or_actions!(requests::volume(claim, about, class, driver), retry);
    let mut request = or_actions!(requests::create(claim, class), retry);
    let secret = requests::annotated_secret(&volume, DELETION_SECRET).flatten();
    request.secrets = or_actions!(observed.secrets(secret.as_ref())?, retry);
    if let Some(name) = &volume.spec.volume_attributes_class_name {
        request.mutable_parameters = or_actions!(observed.attributes(name, driver)?, retry);
    }
    request.accessibility_requirements = topology;
    request.volume_content_source = source.and_then(migration::of_volume).map(|csi| {
        let source = VolumeSource { volume_id: csi.volume_handle.clone() };
        VolumeContentSource { r#type: Some(ContentSource::Volume(source)) }
    });
    let attempt = Attempt { node, is_selected: selected.is_some(), request, volume };
    Err(Query::BeginAttempt(Box::new(attempt)))
}

/// The node on which to call the driver, and the topology to ask for.
fn choose_node(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    driver: &str,
    source: Option<&PersistentVolume>,
    observed: &Observed,
) -> Option<(String, Option<TopologyRequirement>)> {
    let (mut all, mut candidates) = (BTreeSet::new(), Vec::new());
    for csi_node in &observed.csi_nodes {
        let name = csi_node.object.name();
        let Some((registered, node)) =
            places::controlled(&csi_node.value, driver).zip(observed.nodes.get(name))
        else {
            continue;
        };
        let labels = node.object.labels();
        let segment = |key: &String| Some((key.clone(), labels.get(key)?.clone()));
        let segments: Segments = registered.topology_keys.iter().filter_map(segment).collect();
        let fits = match selected_node(claim) {
            Some(selected) => selected == name,
            None => {
                node.value.is_ready()
                    && is_made_for(class, labels)
                    && source.is_none_or(|source| reaches(source, name, labels))
            }
        };
        candidates.extend(fits.then(|| (segments.clone(), name)));
        all.extend((!segments.is_empty()).then_some(segments));
    }
    candidates.sort();
    candidates.dedup_by(|one, other| one.0 == other.0);
    // The claims of a StatefulSet go to the topologies in turn.
    let hash: usize = claim.metadata.name.bytes().map(usize::from).sum();
    let (segments, node) = &candidates[hash.checked_rem(candidates.len())?];
    Some(((*node).to_owned(), places::requirement(class, all, segments)))
}

/// The volume to clone, or why there is none.
fn clone_source<'a>(
    claim: &PersistentVolumeClaim,
    source: &DataSource,
    driver: &str,
    observed: &'a Observed,
) -> Result<&'a PersistentVolume, String> {
    let namespace = &claim.metadata.namespace;
    let fail = |why: &str| Err(format!("the clone source {namespace}/{} {why}", source.name));
    if !source.namespace.is_empty() && source.namespace != *namespace {
        return Err("a claim in another namespace cannot be cloned".into());
    }
    let found = observed.source.as_ref().map(|(claim, volume)| (&*claim.value, &*volume.value));
    let found = found.filter(|(claim, volume)| {
        is_bound_to(claim, volume)
            && migration::of_volume(volume).is_some_and(|c| c.driver == driver)
    });
    match found {
        None => fail(&format!("is not bound to a volume of {driver}")),
        Some((source, _)) if source.metadata.deletion_timestamp.is_some() => {
            fail("is being deleted")
        }
        Some((source, _)) if requested(source) > requested(claim) => {
            fail("is larger than this claim")
        }
        Some((source, _)) if source.spec.volume_mode != claim.spec.volume_mode => {
            fail("has another volumeMode")
        }
        Some((_, volume)) => Ok(volume),
    }
}

/// Makes the call of an attempt, and records its outcome.
pub fn resume(attempt: &Attempt, observed: &Observed) -> Plan {
    let Attempt { request, volume, is_selected, .. } = attempt;
    let driver = volume.spec.csi.as_ref().map_or("", |csi| &csi.driver);
    let is_ready = observed.nodes.get(&attempt.node).is_some_and(|node| node.value.is_ready());
    let other = observed.place(driver, None).filter(|_| !is_ready && !is_selected);
    let node = other.unwrap_or(&attempt.node);
    let failed = |why: &dyn std::fmt::Display| {
        let class = &volume.spec.storage_class_name;
        format!("failed to provision volume with StorageClass {class:?}: {why}")
    };
    let end = |actions: Vec<Action>| Ok([Action::EndAttempt].into_iter().chain(actions).collect());
    let call = match volume.spec.volume_attributes_class_name {
        Some(_) => Call::CreateWithAttributes(request.clone()),
        None => Call::Create(request.clone()),
    };
    let created = match observed.call(0, node, volume, call)? {
        Ok(DriverAnswer::Create(response)) => response.volume,
        Ok(_) => None,
        Err(error) if error.code == RESOURCE_EXHAUSTED && *is_selected => {
            let reschedule = Action::Edit(Edit::ClearSelectedNode);
            return end(vec![Action::ProvisioningFailed(failed(&error)), reschedule]);
        }
        Err(error) if error.code == RESOURCE_EXHAUSTED || error.is_final() => {
            return end(retry(failed(&error)));
        }
        Err(error) => return Ok(retry(failed(&error))),
    };
    let Some(created) = created else {
        return end(vec![Action::ProvisioningFailed(format!(
            "the driver {driver} does not support dynamic provisioning: create a PersistentVolume manually"
        ))]);
    };
    let size = volume.spec.capacity.get("storage").map_or(0, Quantity::value);
    let defect = if (1..size).contains(&created.capacity_bytes) {
        "the driver created a volume that is too small"
    } else if request.volume_content_source.is_some() && created.content_source.is_none() {
        "the driver created an empty volume instead of a clone"
    } else {
        let message = format!("Successfully provisioned volume {}", volume.metadata.name);
        return Ok(vec![
            Action::CreateVolume(Box::new(requests::complete(volume.clone(), created))),
            Action::EndAttempt,
            Action::Normal("ProvisioningSucceeded", message),
        ]);
    };
    let (volume_id, secrets) = (created.volume_id, request.secrets.clone());
    match observed.call(
        1,
        node,
        volume,
        Call::Delete(DeleteVolumeRequest { volume_id, secrets }),
    )? {
        Ok(_) => end(retry(failed(&defect))),
        Err(error) => Ok(retry(failed(&format!("{defect}, and did not delete it: {error}")))),
    }
}

/// Releases a terminating volume. If its policy is `Delete`, the driver deletes it first.
pub fn delete(volume: &PersistentVolume, observed: &Observed) -> Plan {
    if observed.is_attached {
        return Ok(Vec::new());
    }
    if has_finalizer(volume, ATTACHED_BY_DRIVER) {
        return Ok(vec![Action::Edit(Edit::RemoveFinalizer(ATTACHED_BY_DRIVER))]);
    }
    let deletes = volume.spec.persistent_volume_reclaim_policy == "Delete";
    if let Some(csi) = migration::of_volume(volume).filter(|_| deletes) {
        let Some(node) = observed.place(&csi.driver, Some(volume)) else { return Ok(Vec::new()) };
        if observed.is_being_cloned {
            return Ok(vec![Action::Retry("a clone of the volume".into())]);
        }
        // A volume of an earlier release has no annotations.
        let secret = requests::annotated_secret(volume, DELETION_SECRET).unwrap_or_else(|| {
            let (owner, mut claim) =
                (volume.spec.claim_ref.clone()?, PersistentVolumeClaim::default());
            (claim.metadata.namespace, claim.metadata.name) = (owner.namespace, owner.name);
            claim.metadata.uid = owner.uid;
            requests::secret(&observed.class.as_ref()?.value, &claim, "provisioner").ok()?
        });
        // The Secret may have been deleted with the claim's namespace. The driver decides.
        let secrets = observed.secrets(secret.as_ref())?.unwrap_or_default();
        let request = DeleteVolumeRequest { volume_id: csi.volume_handle.clone(), secrets };
        let response = observed.call(0, node, volume, Call::Delete(request))?;
        if let Some(error) = response.err().filter(|error| error.code != NOT_FOUND) {
            let why = error.to_string();
            return Ok(vec![
                Action::Warning("VolumeFailedDelete", why.clone()),
                Action::Retry(why),
            ]);
        }
    }
    Ok(vec![Action::Edit(Edit::RemoveFinalizer(MADE_BY_DRIVER))])
}
