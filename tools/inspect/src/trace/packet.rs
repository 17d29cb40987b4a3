//! From what nodes say of a packet to the stages that people read. Pure.

use std::collections::BTreeSet;

use skiff_proto::model::{NodeTraceSpec, NodeTraceStatus, TraceOutcome, TracedPod, TracedPolicy};

use super::container::Receiver;
use super::endpoints::Endpoint;
use super::path::{self, Path};
use super::story::{Attempt, End, Hop, Story, count};
use crate::checks::endpoints::accepts;
use crate::fields::Reference;

/// Addresses of nobody (RFC 5737 and 3849), for a client of whom nothing is known.
pub const SOMEBODY: &str = "203.0.113.1";
pub const SOMEBODY_IPV6: &str = "2001:db8::1";
/// Of the built-in pod network.
const POD_BRIDGE: &str = "skiff0";

/// Who sends, and from which node.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    /// `Pod shop/x`
    pub told: String,
    pub node: String,
    /// Empty: the node itself.
    pub source: String,
    /// Its address of the other family, if it has one.
    pub other: String,
    /// The uid of the pod that sends; empty: it is none.
    pub pod: String,
    pub pod_name: String,
    /// The node's proxy connects in its place.
    pub relayed: bool,
    /// The sender is the node's ingress.
    pub is_ingress: bool,
}

/// Whether both are of one address family.
pub fn alike(one: &str, other: &str) -> bool {
    one.contains(':') == other.contains(':')
}

/// As in a URL: an IPv6 address stands in brackets.
pub fn socket(address: &str, port: u16) -> String {
    match address.contains(':') {
        true => format!("[{address}]:{port}"),
        false => format!("{address}:{port}"),
    }
}

impl Origin {
    /// Who goes to an IPv6 address does so from one.
    pub fn towards(mut self, destination: &str) -> Origin {
        if !self.other.is_empty() && !alike(&self.source, destination) {
            std::mem::swap(&mut self.source, &mut self.other);
        }
        self
    }

    /// For the end of a sentence that depends on the client's address; empty: the user has said who the client is.
    pub fn assumption(&self) -> String {
        match [SOMEBODY, SOMEBODY_IPV6].contains(&&*self.source) && !self.other.is_empty() {
            true => {
                format!(" (assuming client address {}; set it with --from ADDRESS)", self.source)
            }
            false => String::new(),
        }
    }

    /// A real packet to an address.
    pub fn attempt(&self, address: &str, port: u16, protocol: &str) -> Attempt {
        let spec = NodeTraceSpec {
            source: self.source.clone(),
            destination: address.to_owned(),
            port,
            protocol: protocol.to_owned(),
            pod: self.pod.clone(),
            probe: true,
            ..NodeTraceSpec::default()
        };
        Attempt { node: self.node.clone(), spec, ends_at_ingress: false }
    }
}

/// One endpoint that the packet may go to, as both ends see it.
#[derive(Debug, Clone, Default)]
pub struct Leg {
    pub endpoint: Endpoint,
    /// Where it begins, and what that node says.
    pub node: String,
    pub outcome: TraceOutcome,
    /// Of the endpoint's node.
    pub there: Option<NodeTraceStatus>,
    /// Why that node has said nothing.
    pub silent: Option<String>,
    /// None: the endpoint is no pod.
    pub container: Option<Receiver>,
    /// The address is in a node's range for pods, and no pod has it.
    pub is_vacant: bool,
    /// `None` unless it crosses the built-in pod network to another node.
    pub path: Option<Path>,
}

impl Leg {
    fn name(&self) -> String {
        match self.endpoint.pod.is_empty() {
            true => socket(&self.endpoint.address, self.endpoint.port),
            false => self.endpoint.pod.clone(),
        }
    }

