//! VolumeZone: a volume that names its zone or region goes with nodes of it alone.

use std::collections::BTreeSet;

use crate::framework::{ClusterEvent, Filter, NodeFilter, Verdict};
use crate::nodes::{NodeState, Nodes};
use crate::pod::PodInfo;
use crate::storage::ZONES;

pub struct VolumeZone;

const CONFLICT: &str = "node(s) had no available volume zone";
/// Between the zones of one that is in several.
const DELIMITER: &str = "__";

/// An older volume may have a beta label, which nodes no longer have.
fn current_key(key: &str) -> &'static str {
    let [zone, region, ..] = ZONES;
    if key.ends_with("/zone") { zone } else { region }
}

impl Filter for VolumeZone {
    fn prepare<'a>(&'a self, pod: &'a PodInfo, nodes: &'a Nodes) -> Option<NodeFilter<'a>> {
        let storage = &nodes.storage;
        let claims = storage.claims(pod).filter_map(|(_, claim)| claim);
        let volumes = claims.filter_map(|claim| storage.volume(&claim.volume));
        let zones = volumes.flat_map(|volume| &volume.zones);
        let places = zones.map(|(key, zones)| (*key, zones.split(DELIMITER).collect()));
        let places: Vec<(&str, BTreeSet<&str>)> = places.collect();
        if places.is_empty() {
            return None;
        }
        Some(Box::new(move |node| {
            // A node that is nowhere is everywhere.
            let is_somewhere = ZONES.iter().any(|key| node.topology(key).is_some());
            let is_in = |node: &NodeState, (key, values): &(&str, BTreeSet<&str>)| {
                let value = node.topology(key).or_else(|| node.topology(current_key(key)));
                value.is_some_and(|value| values.contains(value))
            };
            let fits = !is_somewhere || places.iter().all(|place| is_in(node, place));
            Verdict::required(fits, CONFLICT)
        }))
    }

    fn may_help(&self, event: &ClusterEvent<'_>, _: &PodInfo) -> bool {
        matches!(event, ClusterEvent::StorageChanged) || event.changes_topology()
    }
}
