//! NetworkPolicies that block DNS, a Service or a pod's connection to a Service.

use serde_json::{Value, json};
use skiff_kit::cidr;
use skiff_proto::resource::{NAMESPACES, NETWORK_POLICIES, PODS, SERVICES};

use super::references::{is_similar, join};
use super::service::{self, Endpoint};
use super::{Cause, Facts, Finding, connections, logs};
use crate::fields::{
    Reference, has_ended, items, matches_selector, name, namespace, number, pairs, port_number,
    protocol, text,
};

/// The policy type, and the fields of its rules and of their peers.
#[derive(Clone, Copy)]
struct Direction(&'static str, &'static str, &'static str);

const INGRESS: Direction = Direction("Ingress", "ingress", "from");
const EGRESS: Direction = Direction("Egress", "egress", "to");

/// The policies that select a pod in one direction.
struct Isolation<'a> {
    facts: Facts<'a>,
    direction: Direction,
    policies: Vec<&'a Value>,
}

impl<'a> Isolation<'a> {
    fn of(facts: Facts<'a>, pod: &Value, direction: Direction) -> Option<Self> {
        let mut policies = facts.list(&NETWORK_POLICIES, namespace(pod))?;
        facts.checked("NetworkPolicies");
        policies.retain(|policy| {
            items(&policy["spec"]["policyTypes"]).iter().any(|kind| kind == direction.0)
                && matches_selector(&policy["spec"]["podSelector"], pod)
        });
        // A policy that allows something is likelier to be wrong than a default deny.
        policies.sort_by_key(|policy| items(&policy["spec"][direction.1]).is_empty());
        (!policies.is_empty() && pod["spec"]["hostNetwork"] != true).then_some(Self {
            facts,
            direction,
            policies,
        })
    }

    fn rules(&self) -> impl Iterator<Item = &'a Value> {
        self.policies.iter().flat_map(|policy| items(&policy["spec"][self.direction.1]))
    }

    /// The peers that are allowed for a port. `None` if all are.
    fn peers(&self, to: Endpoint<'_>) -> Option<Vec<&'a Value>> {
        let covers = |port: &Value| {
            let is_in_range = |first: u16| {
                to.port == first
                    || (first.into()..=number(&port["endPort"])).contains(&i64::from(to.port))
            };
            protocol(port) == to.protocol
                && (port["port"].is_null()
                    || port_number(to.pod, &port["port"]).is_some_and(is_in_range))
        };
        let rules = self.rules().filter(|rule| {
            items(&rule["ports"]).is_empty() || items(&rule["ports"]).iter().any(covers)
        });
        let lists: Vec<_> = rules.map(|rule| items(&rule[self.direction.2])).collect();
        lists.iter().all(|peers| !peers.is_empty()).then(|| lists.into_iter().flatten().collect())
    }

    /// Also true if that is unknown.
    fn is_peer(&self, peer: &Value, pod: &Value) -> bool {
        if let Some(block) = peer.get("ipBlock") {
            let Ok(address) = text(pod, &["status", "podIP"]).parse::<std::net::IpAddr>() else {
                return true;
            };
            let has = |range: &Value| {
                cidr::parse(text(range, &[])).is_ok_and(|range| range.contains(&address))
            };
            return has(&block["cidr"]) && !items(&block["except"]).iter().any(has);
        }
        matches_selector(&peer["podSelector"], pod)
            && match peer.get("namespaceSelector") {
                None => namespace(pod) == namespace(self.policies[0]),
                Some(selector) => {
                    self.namespace_of(pod).is_none_or(|own| matches_selector(selector, own))
                }
            }
    }

    /// One list serves the pods of all namespaces. A user who may not list them gets each.
    fn namespace_of(&self, pod: &Value) -> Option<&'a Value> {
        self.facts.quiet().list(&NAMESPACES, "");
        self.facts.find(&NAMESPACES, "", namespace(pod))
    }

    fn allows(&self, other: &Value, to: Endpoint<'_>) -> bool {
        self.peers(to).is_none_or(|peers| peers.iter().any(|peer| self.is_peer(peer, other)))
    }

    fn finding(&self, cause: Cause, summary: impl AsRef<str>) -> Finding {
        let (names, kind) =
            (join(self.policies.iter().map(|policy| name(policy))), self.direction.1);
        cause
            .at(self.policies[0], summary)
            .evidence([format!("The pod is isolated for {kind} by: {names}.")])
            .evidence(self.rules().take(4).map(|rule| format!("Allowed: {rule}")))
            .fix(format!(
                "Add or correct an {kind} rule. Its port is that of the pod, not of the Service."
            ))
    }
}

/// Policies match skiff's ingress as this pod.
fn ingress_pod() -> Value {
    let labels = json!({"app.kubernetes.io/name": "skiff-ingress", "app.kubernetes.io/component": "controller"});
    json!({"metadata": {"namespace": "kube-system", "labels": labels}})
}

