//! The CSINode object: which drivers this node has, and where it is by their keys.

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_proto::csi::CONTROLLED_DRIVERS;
use skiff_proto::{Status, resource};

use crate::config::Config;
use crate::volume::csi::Driver;

const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// Says what is there now.
pub async fn write(api: &dyn Api, config: &Config) -> Result<(), Status> {
    let drivers = Driver::all(&config.root_dir);
    let (name, options) = (&config.node_name, WriteOptions::default());
    let node = Target::one(&resource::NODES, "", name);
    let patch = Bytes::from(node_patch(&drivers).to_string());
    api.patch(&node, Patch::Merge(patch), &options).await?;
    let mut object = object(&drivers);
    let target = Target::one(&resource::CSI_NODES, "", name);
    let patch = Patch::Merge(Bytes::from(object.to_string()));
    match api.patch(&target, patch, &options).await {
        Err(status) if status.is_not_found() => {}
        other => return other.map(drop),
    }
    // It goes with its node.
    let uid = api.get(&node).await?.uid().to_owned();
    if object["metadata"]["annotations"][CONTROLLED_DRIVERS].is_null() {
        object["metadata"]["annotations"] = json!({});
    }
    object["apiVersion"] = "storage.k8s.io/v1".into();
    object["kind"] = "CSINode".into();
    object["metadata"]["name"] = name.as_str().into();
    object["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid}]);
    let all = Target::all(&resource::CSI_NODES, "");
    api.create(&all, Bytes::from(object.to_string()), &options).await.map(drop)
}

/// Sets the topology labels, and the annotation in which some drivers look up a node's ID.
fn node_patch(drivers: &[Driver]) -> Value {
    let topology = drivers.iter().flat_map(|driver| &driver.topology);
    let labels: Value = topology.map(|(key, value)| (key.clone(), json!(value))).collect();
    let ids: Value = drivers.iter().map(|d| (d.name.clone(), json!(d.node_id))).collect();
    let ids = (!drivers.is_empty()).then(|| ids.to_string());
    json!({"metadata": {"labels": labels, "annotations": {NODE_IDS: ids}}})
}

fn object(drivers: &[Driver]) -> Value {
    let shown = |driver: &Driver| {
        let mut shown = json!({"name": driver.name, "nodeID": driver.node_id});
        if !driver.topology.is_empty() {
            shown["topologyKeys"] = driver.topology.keys().cloned().collect();
        }
        if driver.max_volumes > 0 {
            shown["allocatable"] = json!({"count": driver.max_volumes});
        }
        shown
    };
    let controlled = drivers.iter().filter(|driver| driver.is_controlled);
    let controlled = controlled.map(|driver| &*driver.name).collect::<Vec<_>>().join(",");
    let controlled = if controlled.is_empty() { Value::Null } else { controlled.into() };
    json!({
        "metadata": {"annotations": {CONTROLLED_DRIVERS: controlled}},
        "spec": {"drivers": drivers.iter().map(shown).collect::<Vec<_>>()},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_tells_of_its_drivers() {
        let driver = |name: &str, is_controlled: bool| Driver {
            name: name.into(),
            endpoint: "/x".into(),
            node_id: "id-1".into(),
            max_volumes: 3,
            topology: [("zone".to_owned(), "a".to_owned())].into(),
            stages: true,
            expands: true,
            tells_usage: false,
            mounts_for_group: false,
            counts_writers: false,
            is_controlled,
            uses_upstream_root: false,
        };
        let drivers = [driver("a", false), driver("b", true)];
        let shown = |name: &str| {
            json!({"name": name, "nodeID": "id-1", "topologyKeys": ["zone"],
                   "allocatable": {"count": 3}})
        };
        assert_eq!(
            object(&drivers),
            json!({"metadata": {"annotations": {CONTROLLED_DRIVERS: "b"}},
                   "spec": {"drivers": [shown("a"), shown("b")]}})
        );
        let annotations = json!({NODE_IDS: r#"{"a":"id-1","b":"id-1"}"#});
        let metadata = json!({"labels": {"zone": "a"}, "annotations": annotations});
        assert_eq!(node_patch(&drivers)["metadata"], metadata);
        assert_eq!(object(&[])["metadata"]["annotations"][CONTROLLED_DRIVERS], Value::Null);
    }
}
