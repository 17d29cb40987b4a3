//! What the node remembers of a claim while its pods use it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use skiff_proto::ObjectKey;
use skiff_proto::device_claims::ClaimName;
use skiff_proto::model::device::ResourceClaim;

use super::ClaimError;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The UIDs of the pods on this node that use the claim.
    pub pods: BTreeSet<String>,
    /// The allocated devices of each driver, as `POOL/DEVICE`.
    pub allocated: BTreeMap<String, BTreeSet<String>>,
    /// The devices that no other claim may have meanwhile, as `DRIVER/POOL/DEVICE`.
    pub exclusive: BTreeSet<String>,
    /// What each driver that has prepared the claim has responded.
    pub prepared: BTreeMap<String, Preparation>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preparation {
    pub devices: Vec<PreparedDevice>,
    /// False if it was made before the kubelet's start.
    #[serde(skip)]
    is_current: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PreparedDevice {
    /// Empty if the device belongs to all requests.
    pub requests: Vec<String>,
    pub pool: String,
    pub name: String,
    pub share_id: String,
    pub cdi_devices: Vec<String>,
}

impl Record {
    /// The record after a pod has begun to use `claim`. `known` has the same name.
    pub fn with_pod(
        known: Option<Self>,
        claim: &ResourceClaim,
        name: ClaimName<'_>,
        pod_uid: &str,
    ) -> Result<Self, ClaimError> {
        let metadata = &claim.metadata;
        if matches!(name, ClaimName::Generated(_)) && !claim.belongs_to(pod_uid) {
            return Err(ClaimError::NotOwned(metadata.name.clone()));
        }
        if claim.status.allocation.is_none() || !claim.is_reserved_for(pod_uid) {
            return Err(ClaimError::NotReserved(metadata.name.clone()));
        }
        let mut allocated: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let mut exclusive = BTreeSet::new();
        for result in claim.devices() {
            let device = format!("{}/{}", result.pool, result.device);
            if !result.admin_access && result.share_id.is_empty() {
                exclusive.insert(format!("{}/{device}", result.driver));
            }
            allocated.entry(result.driver.clone()).or_default().insert(device);
        }
        let mut record = match known {
            Some(known) if known.uid != metadata.uid => {
                return Err(ClaimError::OldClaim { claim: known.name, uid: known.uid });
            }
            Some(known) if known.allocated != allocated => {
                return Err(ClaimError::OldAllocation(known.name));
            }
            Some(known) => known,
            None => Self {
                namespace: metadata.namespace.clone(),
                name: metadata.name.clone(),
                uid: metadata.uid.clone(),
                allocated,
                exclusive,
                ..Self::default()
            },
        };
        record.pods.insert(pod_uid.to_owned());
        Ok(record)
    }

    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(&self.namespace, &self.name)
    }

    /// A hash, because a namespace and a name together can be too long for a file name.
    pub fn file_name(&self) -> String {
        let hash = Sha256::digest(self.key().to_string());
        format!("{}.json", data_encoding::HEXLOWER.encode(&hash))
    }

    pub fn drivers(&self) -> Vec<String> {
        self.allocated.keys().cloned().collect()
    }

    pub fn needs_preparation(&self, driver: &str, is_new_sandbox: bool) -> bool {
        self.prepared.get(driver).is_none_or(|known| is_new_sandbox && !known.is_current)
    }

    pub fn set_prepared(&mut self, driver: &str, devices: Vec<PreparedDevice>) {
        self.prepared.insert(driver.to_owned(), Preparation { devices, is_current: true });
    }

    pub fn is_prepared(&self) -> bool {
        self.allocated.keys().all(|driver| self.prepared.contains_key(driver))
    }

    /// The devices of one request with their drivers. An empty `request` stands for all.
    pub fn devices<'a>(
        &'a self,
        request: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a PreparedDevice)> {
        let all = self.prepared.iter().flat_map(|(driver, preparation)| {
            preparation.devices.iter().map(move |device| (driver.as_str(), device))
        });
        // A driver may name the entry of a prioritized list, as in `gpu/large`.
        let is_wanted =
            move |name: &String| name == request || name.split('/').next() == Some(request);
        all.filter(move |(_, device)| {
            request.is_empty()
                || device.requests.is_empty()
                || device.requests.iter().any(is_wanted)
        })
    }
}