pub fn blocks_dns(facts: Facts<'_>, pod: &Value) -> Option<Finding> {
    let uses_cluster_dns = text(pod, &["spec", "dnsPolicy"]).starts_with("ClusterFirst");
    let egress = Isolation::of(facts, pod, EGRESS).filter(|_| uses_cluster_dns)?;
    let has_block =
        egress.rules().flat_map(|rule| items(&rule["to"])).any(|peer| peer["ipBlock"].is_object());
    let service = has_block.then(|| facts.find(&SERVICES, "kube-system", "kube-dns")).flatten();
    let server = json!({
        "metadata": {"namespace": "kube-system", "labels": {"k8s-app": "kube-dns"}},
        "spec": {"containers": [{"ports": [{"name": "dns", "containerPort": 53}]}]},
        "status": {"podIP": service.map(|service| &service["spec"]["clusterIP"])},
    });
    (!egress.allows(&server, Endpoint { pod: &server, port: 53, protocol: "UDP" })).then(|| {
        egress
            .finding(Cause::DnsBlocked, "blocks DNS queries")
            .fix("Allow egress to port 53, for UDP and TCP, in the namespace kube-system.")
    })
}

/// For a ready pod. A policy that allows no egress at all is a sandbox, and one that allows some has
/// likely forgotten DNS.
pub fn breaks_dns(facts: Facts<'_>, pod: &Value) -> Option<Finding> {
    let finding = blocks_dns(facts, pod)?;
    let allows_some = Isolation::of(facts, pod, EGRESS)?.rules().next().is_some();
    if connections::has_drop(facts, pod, true, 53)
        && (allows_some || logs::complaint(facts, pod).is_some())
    {
        return Some(finding.evidence(["The node has dropped the pod's queries."]));
    }
    facts.warn(finding);
    None
}

/// For a destination that is not a pod.
pub fn blocks_egress(facts: Facts<'_>, pod: &Value, port: u16, protocol: &str) -> Option<Finding> {
    let summary = blocked_port(Endpoint { pod, port, protocol });
    let finding = Isolation::of(facts, pod, EGRESS)?.finding(Cause::PolicyBlocked, summary);
    Some(finding.fix("Add an egress rule for that address and port. Behind a Service, it must match the endpoints."))
}

pub fn blocks_client(facts: Facts<'_>, client: &Value, to: Endpoint<'_>) -> Option<Finding> {
    let sides = [(client, EGRESS, to.pod), (to.pod, INGRESS, client)];
    let mut sides = sides.into_iter().filter(|_| client["spec"]["hostNetwork"] != true);
    let (blocking, other) = sides.find_map(|(pod, direction, other)| {
        let isolation = Isolation::of(facts, pod, direction)?;
        (!isolation.allows(other, to)).then_some((isolation, other))
    })?;
    let selects_namespaces =
        blocking.peers(to)?.iter().any(|of| of["namespaceSelector"].is_object());
    let labeled = [Some(other), selects_namespaces.then(|| blocking.namespace_of(other)).flatten()];
    let hints = labeled.into_iter().flatten().map(|object| {
        let labels = pairs(&object["metadata"]["labels"]);
        format!("{} {} has the labels {labels}.", text(object, &["kind"]), name(object))
    });
    let finding = blocking.finding(Cause::PolicyBlocked, blocked_port(to)).evidence(hints);
    let is_meant = |peer: &&Value| {
        peer["namespaceSelector"].is_null()
            && peer["podSelector"].is_object()
            && matches_selector(&peer["podSelector"], other)
    };
    Some(match blocking.peers(to)?.iter().any(is_meant) {
        true => finding.fix(format!(
            "A podSelector alone selects pods in the policy's own namespace. Add a namespaceSelector for {}.",
            namespace(other)
        )),
        false => finding,
    })
}

fn blocked_port(to: Endpoint<'_>) -> String {
    format!("blocks connections to port {}/{}", to.port, to.protocol)
}

/// For an ingress on another node than the pod's.
pub fn blocks_ingress(facts: Facts<'_>, to: Endpoint<'_>) -> Option<Finding> {
    let isolation =
        Isolation::of(facts, to.pod, INGRESS).filter(|of| !of.allows(&ingress_pod(), to))?;
    if isolation.peers(to)?.iter().any(|peer| peer["namespaceSelector"].is_object()) {
        let trace = skiff_command::client(namespace(to.pod), "trace URL");
        return facts.unchecked(format!("whether NetworkPolicies admit the ingress: that depends on --ingress-policy-namespace, see `{trace}`"));
    }
    let finding = isolation.finding(Cause::PolicyBlocked, blocked_port(to));
    Some(finding.fix(
        "Allow ingress from app.kubernetes.io/name=skiff-ingress in the namespace kube-system.",
    ))
}

