//! What NetworkPolicies say of a connection, as their documentation has it. Pure, and without any rule of the kernel's:
//! tests hold the rules against it, and it tells people which policy decides.
//!
//! Not asked here: a pod's own node reaches it always, and it its node, except for the DNS server and the ingress.

use std::net::{IpAddr, SocketAddr};

use skiff_proto::ObjectKey;

use super::builtin::{Builtin, DNS_PORT, DNS_PORT_NAMES};
use super::cluster::Cluster;
use super::model::{Direction, Peer, Pod, Policy, Port, PortNumber, Rule};
use crate::model::Protocol;

/// The first packet of a connection, once a Service's address is translated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    pub source: IpAddr,
    pub destination: IpAddr,
    pub protocol: Protocol,
    pub port: u16,
    /// The ingress of the node at `source` opens it.
    pub from_ingress: bool,
}

impl Connection {
    /// The built-in component that is the peer of a policy for this direction.
    fn builtin_peer(&self, cluster: &Cluster, direction: Direction) -> Option<Builtin> {
        match direction {
            Direction::Egress => {
                cluster.builtin_at(SocketAddr::new(self.destination, self.port), self.protocol)
            }
            Direction::Ingress => (self.from_ingress && cluster.is_ingress_source(self.source))
                .then_some(Builtin::Ingress),
        }
    }
}

/// What the policies of one side's pod say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Side {
    /// None is about it.
    Open,
    AllowedBy(ObjectKey),
    /// These are about it, and none of them allows it.
    Denied(Vec<ObjectKey>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub egress: Side,
    pub ingress: Side,
}

impl Verdict {
    pub fn allows(&self) -> bool {
        ![&self.egress, &self.ingress].into_iter().any(|side| matches!(side, Side::Denied(_)))
    }
}

pub fn decide(cluster: &Cluster, connection: &Connection) -> Verdict {
    // A pod always reaches itself.
    if connection.source == connection.destination {
        return Verdict { egress: Side::Open, ingress: Side::Open };
    }
    let side = |direction| decide_side(cluster, connection, direction);
    Verdict { egress: side(Direction::Egress), ingress: side(Direction::Ingress) }
}

fn decide_side(cluster: &Cluster, connection: &Connection, direction: Direction) -> Side {
    let (own, peer) = match direction {
        Direction::Egress => (connection.source, connection.destination),
        Direction::Ingress => (connection.destination, connection.source),
    };
    let Some((key, pod)) = cluster.pod_at(own) else { return Side::Open };
    let peer = (peer, connection.builtin_peer(cluster, direction));
    let mut about = Vec::new();
    for (name, policy) in cluster.policies_about(key, pod, direction) {
        let rules = policy.rules(direction).unwrap_or_default();
        let allows = |rule: &Rule| {
            has_peer(cluster, rule, &name.namespace, peer) && has_port(cluster, rule, connection)
        };
        if !pod.is_unknown && rules.iter().any(allows) {
            return Side::AllowedBy(name.clone());
        }
        about.push(name.clone());
    }
    if about.is_empty() { Side::Open } else { Side::Denied(about) }
}

fn has_peer(
    cluster: &Cluster,
    rule: &Rule,
    namespace: &str,
    (address, builtin): (IpAddr, Option<Builtin>),
) -> bool {
    let Some(peers) = &rule.peers else { return true };
    peers.iter().any(|peer| match peer {
        Peer::Addresses(ranges) => ranges.iter().any(|range| range.has(address)),
        Peer::Pods { .. } => {
            let pod = cluster.pod_at(address);
            pod.is_some_and(|(key, pod)| cluster.selects(peer, namespace, key, pod))
                || builtin.is_some_and(|builtin| cluster.selects_builtin(peer, namespace, builtin))
        }
    })
}

fn has_port(cluster: &Cluster, rule: &Rule, connection: &Connection) -> bool {
    let Some(ports) = &rule.ports else { return true };
    let is_dns = connection.builtin_peer(cluster, Direction::Egress) == Some(Builtin::Dns);
    let number = if is_dns { DNS_PORT } else { connection.port };
    let has = |port: &Port| match &port.number {
        PortNumber::All => true,
        PortNumber::Range(first, last) => (*first..=*last).contains(&number),
        PortNumber::Named(name) if is_dns => {
            DNS_PORT_NAMES.contains(&(name.as_str(), port.protocol))
        }
        PortNumber::Named(name) => {
            let pod = cluster.pod_at(connection.destination);
            pod.is_some_and(|(_, pod)| {
                pod.ports.iter().any(|known| {
                    known.name == *name && known.protocol == port.protocol && known.port == number
                })
            })
        }
    };
    ports.iter().any(|port| port.protocol == connection.protocol && has(port))
}

impl Cluster {
    /// The policies that select a pod for a direction.
    pub fn policies_about<'a>(
        &'a self,
        key: &ObjectKey,
        pod: &'a Pod,
        direction: Direction,
    ) -> impl Iterator<Item = (&'a ObjectKey, &'a Policy)> {
        self.policies_of(&key.namespace).filter(move |(_, policy)| {
            policy.rules(direction).is_some()
                && (pod.is_unknown || policy.pods.matches(&pod.labels))
        })
    }

    pub fn policies_of(&self, namespace: &str) -> impl Iterator<Item = (&ObjectKey, &Policy)> {
        let namespace = namespace.to_owned();
        let from = ObjectKey::new(&namespace, "");
        self.policies.range(from..).take_while(move |(key, _)| key.namespace == namespace)
    }
}
