//! The ranges that cluster IPs are allocated from: `--service-cidr`, and the ServiceCIDR objects,
//! which the watch cache feeds. `controllers::service_cidrs` manages those objects.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::RwLock;
use serde_json::Value;
use skiff_kinds::validation::list;
use skiff_kit::cidr::{Cidr, Ranges};
use skiff_proto::Resource;
use skiff_proto::resource::SERVICE_CIDRS;

use crate::storage::cache::{Entry, Observer};

pub const RESOURCES: &[Resource] = &[SERVICE_CIDRS];
/// The ServiceCIDR that shows `--service-cidr`.
pub const DEFAULT_NAME: &str = "kubernetes";

#[derive(Debug)]
pub struct ServiceCidrs {
    configured: Ranges,
    stored: RwLock<BTreeMap<String, Stored>>,
}

/// What allocation needs of a ServiceCIDR object.
#[derive(Debug)]
pub struct Stored {
    pub cidrs: Vec<Cidr>,
    pub is_terminating: bool,
}

impl ServiceCidrs {
    pub fn new(configured: Ranges) -> Self {
        Self { configured, stored: RwLock::default() }
    }

    /// The ranges of `--service-cidr`, which decide the cluster's IP families.
    pub fn configured(&self) -> Ranges {
        self.configured
    }

    /// The ranges for new addresses of one family, in the order in which they are used.
    pub fn allocatable(&self, is_ipv4: bool) -> Vec<Cidr> {
        let stored = self.stored.read();
        let terminating = stored.get(DEFAULT_NAME).filter(|default| default.is_terminating);
        let configured = self.configured.of_family(is_ipv4);
        let configured =
            configured.filter(|cidr| !terminating.is_some_and(|t| t.cidrs.contains(cidr)));
        let active = stored.values().filter(|object| !object.is_terminating);
        let added = active.flat_map(|object| object.cidrs.iter().copied());
        let added = added.filter(|cidr| cidr.is_ipv4() == is_ipv4 && Some(*cidr) != configured);
        configured.into_iter().chain(added).collect()
    }

    /// True if a Service could have this address as its cluster IP.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let stored = self.stored.read();
        self.configured.with(ip).is_some() || stored.values().any(|object| object.contains(ip))
    }
}

impl Stored {
    pub fn of(object: &Value) -> Self {
        let cidrs = list(&object["spec"], "cidrs").iter();
        Self {
            cidrs: cidrs.filter_map(|cidr| cidr.as_str()?.parse().ok()).collect(),
            is_terminating: object["metadata"]["deletionTimestamp"].is_string(),
        }
    }

    pub fn contains(&self, ip: IpAddr) -> bool {
        self.cidrs.iter().any(|cidr| cidr.contains(ip))
    }
}

impl Observer for ServiceCidrs {
    fn resources(&self) -> &'static [Resource] {
        RESOURCES
    }

    fn listed(&self, _: &Resource, objects: &mut dyn Iterator<Item = &Arc<Entry>>) {
        *self.stored.write() = objects.filter_map(|entry| decode(entry)).collect();
    }

    fn changed(&self, _: &Resource, old: Option<&Entry>, new: Option<&Entry>) {
        let mut stored = self.stored.write();
        stored.remove(old.map_or("", Entry::name));
        stored.extend(new.and_then(decode));
    }
}

fn decode(entry: &Entry) -> Option<(String, Stored)> {
    Some((entry.name().to_owned(), Stored::of(&entry.parse_unmanaged().ok()?)))
}
