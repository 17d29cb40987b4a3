//! IPAddresses and the ServiceCIDR: which addresses Services have, and where these come from. Upstream
//! stores them, since that is how it gives addresses out; here `allocation` does that, and these are
//! told from the Services themselves.

use std::net::IpAddr;

use serde_json::{Value, json};
use skiff_client::{List, ListOptions};
use skiff_proto::model::Service;
use skiff_proto::resource::{NAMESPACES, SERVICES};
use skiff_proto::{Object, Status};

use super::Registry;
use super::tokens::answer;

/// Upstream's name of the range that a cluster has from its start.
const RANGE: &str = "kubernetes";
const API_VERSION: &str = "networking.k8s.io/v1";

impl Registry {
    pub(super) async fn service_addresses(&self, options: &ListOptions) -> Result<List, Status> {
        let services =
            self.storage.list(&self.storage.kind(&SERVICES)?, "", &ListOptions::default()).await?;
        let mut found: Vec<(IpAddr, Value)> = Vec::new();
        for object in &services.items {
            let service: Service = object.parse().map_err(Status::internal)?;
            let addresses = service.spec.cluster_ips.iter().filter_map(|ip| ip.parse().ok());
            found.extend(addresses.map(|ip| (ip, address(ip, object))));
        }
        found.sort_by_key(|(ip, _)| *ip);
        selected(found.into_iter().map(|(_, object)| object), options, services.resource_version)
    }

    /// One, with the ranges that this server was told.
    pub(super) async fn service_ranges(&self, options: &ListOptions) -> Result<List, Status> {
        // As old as the cluster.
        let oldest = self.storage.lookup(&NAMESPACES, "", "default").await?;
        let since = oldest.and_then(|entry| entry.object.index.metadata.creation_timestamp);
        let ranges: Vec<String> =
            self.config.service_cidr.iter().map(|range| range.to_string()).collect();
        let range = json!({
            "apiVersion": API_VERSION, "kind": "ServiceCIDR",
            "metadata": {"name": RANGE, "creationTimestamp": since},
            "spec": {"cidrs": ranges},
            "status": {"conditions": [{"type": "Ready", "status": "True", "reason": "",
                "message": "Kubernetes Service CIDR is ready", "lastTransitionTime": since}]},
        });
        selected([range].into_iter(), options, self.storage.hub().progress().to_string())
    }
}

fn address(ip: IpAddr, service: &Object) -> Value {
    let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
    json!({
        "apiVersion": API_VERSION, "kind": "IPAddress",
        "metadata": {
            "name": ip.to_string(),
            "labels": {"ipaddress.kubernetes.io/ip-family": family,
                "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"},
            "creationTimestamp": service.index.metadata.creation_timestamp,
        },
        "spec": {"parentRef": {"resource": "services", "namespace": service.namespace(),
            "name": service.name()}},
    })
}

fn selected(
    objects: impl Iterator<Item = Value>,
    options: &ListOptions,
    resource_version: String,
) -> Result<List, Status> {
    let mut items = Vec::new();
    for object in objects {
        let object = answer(&object)?;
        let named = |path: &str| (path == "metadata.name").then(|| object.name());
        if options.labels.matches(object.labels()) && options.fields.matches(named) {
            items.push(object);
        }
    }
    Ok(List { items, resource_version, ..List::default() })
}
