//! Chooses the devices for a container. The error messages are upstream's.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub type Ids = BTreeSet<String>;

/// The devices of one resource that one container has. This is the checkpoint format.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Allocation {
    pub container: String,
    pub resource: String,
    pub ids: Ids,
    /// True for an init container that ends before the pod's later containers start.
    pub reusable: bool,
    pub grant: Grant,
}

/// What the plugin wants the container to have.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Grant {
    pub env: BTreeMap<String, String>,
    pub mounts: Vec<GrantedPath>,
    pub devices: Vec<GrantedPath>,
    pub cdi_devices: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GrantedPath {
    pub host: PathBuf,
    pub container: String,
    /// Any of `r`, `w` and, for a device, `m`.
    pub access: String,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    #[error("no healthy devices present; cannot allocate unhealthy devices {0}")]
    NoneHealthy(String),
    #[error(
        "requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}"
    )]
    TooFew { resource: String, requested: usize, available: usize },
}

pub struct Request<'a> {
    pub pod_uid: &'a str,
    pub container: &'a str,
    pub resource: &'a str,
    pub count: usize,
}

/// The devices that can satisfy a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Candidates {
    /// Devices that the pod already holds, which it takes first.
    pub reused: Ids,
    pub free: Ids,
    pub count: usize,
}

/// `pods` has the allocations of all pods, by UID.
pub fn candidates(
    request: &Request<'_>,
    healthy: &Ids,
    pods: &BTreeMap<String, Vec<Allocation>>,
) -> Result<Candidates, Shortage> {
    let resource = request.resource.to_owned();
    if healthy.is_empty() {
        return Err(Shortage::NoneHealthy(resource));
    }
    let (mut held, mut taken) = (BTreeSet::<&String>::new(), BTreeSet::<&String>::new());
    for (uid, allocations) in pods {
        for allocation in allocations.iter().filter(|a| a.resource == resource) {
            let is_own = allocation.reusable || allocation.container == request.container;
            let set = if uid == request.pod_uid && is_own { &mut held } else { &mut taken };
            set.extend(&allocation.ids);
        }
    }
    let usable = healthy.iter().filter(|id| !taken.contains(id));
    let (reused, free): (Ids, Ids) = usable.cloned().partition(|id| held.contains(id));
    let reused: Ids = reused.into_iter().take(request.count).collect();
    let requested = request.count - reused.len();
    if free.len() < requested {
        return Err(Shortage::TooFew { resource, requested, available: free.len() });
    }
    Ok(Candidates { reused, free, count: request.count })
}

impl Candidates {
    /// The plugin's preference is only a hint: devices in it that are not free are skipped.
    pub fn choose(&self, preferred: &[String]) -> Ids {
        let mut chosen = self.reused.clone();
        for id in preferred.iter().filter(|id| self.free.contains(*id)).chain(&self.free) {
            if chosen.len() == self.count {
                break;
            }
            chosen.insert(id.clone());
        }
        chosen
    }
}

/// True for a name such as `example.com/gpu`, outside of Kubernetes' own domain.
pub fn is_extended_resource(name: &str) -> bool {
    let Some((domain, _)) = name.split_once('/') else { return false };
    // A quota puts `requests.` before the domain, and the result is limited to 253 characters.
    domain.len() <= 244
        && !domain.starts_with("requests.")
        && !domain.ends_with("kubernetes.io")
        && skiff_proto::names::qualified_name(name).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GPU: &str = "example.com/gpu";

    /// Allocates from the healthy devices `a` to `d` for the container `c` of the pod `own`.
    /// `held` lists pod, container and devices; containers named `init` are init containers.
    #[track_caller]
    fn check(held: &[(&str, &str, &str)], count: usize, preferred: &str, expected: &str) {
        let ids = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        let mut pods = BTreeMap::<String, Vec<Allocation>>::new();
        for (uid, container, devices) in held {
            pods.entry((*uid).to_owned()).or_default().push(Allocation {
                container: (*container).to_owned(),
                resource: GPU.to_owned(),
                ids: ids(devices).into_iter().collect(),
                reusable: *container == "init",
                ..Default::default()
            });
        }
        let request = Request { pod_uid: "own", container: "c", resource: GPU, count };
        let actual = match candidates(&request, &ids("abcd").into_iter().collect(), &pods) {
            Ok(candidates) => candidates.choose(&ids(preferred)).into_iter().collect(),
            Err(why) => why.to_string(),
        };
        assert_eq!(actual, expected);
    }

    #[test]
    fn a_device_belongs_to_one_pod() {
        check(&[], 2, "", "ab");
        check(&[("other", "c", "a"), ("other", "init", "c")], 2, "", "bd");
        check(
            &[("other", "c", "abc")],
            2,
            "",
            "requested number of devices unavailable for example.com/gpu. Requested: 2, Available: 1",
        );
    }

    #[test]
    fn devices_of_init_containers_are_reused_once() {
        check(&[("own", "init", "cd")], 1, "", "c");
        check(&[("own", "init", "d")], 2, "", "ad");
        check(&[("own", "init", "cd"), ("own", "sidecar", "c")], 2, "", "ad");
    }

    #[test]
    fn a_container_keeps_its_healthy_devices_when_one_is_replaced() {
        check(&[("own", "c", "dx")], 2, "", "ad");
    }

    #[test]
    fn a_preference_counts_only_for_free_devices() {
        check(&[], 2, "dc", "cd");
        check(&[], 1, "dcb", "d");
        check(&[("other", "c", "d")], 2, "dxcc", "ac");
    }

    #[test]
    fn only_extended_resources_can_be_registered() {
        for name in [GPU, "gpu.intel.com/i915_monitoring", "nvidia.com/mig-1g.5gb"] {
            assert!(is_extended_resource(name), "{name}");
        }
        for name in ["cpu", "kubernetes.io/x", "a.kubernetes.io/x", "requests.a/x", "a/", "a/b/c"] {
            assert!(!is_extended_resource(name), "{name}");
        }
    }
}
