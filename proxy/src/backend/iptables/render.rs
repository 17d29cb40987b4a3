//! The table as iptables chains. Pure: the same table gives the same text.
//!
//! ```text
//! nat   PREROUTING, OUTPUT -> SKIFF-SERVICES
//!         not from the cluster: mark
//!         cluster IP and port          -> SKIFF-SVC-x   one DNAT rule an endpoint
//!         external and balancer IPs    -> SKIFF-EXTERNAL   mark -> SKIFF-SVC-x
//!         an address of the node       -> SKIFF-NODEPORTS  mark -> SKIFF-SVC-x
//!         nothing of ours: unmark
//!       POSTROUTING -> SKIFF-POSTROUTING
//!         DNAT back to the sender      -> SKIFF-HAIRPIN   masquerade
//!         marked: unmark, masquerade
//! filter INPUT, FORWARD, OUTPUT, new connections -> SKIFF-REJECT   services that nobody serves, unused addresses
//!        INPUT -> SKIFF-FIREWALL    nobody on the wire talks to 127.0.0.1
//!        FORWARD -> SKIFF-FORWARD   what is ours passes a FORWARD policy of DROP
//! ```
//!
//! What costs in iptables is chains, and rules per endpoint. kube-proxy gives each endpoint a chain and three
//! rules; here an endpoint is one rule:
//! - The mark for masquerade depends on the source alone, so it is set once, before the service is looked up, and
//!   taken back at the end of SKIFF-SERVICES when no DNAT has ended the walk.
//! - A connection that comes back to its sender is seen after DNAT by its equal addresses. Only a pod of this node
//!   can be such a sender: one rule for each endpoint address on this node, not for each endpoint of the cluster.
//! - With session affinity the two rules (known client; new client) both remember and DNAT.
//! - A service's chain is there even when it has no endpoint: a Pod that becomes ready rewrites only that chain.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use skiff_kit::cidr::Cidr;
use skiff_kit::panics::{self, Panicked};
use skiff_proto::ObjectKey;
use skiff_proto::fnv;

use crate::backend::LeftOut;
use crate::model::escape;
use crate::model::service_cidrs::UNUSED;
use crate::model::settings::{Family, MASQUERADE_MARK, OTHER_MARKS, Settings};
use crate::model::table::{ServicePort, Table};
use crate::model::{Endpoint, Policy, Protocol};

pub const SERVICES: &str = "SKIFF-SERVICES";
pub const EXTERNAL: &str = "SKIFF-EXTERNAL";
pub const NODEPORTS: &str = "SKIFF-NODEPORTS";
pub const POSTROUTING: &str = "SKIFF-POSTROUTING";
pub const HAIRPIN: &str = "SKIFF-HAIRPIN";
pub const REJECT: &str = "SKIFF-REJECT";
pub const FIREWALL: &str = "SKIFF-FIREWALL";
pub const FORWARD: &str = "SKIFF-FORWARD";

/// A chain's name and its rules, each without `-A CHAIN`.
pub type Chains = BTreeMap<String, Vec<String>>;

/// Every chain of ours, by table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rendered {
    pub nat: Chains,
    pub filter: Chains,
}

/// A rule of ours in a chain that belongs to everybody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Jump {
    pub table: &'static str,
    pub base: &'static str,
    pub condition: &'static str,
    pub target: &'static str,
}

impl Jump {
    /// The rule without the chain it is in.
    pub fn rule(&self) -> String {
        format!("{}-m comment --comment \"skiff services\" -j {}", self.condition, self.target)
    }
}

const fn jump(table: &'static str, base: &'static str, target: &'static str) -> Jump {
    Jump { table, base, condition: "", target }
}

const fn jump_new(base: &'static str) -> Jump {
    Jump { table: "filter", base, condition: "-m conntrack --ctstate NEW ", target: REJECT }
}

/// How packets come to our chains.
pub const JUMPS: [Jump; 8] = [
    jump("nat", "PREROUTING", SERVICES),
    jump("nat", "OUTPUT", SERVICES),
    jump("nat", "POSTROUTING", POSTROUTING),
    jump_new("INPUT"),
    jump_new("FORWARD"),
    jump_new("OUTPUT"),
    jump("filter", "INPUT", FIREWALL),
    jump("filter", "FORWARD", FORWARD),
];

/// The rules, and what of the table has none.
#[derive(Debug, Default)]
pub struct Outcome {
    pub rendered: Rendered,
    pub left_out: LeftOut,
}

/// Renders the whole table for one address family.
pub fn render(table: &Table, settings: &Settings) -> Rendered {
    render_all(table, settings).rendered
}

/// The same, with what was left out. A Service that panics is left out whole, so that none stands half in the rules.
pub fn render_all(table: &Table, settings: &Settings) -> Outcome {
    render_each(table, settings, |_, _| {})
}

