//! What is known of the cluster: its pods, namespaces and policies. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use skiff_proto::ObjectKey;
use skiff_proto::selector::Labels;

use super::builtin::{Builtins, IngressNode};
use super::model::{Direction, Interface, Peer, Pod, Policy};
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
    /// The interfaces on this node, by sandbox. They decide which addresses a pod has, and how long it exists.
    interfaces: BTreeMap<String, Interface>,
}

impl Cluster {
    /// Forgets all API objects and keeps what this node knows about itself.
    pub fn clear(&mut self) {
        let Cluster { builtins, relayed, gateway_ports, interfaces, .. } = std::mem::take(self);
        *self = Cluster { builtins, relayed, gateway_ports, ..Cluster::default() };
        for interface in interfaces.into_values() {
            self.attach(interface);
        }
    }

    /// Takes in what the API says of a pod. Returns the pods that are not as they were.
    ///
    /// A pod that the API drops keeps its last labels, under another key, for as long as it has an interface.
    pub fn set_pod(&mut self, key: ObjectKey, pod: Option<Pod>) -> Vec<ObjectKey> {
        let orphan_key = |pod: &Pod| self.interface_of(&key, pod).map(Interface::orphan_key);
        let dropped =
            self.pods.get(&key).filter(|old| pod.as_ref().is_none_or(|new| new.uid != old.uid));
        let orphan = dropped.and_then(|old| Some((orphan_key(old)?, old.clone())));
        let adopted = pod.as_ref().and_then(orphan_key);
        let mut changed = adopted.map_or_else(Vec::new, |adopted| self.put(adopted, None));
        changed.extend(self.put(key, pod));
        if let Some((key, orphan)) = orphan {
            changed.extend(self.put(key, Some(orphan)));
        }
        changed
    }

    /// Takes in an interface before anything runs behind it. Returns the pods that changed.
    pub fn attach(&mut self, new: Interface) -> Vec<ObjectKey> {
        if self.interfaces.get(&new.sandbox) == Some(&new) {
            return Vec::new();
        }
        let is_replaced = |old: &&Interface| {
            old.sandbox == new.sandbox
                || (!new.uid.is_empty() && old.uid == new.uid)
                || old.ips().any(|ip| new.ips().any(|taken| taken == ip))
        };
        let replaced: Vec<String> =
            self.interfaces().filter(is_replaced).map(|old| old.sandbox.clone()).collect();
        let mut changed: Vec<_> =
            replaced.iter().flat_map(|sandbox| self.detach(sandbox)).collect();
        let (key, pod) = match self.pods.get(&new.pod).filter(|pod| pod.uid == new.uid) {
            Some(pod) => (new.pod.clone(), pod.clone()),
            None => {
                (new.orphan_key(), Pod { uid: new.uid.clone(), is_unknown: true, ..Pod::default() })
            }
        };
        self.interfaces.insert(new.sandbox.clone(), new);
        changed.extend(self.put(key.clone(), Some(pod)));
        changed.push(key);
        changed
    }

    /// Forgets an interface that was removed. Returns the pods that changed.
    pub fn detach(&mut self, sandbox: &str) -> Vec<ObjectKey> {
        let removed = self.interfaces.remove(sandbox);
        removed.map_or_else(Vec::new, |interface| self.put(interface.orphan_key(), None))
    }

    pub fn interfaces(&self) -> impl Iterator<Item = &Interface> {
        self.interfaces.values()
    }

    /// The UID alone is not enough: a mirror pod's annotation can name any UID.
    pub fn interface_of(&self, key: &ObjectKey, pod: &Pod) -> Option<&Interface> {
        self.interfaces().find(|interface| {
            interface.uid == pod.uid && (interface.pod == *key || interface.orphan_key() == *key)
        })
    }

    /// Whether the API has the pod of an interface.
    pub fn has(&self, interface: &Interface) -> bool {
        self.pods.get(&interface.pod).is_some_and(|pod| pod.uid == interface.uid)
    }

    /// Whether any policy applies to the pod behind an interface.
    pub fn isolates(&self, interface: &Interface, direction: Direction) -> bool {
        let key = if self.has(interface) { interface.pod.clone() } else { interface.orphan_key() };
        let pod = self.pods.get(&key);
        pod.is_some_and(|pod| self.policies_about(&key, pod, direction).next().is_some())
    }

