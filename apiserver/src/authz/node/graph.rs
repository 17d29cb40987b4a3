//! Which nodes have to do with which objects: a node with the pods bound to it, a pod with what
//! its spec names. Pure.
//!
//! ```text
//! node ─▶ pod web/a ─▶ secrets, config maps, claims and the service account that it names
//!                                              claim ─▶ volume ─▶ secrets of its CSI driver
//! ```

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use skiff_proto::model::{Pod, Referenced, references};

pub type Links = Box<[(Referenced, Box<str>)]>;

pub fn links_of(pod: &Pod) -> Links {
    references(pod).into_iter().map(|(of, name)| (of, name.into())).collect()
}

/// A node has a hundred pods or so, each of which names a handful: looking through those of one
/// namespace is quicker than keeping an index the other way round.
#[derive(Debug, Default)]
pub struct Graph {
    /// By node, then by the pod's path.
    nodes: HashMap<Box<str>, BTreeMap<Box<str>, Links>>,
    /// By the name of the volume; only those that need secrets.
    volumes: HashMap<Box<str>, VolumeSecrets>,
    /// The paths of a pod's resource claims, by node and by the pod's path. Only pods that have any.
    device_claims: HashMap<Box<str>, HashMap<Box<str>, Vec<String>>>,
    /// The node of each ResourceSlice that names one.
    slices: HashMap<Box<str>, Box<str>>,
}

/// The secrets that a volume is mounted with, by their paths.
#[derive(Debug)]
pub struct VolumeSecrets {
    /// Namespace and name.
    pub claim: (Box<str>, Box<str>),
    pub secrets: Box<[Box<str>]>,
}

impl Graph {
    pub fn bind(&mut self, node: &str, path: &str, links: Links) {
        self.nodes.entry(node.into()).or_default().insert(path.into(), links);
    }

    pub fn set_device_claims(&mut self, node: &str, pod: &str, claims: Vec<String>) {
        self.device_claims.entry(node.into()).or_default().insert(pod.into(), claims);
    }

    /// True if one of the node's pods has resource claims.
    pub fn has_device_claims(&self, node: &str) -> bool {
        self.device_claims.contains_key(node)
    }

    pub fn uses_device_claim(&self, node: &str, claim: &str) -> bool {
        let mut claims =
            self.device_claims.get(node).into_iter().flat_map(HashMap::values).flatten();
        claims.any(|known| known == claim)
    }

    /// An empty node forgets the slice.
    pub fn set_slice(&mut self, name: &str, node: &str) {
        if node.is_empty() {
            self.slices.remove(name);
        } else {
            self.slices.insert(name.into(), node.into());
        }
    }

    pub fn clear_slices(&mut self) {
        self.slices.clear();
    }

    pub fn has_slice(&self, node: &str, name: &str) -> bool {
        self.slices.get(name).is_some_and(|own| **own == *node)
    }

    pub fn unbind(&mut self, node: &str, path: &str) {
        if let Some(pods) = self.device_claims.get_mut(node) {
            pods.remove(path);
            if pods.is_empty() {
                self.device_claims.remove(node);
            }
        }
        if let Some(pods) = self.nodes.get_mut(node) {
            pods.remove(path);
            if pods.is_empty() {
                self.nodes.remove(node);
            }
        }
    }

    pub fn clear(&mut self) {
        self.nodes.clear();
        self.device_claims.clear();
    }

    pub fn clear_volumes(&mut self) {
        self.volumes.clear();
    }

    /// `None`: it is gone, or needs no secret.
    pub fn set_volume(&mut self, name: &str, secrets: Option<VolumeSecrets>) {
        match secrets {
            Some(secrets) => drop(self.volumes.insert(name.into(), secrets)),
            None => drop(self.volumes.remove(name)),
        }
    }

    pub fn has_pod(&self, node: &str, path: &str) -> bool {
        self.nodes.get(node).is_some_and(|pods| pods.contains_key(path))
    }

    /// Whether a pod of the node names the object.
    pub fn links(&self, node: &str, of: Referenced, namespace: &str, name: &str) -> bool {
        let prefix = format!("{namespace}/");
        let from = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        self.nodes.get(node).is_some_and(|objects| {
            let near =
                objects.range::<str, _>(from).take_while(|(path, _)| path.starts_with(&prefix));
            near.flat_map(|(_, links)| links).any(|(kind, named)| *kind == of && **named == *name)
        })
    }

    /// Whether a pod of the node has a volume that is mounted with this secret.
    pub fn links_by_volume(&self, node: &str, namespace: &str, secret: &str) -> bool {
        let path = format!("{namespace}/{secret}");
        self.volumes.values().any(|volume| {
            let (namespace, claim) = &volume.claim;
            volume.secrets.iter().any(|known| **known == *path)
                && self.links(node, Referenced::Claim, namespace, claim)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_has_to_do_with_what_its_pods_name() {
        let pod: Pod = serde_json::from_value(json!({"spec": {"serviceAccountName": "bot",
            "volumes": [{"name": "v", "secret": {"secretName": "s"}}]}}))
        .expect("a pod");
        let mut graph = Graph::default();
        graph.bind("n1", "web/a", links_of(&pod));
        graph.bind("n1", "web/b", links_of(&pod));
        let secret =
            |graph: &Graph, node, namespace| graph.links(node, Referenced::Secret, namespace, "s");
        assert!(secret(&graph, "n1", "web"));
        assert!(!secret(&graph, "n1", "we") && !secret(&graph, "n1", "web2"));
        assert!(!secret(&graph, "n2", "web"));
        assert!(!graph.links("n1", Referenced::ConfigMap, "web", "s"));
        assert!(graph.links("n1", Referenced::ServiceAccount, "web", "bot"));
        graph.unbind("n1", "web/a");
        assert!(secret(&graph, "n1", "web") && !graph.has_pod("n1", "web/a"));
        graph.unbind("n1", "web/b");
        assert!(!secret(&graph, "n1", "web") && graph.nodes.is_empty());
    }

    #[test]
    fn a_node_reads_the_secrets_of_its_pods_volumes() {
        let pod: Pod = serde_json::from_value(json!({"spec": {"volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}}))
        .expect("a pod");
        let mut graph = Graph::default();
        graph.bind("n1", "web/a", links_of(&pod));
        let secrets = || VolumeSecrets {
            claim: ("web".into(), "data".into()),
            secrets: ["kube-system/disks".into()].into(),
        };
        graph.set_volume("pv", Some(secrets()));
        assert!(graph.links_by_volume("n1", "kube-system", "disks"));
        assert!(!graph.links_by_volume("n1", "kube-system", "other"));
        assert!(!graph.links_by_volume("n2", "kube-system", "disks"));
        graph.set_volume("pv", None);
        assert!(!graph.links_by_volume("n1", "kube-system", "disks"));
    }
}
