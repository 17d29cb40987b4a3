//! Which address of the pool a Service has, and which node answers for it. Pure.
//!
//! Who has an address keeps it, and a node goes on to answer as long as it can; of those that wait
//! the oldest comes first. Several Services may share an address if all of them say so.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skiff_client::cache::Entry;
use skiff_kit::cidr::Cidr;
use skiff_proto::ObjectKey;
use skiff_proto::model::{LoadBalancerIngress, Node, Service};

use crate::config::Pool;
use crate::loadbalancer::plan::{Action, is_local, needs_address, ports, takes_traffic};

/// The `spec.loadBalancerClass` of this controller, which also serves those that name none.
pub const CLASS: &str = "skiff.dev/pool";
/// MetalLB's, under both names that it has had.
const PREFIXES: [&str; 2] = ["metallb.io/", "metallb.universe.tf/"];
const WANTED: &str = "loadBalancerIPs";
const SHARED: &str = "allow-shared-ip";
/// The annotation in which a node's announcer lists the CIDRs of its networks.
pub const NETWORKS: &str = "skiff.dev/networks";

/// What there is.
#[derive(Default)]
pub struct Observed {
    pub services: Vec<Entry<Service>>,
    pub nodes: Vec<Entry<Node>>,
    /// Of Services that are served only where they have endpoints: the names of those nodes.
    pub endpoints: BTreeMap<ObjectKey, BTreeSet<String>>,
    /// The same without terminating endpoints.
    pub ready_endpoints: BTreeMap<ObjectKey, BTreeSet<String>>,
    /// Nodes whose host is up while skiff restarts. They keep their addresses.
    pub restarting: BTreeSet<String>,
    /// Nodes that do not answer, whatever their condition still says.
    pub silent: BTreeSet<String>,
    pub announcers: Announcers,
    /// Where this controller runs.
    pub own_node: String,
}

/// The node that answers for each address. Never two: it is one value of one object.
pub type Announcers = BTreeMap<IpAddr, String>;

pub fn is_ours(service: &Entry<Service>) -> bool {
    needs_address(service) && matches!(&*service.value.spec.load_balancer_class, "" | CLASS)
}

/// What is to be done about all of them.
pub struct Plan {
    pub actions: Vec<Action>,
    pub announcers: Announcers,
    /// Services with an address that another node answers for from now on, and which.
    pub moved: Vec<(ObjectKey, String)>,
}

pub fn plan(observed: &Observed, pool: &Pool) -> Plan {
    let mut services: Vec<&Entry<Service>> =
        observed.services.iter().filter(|service| is_ours(service)).collect();
    services.sort_by_cached_key(|service| {
        let has_none = current(service).next().is_none();
        (has_none, service.value.metadata.creation_timestamp, service.object.key())
    });
    let mut given = Given::new(observed, pool);
    let mut actions = Vec::new();
    for service in services {
        let key = service.object.key();
        let (addresses, refused) = match given.give(service) {
            Ok(addresses) => (addresses, None),
            Err(why) => (Vec::new(), Some(why)),
        };
        for address in &addresses {
            given.holders.entry(*address).or_default().push(service);
        }
        let ingress: Vec<LoadBalancerIngress> = addresses.iter().map(entry).collect();
        if service.value.status.load_balancer.ingress != ingress {
            actions.push(Action::Publish(key.clone(), ingress));
        }
        actions.extend(refused.map(|why| Action::Refuse(key, why)));
    }
    let (mut announcers, mut moved) = (Announcers::new(), Vec::new());
    for (address, of) in &given.holders {
        let mut candidates = able(of, observed);
        // If no node is on the address's network, a router may still send it to the nodes' own link.
        if observed.nodes.iter().any(|node| is_on_network(node, *address) == Some(true))
            && !candidates.is_empty()
        {
            candidates.retain(|node| is_on_network(node, *address) != Some(false));
            if candidates.is_empty() {
                let why = off_network(*address);
                actions.extend(of.iter().map(|s| Action::Refuse(s.object.key(), why.clone())));
            }
        }
        let Some(node) = announcer(*address, of, &candidates, observed) else { continue };
        if observed.announcers.get(address) != Some(&node) {
            moved.extend(of.iter().map(|service| (service.object.key(), node.clone())));
        }
        announcers.insert(*address, node);
    }
    Plan { actions, announcers, moved }
}

