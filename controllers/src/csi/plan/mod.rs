//! What to do for a claim, a volume or an attachment. Pure.
//!
//! A plan that depends on a CSI call or on a read from the server returns that `Query` instead of
//! actions. The result is added to `Observed`, and the plan is made again.

mod attachment;
mod provision;
mod resize;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use skiff_client::cache::Entry;
use skiff_proto::Quantity;
use skiff_proto::csi::{Call, DriverAnswer, DriverCall, capability, migration};
use skiff_proto::grpc::csi::v1::VolumeCapability;
use skiff_proto::model::{
    CsiNode, CsiPersistentVolume, Node, PersistentVolume, PersistentVolumeClaim, SecretReference,
    StorageClass,
};
use skiff_proto::storage::is_bound;

pub use attachment::attachment;
pub use provision::delete;

use super::edit::Edit;
use super::places;
use super::rpc::RpcError;
use crate::caches::Pod;
use crate::caches::csi::is_growing;

/// The state around the object of a plan.
#[derive(Default)]
pub struct Observed {
    pub csi_nodes: Vec<Entry<CsiNode>>,
    /// By name, the nodes on which the controller may call some driver.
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
    /// The result of `Query::Secret`.
    pub secret: Option<HashMap<String, String>>,
    /// The result of `Query::Volume`.
    pub live_volume: Option<PersistentVolume>,
    /// The result of `Query::Mounted`.
    pub is_mounted: Option<bool>,
    /// The result of `Query::Call`.
    pub response: Option<Response>,
}

pub type Response = Result<DriverAnswer, RpcError>;
pub type Plan = Result<Vec<Action>, Query>;

#[derive(Debug, PartialEq)]
pub enum Query {
    Secret(SecretReference),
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
    /// Set the capacity of `Observed::volume`.
    ResizeVolume(Quantity),
    /// An Event about the object of the plan, with its reason and message.
    Normal(&'static str, String),
    Warning(&'static str, String),
    /// A warning about the claim and the pods that wait for it.
    ProvisioningFailed(String),
    /// Fail the reconcile, so that it is retried with a backoff.
    Retry(String),
}

/// Provisions a volume for a claim, or expands the one that it has.
pub fn claim(claim: &Entry<PersistentVolumeClaim>, observed: &Observed) -> Plan {
    if !is_bound(&claim.value) {
        return provision::create(claim, observed);
    }
    let volume = observed.volume.as_ref().map(|volume| &*volume.value);
    let volume = volume.filter(|volume| is_bound_to(&claim.value, volume));
    match volume.zip(volume.and_then(migration::of_volume)) {
        Some((volume, csi)) if is_growing(&claim.value) => resize::on_node(volume, &csi, observed),
        Some((volume, csi)) => resize::in_controller(claim, volume, &csi, observed),
        None => Ok(Vec::new()),
    }
}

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

    fn secrets(&self, secret: Option<&SecretReference>) -> Result<HashMap<String, String>, Query> {
        let Some(secret) = secret else { return Ok(HashMap::new()) };
        self.secret.clone().ok_or_else(|| Query::Secret(secret.clone()))
    }

    fn call(&self, node: &str, driver: &str, call: Call) -> Result<Response, Query> {
        let call = DriverCall { driver: driver.to_owned(), call };
        self.response.clone().ok_or_else(|| Query::Call(node.to_owned(), Box::new(call)))
    }
}