    fn put(&mut self, key: ObjectKey, pod: Option<Pod>) -> Vec<ObjectKey> {
        let old = self.pods.remove(&key);
        self.release(&key, old.as_ref());
        let Some(mut pod) = pod else { return old.map(|_| key).into_iter().collect() };
        if let Some(interface) = self.interface_of(&key, &pod) {
            pod.ips = interface.ips().collect();
        }
        let mut changed = self.claim(&key, &mut pod);
        if old.as_ref() != Some(&pod) {
            changed.push(key.clone());
        }
        self.pods.insert(key, pod);
        changed
    }

    fn release(&mut self, key: &ObjectKey, old: Option<&Pod>) {
        for ip in old.into_iter().flat_map(|pod| &pod.ips) {
            if self.owners.get(ip) == Some(key) {
                self.owners.remove(ip);
            }
        }
    }

    /// The API may list two pods with one address. It belongs to the one whose interface has it, or else to the younger.
    fn claim(&mut self, key: &ObjectKey, pod: &mut Pod) -> Vec<ObjectKey> {
        let mut changed = Vec::new();
        for ip in std::mem::take(&mut pod.ips) {
            if let Some((other, owner)) = self.pod_at(ip) {
                let rank = |key, pod: &Pod| (self.interface_of(key, pod).is_some(), pod.created);
                if rank(other, owner) > rank(key, pod) {
                    continue;
                }
                let other = other.clone();
                self.pods
                    .entry(other.clone())
                    .and_modify(|owner| owner.ips.retain(|own| *own != ip));
                changed.push(other);
            }
            self.owners.insert(ip, key.clone());
            pod.ips.push(ip);
        }
        changed
    }

    pub fn has_remote_pods(&self) -> bool {
        self.owners.len() > self.interfaces().flat_map(Interface::ips).count()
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
        in_namespace && !pod.is_unknown && pods.matches(&pod.labels)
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

    fn interface(name: &str, uid: &str, address: &str) -> Interface {
        Interface {
            pod: ObjectKey::new("a", name),
            uid: uid.into(),
            sandbox: format!("{uid}-0"),
            addresses: vec![address.parse().unwrap()],
            mac: None,
        }
    }

    #[test]
    fn a_pod_has_the_addresses_of_its_interface_for_as_long_as_that_exists() {
        let (key, interface) = (ObjectKey::new("a", "web"), interface("web", "1", "10.42.0.5/24"));
        let mut cluster = Cluster::default();
        cluster.attach(interface.clone());
        assert!(!cluster.has(&interface));
        assert!(cluster.pod_at(interface.ips().next().unwrap()).unwrap().1.is_unknown);
        cluster.set_pod(key.clone(), Some(pod("1", 1, &[])));
        assert!(cluster.has(&interface));
        assert_eq!(at(&cluster, "10.42.0.5"), "a/web");
        // A StatefulSet replaces a pod that was deleted by force.
        cluster.set_pod(key, Some(pod("2", 2, &[])));
        assert_eq!(at(&cluster, "10.42.0.5"), "a/web/1-0");
        // A new list lacks it too.
        cluster.set_pod(interface.orphan_key(), None);
        assert!(!cluster.pods[&interface.orphan_key()].is_unknown);
        cluster.detach("1-0");
        assert_eq!(at(&cluster, "10.42.0.5"), "");
        assert_eq!(cluster.pods.len(), 1);
    }

    #[test]
    fn no_other_pod_takes_the_address_of_an_interface() {
        let mut cluster = Cluster::default();
        cluster.set_pod(ObjectKey::new("a", "stale"), Some(pod("2", 2, &["10.42.0.5"])));
        cluster.set_pod(ObjectKey::new("a", "web"), Some(pod("1", 1, &[])));
        cluster.attach(interface("web", "1", "10.42.0.5/24"));
        assert_eq!(at(&cluster, "10.42.0.5"), "a/web");
        cluster.set_pod(ObjectKey::new("b", "same-uid"), Some(pod("1", 3, &["10.42.0.5"])));
        assert_eq!(at(&cluster, "10.42.0.5"), "a/web");
    }
}
