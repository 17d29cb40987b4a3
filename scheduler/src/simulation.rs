//! Trial placements for the cluster autoscaler, judged by the scheduler's own filters. Pure.

use std::collections::HashMap;
use std::sync::Arc;

use skiff_proto::Object;
use skiff_proto::model::{Node, Pod};
use skiff_proto::trial::Trial;

use crate::framework::{Framework, Verdict};
use crate::nodes::{NodeInfo, Nodes};
use crate::plugins::default_profile;
use crate::pod::{PodInfo, PodUid};

struct Simulation {
    framework: Framework,
    nodes: Nodes,
    pods: HashMap<PodUid, Arc<PodInfo>>,
}

/// Reads Namespaces and the objects that describe storage and devices, and ignores the others.
pub fn simulate(objects: &[Arc<Object>]) -> Box<dyn Trial> {
    let mut nodes = Nodes::default();
    for object in objects {
        let storage = &mut nodes.storage;
        match object.index.kind.as_str() {
            "Namespace" => {
                nodes.namespaces.insert(object.name().to_owned(), object.labels().clone());
            }
            "PersistentVolumeClaim" => storage.set_claim(&object.key(), parsed(object)),
            "PersistentVolume" => storage.set_volume(&object.key(), parsed(object)),
            "StorageClass" => storage.set_class(&object.key(), parsed(object)),
            "CSINode" => storage.set_csi_node(&object.key(), parsed(object)),
            "DeviceClass" => nodes.devices.inventory.set_class(object.name(), parsed(object)),
            "ResourceSlice" => nodes.devices.inventory.set_slice(object.name(), parsed(object)),
            "ResourceClaim" => drop(nodes.devices.set_claim(&object.key(), parsed(object))),
            _ => {}
        }
    }
    Box::new(Simulation { framework: default_profile(), nodes, pods: HashMap::new() })
}

fn parsed<T: skiff_proto::Model>(object: &Object) -> Option<Arc<T>> {
    object.parse().ok().map(Arc::new)
}

impl Simulation {
    fn uses_device_claims(&self, pod: &PodInfo) -> bool {
        pod.devices.as_ref().is_some_and(|wanted| self.nodes.devices.concerns(wanted))
    }
}

impl Trial for Simulation {
    fn set_node(&mut self, node: &Node) {
        self.nodes.set_node(NodeInfo::from_node(node, None));
    }

    fn remove_node(&mut self, name: &str) {
        self.nodes.remove_node(name);
    }

    fn add_pod(&mut self, pod: &Pod) {
        let mut pod = PodInfo::from_pod(pod);
        // The filters must judge it as a pod that has no node yet.
        pod.node_name.clear();
        self.pods.insert(pod.uid.clone(), Arc::new(pod));
    }

    fn move_pod(&mut self, pod: &str, node: Option<&str>) {
        let Some(pod) = self.pods.get(pod) else { return };
        let Some(node) = node else {
            self.nodes.take_away(&pod.uid);
            return self.nodes.devices.simulate_end(pod);
        };
        self.nodes.place(pod, node);
        let target = self.nodes.get(node).filter(|_| pod.devices.is_some());
        if let Some(info) = target.map(|state| state.info.clone()) {
            self.nodes.devices.simulate_start(pod, &info);
        }
    }

    fn copy_devices(&mut self, model: &str, node: &str) {
        self.nodes.devices.inventory.copy_node(model, node);
    }

    fn copy_pod(&mut self, pod: &str, node: &str) {
        let Some(original) = self.pods.get(pod) else { return };
        let copy = PodInfo { uid: format!("{pod}/{node}").into(), ..PodInfo::clone(original) };
        self.nodes.place(&Arc::new(copy), node);
    }

    fn is_alike(&self, pod: &str, other: &str) -> bool {
        self.pods.get(pod).zip(self.pods.get(other)).is_some_and(|(pod, other)| {
            pod.key.namespace == other.key.namespace
                && pod.labels == other.labels
                && pod.claims == other.claims
                && !self.uses_device_claims(pod)
                && !self.uses_device_claims(other)
                && pod.template == other.template
        })
    }

    fn first_fit(&self, pod: &str, nodes: &mut dyn Iterator<Item = &str>) -> Result<usize, String> {
        let (pod, filters) = (self.pods.get(pod).ok_or("unknown pod")?, &self.framework.filters);
        let mut nodes = nodes.peekable();
        nodes.peek().ok_or("no nodes available")?;
        if let Some(reason) = filters.iter().find_map(|filter| filter.refuse(pod, &self.nodes)) {
            return Err(reason.into_owned());
        }
        let prepared: Vec<_> =
            filters.iter().filter_map(|filter| filter.prepare(pod, &self.nodes)).collect();
        let mut last = Vec::new();
        for (position, name) in nodes.enumerate() {
            let Some(node) = self.nodes.get(name) else { continue };
            let rejection = prepared.iter().find_map(|filter| match filter(node) {
                Verdict::Fits => None,
                Verdict::Error(reason) => Some(vec![reason]),
                Verdict::Unschedulable(reasons) | Verdict::Unresolvable(reasons) => Some(reasons),
            });
            match rejection {
                Some(reasons) => last = reasons,
                None => return Ok(position),
            }
        }
        Err(last.join(", "))
    }
}