    pub fn end(&self, protocol: &str) -> End {
        let fault = self.fault(protocol);
        End {
            name: self.name(),
            address: socket(&self.endpoint.address, self.endpoint.port),
            node: self.endpoint.node.clone(),
            reached: fault.is_none(),
            why: fault.unwrap_or_default(),
        }
    }

    fn pod(&self) -> Option<&TracedPod> {
        self.there.as_ref()?.pod.as_ref()
    }

    /// What each node on the way says, with its name.
    pub fn outcomes(&self) -> impl Iterator<Item = (&str, &TraceOutcome)> {
        let there = self.there.iter().flat_map(|there| &there.outcomes);
        let there = there.map(|outcome| (&*self.endpoint.node, outcome));
        [(&*self.node, &self.outcome)].into_iter().chain(there)
    }

    /// What policies say on either node.
    fn policies(&self) -> Vec<&TracedPolicy> {
        self.outcomes().filter_map(|(_, outcome)| outcome.policy.as_ref()).collect()
    }

    fn ends_on_node(&self) -> bool {
        self.outcomes().any(|(_, outcome)| outcome.route.as_ref().is_some_and(|route| route.local))
    }

    /// Neither a pod nor a node has the address, so nobody can be asked what listens there.
    pub fn leaves_cluster(&self) -> bool {
        self.endpoint.pod.is_empty() && !self.ends_on_node()
    }

    /// Why nobody answers there.
    fn fault(&self, protocol: &str) -> Option<String> {
        if let Some(denied) = self.policies().into_iter().find(|policy| !policy.allowed) {
            return Some(denial(denied, &self.name()));
        }
        if self.outcome.unused_service_ip {
            return Some("the address is in the Service CIDR but is not assigned".to_owned());
        }
        if matches!(&*self.outcome.verdict, "dropped" | "rejected") {
            return Some(format!(
                "the service proxy on node {} {} the packet",
                self.node, self.outcome.verdict
            ));
        }
        let has_target = matches!(&*self.outcome.verdict, "endpoint" | "relayed");
        if self.outcome.route.is_none() && !has_target {
            return Some(format!("there is no route to {}", self.endpoint.address));
        }
        if let Some((node, outcome)) = self.outcomes().find(|(_, of)| !of.forwarding_off.is_empty())
        {
            let key = &outcome.forwarding_off;
            return Some(format!("node {node} has IP forwarding disabled: set {key}=1 there"));
        }
        if let Some(fault) = self.misrouted() {
            let node = &self.endpoint.node;
            return Some(format!("node {node} {fault}; skiff check on that node shows the fix"));
        }
        if self.silent.is_some() {
            return self.silent.clone();
        }
        if let Some(Path::Broken(problem)) = &self.path {
            return Some(problem.message.clone());
        }
        if self.is_vacant && !self.ends_on_node() {
            return Some(format!(
                "{} is in the pod CIDR but is not assigned",
                self.endpoint.address
            ));
        }
        is_seen(protocol).then(|| self.deafness(protocol)).flatten()
    }

    /// What the pod's own node does with the packet, unless it sends it to the built-in network's bridge.
    fn misrouted(&self) -> Option<String> {
        self.pod().filter(|pod| pod.bridge == POD_BRIDGE)?;
        let mut own = self.outcomes().filter(|(node, _)| *node == self.endpoint.node);
        own.find_map(|(_, outcome)| match &outcome.route {
            Some(route) if route.local || route.device == POD_BRIDGE => None,
            Some(route) => {
                Some(format!("routes the packet to {}, not to {POD_BRIDGE}", route.device))
            }
            None => (outcome.verdict == "endpoint").then(|| "has no route to its pod".to_owned()),
        })
    }

