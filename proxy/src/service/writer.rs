//! Holds the table and has the mode's backend write it. Blocking.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::Cache;
use skiff_client::event::Recorder;
use skiff_kit::cidr::Cidr;
use skiff_kit::panics::{self, Panicked};
use skiff_proto::ObjectKey;

use crate::backend::{self, Backend, LeftOut, Wanted};
use crate::config::Config;
use crate::error::ProxyError;
use crate::kernel::addresses;
use crate::kernel::conntrack;
use crate::kernel::sysctl;
use crate::model::ServiceInfo;
use crate::model::counters::Traffic;
use crate::model::service_cidrs;
use crate::model::settings::Family;
use crate::model::table::{HealthChecks, Retired, Table};
use crate::model::tracker::Changes;

/// The reason of an Event about something that has no rules.
const NOT_SERVED: &str = "AddressNotServed";

pub struct Writer {
    backend: Box<dyn Backend>,
    teller: Teller,
    /// Those that were given, one a family.
    node_ips: Vec<IpAddr>,
    node_addresses: BTreeSet<IpAddr>,
    /// Where the node is found from outside.
    external: BTreeSet<IpAddr>,
    /// Services with load balancer addresses or external IPs, as the API has them.
    balanced: BTreeMap<ObjectKey, Arc<ServiceInfo>>,
    /// Only in the modes that add the Services' addresses to an interface.
    other_nodes: Option<Arc<Cache<Vec<IpAddr>>>>,
    /// The addresses of `other_nodes` that were last applied.
    foreign: BTreeSet<IpAddr>,
    families: Vec<Family>,
    table: Table,
    /// Services that changed since the last successful write.
    changed: BTreeSet<ObjectKey>,
    /// What connection tracking has to forget, kept until that has worked.
    retired: Retired,
    /// A Service address may have had no rule while packets to it could leave the node.
    may_have_leaked: bool,
    /// The ranges of each ServiceCIDR.
    service_cidrs: Arc<Cache<Vec<Cidr>>>,
    /// Those that were last compared with the node's networks.
    known_cidrs: Vec<Cidr>,
    /// What another mode left in an earlier run is gone.
    is_alone: bool,
}

impl Writer {
    pub fn new(
        config: &Config,
        backend: Box<dyn Backend>,
        families: Vec<Family>,
        teller: Teller,
        service_cidrs: Arc<Cache<Vec<Cidr>>>,
        other_nodes: Option<Arc<Cache<Vec<IpAddr>>>>,
    ) -> Writer {
        Writer {
            backend,
            teller,
            node_ips: config.node_ips().collect(),
            node_addresses: config.node_ips().collect(),
            external: BTreeSet::new(),
            balanced: BTreeMap::new(),
            other_nodes,
            foreign: BTreeSet::new(),
            families,
            table: Table::new(&config.node_name),
            changed: BTreeSet::new(),
            retired: Retired { udp_changed: true, ..Retired::default() },
            may_have_leaked: true,
            service_cidrs,
            known_cidrs: Vec::new(),
            is_alone: false,
        }
    }

    /// Writes what differs; true when anything did.
    pub fn write(&mut self, taken: Changes) -> Result<bool, ProxyError> {
        self.apply(taken);
        self.look_at_node();
        self.select_service_cidrs()?;
        self.changed.append(&mut self.table.take_changed());
        let wanted = Wanted {
            table: &self.table,
            changed: &self.changed,
            node_addresses: &self.node_addresses,
        };
        let written = self.backend.write(&wanted)?;
        self.changed.clear();
        let panicked = written.left_out.panicked.iter().map(|(key, _)| key.clone());
        self.table.leave_out(panicked.collect());
        self.teller.tell(written.left_out);
        self.take_over();
        self.forget_flows();
        self.forget_attempts();
        Ok(written.changed)
    }

    /// Looks whether the rules are still as written; false when they have to be written again.
    /// `after_notification` also removes the rules of other modes, which saved rules may have brought back.
    pub fn verify(&mut self, after_notification: bool) -> Result<bool, ProxyError> {
        let intact = self.backend.verify()?;
        if !intact {
            tracing::warn!("another program changed Service rules, restoring them");
            self.may_have_leaked = true;
            // Flows may have gone to the endpoints of outdated rules.
            self.retired.udp_changed = true;
        }
        if after_notification {
            self.is_alone = false;
            if intact {
                self.take_over();
            }
        }
        Ok(intact)
    }

    /// What the kernel counted.
    pub fn count(&mut self) -> Result<Traffic, ProxyError> {
        self.backend.traffic(&self.table)
    }