/// The same, and passes the rules of each Service to `note`.
pub(super) fn render_each(
    table: &Table,
    settings: &Settings,
    mut note: impl FnMut(&ObjectKey, &Rules),
) -> Outcome {
    let (mut rules, mut outcome) = (Rules::new(settings), Outcome::default());
    rules.begin();
    for key in table.services() {
        match rules_of(table, settings, key) {
            Ok(own) => {
                note(key, &own);
                let refused = own.refused.iter().map(|words| (key.clone(), words.clone()));
                outcome.left_out.refused.extend(refused);
                rules.take(own);
            }
            Err(panicked) => outcome.left_out.panicked.push((key.clone(), panicked)),
        }
    }
    rules.finish_services();
    rules.postrouting();
    rules.filter_chains();
    rules.drop_unused(&table.service_cidrs);
    outcome.rendered = rules.rendered;
    outcome
}

/// What one Service has: chains of its own, and rules in those of all Services.
pub(super) fn rules_of<'a>(
    table: &Table,
    settings: &'a Settings,
    key: &ObjectKey,
) -> Result<Rules<'a>, Panicked> {
    panics::catch(|| {
        panics::drill("proxy", key);
        let mut rules = Rules::new(settings);
        table.ports_of(key).for_each(|port| rules.admitted(&port));
        let own = table.hairpin_addresses(key).filter(|address| settings.family.holds(*address));
        rules.hairpin.extend(own);
        rules
    })
}

/// The rules for pods that come back to themselves.
pub(super) fn hairpin_rules<'a>(addresses: impl Iterator<Item = &'a IpAddr>) -> Vec<String> {
    addresses
        .map(|address| format!("-s {address} -d {address} -j MASQUERADE --random-fully"))
        .collect()
}

fn unmark() -> String {
    format!("-j MARK --and-mark {OTHER_MARKS}")
}

fn mark() -> String {
    format!("-j MARK --or-mark {MASQUERADE_MARK}")
}

/// The chain of a service port. The letters say which endpoints: SVC all, SVL this node's, EXT external traffic
/// under the policy Local.
pub fn service_chain(kind: &str, port: &ServicePort) -> String {
    let hash = fnv::hash64(format!("{}/{}", port.id(), port.port.protocol));
    format!("SKIFF-{kind}-{hash:016X}")
}

/// The list of `recent` that remembers who uses an endpoint: one a chain and endpoint.
fn affinity_list(chain: &str, target: SocketAddr) -> String {
    let hash = fnv::hash64(format!("{chain} {target}"));
    format!("SKIFF-SEP-{hash:016X}")
}

pub(super) struct Rules<'a> {
    settings: &'a Settings,
    pub rendered: Rendered,
    /// What is asked for and not given, in words.
    pub refused: Vec<String>,
    /// Endpoints that may reach themselves.
    pub hairpin: BTreeSet<IpAddr>,
}