    /// Why nothing listens for the packet where it arrives.
    fn deafness(&self, protocol: &str) -> Option<String> {
        let Endpoint { address, node, port, .. } = &self.endpoint;
        let name = self.name();
        let port = if protocol == "TCP" { port.to_string() } else { format!("{port}/{protocol}") };
        match self.listens_on_node() {
            Some([]) => return Some(format!("nothing on node {node} listens on port {port}")),
            Some(listens) if !listens.iter().any(|at| accepts(at, address)) => {
                let listens = listens.join(", ");
                return Some(format!(
                    "port {port} on node {node} is bound only to {listens}, not to {address}"
                ));
            }
            _ => {}
        }
        let pod = self.pod()?;
        if pod.listens.is_empty() {
            let others: Vec<String> = pod.ports.iter().map(u16::to_string).collect();
            let others = match others.is_empty() {
                true => "none".to_owned(),
                false => others.join(", "),
            };
            return Some(format!(
                "nothing in pod {name} listens on port {port} (open ports: {others})"
            ));
        }
        let listens = pod.listens.join(", ");
        let loopback = |at: &String| at.starts_with("127.") || at.starts_with("[::1]");
        self.listener().is_none().then(|| match pod.listens.iter().all(loopback) {
            true => format!("port {port} in pod {name} is bound only to loopback ({listens})"),
            false => {
                format!("port {port} in pod {name} is bound only to {listens}, not to {address}")
            }
        })
    }

    /// Whoever in the pod takes what comes for the endpoint's address.
    fn listener(&self) -> Option<&String> {
        let listens = &self.pod()?.listens;
        listens.iter().find(|at| accepts(at, &self.endpoint.address))
    }

    /// The same of what is no pod's but the node's own.
    fn listens_on_node(&self) -> Option<&[String]> {
        let there = self.there.iter().flat_map(|there| &there.outcomes);
        let mut asked = there.chain([&self.outcome]);
        let listens = asked.find_map(|outcome| outcome.route.as_ref()?.listens.as_deref());
        listens.filter(|_| self.pod().is_none() && !self.endpoint.node.is_empty())
    }
}

/// Whether nodes tell who listens by a protocol.
pub fn is_seen(protocol: &str) -> bool {
    protocol != "SCTP"
}

/// The sender's own node, on a way to an address of another node. False: the way ends there.
pub fn depart(
    story: &mut Story,
    node: &str,
    (address, port): (&str, u16),
    outcome: TraceOutcome,
) -> bool {
    story.pass(node, &outcome);
    let endpoint = Endpoint { address: address.to_owned(), port, ..Endpoint::default() };
    let legs = [Leg { endpoint, node: node.to_owned(), outcome, ..Leg::default() }];
    story.hops.extend(policy(&legs));
    let Some(why) = legs[0].fault("TCP") else { return true };
    if story.hops.last().is_none_or(|last| last.stage != "policy" || last.passes) {
        story.push(Hop::new("route", "Routes", format!("the packet does not leave node {node}")));
    }
    story.fail(format!("{} does not reach {}: {why}", story.from, story.to));
    false
}

/// The direction in which a packet was denied, and its policies as `namespace/name`.
fn denying(policy: &TracedPolicy) -> (&str, BTreeSet<&str>) {
    // The rule that dropped stands in the chain of a direction and namespace: egress-shop.
    let last = policy.rules.last().map(String::as_str).unwrap_or_default();
    let direction = last.split(['-', ':']).next().unwrap_or_default();
    let names: BTreeSet<&str> = policy
        .policies
        .iter()
        .filter_map(|known| known.strip_prefix(direction)?.strip_prefix(' '))
        .collect();
    (direction, names)
}

pub fn links<'a>(policies: impl IntoIterator<Item = &'a TracedPolicy>) -> Vec<Reference> {
    let denials = policies.into_iter().filter(|policy| !policy.allowed);
    let keys: BTreeSet<_> = denials.flat_map(|policy| denying(policy).1).collect();
    let typed = serde_json::json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy"});
    let keys = keys.into_iter().filter_map(|key| key.split_once('/'));
    keys.map(|(namespace, name)| Reference::new(&typed, namespace, name)).collect()
}

