//! The interfaces of the node's pods, as the plugins reported them. NetworkPolicies are tied to these.

use std::net::IpAddr;

use serde_json::Value;

use super::{Cni, INTERFACE, netns};
use crate::ports::PodRef;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// Empty for a pod that version 0.1.0 started.
    pub pod: PodRef,
    pub sandbox: String,
    /// Each with the prefix length of its subnet.
    pub addresses: Vec<(IpAddr, u8)>,
    pub mac: Option<String>,
}

impl Cni {
    /// `None` if the sandbox has no cached result.
    pub fn attached(&self, sandbox: &str) -> Option<Attached> {
        let entry = self.cache().read(sandbox).filter(|entry| !entry.result.is_null())?;
        Some(read(entry.pod, sandbox, &entry.result))
    }

    /// All pods that have a network namespace, including those that the API no longer has.
    pub fn all_attached(&self) -> Vec<Attached> {
        let names = std::fs::read_dir(&self.config.netns_dir).into_iter().flatten().flatten();
        names
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|sandbox| netns::is_pinned(&self.namespace_path(sandbox)))
            .filter_map(|sandbox| self.attached(&sandbox))
            .collect()
    }
}

fn read(pod: PodRef, sandbox: &str, result: &Value) -> Attached {
    let mut interfaces = result["interfaces"].as_array().into_iter().flatten();
    let own = interfaces.find(|link| {
        link["name"] == INTERFACE && link["sandbox"].as_str().is_some_and(|path| !path.is_empty())
    });
    let address = |text: &str| {
        let (ip, prefix) = text.split_once('/').unwrap_or((text, ""));
        Some((ip.parse().ok()?, prefix.parse().unwrap_or(u8::MAX)))
    };
    Attached {
        pod,
        sandbox: sandbox.to_owned(),
        addresses: super::result::address_texts(result).filter_map(address).collect(),
        mac: own.and_then(|link| link["mac"].as_str()).map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_hardware_address_is_that_of_the_pods_end() {
        let result = json!({
            "interfaces": [
                {"name": "eth0", "mac": "02:00:00:00:00:01"},
                {"name": "eth0", "mac": "02:00:00:00:00:02", "sandbox": "/run/netns/a"},
            ],
            "ips": [{"address": "10.42.0.5/24"}, {"address": "fd42::5/64"}],
        });
        let attached = read(PodRef::default(), "a", &result);
        assert_eq!(attached.mac.as_deref(), Some("02:00:00:00:00:02"));
        assert_eq!(format!("{:?}", attached.addresses), "[(10.42.0.5, 24), (fd42::5, 64)]");
    }
}
