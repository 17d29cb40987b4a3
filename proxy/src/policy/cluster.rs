//! What is known of the cluster: its pods, namespaces and policies. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use skiff_proto::ObjectKey;
use skiff_proto::selector::Labels;

use super::builtin::{Builtins, IngressNode};
use super::model::{Peer, Pod, Policy};
use crate::model::Protocol;

#[derive(Clone, Debug, Default)]
pub struct Cluster {
    pub namespaces: BTreeMap<String, Labels>,
    pub pods: BTreeMap<ObjectKey, Pod>,
    pub policies: BTreeMap<ObjectKey, Policy>,
    pub builtins: Builtins,
    pub ingress_nodes: BTreeMap<String, IngressNode>,
    /// Where the userspace proxy listens. It checks policies itself, also on a port that the ingress has.
    pub relayed: BTreeSet<(Protocol, SocketAddr)>,
    /// The ports on which every ingress listens for Gateways, by Service. The proxy reports them.
    pub gateway_ports: BTreeMap<ObjectKey, Box<[(Protocol, u16)]>>,
    /// Which pod has an address.
    owners: HashMap<IpAddr, ObjectKey>,
    /// Pods that this node has just given an address, which the API need not know yet.
    arrived: HashMap<ObjectKey, Arrived>,
}

/// A pod whose network was made, with its uid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrived {
    pub uid: String,
    pub ips: Vec<IpAddr>,
}

impl Cluster {
    /// Forgets all API objects and keeps what this node knows about itself.
    pub fn clear(&mut self) {
        let Cluster { builtins, relayed, gateway_ports, .. } = std::mem::take(self);
        *self = Cluster { builtins, relayed, gateway_ports, ..Cluster::default() };
    }

    /// Takes in what the API says of a pod. Returns the pods that are not as they were.
    pub fn set_pod(&mut self, key: ObjectKey, pod: Option<Pod>) -> Vec<ObjectKey> {
        let old = self.pods.remove(&key);
        let Some(mut pod) = pod else {
            self.arrived.remove(&key);
            self.release(&key, old.as_ref());
            return old.map(|_| key).into_iter().collect();
        };
        match self.arrived.get(&key) {
            Some(arrived) if arrived.uid == pod.uid => pod.ips.clone_from(&arrived.ips),
            Some(_) => drop(self.arrived.remove(&key)),
            None => {}
        }
        self.release(&key, old.as_ref());
        let mut changed = self.claim(&key, &mut pod);
        if old.as_ref() != Some(&pod) {
            changed.push(key.clone());
        }
        self.pods.insert(key, pod);
        changed
    }

    /// Takes in the addresses of a pod before anything runs in it.
    pub fn arrive(&mut self, key: &ObjectKey, arrived: Arrived) -> Vec<ObjectKey> {
        self.arrived.insert(key.clone(), arrived);
        let known = self.pods.get(key).cloned();
        known.map_or_else(Vec::new, |pod| self.set_pod(key.clone(), Some(pod)))
    }

    /// Whether what is known of a pod is what its network was made for.
    pub fn has(&self, key: &ObjectKey, arrived: &Arrived) -> bool {
        self.pods.get(key).is_some_and(|pod| pod.uid == arrived.uid)
    }

    fn release(&mut self, key: &ObjectKey, old: Option<&Pod>) {
        for ip in old.into_iter().flat_map(|pod| &pod.ips) {
            if self.owners.get(ip) == Some(key) {
                self.owners.remove(ip);
            }
        }
    }

    /// An address goes from pod to pod. While the API still knows the old one, only the new one has it.
    fn claim(&mut self, key: &ObjectKey, pod: &mut Pod) -> Vec<ObjectKey> {
        let mut changed = Vec::new();
        let (pods, owners) = (&mut self.pods, &mut self.owners);
        pod.ips.retain(|ip| {
            if let Some(other) = owners.get(ip).cloned()
                && let Some(owner) = pods.get_mut(&other)
            {
                if owner.created > pod.created {
                    return false;
                }
                owner.ips.retain(|owned| owned != ip);
                changed.push(other);
            }
            owners.insert(*ip, key.clone());
            true
        });
        changed
    }

    /// Who has an address.
    pub fn pod_at(&self, address: IpAddr) -> Option<(&ObjectKey, &Pod)> {
        self.pods.get_key_value(self.owners.get(&address)?)
    }

    /// Whether a peer of a policy in a namespace is this pod.
    pub fn selects(&self, peer: &Peer, from: &str, key: &ObjectKey, pod: &Pod) -> bool {
        let Peer::Pods { namespaces, pods } = peer else { return false };
        let in_namespace = match namespaces {
            None => key.namespace == from,
            Some(wanted) => {
                self.namespaces.get(&key.namespace).is_some_and(|labels| wanted.matches(labels))
            }
        };
        in_namespace && pods.matches(&pod.labels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, created: i64, ips: &[&str]) -> Pod {
        let ips = ips.iter().map(|ip| ip.parse().unwrap()).collect();
        Pod { uid: uid.into(), created, ips, ..Pod::default() }
    }

    fn at(cluster: &Cluster, ip: &str) -> String {
        cluster.pod_at(ip.parse().unwrap()).map_or_else(String::new, |(key, _)| key.to_string())
    }

    #[test]
    fn an_address_has_one_pod_the_youngest() {
        let (old, new) = (ObjectKey::new("a", "old"), ObjectKey::new("a", "new"));
        let mut cluster = Cluster::default();
        cluster.set_pod(old.clone(), Some(pod("1", 1, &["10.42.0.5"])));
        let changed = cluster.set_pod(new.clone(), Some(pod("2", 2, &["10.42.0.5"])));
        assert_eq!(changed, [old.clone(), new.clone()]);
        assert_eq!(at(&cluster, "10.42.0.5"), "a/new");
        // What is still said of the old one does not take it back.
        cluster.set_pod(old.clone(), Some(pod("1", 1, &["10.42.0.5"])));
        assert_eq!(at(&cluster, "10.42.0.5"), "a/new");
        assert_eq!(cluster.set_pod(old, None).len(), 1);
        assert_eq!(at(&cluster, "10.42.0.5"), "a/new");
        cluster.set_pod(new, None);
        assert_eq!(at(&cluster, "10.42.0.5"), "");
    }

    #[test]
    fn a_pod_that_arrived_has_its_address_before_the_api_says_so() {
        let key = ObjectKey::new("a", "web");
        let arrived = Arrived { uid: "1".into(), ips: vec!["10.42.0.5".parse().unwrap()] };
        let mut cluster = Cluster::default();
        assert_eq!(cluster.arrive(&key, arrived.clone()), []);
        assert!(!cluster.has(&key, &arrived));
        cluster.set_pod(key.clone(), Some(pod("1", 1, &[])));
        assert!(cluster.has(&key, &arrived));
        assert_eq!(at(&cluster, "10.42.0.5"), "a/web");
        // Another pod of that name has another address.
        cluster.set_pod(key, Some(pod("2", 2, &[])));
        assert_eq!(at(&cluster, "10.42.0.5"), "");
    }
}
