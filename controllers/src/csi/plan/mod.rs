//! What to do for a claim, a volume or an attachment. Pure.
//!
//! A plan that depends on a CSI call or on a read from the server returns that `Query` instead of
//! actions. The result is added to `Observed`, and the plan is made again.

mod attachment;
mod modify;
mod provision;
mod resize;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::HashMap;

use skiff_client::cache::Entry;
use skiff_proto::csi::{Call, DriverAnswer, DriverCall, capability, migration};
use skiff_proto::grpc::csi::v1::VolumeCapability;
use skiff_proto::model::{
    CsiNode, CsiPersistentVolume, Node, PersistentVolume, PersistentVolumeClaim, SecretReference,
    StorageClass, VolumeAttributesClass,
};
use skiff_proto::storage::{is_bound, is_for_one_pod};

pub use attachment::attachment;
pub use modify::modify;
pub use provision::{Attempt, create, delete, resume};
pub use resize::resize;

use super::edit::Edit;
use super::places;
use super::rpc::RpcError;
use crate::caches::Pod;

/// The state around the object of a plan.
#[derive(Default)]
pub struct Observed {
    pub csi_nodes: Vec<Entry<CsiNode>>,
    /// By name, the nodes on which the controller may call some driver, and those of `pods`.
    pub nodes: HashMap<String, Entry<Node>>,
    /// The volume that the claim or attachment names.
    pub volume: Option<Entry<PersistentVolume>>,
    /// The class of the claim or volume.
    pub class: Option<Entry<StorageClass>>,
    /// The claim to clone, and the volume that it names.
    pub source: Option<(Entry<PersistentVolumeClaim>, Entry<PersistentVolume>)>,
    /// The pods that use the claim.
    pub pods: Vec<Pod>,
    /// True if the volume has a VolumeAttachment.
    pub is_attached: bool,
    /// True if the volume may be the source of a running clone.
    pub is_being_cloned: bool,
    /// The claim's `CreateVolume` call, if its outcome is not recorded yet.
    pub attempt: Option<Attempt>,
    /// The result of `Query::Secret`. The inner `None` means that it does not exist.
    pub secret: Option<Option<HashMap<String, String>>>,
    /// The result of `Query::AttributesClass`, likewise.
    pub attributes_class: Option<Option<VolumeAttributesClass>>,
    /// The result of `Query::Volume`.
    pub live_volume: Option<PersistentVolume>,
    /// The result of `Query::Mounted`.
    pub is_mounted: Option<bool>,
    /// The result of each `Query::Call` so far.
    pub responses: Vec<Response>,
}

pub type Response = Result<DriverAnswer, RpcError>;
pub type Plan = Result<Vec<Action>, Query>;

#[derive(Debug, PartialEq)]
pub enum Query {
    Secret(SecretReference),
    AttributesClass(String),
    /// Remember this until `Action::EndAttempt`, and set `Observed::attempt`.
    BeginAttempt(Box<Attempt>),
    /// Read this volume from the server.
    Volume(String),
    /// Read from the server whether this node has the volume mounted.
    Mounted(String, Box<CsiPersistentVolume>),
    /// Call a driver on this node.
    Call(String, Box<DriverCall>),
}

/// Actions run in order, up to the first that fails.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Update the object of the plan.
    Edit(Edit),
    CreateVolume(Box<PersistentVolume>),
    /// Update `Observed::volume`.
    EditVolume(Edit),
    /// Forget `Observed::attempt`.
    EndAttempt,
    /// An Event about the object of the plan, with its reason and message.
    Normal(&'static str, String),
    Warning(&'static str, String),
    /// A warning about the claim and the pods that wait for it.
    ProvisioningFailed(String),
    /// Fail the reconcile, so that it is retried with a backoff.
    Retry(String),
}

/// Returns early from a plan with the actions of a failure.
macro_rules! or_actions {
    ($result:expr, $actions:expr) => {
        match $result {
            Ok(value) => value,
            Err(why) => return Ok($actions(why.to_string())),
        }
    };
}
use or_actions;

#[derive(Debug, thiserror::Error)]
#[error("secret {}/{} not found", .0.namespace, .0.name)]
struct NoSecret(SecretReference);

type Secrets = Result<HashMap<String, String>, NoSecret>;

/// Any user can write a claim that looks bound, so the volume must name it too (CVE-2019-11255).
fn is_bound_to(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    let owner = volume.spec.claim_ref.as_ref();
    is_bound(claim) && owner.is_some_and(|owner| owner.uid == claim.metadata.uid)
}

fn capability_of(volume: &PersistentVolume, csi: &CsiPersistentVolume) -> VolumeCapability {
    let spec = &volume.spec;
    let is_block = spec.volume_mode == "Block";
    capability(&spec.access_modes, is_block, &csi.fs_type, &spec.mount_options)
}

impl Observed {
    /// The node on which to call a driver. `None` if it has its own sidecars or runs nowhere.
    fn place(&self, driver: &str, volume: Option<&PersistentVolume>) -> Option<&str> {
        let node = |name: &str| {
            self.nodes.get(name).map(|node| (node.value.is_ready(), node.object.labels().clone()))
        };
        places::place(driver, volume, self.csi_nodes.iter().map(|node| &*node.value), node)
    }

    fn csi_node(&self, name: &str) -> Option<&CsiNode> {
        self.csi_nodes.iter().find(|node| node.object.name() == name).map(|node| &*node.value)
    }

    /// The volume that a claim is bound to.
    fn bound_volume(
        &self,
        claim: &PersistentVolumeClaim,
    ) -> Option<(&PersistentVolume, Cow<'_, CsiPersistentVolume>)> {
        let volume = self.volume.as_ref().filter(|volume| is_bound_to(claim, &volume.value))?;
        Some((&volume.value, migration::of_volume(&volume.value)?))
    }

    fn secrets(&self, secret: Option<&SecretReference>) -> Result<Secrets, Query> {
        let Some(secret) = secret else { return Ok(Ok(HashMap::new())) };
        let found = self.secret.clone().ok_or_else(|| Query::Secret(secret.clone()))?;
        Ok(found.ok_or_else(|| NoSecret(secret.clone())))
    }

    /// The parameters of a VolumeAttributesClass, or why the driver cannot have them.
    fn attributes(
        &self,
        name: &str,
        driver: &str,
    ) -> Result<Result<HashMap<String, String>, String>, Query> {
        let query = || Query::AttributesClass(name.to_owned());
        Ok(match self.attributes_class.as_ref().ok_or_else(query)? {
            Some(class) if class.driver_name == driver => {
                Ok(class.parameters.clone().into_iter().collect())
            }
            Some(_) => {
                Err(format!("VolumeAttributesClass {name:?} is not for the driver {driver}"))
            }
            None => Err(format!("VolumeAttributesClass {name:?} does not exist")),
        })
    }

    /// The response to the plan's call number `index`, which is about `volume`.
    fn call(
        &self,
        index: usize,
        node: &str,
        volume: &PersistentVolume,
        call: Call,
    ) -> Result<Response, Query> {
        self.responses.get(index).cloned().ok_or_else(|| {
            let driver = migration::of_volume(volume).map(|csi| csi.driver.clone());
            let is_for_one_pod = is_for_one_pod(&volume.spec.access_modes);
            let call = DriverCall { driver: driver.unwrap_or_default(), call, is_for_one_pod };
            Query::Call(node.to_owned(), Box::new(call))
        })
    }
}
