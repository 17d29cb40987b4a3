//! All that is known of names without asking anybody: the cluster's zone, the hosts that the
//! configuration tells of, and the search lists of this node's pods. Decides, and touches nothing.

use std::collections::HashMap;
use std::net::IpAddr;

use skiff_proto::ObjectKey;

use crate::rewrite::{self, Rewrites, WILDCARD};
use crate::wire::Name;
use crate::zone::{Node, What, Zone};

/// Addresses by name, as on the wire.
pub type Hosts = HashMap<Box<[u8]>, Vec<IpAddr>>;

pub struct Directory {
    pub zone: Zone,
    /// Whether the zone has seen everything once. Before, nothing may be said to be missing.
    pub synced: bool,
    pub hosts: Hosts,
    /// Of the server's own configuration. They are also in `hosts`.
    pub default_hosts: Hosts,
    pub rewrites: Rewrites,
    pub pods: Pods,
}

impl Directory {
    pub fn new(zone: Zone) -> Self {
        let (hosts, rewrites) = (Hosts::new(), Rewrites::new());
        Self {
            zone,
            synced: false,
            hosts,
            default_hosts: Hosts::new(),
            rewrites,
            pods: Pods::default(),
        }
    }

    pub fn find<'a>(&'a self, name: &'a Name) -> Node<'a> {
        match self.zone.find(name) {
            Node::Foreign => self.configured(name).unwrap_or(Node::Foreign),
            node => node,
        }
    }

    /// The host or rewrite for this name, or else the closest wildcard above it.
    fn configured(&self, name: &Name) -> Option<Node<'static>> {
        if self.hosts.is_empty() && self.rewrites.is_empty() {
            return None;
        }
        let entry = |key: &[u8], matched: usize| match self.hosts.get(key) {
            Some(found) => Some(Node::Found { apex: 0, what: What::Addresses(found.clone()) }),
            None => {
                Some(Node::Alias(rewrite::apply(self.rewrites.get(key)?, name, matched)?.into()))
            }
        };
        let wildcard = |label| entry(&[WILDCARD, name.tail(label)].concat(), label);
        entry(name.as_bytes(), 0).or_else(|| (1..name.labels()).find_map(wildcard))
    }

    /// The names that a pod's resolver would ask for next, when the one it asks for is missing.
    ///
    /// The last has no search domain. A name that a Service or a pod could have is left to the resolver,
    /// because it may be absolute. So is a name below a Service that exists.
    pub fn next_names(&self, client: IpAddr, missing: &Name) -> Vec<Name> {
        let Some((first, rest)) = self.pods.searches.get(&client).and_then(|s| s.split_first())
        else {
            return Vec::new();
        };
        if self.zone.could_exist(missing) {
            return Vec::new();
        }
        let begins = |label: &usize| missing.tail(*label) == &**first;
        let Some(labels) = (2..missing.labels()).find(begins) else { return Vec::new() };
        let above = Name::joined(missing.part(labels - 1, labels), missing.tail(labels));
        if above.is_some_and(|above| !matches!(self.zone.find(&above), Node::Missing { .. })) {
            return Vec::new();
        }
        let root = Name::root();
        let suffixes = rest.iter().map(|name| &**name).chain([root.as_bytes()]);
        suffixes.filter_map(|suffix| Name::joined(missing.part(0, labels), suffix)).collect()
    }
}

/// The search lists of pods that have an address of their own.
#[derive(Default)]
pub struct Pods {
    addresses: HashMap<ObjectKey, Vec<IpAddr>>,
    /// Names as on the wire.
    searches: HashMap<IpAddr, Box<[Box<[u8]>]>>,
    owners: HashMap<IpAddr, Owner>,
}

/// The pod that has an address.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Owner {
    pub key: ObjectKey,
    pub uid: String,
}

