//! Pods and NetworkPolicies as enforcement sees them. Wire types are read once, here, and go no further.
//!
//! Source: the Kubernetes documentation of Network Policies, and the reference of networking.k8s.io/v1.

use std::net::IpAddr;

use skiff_cni::addr::Cidr;
use skiff_proto::int_or_string::IntOrString;
use skiff_proto::model::{
    self, NetworkPolicy, NetworkPolicyEgressRule, NetworkPolicyIngressRule, NetworkPolicyPeer,
    NetworkPolicyPort,
};
use skiff_proto::selector::{Labels, SelectorError};
use skiff_proto::{LabelSelector, ObjectKey, Selector};

use crate::model::Protocol;
use crate::model::range::Range;

/// A pod that has, or will have, a network of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    pub uid: String,
    pub labels: Labels,
    /// Empty: not scheduled yet.
    pub node: String,
    pub ips: Vec<IpAddr>,
    pub ports: Vec<NamedPort>,
    /// Seconds since 1970: of two pods with one address the younger has it.
    pub created: i64,
    /// The pod has an interface on this node, but the API has no object for it. Every policy of its namespace
    /// isolates it, and no rule allows it anything.
    pub is_unknown: bool,
}

/// The network interface of a pod on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub pod: ObjectKey,
    pub uid: String,
    /// The container ID in calls of the CNI plugin.
    pub sandbox: String,
    pub addresses: Vec<Cidr>,
    /// `None` if the plugin did not report it.
    pub mac: Option<[u8; 6]>,
}

impl Interface {
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses.iter().map(|cidr| cidr.addr())
    }

    /// The key of its pod while the API does not have the pod. No object can have such a name.
    pub fn orphan_key(&self) -> ObjectKey {
        ObjectKey::new(&self.pod.namespace, format!("{}/{}", self.pod.name, self.sandbox))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedPort {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
}

impl Pod {
    /// None: it has no address of its own, or none any more.
    pub fn read(pod: &model::Pod) -> Option<Pod> {
        if pod.spec.host_network || pod.status.has_ended() {
            return None;
        }
        let sidecars = pod.spec.init_containers.iter().filter(|c| c.restart_policy == "Always");
        let ports = pod.spec.containers.iter().chain(sidecars).flat_map(|c| &c.ports);
        let ports = ports.filter(|port| !port.name.is_empty()).filter_map(|port| {
            Some(NamedPort {
                name: port.name.clone(),
                protocol: Protocol::read(&port.protocol)?,
                port: port.container_port,
            })
        });
        let mut ips: Vec<IpAddr> =
            pod.status.pod_ips.iter().filter_map(|ip| ip.ip.parse().ok()).collect();
        if ips.is_empty() {
            ips.extend(pod.status.pod_ip.parse::<IpAddr>().ok());
        }
        let created = pod.metadata.creation_timestamp;
        Some(Pod {
            // The kubelet reports a static pod's addresses under the UID that it runs with.
            uid: skiff_proto::static_pod::mirrored_uid(pod).unwrap_or(&pod.metadata.uid).to_owned(),
            labels: pod.metadata.labels.clone(),
            node: pod.spec.node_name.clone(),
            ips,
            ports: ports.collect(),
            created: created.map_or(0, |time| time.unix()),
            is_unknown: false,
        })
    }
}

/// Whose connections a rule is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Direction {
    /// What pods begin.
    Egress,
    /// What reaches them.
    Ingress,
}

impl Direction {
    pub const BOTH: [Direction; 2] = [Direction::Egress, Direction::Ingress];

