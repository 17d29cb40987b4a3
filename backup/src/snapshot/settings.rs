//! What a restore says about the settings in a snapshot, or about their absence.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value;
use skiff_cluster::saved_settings::SavedSettings;

const SERVICE_CIDR_KEY: &str = "/registry/servicecidrs.networking.k8s.io/kubernetes";
const API_SERVICE_KEY: &str = "/registry/services/default/kubernetes";
const NODES_PREFIX: &str = "/registry/nodes/";
const MAX_POD_CIDRS: usize = 4;

/// What a restored server starts with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Settings {
    Saved(SavedSettings),
    /// An earlier release took the snapshot. The text has what its objects show of the address ranges.
    Unknown(String),
}

pub(super) fn shows_ranges(key: &str) -> bool {
    [SERVICE_CIDR_KEY, API_SERVICE_KEY].contains(&key) || key.starts_with(NODES_PREFIX)
}

/// `values` has the keys for which [`shows_ranges`] is true.
pub(super) fn describe_ranges(values: &BTreeMap<String, Bytes>) -> String {
    let field = |json: &Bytes, pointer: &str| -> Vec<String> {
        let object: Value = serde_json::from_slice(json).unwrap_or_default();
        let items = skiff_proto::value::items_at(&object, pointer).iter();
        items.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let mut sentences = Vec::new();
    if let Some(json) = values.get(SERVICE_CIDR_KEY) {
        sentences.push(format!("Its Service CIDR was {}.", field(json, "/spec/cidrs").join(",")));
    } else if let Some(json) = values.get(API_SERVICE_KEY) {
        let addresses = field(json, "/spec/clusterIPs").join(",");
        sentences.push(format!("Its Service CIDR began with the address {addresses}."));
    }
    let nodes = values.iter().filter(|(key, _)| key.starts_with(NODES_PREFIX));
    let pod_cidrs: Vec<_> =
        nodes.flat_map(|(_, json)| field(json, "/spec/podCIDRs")).take(MAX_POD_CIDRS).collect();
    if !pod_cidrs.is_empty() {
        sentences.push(format!("Its cluster CIDR contained {}.", pod_cidrs.join(", ")));
    }
    sentences.join(" ").replace(char::is_control, " ")
}