impl Pods {
    /// Without addresses, or without a search list: the pod is forgotten. An address is its last
    /// owner's, so that one that is given to another pod does not keep the list of the first.
    pub fn set(&mut self, pod: &ObjectKey, uid: &str, addresses: Vec<IpAddr>, searches: &[String]) {
        let names = searches.iter().filter_map(|name| Name::from_text(name));
        let names: Box<[Box<[u8]>]> = names.map(|name| name.as_bytes().into()).collect();
        let addresses = if names.is_empty() { Vec::new() } else { addresses };
        for address in self.addresses.remove(pod).unwrap_or_default() {
            if !self.addresses.values().flatten().any(|taken| *taken == address) {
                self.searches.remove(&address);
                self.owners.remove(&address);
            }
        }
        for address in &addresses {
            self.searches.insert(*address, names.clone());
            self.owners.insert(*address, Owner { key: pod.clone(), uid: uid.to_owned() });
        }
        if !addresses.is_empty() {
            self.addresses.insert(pod.clone(), addresses);
        }
    }

    /// The pod that has an address, and its search list.
    pub fn at(&self, address: IpAddr) -> Option<(&Owner, &[Box<[u8]>])> {
        Some((self.owners.get(&address)?, self.searches.get(&address)?))
    }

    pub fn keys(&self) -> Vec<ObjectKey> {
        self.addresses.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 42, 0, 7));

    fn directory() -> Directory {
        let domain = Name::from_text("cluster.local").expect("a name");
        let mut directory = Directory::new(Zone::new(domain, Vec::new(), Vec::new(), 0));
        let searches = ["demo.svc.cluster.local", "svc.cluster.local", "cluster.local", "lan"];
        let searches = searches.map(str::to_owned);
        directory.pods.set(&ObjectKey::new("demo", "web"), "", vec![CLIENT], &searches);
        let db = json!({"spec": {"clusterIP": "10.43.0.5"}});
        let db = serde_json::from_value(db).expect("a service");
        directory.zone.set_service(&ObjectKey::new("demo", "db"), Some(&db));
        directory
    }

    fn next(directory: &Directory, client: IpAddr, name: &str) -> Vec<String> {
        let names = directory.next_names(client, &Name::from_text(name).expect("a name"));
        names.iter().map(Name::to_string).collect()
    }

    #[test]
    fn the_search_list_is_followed_as_the_pods_resolver_would() {
        let directory = directory();
        assert_eq!(
            next(&directory, CLIENT, "www.example.org.demo.svc.cluster.local"),
            [
                "www.example.org.svc.cluster.local.",
                "www.example.org.cluster.local.",
                "www.example.org.lan.",
                "www.example.org."
            ]
        );
        for name in [
            // Possible cluster names; below a Service that exists; another namespace; not searched.
            "redis.demo.svc.cluster.local",
            "db-0.db.demo.svc.cluster.local",
            "a.db-0.db.demo.svc.cluster.local",
            "db-0.gone.demo.svc.cluster.local",
            "_http._tcp.gone.demo.svc.cluster.local",
            "www.example.org.shop.svc.cluster.local",
            "www.example.org",
        ] {
            assert!(next(&directory, CLIENT, name).is_empty(), "{name}");
        }
        let stranger = [10, 42, 0, 8].into();
        assert!(next(&directory, stranger, "www.example.org.demo.svc.cluster.local").is_empty());
    }

    #[test]
    fn an_address_is_its_last_pods() {
        let mut directory = directory();
        let searches = ["shop.svc.cluster.local".to_owned()];
        directory.pods.set(&ObjectKey::new("shop", "new"), "", vec![CLIENT], &searches);
        directory.pods.set(&ObjectKey::new("demo", "web"), "", Vec::new(), &[]);
        assert_eq!(next(&directory, CLIENT, "a.b.c.shop.svc.cluster.local"), ["a.b.c."]);
        directory.pods.set(&ObjectKey::new("shop", "new"), "", Vec::new(), &[]);
        assert!(next(&directory, CLIENT, "a.b.c.shop.svc.cluster.local").is_empty());
    }
}