/// A port that no client may reach.
pub fn blocks_all(facts: Facts<'_>, to: Endpoint<'_>) -> Option<Finding> {
    let isolation = Isolation::of(facts, to.pod, INGRESS)?;
    let (peers, here) = (isolation.peers(to)?, namespace(to.pod));
    let mut hints = Vec::new();
    for peer in &peers {
        if isolation.is_peer(peer, &ingress_pod()) {
            return None;
        }
        let spaces = peer.get("namespaceSelector");
        let pods = facts.list(&PODS, if spaces.is_some() { "" } else { here })?;
        if pods.iter().any(|pod| isolation.is_peer(peer, pod)) {
            return None;
        }
        hints.extend(near_miss(&peer["podSelector"]["matchLabels"], &pods));
        hints.extend(service::elsewhere(facts, &peer["podSelector"]["matchLabels"], here));
        hints.extend(spaces.and_then(|selector| {
            near_miss(&selector["matchLabels"], &facts.list(&NAMESPACES, "")?)
        }));
    }
    if !peers.is_empty() && hints.is_empty() {
        let policy = name(isolation.policies[0]);
        return facts.unchecked(format!(
            "the clients that NetworkPolicy {policy} allows: no pod matches {}",
            peers[0]
        ));
    }
    let finding = isolation.finding(Cause::PolicyBlocked, blocked_port(to)).evidence(hints);
    // A rule that admits no client is a slip. Without any rule, that is the policy's purpose.
    if isolation.rules().next().is_none() && !connections::has_drop(facts, to.pod, false, to.port) {
        facts.warn(finding);
        return None;
    }
    Some(finding)
}

/// Names an object that a slip in a key or a value keeps from having the wanted labels.
pub fn near_miss(wanted: &Value, objects: &[&Value]) -> Option<String> {
    let wanted = wanted.as_object()?;
    let has_all = |object: &&Value| {
        wanted.iter().all(|(key, value)| object["metadata"]["labels"][key] == *value)
    };
    let is_near = |object: &&&Value| {
        wanted.iter().all(|(key, value)| {
            let mut labels = object["metadata"]["labels"].as_object().into_iter().flatten();
            labels.any(|(own, has)| {
                has == value || (own == key && is_similar(text(has, &[]), text(value, &[])))
            })
        })
    };
    let near = objects.iter().find(is_near).filter(|_| !objects.iter().any(has_all))?;
    Some(format!(
        "{} {} has the similar labels {}.",
        text(near, &["kind"]),
        name(near),
        pairs(&near["metadata"]["labels"])
    ))
}

pub fn explain(facts: Facts<'_>, policy: &Value) -> Option<Finding> {
    let (here, selector) = (namespace(policy), &policy["spec"]["podSelector"]);
    let mut pods = facts.list(&PODS, here)?;
    if !pods.iter().any(|pod| matches_selector(selector, pod)) {
        let hint = near_miss(&selector["matchLabels"], &pods);
        let cause = if hint.is_some() { Cause::SelectsNothing } else { Cause::Idle };
        let finding = cause
            .at(policy, "selects no pods")
            .evidence([format!("Its podSelector is {selector}.")]);
        return Some(
            finding
                .evidence(hint)
                .fix("If it should apply now, make podSelector match the pods' labels."),
        );
    }
    pods.retain(|pod| !has_ended(pod) && matches_selector(selector, pod));
    let has = |kind: &str| items(&policy["spec"]["policyTypes"]).iter().any(|own| own == kind);
    for Direction(kind, rules, _) in [INGRESS, EGRESS] {
        if !has(kind) && !items(&policy["spec"][rules]).is_empty() {
            let finding =
                Cause::InvalidSetting.at(policy, format!("has {rules} rules without effect"));
            facts.warn(finding.fix(format!("Add {kind} to spec.policyTypes.")));
        }
    }
    if let Some(pod) = pods.iter().find(|pod| pod["spec"]["hostNetwork"] == true) {
        let summary = format!("has no effect on the pod {}, which has hostNetwork", name(pod));
        facts.warn(
            Cause::PolicyUnenforced
                .at(policy, summary)
                .fix("Remove hostNetwork, or use the node's firewall."),
        );
    }
    pods.dedup_by_key(|pod| &pod["metadata"]["labels"]);
    let services = facts
        .each(&SERVICES, here)
        .filter(|service| pods.iter().any(|pod| crate::fields::selects(service, pod)));
    let unreachable = services.filter_map(|service| service::isolation(facts, service));
    let mut all = pods.iter().filter_map(|pod| breaks_dns(facts, pod)).chain(unreachable);
    let own = all.find(|finding| finding.object == Reference::to(policy));
    own.or_else(|| connections::of_policy(facts, policy))
}
