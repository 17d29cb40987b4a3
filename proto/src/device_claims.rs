//! The rules of resource claims that the controllers, the scheduler and the kubelet share.

use sha2::{Digest, Sha256};

use crate::model::device::{DeviceClass, ResourceClaim};
use crate::model::{PodResourceClaim, PodStatus};

/// Keeps a claim that the scheduler has allocated until no pod uses it.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// On a claim from a template: the name of the pod's entry in `resourceClaims`.
pub const POD_CLAIM_NAME: &str = "resource.kubernetes.io/pod-claim-name";
/// `true` on the claim that the scheduler creates for a pod's extended resources.
pub const EXTENDED_RESOURCE_CLAIM: &str = "resource.kubernetes.io/extended-resource-claim";
/// With a class's name, the extended resource that every DeviceClass provides.
pub const CLASS_RESOURCE_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// The most devices that a claim can have.
pub const MAX_DEVICES: usize = 32;
/// The most pods that can share a claim.
pub const MAX_CONSUMERS: usize = 256;

/// The ResourceClaim that an entry of a pod's `resourceClaims` stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimName<'a> {
    Given(&'a str),
    /// Created from a template. The pod must own it.
    Generated(&'a str),
    /// Still to be created from its template.
    Awaited,
    Unneeded,
}

impl<'a> ClaimName<'a> {
    pub fn of(entry: &'a PodResourceClaim, status: &'a PodStatus) -> Self {
        if !entry.resource_claim_name.is_empty() {
            return Self::Given(&entry.resource_claim_name);
        }
        match status.resource_claim_statuses.iter().find(|known| known.name == entry.name) {
            None => Self::Awaited,
            Some(known) if known.resource_claim_name.is_empty() => Self::Unneeded,
            Some(known) => Self::Generated(&known.resource_claim_name),
        }
    }

    pub fn get(self) -> Option<&'a str> {
        match self {
            Self::Given(name) | Self::Generated(name) => Some(name),
            Self::Awaited | Self::Unneeded => None,
        }
    }
}

/// All claims of a pod, including the one for its extended resources.
pub fn claims_of<'a>(
    entries: &'a [PodResourceClaim],
    status: &'a PodStatus,
) -> impl Iterator<Item = ClaimName<'a>> {
    let extended = status.extended_resource_claim_status.iter();
    let extended = extended.map(|claim| ClaimName::Generated(&claim.resource_claim_name));
    entries.iter().map(|entry| ClaimName::of(entry, status)).chain(extended)
}

/// The name of a claim that is created for a pod. It is the same in every attempt, so that a
/// repeated request creates no second claim.
pub fn generated_name(pod_name: &str, pod_uid: &str, entry: &str) -> String {
    const MAX_PREFIX_BYTES: usize = 57;
    const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let prefix: String = format!("{pod_name}-{entry}").chars().take(MAX_PREFIX_BYTES).collect();
    let hash = Sha256::digest(format!("{pod_uid}/{entry}"));
    let letter = |byte: &u8| char::from(LETTERS[usize::from(*byte) % LETTERS.len()]);
    let suffix: String = hash.iter().take(5).map(letter).collect();
    format!("{}-{suffix}", prefix.trim_end_matches(['.', '-']))
}

/// The name of the claim for a pod's extended resources.
pub fn extended_claim_name(pod_name: &str, pod_uid: &str) -> String {
    // The slash keeps it apart from an entry with the same name.
    generated_name(pod_name, &format!("{pod_uid}/"), "extended-resources")
}

/// True if a DeviceClass can provide a resource of this name.
pub fn is_extended_resource(name: &str) -> bool {
    name.starts_with(CLASS_RESOURCE_PREFIX)
        || name.contains('/') && !name.contains("kubernetes.io/")
}

/// The class that provides an extended resource. Of several, the newest wins, and then the first
/// by name.
pub fn class_of_resource<'a>(
    classes: impl IntoIterator<Item = &'a DeviceClass>,
    resource: &str,
) -> Option<&'a DeviceClass> {
    let implied = resource.strip_prefix(CLASS_RESOURCE_PREFIX);
    let provides = |class: &&DeviceClass| {
        class.spec.extended_resource_name == resource || implied == Some(&class.metadata.name)
    };
    let rank = |class: &&'a DeviceClass| {
        (class.metadata.creation_timestamp, std::cmp::Reverse(&class.metadata.name))
    };
    classes.into_iter().filter(provides).max_by_key(rank)
}

/// Whether the devices of an allocated claim let a pod be bound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The first binding condition that is not true yet.
    Waiting {
        device: String,
        condition: String,
    },
    Failed {
        device: String,
        condition: String,
        message: String,
    },
}

pub fn readiness(claim: &ResourceClaim) -> Readiness {
    let mut readiness = Readiness::Ready;
    for result in claim.devices().iter().filter(|result| !result.binding_conditions.is_empty()) {
        let statuses = claim.status.devices.iter().filter(|status| {
            (&status.driver, &status.pool, &status.device)
                == (&result.driver, &result.pool, &result.device)
                && (status.share_id.is_empty() || status.share_id == result.share_id)
        });
        let conditions = statuses.flat_map(|status| &status.conditions);
        let find_true = |name: &String| {
            conditions
                .clone()
                .find(|condition| condition.type_ == *name && condition.status == "True")
        };
        let device = format!("{}/{}/{}", result.driver, result.pool, result.device);
        if let Some(failed) = result.binding_failure_conditions.iter().find_map(find_true) {
            let condition = failed.type_.clone();
            return Readiness::Failed { device, condition, message: failed.message.clone() };
        }
        let awaited = result.binding_conditions.iter().find(|name| find_true(name).is_none());
        if let (Some(condition), Readiness::Ready) = (awaited, &readiness) {
            readiness = Readiness::Waiting { device, condition: condition.clone() };
        }
    }
    readiness
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Model;

    #[test]
    fn generated_names_are_valid_and_differ_by_pod_and_entry() {
        let long = format!("{}.example", "a".repeat(56));
        let names = [
            generated_name(&long, "1", "gpu"),
            generated_name(&long, "2", "gpu"),
            generated_name(&long, "1", "extended-resources"),
            extended_claim_name(&long, "1"),
        ];
        assert_eq!(std::collections::BTreeSet::from_iter(&names).len(), names.len());
        assert!(names.iter().all(|name| name.len() <= 63 && !name.contains(".-")), "{names:?}");
    }

    #[test]
    fn the_newest_class_provides_a_resource() {
        let class = |name: &str, day: u8| {
            let metadata =
                json!({"name": name, "creationTimestamp": format!("2027-01-0{day}T00:00:00Z")});
            let class =
                json!({"metadata": metadata, "spec": {"extendedResourceName": "a.test/gpu"}});
            DeviceClass::from_value(&class).expect("a class")
        };
        let classes = [class("old", 1), class("new-b", 2), class("new-a", 2)];
        let name =
            |resource| class_of_resource(&classes, resource).map(|class| &*class.metadata.name);
        assert_eq!(name("a.test/gpu"), Some("new-a"));
        assert_eq!(name("deviceclass.resource.kubernetes.io/old"), Some("old"));
        assert_eq!(name("a.test/other"), None);
    }
}