/// `NetworkPolicy shop/deny does not allow ingress to pod web-1`
pub fn denial(policy: &TracedPolicy, pod: &str) -> String {
    let (direction, names) = denying(policy);
    let names = names.into_iter().collect::<Vec<_>>().join(", ");
    let names = if names.is_empty() { "in its namespace".to_owned() } else { names };
    match direction {
        "egress" => format!("NetworkPolicy {names} does not allow egress to {pod}"),
        _ => format!("NetworkPolicy {names} does not allow ingress to pod {pod}"),
    }
}

/// What the rules of the first node make of a packet to a Service.
pub fn rules(node: &str, status: &NodeTraceStatus, taking: &[Endpoint], is_local: bool) -> Hop {
    let mode = if status.proxy_mode.is_empty() { "no rules" } else { &status.proxy_mode };
    let outcomes = &status.outcomes;
    let is_kept = outcomes.iter().flat_map(|of| &of.rules).any(|rule| rule.contains("@affinity "));
    let says = match outcomes.first().map(|outcome| &*outcome.verdict) {
        Some("endpoint") if is_kept => {
            format!("{mode}: to {} (session affinity)", outcomes[0].target)
        }
        Some("endpoint") if outcomes.len() == 1 => format!("{mode}: to {}", outcomes[0].target),
        Some("endpoint") => {
            format!("{mode}: random choice among {}", count(outcomes.len(), "endpoint"))
        }
        Some("rejected") => format!("{mode}: rejected"),
        Some("dropped") => format!("{mode}: dropped"),
        _ => format!("{mode}: no Service has this address"),
    };
    let mut details: Vec<String> = Vec::new();
    if let Some(first) = outcomes.first() {
        details.extend(first.rules.clone());
        if first.masqueraded {
            details
                .push("masqueraded: the endpoint sees the node's IP, not the client's".to_owned());
        }
    }
    let target = |endpoint: &Endpoint| socket(&endpoint.address, endpoint.port);
    let wanted: BTreeSet<String> = taking.iter().map(target).collect();
    let found: BTreeSet<String> = outcomes.iter().map(|outcome| outcome.target.clone()).collect();
    if outcomes.first().is_some_and(|outcome| outcome.verdict == "endpoint") {
        for outcome in outcomes {
            if let Some(connections) = outcome.connections {
                details.push(format!(
                    "{}: {} so far",
                    outcome.target,
                    count(connections as usize, "connection")
                ));
            }
        }
        // The traffic policy Local leaves out the endpoints on other nodes.
        let required = taking.iter().filter(|endpoint| !is_local || endpoint.node == node);
        let required: BTreeSet<String> = required.map(target).collect();
        let missing = required.difference(&found).filter(|_| !is_kept);
        let missing = missing.map(|at| format!("missing from the kernel's rules: {at}"));
        let stale = found
            .difference(&wanted)
            .map(|at| format!("stale endpoint in the kernel's rules: {at}"));
        details.extend(missing.chain(stale));
    }
    let passes = outcomes.iter().any(|outcome| outcome.verdict == "endpoint");
    Hop::on_node("rules", node, says).with(details).passing(passes)
}

/// The stages behind the service's rules, one line for each endpoint; and why some are not reached.
pub fn stages(legs: &[Leg], protocol: &str) -> (Vec<Hop>, Vec<String>) {
    let faults: Vec<String> = legs.iter().filter_map(|leg| leg.fault(protocol)).collect();
    let hops = [policy(legs), route(legs), path::hop(legs), pods(legs), containers(legs, protocol)];
    (hops.into_iter().flatten().collect(), faults)
}

