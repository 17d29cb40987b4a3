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

/// Reads Namespaces, claims, volumes, StorageClasses and CSINodes, and ignores other objects.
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
            _ => {}
        }
    }
    Box::new(Simulation { framework: default_profile(), nodes, pods: HashMap::new() })
}

fn parsed<T: skiff_proto::Model>(object: &Object) -> Option<Arc<T>> {
    object.parse().ok().map(Arc::new)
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
        match node {
            Some(node) => self.nodes.place(pod, node),
            None => drop(self.nodes.take_away(&pod.uid)),
        }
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