    pub fn health_checks(&self) -> HealthChecks {
        self.table.health_checks()
    }

    /// The load balancer addresses that lead to an endpoint.
    pub fn served_addresses(&self) -> BTreeSet<IpAddr> {
        let has_endpoint = |key| self.table.ports_of(key).any(|port| !port.cluster.is_empty());
        let served = self.balanced.iter().filter(|(key, _)| has_endpoint(*key));
        served.flat_map(|(_, info)| info.load_balancer_ips.iter().copied()).collect()
    }

    pub fn look_again(&self) -> Option<Duration> {
        self.backend.look_again()
    }

    /// After a panic nobody knows what is written.
    pub fn start_over(&mut self) {
        self.backend.start_over();
    }

    /// Once this mode's rules are in, another mode's can go: in between, either leads to an endpoint.
    fn take_over(&mut self) {
        if self.is_alone {
            return;
        }
        match backend::clean_up_but(Some(self.backend.mode())) {
            Ok(removed) => {
                self.is_alone = true;
                if removed && !self.backend.mode().routes_loopback() {
                    sysctl::restore();
                }
                if removed {
                    tracing::info!(mode = %self.backend.mode(), "took over from another proxy mode");
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to remove another proxy mode's rules, retrying at the next change")
            }
        }
    }

    /// A change that cannot be taken in leaves its object as it was known before.
    fn apply(&mut self, taken: Changes) {
        let mut services = taken.services;
        let others = self.other_nodes.iter().flat_map(|nodes| nodes.list());
        let foreign: BTreeSet<IpAddr> = others.flat_map(|node| node.value.to_vec()).collect();
        let has_changed = taken.node.is_some() || foreign != self.foreign;
        self.foreign = foreign;
        if let Some(node) = taken.node {
            self.table.move_to(node.location);
            self.external = node.external;
        }
        if has_changed {
            let balanced = self.balanced.iter();
            let balanced = balanced.map(|(key, info)| (key.clone(), Some(info.clone())));
            services.splice(..0, balanced);
        }
        for (key, info) in services {
            self.balanced.remove(&key);
            if let Some(info) = &info
                && !(info.load_balancer_ips.is_empty() && info.external_ips.is_empty())
            {
                self.balanced.insert(key.clone(), info.clone());
            }
            self.may_have_leaked |= info.as_deref().is_some_and(|info| self.can_leak(info));
            let info = info.map(|info| self.without_foreign(self.at_own_address(info)));
            let applied = panics::catch(|| {
                panics::drill("proxy-table", &key);
                self.table.apply_service(key.clone(), info)
            });
            self.applied(&key, applied);
        }
        for (key, info) in taken.slices {
            let applied = panics::catch(|| {
                panics::drill("proxy-table", &key);
                self.table.apply_slice(key.clone(), info)
            });
            self.applied(&key, applied);
        }
    }

    /// What is sent to an external address of the node comes to its own one where a router translates it.
    fn at_own_address(&self, info: Arc<ServiceInfo>) -> Arc<ServiceInfo> {
        let balanced = &info.load_balancer_ips;
        let is_meant = |own: &&IpAddr| {
            let of_family = balanced.iter().filter(|ip| ip.is_ipv4() == own.is_ipv4());
            !balanced.contains(own) && of_family.into_iter().any(|ip| self.external.contains(ip))
        };
        let own: Vec<IpAddr> = self.node_ips.iter().filter(is_meant).copied().collect();
        if own.is_empty() {
            return info;
        }
        let mut info = ServiceInfo::clone(&info);
        info.load_balancer_ips.extend(own);
        Arc::new(info)
    }

    /// Another node's address on a local interface would cut this node off from that one, which serves the address itself.
    fn without_foreign(&self, mut info: Arc<ServiceInfo>) -> Arc<ServiceInfo> {
        let is_foreign = |ip: &IpAddr| {
            self.foreign.contains(ip) && !self.external.contains(ip) && !self.node_ips.contains(ip)
        };
        if info.load_balancer_ips.iter().chain(&info.external_ips).any(is_foreign) {
            let info = Arc::make_mut(&mut info);
            info.load_balancer_ips.retain(|ip| !is_foreign(ip));
            info.external_ips.retain(|ip| !is_foreign(ip));
        }
        info
    }

    fn applied(&mut self, key: &ObjectKey, applied: Result<Retired, Panicked>) {
        match applied {
            Ok(retired) => self.retired.merge(retired),
            Err(panicked) => panicked.tell("proxy", key),
        }
    }

    /// The node's addresses may change at any time. What another mode has given it for services is not its own: else
    /// those whose port the ingress has, too, would seem to be the ingress'.
    fn look_at_node(&mut self) {
        match addresses::of_node() {
            Ok(addresses) => {
                self.node_addresses =
                    addresses.into_iter().chain(self.node_ips.iter().copied()).collect();
            }
            Err(error) => tracing::warn!(%error, "the node's addresses cannot be read"),
        }
    }

    fn select_service_cidrs(&mut self) -> Result<(), ProxyError> {
        let entries = self.service_cidrs.list();
        let cidrs = entries.iter().flat_map(|entry| entry.value.iter().copied());
        let is_served = |cidr: &Cidr| self.families.iter().any(|family| family.holds(cidr.base()));
        let cidrs = Vec::from_iter(cidrs.filter(is_served).collect::<BTreeSet<Cidr>>());
        if cidrs == self.known_cidrs {
            return Ok(());
        }
        let mut networks = addresses::networks()?;
        let single = |ip: &IpAddr| Cidr::containing(*ip, if ip.is_ipv4() { 32 } else { 128 });
        networks.extend(self.node_ips.iter().filter_map(single));
        let (dropped, overlapping) = service_cidrs::partition(&cidrs, &networks);
        for cidr in overlapping {
            tracing::warn!(%cidr, "a Service CIDR overlaps a network of this node, so its unused addresses are not dropped");
        }
        (self.table.service_cidrs, self.known_cidrs) = (dropped, cidrs);
        self.may_have_leaked = true;
        Ok(())
    }

    /// True if packets to one of a Service's addresses leave the node until it has a rule.
    fn can_leak(&self, info: &ServiceInfo) -> bool {
        let is_dropped =
            |ip: &IpAddr| self.table.service_cidrs.iter().any(|cidr| cidr.contains(*ip));
        let external = info.external_ips.iter().chain(&info.load_balancer_ips);
        !info.cluster_ips.iter().chain(external).all(is_dropped)
    }

    fn forget_attempts(&mut self) {
        if !self.may_have_leaked {
            return;
        }
        let forget =
            |family: &Family| conntrack::forget_untranslated(&self.table, *family).map(drop);
        match self.families.iter().try_for_each(forget) {
            // The relay also runs on kernels without connection tracking.
            Err(error) if self.backend.translates() => {
                tracing::warn!(%error, "failed to delete stale conntrack entries, retrying at the next change");
            }
            _ => self.may_have_leaked = false,
        }
    }

    /// After the rules, so that a flow that begins again is translated by the new ones.
    fn forget_flows(&mut self) {
        if !self.retired.udp_changed || !self.backend.translates() {
            return;
        }
        for family in &self.families {
            match conntrack::forget_stale(&self.table, &self.retired, *family) {
                Ok(0) => {}
                Ok(flows) => tracing::debug!(flows, "deleted stale UDP conntrack entries"),
                Err(error) => {
                    tracing::warn!(%error, "failed to delete stale UDP conntrack entries, retrying at the next change");
                    return;
                }
            }
        }
        self.retired = Retired::default();
    }
}

/// Tells of what has no rules: once, and again when it has changed.
pub struct Teller {
    recorder: Recorder,
    services: Arc<Cache<ServiceInfo>>,
    told: BTreeMap<ObjectKey, BTreeSet<String>>,
}

impl Teller {
    pub fn new(recorder: Recorder, services: Arc<Cache<ServiceInfo>>) -> Teller {
        Teller { recorder, services, told: BTreeMap::new() }
    }

    fn tell(&mut self, left_out: LeftOut) {
        let mut found: BTreeMap<ObjectKey, BTreeSet<String>> = BTreeMap::new();
        for (key, words) in left_out.refused {
            self.told_once(&mut found, key, words, None);
        }
        for (key, panicked) in left_out.panicked {
            self.told_once(&mut found, key, panicked.to_string(), Some(&panicked));
        }
        self.told = found;
    }

    fn told_once(
        &self,
        found: &mut BTreeMap<ObjectKey, BTreeSet<String>>,
        key: ObjectKey,
        words: String,
        panicked: Option<&Panicked>,
    ) {
        let fresh = found.entry(key.clone()).or_default().insert(words.clone());
        if !fresh || self.told.get(&key).is_some_and(|told| told.contains(&words)) {
            return;
        }
        match panicked {
            Some(panicked) => panicked.tell("proxy", &key),
            None => tracing::warn!(service = %key, "left out of the rules: {words}"),
        }
        if let Some(entry) = self.services.get_key(&key) {
            let about = entry.value.reference(&key);
            self.recorder.warning(&about, NOT_SERVED, format!("left out of the rules: {words}"));
        }
    }
}