fn policy(legs: &[Leg]) -> Option<Hop> {
    let mut details = Vec::new();
    let (mut allowed, mut is_asked) = (0, false);
    for leg in legs {
        let policies = leg.policies();
        allowed += usize::from(policies.iter().all(|policy| policy.allowed));
        is_asked |= !policies.is_empty();
        let about: Vec<_> =
            policies.iter().filter(|known| !known.allowed || !known.policies.is_empty()).collect();
        if about.is_empty() {
            details.push(format!("{}: no policy applies", leg.name()));
        }
        for policy in about {
            let verdict = if policy.allowed { "allowed" } else { "denied" };
            let by = policy.policies.join(", ");
            details.push(format!("{}: {verdict} (evaluated: {by})", leg.name()));
        }
    }
    details.dedup();
    let says = match allowed == legs.len() {
        true => "allowed".to_owned(),
        false => format!("{allowed} of {} allowed", count(legs.len(), "path")),
    };
    let hop = Hop::new("policy", "NetworkPolicies", says).with(details).passing(allowed > 0);
    is_asked.then(|| Hop { links: links(legs.iter().flat_map(Leg::policies)), ..hop })
}

fn route(legs: &[Leg]) -> Option<Hop> {
    let mut devices = BTreeSet::new();
    let mut details = Vec::new();
    for leg in legs {
        let Some(route) = &leg.outcome.route else { continue };
        let gateway = match route.gateway.is_empty() {
            true => String::new(),
            false => format!(" via {}", route.gateway),
        };
        devices.insert(route.device.as_str());
        details.push(format!("{}: dev {}{gateway}", leg.name(), route.device));
    }
    let says = devices.into_iter().collect::<Vec<_>>().join(", ");
    (!details.is_empty()).then(|| Hop::new("route", "Routes", format!("dev {says}")).with(details))
}

fn pods(legs: &[Leg]) -> Option<Hop> {
    let link = |leg: &Leg| {
        let link = match (&leg.silent, leg.pod()) {
            (Some(why), _) => format!("unknown, {why}"),
            (_, None) => return None,
            (_, Some(pod)) if pod.link.is_empty() => "host network".to_owned(),
            (_, Some(pod)) if pod.bridge.is_empty() => format!("interface {}", pod.link),
            (_, Some(pod)) => format!("interface {} on bridge {}", pod.link, pod.bridge),
        };
        Some(format!("{}: {link}", leg.name()))
    };
    let details: Vec<_> = legs.iter().filter_map(link).collect();
    let attached = legs.iter().filter_map(Leg::pod).count();
    let mut says = format!("{} on the network", count(attached, "pod"));
    if attached < details.len() {
        says += &format!(", {} unknown", details.len() - attached);
    }
    (!details.is_empty())
        .then(|| Hop::new("pods", "Pods", says).with(details).passing(attached > 0))
}

fn containers(legs: &[Leg], protocol: &str) -> Option<Hop> {
    let (mut names, mut details) = (BTreeSet::new(), Vec::new());
    for leg in legs {
        let Some(container) = &leg.container else { continue };
        names.insert(if container.name.is_empty() { "unknown" } else { &container.name });
        let listens = match (leg.listener(), leg.pod().map(|pod| pod.listens.first())) {
            (Some(at), _) => format!(", listens on {at}"),
            (_, Some(Some(at))) => format!(", listens only on {at}"),
            (_, Some(None)) if is_seen(protocol) => {
                format!(", nothing listens on {}", leg.endpoint.port)
            }
            _ => String::new(),
        };
        details.push(format!("{}: {}{listens}", leg.name(), container.told));
    }
    let (names, open) =
        (Vec::from_iter(names).join(", "), legs.iter().filter_map(Leg::listener).count());
    let seen = legs.iter().filter_map(Leg::pod).count();
    let says = match is_seen(protocol) {
        true if seen == 0 => names,
        true => format!("{names}: the port is open in {open} of {}", count(seen, "pod")),
        false => format!("{names}: {protocol} listeners cannot be checked"),
    };
    let passes = open > 0 || seen == 0 || !is_seen(protocol);
    (!details.is_empty())
        .then(|| Hop::new("container", "Containers", says).with(details).passing(passes))
}

#[cfg(test)]
mod tests {
    use skiff_proto::model::TracedRoute;

