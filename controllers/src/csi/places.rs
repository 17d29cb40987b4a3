//! On which node a driver is asked. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skiff_proto::Labels;
use skiff_proto::csi::CONTROLLED_DRIVERS;
use skiff_proto::grpc::csi::v1::{Topology, TopologyRequirement};
use skiff_proto::model::{CsiNode, CsiNodeDriver, PersistentVolume, StorageClass};
use skiff_proto::storage::reaches;

/// The driver as a node has it, if the cluster's controllers are to call it there.
pub fn controlled<'a>(node: &'a CsiNode, driver: &str) -> Option<&'a CsiNodeDriver> {
    let listed = node.metadata.annotations.get(CONTROLLED_DRIVERS)?;
    listed.split(',').find(|name| *name == driver)?;
    node.spec.drivers.iter().find(|known| known.name == driver)
}

/// Of the nodes that have the driver, one that lives and reaches the volume: it may be a part of that
/// node. Always the same, so that a driver is not asked in two places at once.
pub fn place<'a>(
    driver: &str,
    volume: Option<&PersistentVolume>,
    csi_nodes: impl IntoIterator<Item = &'a CsiNode>,
    node: impl Fn(&str) -> Option<(bool, Labels)>,
) -> Option<&'a str> {
    let having = csi_nodes.into_iter().filter(|node| controlled(node, driver).is_some());
    let names = having.map(|node| node.metadata.name.as_str());
    let fitting = names.filter(|name| {
        node(name).is_some_and(|(is_ready, labels)| {
            is_ready && volume.is_none_or(|volume| reaches(volume, name, &labels))
        })
    });
    fitting.min()
}

/// A node's labels with the driver's topology keys.
pub type Segments = BTreeMap<String, String>;

/// The topologies that a class allows, or else `all`, with the one of `chosen` preferred.
pub fn requirement(
    class: &StorageClass,
    mut all: BTreeSet<Segments>,
    chosen: &Segments,
) -> Option<TopologyRequirement> {
    if !class.allowed_topologies.is_empty() {
        all.clear();
    }
    for term in &class.allowed_topologies {
        let mut combinations = vec![Segments::new()];
        for wanted in &term.match_label_expressions {
            let with = |(mut segments, value): (Segments, &String)| {
                segments.insert(wanted.key.clone(), value.clone());
                segments
            };
            let pairs =
                |segments: Segments| wanted.values.iter().map(move |v| (segments.clone(), v));
            combinations = combinations.into_iter().flat_map(pairs).map(with).collect();
        }
        all.extend(combinations);
    }
    let has_chosen = |one: &Segments| one.iter().all(|(key, value)| chosen.get(key) == Some(value));
    let first = all.iter().position(has_chosen).unwrap_or(0);
    let topology = |one: Segments| Topology { segments: one.into_iter().collect() };
    let requisite: Vec<_> = all.into_iter().map(topology).collect();
    let mut preferred = requisite.clone();
    preferred.rotate_left(first);
    (!chosen.is_empty()).then_some(TopologyRequirement { requisite, preferred })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_driver_is_asked_where_the_volume_is() {
        let node = |name: &str, controlled: &str| -> CsiNode {
            let drivers = json!([{"name": "d", "nodeID": name}, {"name": "e", "nodeID": name}]);
            let annotations = json!({CONTROLLED_DRIVERS: controlled});
            let node = json!({"metadata": {"name": name, "annotations": annotations},
                              "spec": {"drivers": drivers}});
            serde_json::from_value(node).expect("a node")
        };
        let nodes = [node("n3", "d,e"), node("n2", "d"), node("n1", "")];
        let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [
            {"matchExpressions": [{"key": "host", "operator": "In", "values": ["n3"]}]}]}}}});
        let volume: PersistentVolume = serde_json::from_value(volume).expect("a volume");
        let labels = |name: &str| Labels::from([("host".to_owned(), name.to_owned())]);
        let all = |name: &str| Some((true, labels(name)));
        assert_eq!(place("d", None, &nodes, all), Some("n2"));
        assert_eq!(place("d", Some(&volume), &nodes, all), Some("n3"));
        assert_eq!(place("e", None, &nodes, all), Some("n3"));
        assert_eq!(place("f", None, &nodes, all), None);
        let without_n2 = |name: &str| Some((name != "n2", labels(name)));
        assert_eq!(place("d", None, &nodes, without_n2), Some("n3"));
    }
}
