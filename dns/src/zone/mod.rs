//! What the cluster's objects are as names. Pure.
//!
//! Source: Kubernetes DNS-Based Service Discovery, version 1.1.0, and where that says nothing, what
//! CoreDNS answers, which applications have come to expect.
//!
//! ```text
//! web.demo.svc.cluster.local             the Service's address, or all of its ready endpoints
//! _http._tcp.web.demo.svc.cluster.local  SRV, for each named port
//! db-0.db.demo.svc.cluster.local         an endpoint, by its hostname or 10-42-0-7
//! 10-42-0-7.demo.pod.cluster.local       a pod's address, from the name alone
//! 10.0.43.10.in-addr.arpa                whose an address is
//! ```
//!
//! A Service and its EndpointSlices share an entry, whichever of them is known first. Only what is
//! answered is kept: an endpoint takes 40 bytes.

pub mod find;
pub mod objects;
pub mod records;
pub mod reverse;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use skiff_kit::cidr::IpNet;
use skiff_proto::{ObjectKey, model};

use crate::wire::Name;
pub use find::{Node, What};
use objects::{Addresses, Service, Slice};

/// The labels of a Service's name and namespace, as they stand in a name on the wire.
type Key = Box<[u8]>;

/// The names of one cluster.
pub struct Zone {
    domain: Name,
    /// The addresses of the server itself.
    servers: Vec<IpAddr>,
    /// Addresses that are the cluster's own: nobody outside knows whose they are.
    own: Vec<IpNet>,
    serial: u32,
    namespaces: HashSet<Box<[u8]>>,
    entries: HashMap<Key, Entry>,
    /// Whose each slice is.
    slices: HashMap<ObjectKey, Key>,
    by_cluster_ip: HashMap<IpAddr, Key>,
    /// Services that have an endpoint with a hostname at an address, once for each such endpoint.
    by_host: HashMap<IpAddr, Vec<Key>>,
}

#[derive(Default)]
pub struct Entry {
    service: Option<Service>,
    slices: Vec<Slice>,
}

impl Zone {
    /// `serial` begins the count of changes: a later one for each start, such as the time.
    pub fn new(domain: Name, servers: Vec<IpAddr>, own: Vec<IpNet>, serial: u32) -> Self {
        Self {
            domain,
            servers,
            own,
            serial,
            namespaces: HashSet::new(),
            entries: HashMap::new(),
            slices: HashMap::new(),
            by_cluster_ip: HashMap::new(),
            by_host: HashMap::new(),
        }
    }

    pub fn domain(&self) -> &Name {
        &self.domain
    }

    pub fn set_namespace(&mut self, name: &str, there: bool) {
        let Some(key) = key_of(&[name]) else { return };
        self.serial = self.serial.wrapping_add(1);
        match there {
            true => drop(self.namespaces.insert(key)),
            false => drop(self.namespaces.remove(&key)),
        }
    }

    /// `None`: it is gone.
    pub fn set_service(&mut self, of: &ObjectKey, service: Option<&model::Service>) {
        let Some(key) = key_of(&[&of.name, &of.namespace]) else { return };
        self.serial = self.serial.wrapping_add(1);
        let new = service.map(Service::read);
        let old = self.entries.get_mut(&key).and_then(|entry| entry.service.take());
        for address in old.iter().flat_map(Service::cluster_ips) {
            if self.by_cluster_ip.get(address) == Some(&key) {
                self.by_cluster_ip.remove(address);
            }
        }
        for address in new.iter().flat_map(Service::cluster_ips) {
            self.by_cluster_ip.insert(*address, key.clone());
        }
        match new {
            Some(new) => self.entries.entry(key).or_default().service = Some(new),
            None => self.drop_if_empty(&key),
        }
    }

    /// `None`: it is gone.
    pub fn set_slice(&mut self, of: &ObjectKey, slice: Option<&model::EndpointSlice>) {
        self.serial = self.serial.wrapping_add(1);
        if let Some(key) = self.slices.remove(of) {
            self.remove_slice(&key, &of.name);
        }
        let service = slice.and_then(|slice| slice.metadata.labels.get(model::SERVICE_NAME_LABEL));
        let key = service.and_then(|service| key_of(&[service, &of.namespace]));
        let (Some(slice), Some(key)) = (slice, key) else { return };
        let slice = Slice::read(&of.name, slice);
        for endpoint in slice.endpoints.iter().filter(|endpoint| !endpoint.hostname.is_empty()) {
            self.by_host.entry(endpoint.address).or_default().push(key.clone());
        }
        self.slices.insert(of.clone(), key.clone());
        self.entries.entry(key).or_default().slices.push(slice);
    }

    fn remove_slice(&mut self, key: &Key, name: &str) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        let Some(at) = entry.slices.iter().position(|slice| *slice.name == *name) else { return };
        let gone = entry.slices.swap_remove(at);
        for endpoint in gone.endpoints.iter().filter(|endpoint| !endpoint.hostname.is_empty()) {
            let Some(keys) = self.by_host.get_mut(&endpoint.address) else { continue };
            if let Some(at) = keys.iter().position(|known| known == key) {
                keys.swap_remove(at);
            }
            if keys.is_empty() {
                self.by_host.remove(&endpoint.address);
            }
        }
        self.drop_if_empty(key);
    }

    fn drop_if_empty(&mut self, key: &Key) {
        let empty = |entry: &Entry| entry.service.is_none() && entry.slices.is_empty();
        if self.entries.get(key).is_some_and(empty) {
            self.entries.remove(key);
        }
    }

    /// All that is known, for who has a new list and must find what is gone.
    pub fn namespaces(&self) -> Vec<ObjectKey> {
        self.namespaces.iter().map(|key| ObjectKey::new("", text(key, 0))).collect()
    }

    pub fn services(&self) -> Vec<ObjectKey> {
        let served = self.entries.iter().filter(|(_, entry)| entry.service.is_some());
        let name = |key: &Key| 1 + usize::from(key.first().copied().unwrap_or_default());
        served.map(|(key, _)| ObjectKey::new(text(key, name(key)), text(key, 0))).collect()
    }

    pub fn slices(&self) -> Vec<ObjectKey> {
        self.slices.keys().cloned().collect()
    }
}

/// Labels with their lengths. `None`: one is none, so no name can have it.
fn key_of(labels: &[&str]) -> Option<Key> {
    let mut name = Name::root();
    labels.iter().try_for_each(|label| name.push(label.as_bytes()))?;
    Some(name.part(0, labels.len()).into())
}

/// The label that begins at a place of a key.
fn text(key: &[u8], at: usize) -> String {
    let length = usize::from(key.get(at).copied().unwrap_or_default());
    let label = key.get(at + 1..at + 1 + length).unwrap_or_default();
    String::from_utf8_lossy(label).into_owned()
}

impl Service {
    fn cluster_ips(&self) -> &[IpAddr] {
        match &self.addresses {
            Addresses::Cluster(addresses) => addresses,
            Addresses::Headless | Addresses::External(_) => &[],
        }
    }
}