fn entry(address: &IpAddr) -> LoadBalancerIngress {
    LoadBalancerIngress { ip: address.to_string(), ip_mode: "VIP".into(), ..Default::default() }
}

fn current(service: &Entry<Service>) -> impl Iterator<Item = IpAddr> {
    service.value.status.load_balancer.ingress.iter().filter_map(|entry| entry.ip.parse().ok())
}

fn annotation<'s>(service: &'s Entry<Service>, name: &str) -> Option<&'s str> {
    let annotations = &service.value.metadata.annotations;
    let mut found =
        PREFIXES.iter().filter_map(|prefix| annotations.get(&format!("{prefix}{name}")));
    found.next().map(|value| value.trim()).filter(|value| !value.is_empty())
}

/// The addresses given so far.
struct Given<'o> {
    pool: &'o Pool,
    holders: BTreeMap<IpAddr, Vec<&'o Entry<Service>>>,
    /// Addresses that the nodes have themselves, and those that Services keep.
    taken: BTreeSet<IpAddr>,
    free: [Box<dyn Iterator<Item = IpAddr>>; 2],
}

impl<'o> Given<'o> {
    fn new(observed: &'o Observed, pool: &'o Pool) -> Self {
        let addresses = observed.nodes.iter().flat_map(|node| &node.value.status.addresses);
        let mut taken: BTreeSet<IpAddr> =
            addresses.filter_map(|address| address.address.parse().ok()).collect();
        let ours = observed.services.iter().filter(|service| is_ours(service));
        taken.extend(ours.flat_map(current));
        let free = [Box::new(pool.addresses(true)) as _, Box::new(pool.addresses(false)) as _];
        Self { pool, holders: BTreeMap::new(), taken, free }
    }

    /// One address for each family of the Service.
    fn give(&mut self, service: &'o Entry<Service>) -> Result<Vec<IpAddr>, String> {
        let wanted = wanted(service)?;
        if let Some(strange) = wanted.iter().find(|address| !self.pool.contains(**address)) {
            return Err(format!("{strange} is not in the pool {}", self.pool));
        }
        let families = &service.value.spec.ip_families;
        let of_family = |ipv4: bool| families.iter().any(|f| (f == "IPv4") == ipv4);
        let needs = |ipv4: &bool| of_family(*ipv4) || families.is_empty() && *ipv4;
        let needed: Vec<bool> = [true, false].into_iter().filter(needs).collect();
        if let [ipv4] = needed[..]
            && !self.pool.has_family(ipv4)
        {
            let family = if ipv4 { "IPv4" } else { "IPv6" };
            return Err(format!(
                "the pool {} has no {family} address: add a range to --load-balancer-pool",
                self.pool
            ));
        }
        let mut addresses = Vec::new();
        for ipv4 in needed {
            if let Some(asked) = wanted.iter().find(|address| address.is_ipv4() == ipv4) {
                self.may_have(service, *asked)?;
                addresses.push(*asked);
            } else if wanted.is_empty() {
                addresses.extend(self.any(service, ipv4));
            }
        }
        match addresses.is_empty() {
            true if wanted.is_empty() => Err(format!("the pool {} has no free address", self.pool)),
            true => Err("the requested address does not match the service's IP families".into()),
            false => Ok(addresses),
        }
    }

    /// The one that it has, one that it shares, or the next.
    fn any(&mut self, service: &'o Entry<Service>, ipv4: bool) -> Option<IpAddr> {
        let of_family =
            |address: &IpAddr| address.is_ipv4() == ipv4 && self.pool.contains(*address);
        let kept = current(service).filter(of_family).find(|a| self.may_have(service, *a).is_ok());
        let shared = || {
            annotation(service, SHARED)?;
            let mut held = self.holders.keys().copied().filter(of_family);
            held.find(|address| self.may_have(service, *address).is_ok())
        };
        if let Some(address) = kept.or_else(shared) {
            return Some(address);
        }
        let (taken, holders) = (&self.taken, &self.holders);
        let is_free = |address: &IpAddr| !taken.contains(address) && !holders.contains_key(address);
        self.free[usize::from(!ipv4)].find(is_free)
    }

