//! The content of an EndpointSlice, and the changes that a plan can make to one. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::ObjectKey;
use skiff_proto::model::{Endpoint, EndpointPort, Service};

use super::members;
use crate::ownership::controller_reference;

pub const MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";

#[derive(Debug, Clone, PartialEq)]
pub enum Action<C> {
    Create(Box<C>),
    Update(ObjectKey, Box<C>),
    Delete(ObjectKey),
}

/// Everything of a slice that is ours to write.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Content {
    pub labels: BTreeMap<String, String>,
    pub address_type: &'static str,
    pub ports: Vec<EndpointPort>,
    pub endpoints: Vec<Endpoint>,
}

impl Content {
    /// A new slice of the Service.
    pub fn new_slice(&self, service: &Entry<Service>) -> Value {
        let mut slice = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "generateName": format!("{}-", service.object.name()),
                "namespace": service.object.namespace(),
                "ownerReferences": [controller_reference(&service.object)],
            },
        });
        self.write(&mut slice);
        slice
    }

    pub fn write(&self, slice: &mut Value) {
        slice["metadata"]["labels"] = json!(self.labels);
        slice["addressType"] = self.address_type.into();
        slice["ports"] = ports_json(&self.ports);
        slice["endpoints"] = json!(self.endpoints);
    }
}

/// The name is there even when it is empty: it tells a port from all ports.
pub fn ports_json(ports: &[EndpointPort]) -> Value {
    let named = |port: &EndpointPort| {
        let mut json = json!(port);
        json["name"] = port.name.clone().into();
        json
    };
    ports.iter().map(named).collect()
}

/// `b` is in order.
pub fn same_ports(a: &[EndpointPort], b: &[EndpointPort]) -> bool {
    let mut a: Vec<&EndpointPort> = a.iter().collect();
    a.sort_by(|x, y| members::port_key(x).cmp(&members::port_key(y)));
    a.len() == b.len() && a.iter().zip(b).all(|(x, y)| *x == y)
}