    use super::super::service::finish;
    use super::*;

    fn leg(pod: &str, listens: &[&str]) -> Leg {
        let route = TracedRoute { device: "skiff0".into(), ..TracedRoute::default() };
        let traced = TracedPod {
            link: "veth1".into(),
            bridge: "skiff0".into(),
            listens: listens.iter().map(|at| (*at).to_owned()).collect(),
            ports: vec![80],
            ..TracedPod::default()
        };
        Leg {
            endpoint: Endpoint {
                address: "10.42.0.5".into(),
                port: 8080,
                pod: pod.into(),
                node: "n1".into(),
                is_draining: false,
            },
            outcome: TraceOutcome {
                verdict: "endpoint".into(),
                route: Some(route),
                ..TraceOutcome::default()
            },
            there: Some(NodeTraceStatus { pod: Some(traced), ..NodeTraceStatus::default() }),
            ..Leg::default()
        }
    }

    #[test]
    fn a_route_that_leads_away_from_the_bridge_is_a_fault() {
        let mut leg = Leg { node: "n1".into(), ..leg("web", &["0.0.0.0:8080"]) };
        assert_eq!(leg.fault("TCP"), None);
        leg.outcome.route = Some(TracedRoute { device: "vpn0".into(), ..TracedRoute::default() });
        let fault = leg.fault("TCP").expect("a fault");
        assert!(fault.starts_with("node n1 routes the packet to vpn0, not to skiff0"), "{fault}");
        leg.outcome.route = None;
        assert!(leg.fault("TCP").is_some_and(|fault| fault.contains("has no route to its pod")));
        leg.node = "n2".into();
        assert_eq!(leg.fault("TCP"), None, "another node may reach n1 through a VPN");
    }

    #[test]
    fn a_sender_of_two_families_uses_that_of_the_destination() {
        let (source, other) = ("10.42.0.5".to_owned(), "fd42::5".to_owned());
        let pod = Origin { source, other, ..Origin::default() };
        assert_eq!(pod.clone().towards("10.43.0.1").source, "10.42.0.5");
        assert_eq!(pod.towards("fd43::1").source, "fd42::5");
        assert_eq!(Origin::default().towards("fd43::1").source, "", "the node finds its own");
    }

    #[test]
    fn the_first_thing_in_the_way_is_told() {
        let (hops, faults) = stages(&[leg("web-1", &["0.0.0.0:8080"])], "TCP");
        assert_eq!(faults, Vec::<String>::new());
        assert_eq!(hops.iter().map(|hop| hop.stage).collect::<Vec<_>>(), ["route", "pods"]);
        let (_, faults) = stages(&[leg("web-1", &[])], "TCP");
        assert_eq!(faults, ["nothing in pod web-1 listens on port 8080 (open ports: 80)"]);
        let mut denied = leg("web-1", &[]);
        denied.outcome.policy = Some(TracedPolicy {
            allowed: false,
            policies: vec!["egress shop/x".into(), "ingress shop/deny".into()],
            rules: vec!["ingress-shop: counter packets 1 bytes 60 drop".into()],
        });
        let (_, faults) = stages(&[denied], "TCP");
        assert_eq!(faults, ["NetworkPolicy shop/deny does not allow ingress to pod web-1"]);
        let (_, faults) = stages(&[leg("web-1", &["127.0.0.1:8080"])], "TCP");
        assert!(faults[0].ends_with("bound only to loopback (127.0.0.1:8080)"), "{faults:?}");
        let (_, faults) = stages(&[leg("web-1", &["10.42.0.6:8080"])], "TCP");
        assert!(
            faults[0].ends_with("bound only to 10.42.0.6:8080, not to 10.42.0.5"),
            "{faults:?}"
        );
    }