    fn may_have(&self, service: &Entry<Service>, address: IpAddr) -> Result<(), String> {
        let holders = self.holders.get(&address).into_iter().flatten();
        for holder in holders {
            if let Some(why) = kept_apart(holder, service) {
                return Err(format!("{address} is in use by service {}{why}", holder.object.key()));
            }
        }
        Ok(())
    }
}

/// `spec.loadBalancerIP`, or the annotation that may have one for each family.
fn wanted(service: &Entry<Service>) -> Result<Vec<IpAddr>, String> {
    let field = &service.value.spec.load_balancer_ip;
    let text = annotation(service, WANTED).unwrap_or(field);
    let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    words
        .map(|word| word.parse().map_err(|_| format!("{word:?} is not a valid IP address")))
        .collect()
}

/// Why two Services cannot share an address: MetalLB's conditions.
fn kept_apart(one: &Entry<Service>, other: &Entry<Service>) -> Option<&'static str> {
    let (key, same) = (annotation(one, SHARED), annotation(other, SHARED));
    if key.is_none() || key != same {
        return Some(
            "; to share it, set the annotation metallb.io/allow-shared-ip to the same value on both Services",
        );
    }
    if ports(one).any(|port| ports(other).any(|same| same == port)) {
        return Some(", which has the same port");
    }
    let selectors = (&one.value.spec.selector, &other.value.spec.selector);
    let is_local = is_local(one) || is_local(other);
    (is_local && selectors.0 != selectors.1).then_some(
        ", and with externalTrafficPolicy Local both Services must have the same selector",
    )
}

/// `None` for a node of an earlier release, and for one that has not listed its networks yet.
pub fn networks(node: &Entry<Node>) -> Option<&String> {
    node.value.metadata.annotations.get(NETWORKS)
}

fn is_on_network(node: &Entry<Node>, address: IpAddr) -> Option<bool> {
    let mut cidrs = networks(node)?.split(' ').filter_map(|cidr| cidr.parse::<Cidr>().ok());
    Some(cidrs.any(|cidr| cidr.contains(address)))
}

fn off_network(address: IpAddr) -> String {
    format!(
        "no node on the network of {address} can announce it: the node must be Ready and not excluded from load balancers, \
         and with externalTrafficPolicy Local it must run one of the Service's pods"
    )
}

/// True if `endpoints` has the node for each of the Services that have the policy Local.
fn has_endpoints(
    node: &str,
    of: &[&Entry<Service>],
    endpoints: &BTreeMap<ObjectKey, BTreeSet<String>>,
) -> bool {
    let mut local = of.iter().filter(|service| is_local(service));
    local.all(|service| endpoints.get(&service.object.key()).is_some_and(|at| at.contains(node)))
}

/// The nodes that can serve these Services.
fn able<'o>(of: &[&Entry<Service>], observed: &'o Observed) -> Vec<&'o Entry<Node>> {
    let nodes = observed.nodes.iter().filter(|node| takes_traffic(node));
    nodes.filter(|node| has_endpoints(node.object.name(), of, &observed.endpoints)).collect()
}

/// The node that answers for an address. A move breaks connections, so the current one is replaced only if it must be.
fn announcer(
    address: IpAddr,
    of: &[&Entry<Service>],
    candidates: &[&Entry<Node>],
    observed: &Observed,
) -> Option<String> {
    let current = observed.announcers.get(&address).map(String::as_str);
    let is_current = |node: &&&Entry<Node>| current == Some(node.object.name());
    let answering = candidates.iter().filter(|node| !observed.silent.contains(node.object.name()));
    let chosen = answering.max_by_key(|node| {
        let name = node.object.name();
        (
            is_current(node) || !observed.restarting.contains(name),
            has_endpoints(name, of, &observed.ready_endpoints),
            is_current(node),
            is_on_network(node, address) == Some(true),
            // Spread over the nodes, but away from this controller's: nobody would notice that loss in time.
            name != observed.own_node,
            digest(address, name),
        )
    });
    // If nobody answers, it is this controller that is cut off: all stays as it is.
    let chosen = chosen.or_else(|| candidates.iter().find(is_current));
    chosen.map(|node| node.object.name().to_owned())
}

/// FNV-1a, which no release of a library changes, with its last bits spread.
fn digest(address: IpAddr, node: &str) -> u64 {
    let digest = skiff_proto::fnv::hash64(format!("{address} {node}"));
    (digest ^ (digest >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