impl<'a> Rules<'a> {
    pub fn new(settings: &'a Settings) -> Rules<'a> {
        let rendered = Rendered::default();
        Rules { settings, rendered, refused: Vec::new(), hairpin: BTreeSet::new() }
    }

    fn take(&mut self, own: Rules) {
        self.hairpin.extend(own.hairpin);
        for (name, rules) in own.rendered.nat {
            self.rendered.nat.entry(name).or_default().extend(rules);
        }
        for (name, rules) in own.rendered.filter {
            self.rendered.filter.entry(name).or_default().extend(rules);
        }
    }

    fn begin(&mut self) {
        let cidr = &self.settings.cluster_cidr;
        let note = comment("from outside the cluster");
        let outside = format!("! -s {cidr} {note} {}", mark());
        self.nat(SERVICES).push(outside);
        self.nat(NODEPORTS).push(mark());
        self.filter(REJECT);
    }

    /// A port without what it must not have.
    fn admitted(&mut self, port: &ServicePort) {
        let Some(admitted) = self.settings.reserved.admit(port.service, port.port) else {
            return self.service_port(port);
        };
        self.refused.extend(admitted.refused);
        let (service, allowed) = (&admitted.service, &admitted.port);
        self.service_port(&ServicePort { service, port: allowed, ..port.clone() });
    }

    fn nat(&mut self, chain: &str) -> &mut Vec<String> {
        self.rendered.nat.entry(chain.to_owned()).or_default()
    }

    fn filter(&mut self, chain: &str) -> &mut Vec<String> {
        self.rendered.filter.entry(chain.to_owned()).or_default()
    }

    fn service_port(&mut self, port: &ServicePort) {
        let family = self.settings.family;
        let of_family = |policy| -> Vec<Endpoint> {
            let endpoints = port.endpoints(policy).iter();
            endpoints.copied().filter(|endpoint| family.holds(endpoint.target.ip())).collect()
        };
        let (cluster, local) = (of_family(Policy::Cluster), of_family(Policy::Local));
        let service = port.service;
        let has_external = port.port.node_port != 0 || port.external_addresses().next().is_some();
        let all = service_chain("SVC", port);
        let here = service_chain("SVL", port);
        if service.internal == Policy::Cluster || has_external {
            self.endpoints_chain(&all, port, &cluster);
        }
        if service.internal == Policy::Local || (has_external && service.external == Policy::Local)
        {
            self.endpoints_chain(&here, port, &local);
        }
        let internal = if service.internal == Policy::Local { &here } else { &all };
        self.cluster_addresses(port, internal, &cluster, &local);
        if has_external {
            let external = match service.external {
                Policy::Cluster => all,
                Policy::Local => self.external_local_chain(port, &all, &here),
            };
            self.external_addresses(port, &external, &cluster, &local);
            self.node_port(port, &external, &cluster, &local);
        }
    }

    /// One rule an endpoint. The first of n is taken with probability 1/n, the next with 1/(n-1), the last always.
    fn endpoints_chain(&mut self, chain: &str, port: &ServicePort, endpoints: &[Endpoint]) {
        let protocol = port.port.protocol;
        let rules = self.nat(chain);
        for endpoint in endpoints.iter().filter(|_| port.service.affinity_seconds.is_some()) {
            let seconds = port.service.affinity_seconds.unwrap_or_default();
            let list = affinity_list(chain, endpoint.target);
            rules.push(format!(
                "-p {protocol} -m recent --name {list} --rcheck --seconds {seconds} --reap \
                 -m recent --name {list} --set -j DNAT --to-destination {}",
                endpoint.target
            ));
        }
        for (index, endpoint) in endpoints.iter().enumerate() {
            let mut rule = format!("-p {protocol}");
            let left = endpoints.len() - index;
            if left > 1 {
                rule +=
                    &format!(" -m statistic --mode random --probability {:.10}", 1.0 / left as f64);
            }
            if port.service.affinity_seconds.is_some() {
                rule +=
                    &format!(" -m recent --name {} --set", affinity_list(chain, endpoint.target));
            }
            rules.push(format!("{rule} -j DNAT --to-destination {}", endpoint.target));
        }
    }

    /// External traffic under the policy Local keeps its source, and goes to this node's endpoints. What comes from
    /// the cluster's pods or from the node itself is not external: it goes to every endpoint.
    fn external_local_chain(&mut self, port: &ServicePort, all: &str, here: &str) -> String {
        let chain = service_chain("EXT", port);
        let cidr = self.settings.cluster_cidr.clone();
        let rules = self.nat(&chain);
        rules.push(unmark());
        rules.push(format!("-s {cidr} -j {all}"));
        rules.push(format!("-m addrtype --src-type LOCAL -j MARK --or-mark {MASQUERADE_MARK}"));
        rules.push(format!("-m addrtype --src-type LOCAL -j {all}"));
        rules.push(format!("-j {here}"));
        chain
    }

    fn cluster_addresses(
        &mut self,
        port: &ServicePort,
        chain: &str,
        cluster: &[Endpoint],
        local: &[Endpoint],
    ) {
        let family = self.settings.family;
        for address in port.service.cluster_ips.iter().filter(|address| family.holds(**address)) {
            let matched = format!("-d {address} {}", to_port(port, port.port.port));
            self.nat(SERVICES).push(format!("{matched} {} -j {chain}", comment(&port.id())));
            self.refuse(port, &matched, port.service.internal, cluster, local);
        }
    }

    fn external_addresses(
        &mut self,
        port: &ServicePort,
        chain: &str,
        cluster: &[Endpoint],
        local: &[Endpoint],
    ) {
        let family = self.settings.family;
        for (address, restricted) in
            port.external_addresses().filter(|(address, _)| family.holds(*address))
        {
            let matched = format!("-d {address} {}", to_port(port, port.port.port));
            let note = comment(&port.id());
            if restricted {
                let ranges = port.service.source_ranges.iter();
                let ranges = ranges.filter(|range| self.settings.holds_prefix(range));
                for range in ranges {
                    self.nat(EXTERNAL).push(format!("-s {range} {matched} {note} -j {chain}"));
                }
                // Whoever may use it has another destination by now; the rest still has this one.
                let note = comment(&format!("{} not from a source range", port.id()));
                self.filter(REJECT).push(format!("{matched} {note} -j DROP"));
            } else {
                self.nat(EXTERNAL).push(format!("{matched} {note} -j {chain}"));
            }
            self.refuse(port, &matched, port.service.external, cluster, local);
        }
    }

    fn node_port(
        &mut self,
        port: &ServicePort,
        chain: &str,
        cluster: &[Endpoint],
        local: &[Endpoint],
    ) {
        if port.port.node_port == 0 {
            return;
        }
        let matched = to_port(port, port.port.node_port);
        self.nat(NODEPORTS).push(format!("{matched} {} -j {chain}", comment(&port.id())));
        let matched = format!("-m addrtype --dst-type LOCAL {matched}");
        self.refuse(port, &matched, port.service.external, cluster, local);
    }

    /// A service that nobody serves is refused at once. One that is only not served here, under the policy Local,
    /// is dropped: a load balancer that probes nodes must not take an answer for an answer.
    fn refuse(
        &mut self,
        port: &ServicePort,
        matched: &str,
        policy: Policy,
        cluster: &[Endpoint],
        local: &[Endpoint],
    ) {
        // While a client still connects, IPv6 takes an ICMP error for a hint and tries again a second later.
        let refusal = match port.port.protocol {
            Protocol::Tcp => "REJECT --reject-with tcp-reset",
            _ => "REJECT",
        };
        let (what, target) = if cluster.is_empty() {
            ("has no endpoints", refusal)
        } else if policy == Policy::Local && local.is_empty() {
            ("has no local endpoints", "DROP")
        } else {
            return;
        };
        let note = comment(&format!("{} {what}", port.id()));
        self.filter(REJECT).push(format!("{matched} {note} -j {target}"));
    }

    fn finish_services(&mut self) {
        let settings = self.settings;
        let loopback = settings.family.loopback();
        // The chain for external addresses is there only when it is needed.
        let has_external = self.rendered.nat.contains_key(EXTERNAL);
        if has_external {
            self.nat(EXTERNAL).insert(0, mark());
        }
        let services = self.nat(SERVICES);
        if has_external {
            services.push(format!("-j {EXTERNAL}"));
        }
        let node = "-m addrtype --dst-type LOCAL";
        if settings.node_port_cidrs.is_empty() {
            let not_loopback = if settings.localhost_node_ports {
                String::new()
            } else {
                format!("! -d {loopback} ")
            };
            services.push(format!("{not_loopback}{node} -j {NODEPORTS}"));
        }
        for cidr in &settings.node_port_cidrs {
            services.push(format!("-d {cidr} {node} -j {NODEPORTS}"));
        }
        services.push(format!("-m comment --comment \"not a service\" {}", unmark()));
    }

    fn postrouting(&mut self) {
        *self.nat(HAIRPIN) = hairpin_rules(self.hairpin.iter());
        let note = comment("back to the sender");
        let rules = self.nat(POSTROUTING);
        rules.push(format!("-m conntrack --ctstate DNAT {note} -j {HAIRPIN}"));
        rules.push(format!("-m mark ! --mark {MASQUERADE_MARK}/{MASQUERADE_MARK} -j RETURN"));
        // A packet that passes here again, out of a tunnel for example, must not be masqueraded twice.
        rules.push(format!("-j MARK --xor-mark {MASQUERADE_MARK}"));
        rules.push("-j MASQUERADE --random-fully".to_owned());
    }

    fn filter_chains(&mut self) {
        let settings = self.settings;
        let firewall = self.filter(FIREWALL);
        if settings.localhost_node_ports && settings.family == Family::Ipv4 {
            // route_localnet lets neighbours on the wire send to 127.0.0.1 (CVE-2020-8558).
            firewall.push(
                "! -s 127.0.0.0/8 -d 127.0.0.0/8 -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP"
                    .to_owned(),
            );
        }
        let cidr = &settings.cluster_cidr;
        *self.filter(FORWARD) = vec![
            format!("-m mark --mark {MASQUERADE_MARK}/{MASQUERADE_MARK} -j ACCEPT"),
            "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned(),
            format!("-s {cidr} -j ACCEPT"),
            format!("-d {cidr} -j ACCEPT"),
        ];
    }

    /// The rule is in SKIFF-FORWARD too, because SKIFF-REJECT sees only new connections.
    fn drop_unused(&mut self, service_cidrs: &[Cidr]) {
        let (family, note) = (self.settings.family, comment(UNUSED));
        for cidr in service_cidrs.iter().filter(|cidr| family.holds(cidr.base())) {
            let rule = format!("-d {cidr} -m addrtype ! --dst-type LOCAL {note} -j DROP");
            self.filter(FORWARD).insert(0, rule.clone());
            self.filter(REJECT).push(rule);
        }
    }
}

fn to_port(port: &ServicePort, number: u16) -> String {
    let protocol = port.port.protocol;
    format!("-p {protocol} -m {protocol} --dport {number}")
}

/// The longest comment that iptables keeps.
const COMMENT_BYTES: usize = 255;

fn comment(text: &str) -> String {
    format!("-m comment --comment \"{}\"", escape::comment(text, COMMENT_BYTES))
}