    #[test]
    fn the_hop_that_stops_a_request_is_marked() {
        let marks = |leg: Leg| {
            let mut story = Story::default();
            finish(&mut story, &[Leg { container: Some(Receiver::default()), ..leg }], "TCP");
            let fatal = story.mark_unreached().expect("a failure").clone();
            let links: String = fatal.links.into_iter().map(|policy| policy.name).collect();
            (fatal.stage, links, story.hops.iter().filter(|hop| hop.unreached).count())
        };
        assert_eq!(marks(leg("web", &[])), ("container", String::new(), 0));
        let mut denied = leg("web", &["[::]:8080"]);
        let (policies, rules) = (vec!["egress shop/x".into()], vec!["egress-shop: drop".into()]);
        denied.outcome.policy = Some(TracedPolicy { allowed: false, policies, rules });
        assert_eq!(marks(denied), ("policy", "x".to_owned(), 3));
    }

    /// Nobody knows whether a node that is away would have answered.
    #[test]
    fn what_a_silent_node_would_do_is_not_known() {
        let silent = Leg {
            there: None,
            silent: Some("node n2 is not responding".into()),
            ..leg("web-2", &[])
        };
        for (legs, expected) in [
            (
                vec![leg("web-1", &["[::]:8080"]), silent.clone()],
                "Pod x reaches Service web at 1 of 2 endpoints: node n2 is not responding",
            ),
            (
                vec![silent],
                "Cannot determine whether Pod x reaches Service web: node n2 is not responding",
            ),
        ] {
            let mut story =
                Story { from: "Pod x".into(), to: "Service web".into(), ..Story::default() };
            finish(&mut story, &legs, "TCP");
            assert_eq!(story.conclusion, expected);
        }
    }

    #[test]
    fn the_last_sentence_claims_no_more_than_was_seen() {
        let told = |leg: Leg, protocol| {
            let mut story =
                Story { from: "X".into(), to: "Pod y".into(), is_to_pod: true, ..Story::default() };
            finish(&mut story, &[leg], protocol);
            story.conclusion
        };
        assert_eq!(
            told(leg("y", &[]), "UDP"),
            "X does not reach Pod y: nothing in pod y listens on port 8080/UDP (open ports: 80)"
        );
        assert_eq!(
            told(leg("y", &[]), "SCTP"),
            "X reaches Pod y, if something listens on that SCTP port"
        );
        let mut far = leg("y", &["[::]:8080"]);
        let off = TraceOutcome { forwarding_off: "a.b".into(), ..TraceOutcome::default() };
        far.there.as_mut().expect("it has answered").outcomes.push(off);
        assert_eq!(
            told(far, "TCP"),
            "X does not reach Pod y: node n1 has IP forwarding disabled: set a.b=1 there"
        );
    }

    #[test]
    fn a_policy_holds_on_the_way_to_another_node() {
        let mut outcome = leg("", &[]).outcome;
        let mut story = Story { from: "Pod x".into(), to: "http://a/".into(), ..Story::default() };
        assert!(depart(&mut story, "n1", ("192.0.2.2", 80), outcome.clone()));
        let (policies, rules) = (vec!["egress shop/x".into()], vec!["egress-shop: drop".into()]);
        outcome.policy = Some(TracedPolicy { allowed: false, policies, rules });
        assert!(!depart(&mut story, "n1", ("192.0.2.2", 80), outcome));
        assert_eq!(
            story.conclusion,
            "Pod x does not reach http://a/: NetworkPolicy shop/x does not allow egress to 192.0.2.2:80"
        );
    }

    #[test]
    fn who_listens_for_an_address() {
        for (at, address, expected) in [
            ("0.0.0.0:80", "10.42.0.5", true),
            ("0.0.0.0:80", "fd42::5", false),
            ("[::]:80", "10.42.0.5", true),
            ("[::]:80", "fd42::5", true),
            ("[::ffff:10.42.0.5]:80", "10.42.0.5", true),
            ("127.0.0.1:80", "10.42.0.5", false),
        ] {
            assert_eq!(accepts(at, address), expected, "{at} {address}");
        }
    }
}