    pub fn name(self) -> &'static str {
        match self {
            Direction::Egress => "egress",
            Direction::Ingress => "ingress",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The pods it is about, in its own namespace.
    pub pods: Selector,
    /// None: it is not about what its pods begin.
    pub egress: Option<Vec<Rule>>,
    /// None: it is not about what reaches its pods.
    pub ingress: Option<Vec<Rule>>,
}

/// One of these is enough for a connection to be allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// None: everybody.
    pub peers: Option<Vec<Peer>>,
    /// None: every port of every protocol.
    pub ports: Option<Vec<Port>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    Pods {
        /// None: the policy's own.
        namespaces: Option<Selector>,
        pods: Selector,
    },
    /// What a block has without its exceptions.
    Addresses(Vec<Range>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    pub protocol: Protocol,
    pub number: PortNumber,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortNumber {
    All,
    Range(u16, u16),
    Named(String),
}

impl Policy {
    pub fn read(policy: &NetworkPolicy) -> Result<Policy, SelectorError> {
        let spec = &policy.spec;
        let has = |name: &str| spec.policy_types.iter().any(|known| known == name);
        let egress = |rule: &NetworkPolicyEgressRule| Rule::read(&rule.to, &rule.ports);
        let ingress = |rule: &NetworkPolicyIngressRule| Rule::read(&rule.from, &rule.ports);
        let egress = has("Egress").then(|| spec.egress.iter().map(egress).collect());
        let ingress = has("Ingress").then(|| spec.ingress.iter().map(ingress).collect());
        Ok(Policy {
            pods: spec.pod_selector.compile()?,
            egress: egress.transpose()?,
            ingress: ingress.transpose()?,
        })
    }

    pub fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::Egress => self.egress.as_deref(),
            Direction::Ingress => self.ingress.as_deref(),
        }
    }
}

impl Rule {
    fn read(
        peers: &[NetworkPolicyPeer],
        ports: &[NetworkPolicyPort],
    ) -> Result<Rule, SelectorError> {
        // A list of which nothing can be read allows nothing; only one that was empty allows all.
        let read = || peers.iter().map(Peer::read).collect::<Result<Vec<_>, _>>();
        let peers = (!peers.is_empty()).then(read).transpose()?;
        let ports = (!ports.is_empty()).then(|| ports.iter().filter_map(Port::read).collect());
        Ok(Rule { peers, ports })
    }
}

impl Peer {
    fn read(peer: &NetworkPolicyPeer) -> Result<Peer, SelectorError> {
        if let Some(block) = &peer.ip_block {
            let except: Vec<Range> =
                block.except.iter().filter_map(|prefix| Range::of_prefix(prefix)).collect();
            let whole = Range::of_prefix(&block.cidr);
            return Ok(Peer::Addresses(whole.map_or_else(Vec::new, |all| all.without(&except))));
        }
        let compile = |selector: &Option<LabelSelector>| {
            selector.as_ref().map(LabelSelector::compile).transpose()
        };
        Ok(Peer::Pods {
            namespaces: compile(&peer.namespace_selector)?,
            pods: compile(&peer.pod_selector)?.unwrap_or_default(),
        })
    }
}

impl Port {
    fn read(port: &NetworkPolicyPort) -> Option<Port> {
        let number = match &port.port {
            None => PortNumber::All,
            Some(IntOrString::String(name)) => PortNumber::Named(name.clone()),
            Some(IntOrString::Int(first)) => {
                let first = u16::try_from(*first).ok()?;
                let last = port.end_port.unwrap_or(first);
                // The API server refuses a range upside down; a store may hold an older one.
                (first <= last).then_some(PortNumber::Range(first, last))?
            }
        };
        Some(Port { protocol: Protocol::read(&port.protocol)?, number })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_cannot_be_read_allows_nothing() {
        let policy = json!({"spec": {"policyTypes": ["Ingress"], "podSelector": {}, "ingress": [
            {"from": [{"ipBlock": {"cidr": "x"}}], "ports": [
                {"protocol": "ICMP"}, {"port": 80, "endPort": 70}
            ]},
            {},
        ]}});
        let policy = Policy::read(&serde_json::from_value(policy).unwrap()).unwrap();
        assert_eq!(policy.egress, None);
        let rules = policy.ingress.unwrap();
        assert_eq!(rules[0].peers, Some(vec![Peer::Addresses(Vec::new())]));
        assert_eq!(rules[0].ports, Some(Vec::new()));
        assert_eq!(rules[1], Rule::default());
    }

    #[test]
    fn pods_without_a_network_of_their_own() {
        let read = |pod| Pod::read(&serde_json::from_value(pod).unwrap());
        assert_eq!(read(json!({"spec": {"hostNetwork": true}})), None);
        assert_eq!(read(json!({"status": {"phase": "Succeeded", "podIP": "10.42.0.5"}})), None);
        let pod = read(json!({"status": {"phase": "Running", "podIP": "10.42.0.5"}})).unwrap();
        assert_eq!(pod.ips, ["10.42.0.5".parse::<IpAddr>().unwrap()]);
    }
}
