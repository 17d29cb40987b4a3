//! Creates and deletes volumes, as external-provisioner does.

use skiff_client::cache::Entry;
use skiff_client::event::reference;
use skiff_proto::csi::{Call, DriverAnswer, MADE_BY_DRIVER, migration};
use skiff_proto::grpc::csi::v1::DeleteVolumeRequest;
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim};
use skiff_proto::storage::{selected_node, waits_for_consumer};

use super::{Action, Edit, Observed, Plan, is_bound_to};
use crate::caches::csi::PROVISIONER;
use crate::csi::rpc::{NOT_FOUND, RESOURCE_EXHAUSTED};
use crate::csi::{places, requests};
use crate::volumes::{SELECTOR, has_selector};

pub fn create(claim: &Entry<PersistentVolumeClaim>, observed: &Observed) -> Plan {
    let (about, claim) = (reference(&claim.object), &*claim.value);
    let driver = claim.metadata.annotations.get(PROVISIONER).map_or("", String::as_str);
    let (Some(class), Some(any_node)) = (&observed.class, observed.place(driver, None)) else {
        return Ok(Vec::new());
    };
    let (class, selected) = (&*class.value, selected_node(claim));
    let source = claim.spec.data_source_ref.as_ref();
    // Other sources have their own populators and snapshotters.
    let is_foreign = source.is_some_and(|source| source.kind != "PersistentVolumeClaim");
    if is_foreign || (selected.is_none() && waits_for_consumer(class)) {
        return Ok(Vec::new());
    }
    if has_selector(claim) {
        return Ok(vec![Action::ProvisioningFailed(SELECTOR.into())]);
    }
    let topology = selected.and_then(|node| {
        let driver = places::controlled(observed.csi_node(node)?, driver)?;
        Some((driver, observed.nodes.get(node)?.object.labels()))
    });
    if let (Some(node), None) = (selected, topology) {
        let why = format!("the driver {driver} is not registered on the selected node {node}");
        return Ok(vec![Action::ProvisioningFailed(why), Action::Edit(Edit::ClearSelectedNode)]);
    }
    let original = source.and_then(|_| clone_source(driver, observed));
    if let (Some(source), None) = (source, &original) {
        let key = format!("{}/{}", claim.metadata.namespace, source.name);
        let why = format!("the clone source {key} to be bound to a volume of {driver}");
        let event = Action::ProvisioningFailed(format!("waiting for {why}"));
        return Ok(vec![event, Action::Retry(why)]);
    }
    let secrets = observed.secrets(requests::secret(class, claim, "provisioner").as_ref())?;
    let call = Call::Create(requests::create(claim, class, topology, original, secrets));
    let created = match observed.call(selected.unwrap_or(any_node), driver, call)? {
        Ok(DriverAnswer::Create(response)) => response.volume,
        Ok(_) => None,
        Err(error) => {
            let class = &class.metadata.name;
            let why = format!("failed to provision volume with StorageClass {class:?}: {error}");
            let next = match error.code == RESOURCE_EXHAUSTED && selected.is_some() {
                true => Action::Edit(Edit::ClearSelectedNode),
                false => Action::Retry(why.clone()),
            };
            return Ok(vec![Action::ProvisioningFailed(why), next]);
        }
    };
    let Some(created) = created else {
        let why = format!(
            "the driver {driver} does not support dynamic provisioning: create a PersistentVolume manually"
        );
        return Ok(vec![Action::ProvisioningFailed(why)]);
    };
    let volume = Box::new(requests::volume(claim, about, class, driver, created));
    let message = format!("Successfully provisioned volume {}", volume.metadata.name);
    Ok(vec![Action::CreateVolume(volume), Action::Normal("ProvisioningSucceeded", message)])
}

/// The handle of the volume to clone, if it is bound and belongs to this driver.
fn clone_source(driver: &str, observed: &Observed) -> Option<String> {
    let (claim, volume) = observed.source.as_ref()?;
    let csi = migration::of_volume(&volume.value).filter(|csi| csi.driver == driver)?;
    is_bound_to(&claim.value, &volume.value).then(|| csi.volume_handle.clone())
}

/// Releases a terminating volume. If its policy is `Delete`, the driver deletes it first.
pub fn delete(volume: &PersistentVolume, observed: &Observed) -> Plan {
    if observed.is_attached {
        return Ok(Vec::new());
    }
    let deletes = volume.spec.persistent_volume_reclaim_policy == "Delete";
    if let Some(csi) = migration::of_volume(volume).filter(|_| deletes) {
        let Some(node) = observed.place(&csi.driver, Some(volume)) else { return Ok(Vec::new()) };
        // The Secret's name can be a template with the name of the deleted claim.
        let owner = volume.spec.claim_ref.clone().unwrap_or_default();
        let mut claim = PersistentVolumeClaim::default();
        (claim.metadata.namespace, claim.metadata.name) = (owner.namespace, owner.name);
        claim.metadata.uid = owner.uid;
        let class = observed.class.as_ref();
        let secret = class.and_then(|class| requests::secret(&class.value, &claim, "provisioner"));
        let secrets = observed.secrets(secret.as_ref())?;
        let request = DeleteVolumeRequest { volume_id: csi.volume_handle.clone(), secrets };
        let response = observed.call(node, &csi.driver, Call::Delete(request))?;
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
