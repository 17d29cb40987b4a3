//! What a pod is in the sets and maps of the policies' table. Pure.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use skiff_proto::ObjectKey;

use super::builtin::{self, DNS_DIRECT_PORT, DNS_PORT, DNS_PORT_NAMES};
use super::cluster::Cluster;
use super::model::{Direction, Pod};
use super::rules::{
    DNS_IPS, INGRESS_IPS, INGRESS_PORTS, INGRESS_SOURCES, RELAYED_IPS, Rules, chain_of, port_set,
};
use crate::backend::nftables::wire::{NFT_GOTO, Raw, RawValue, put_address, put_front};
use crate::model::{Front, Protocol};

/// One element of a set or map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Element {
    /// Policies of its namespace decide about the connections of a pod of this node.
    Held(Direction, IpAddr, String),
    /// It always reaches itself.
    Itself(IpAddr),
    /// The selector of this number selects it.
    Selected(usize, IpAddr),
    Port(String, IpAddr, Protocol, u16),
    /// A listener of a built-in component, in the named set.
    Listener(&'static str, Front),
    /// An address from which the ingress of a node connects to pods.
    IngressSource(IpAddr),
}

impl Element {
    /// The name of its set or map.
    pub fn set(&self) -> String {
        match self {
            Element::Held(Direction::Egress, ..) => "from-pods".to_owned(),
            Element::Held(Direction::Ingress, ..) => "to-pods".to_owned(),
            Element::Itself(_) => "itself".to_owned(),
            Element::Selected(number, _) => format!("pods-{number}"),
            Element::Port(name, ..) => port_set(name),
            Element::Listener(set, _) => (*set).to_owned(),
            Element::IngressSource(_) => INGRESS_SOURCES.to_owned(),
        }
    }

    pub fn key(&self) -> String {
        match self {
            Element::Held(_, address, _)
            | Element::Selected(_, address)
            | Element::IngressSource(address) => address.to_string(),
            Element::Listener(_, front) => front.to_string(),
            Element::Itself(address) => format!("{address} . {address}"),
            Element::Port(_, address, protocol, port) => format!("{address} . {protocol} . {port}"),
        }
    }

    /// What a packet does next, if it is of a map.
    pub fn verdict(&self) -> Option<String> {
        match self {
            Element::Held(direction, _, namespace) => {
                Some(format!("goto {}", chain_of(*direction, namespace)))
            }
            _ => None,
        }
    }

    pub fn raw(&self) -> Raw {
        let mut raw = Raw::default();
        match self {
            Element::Held(direction, address, namespace) => {
                put_address(&mut raw.key, address);
                let chain = chain_of(*direction, namespace).into_bytes();
                raw.value = RawValue::Verdict(NFT_GOTO, chain);
            }
            Element::Selected(_, address) | Element::IngressSource(address) => {
                put_address(&mut raw.key, address)
            }
            Element::Listener(_, front) => put_front(&mut raw.key, front),
            Element::Itself(address) => {
                put_address(&mut raw.key, address);
                put_address(&mut raw.key, address);
            }
            Element::Port(_, address, protocol, port) => {
                let (address, protocol, port) = (Some(*address), *protocol, *port);
                put_front(&mut raw.key, &Front { address, protocol, port });
            }
        }
        raw
    }
}

/// `10.42.0.5 : goto ingress-shop`, as nft writes it.
impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.key())?;
        self.verdict().map_or(Ok(()), |verdict| write!(f, " : {verdict}"))
    }
}

/// What selectors there are for pods of one namespace, so that a pod is not held against all.
pub struct Index<'a> {
    rules: &'a Rules,
    own: std::collections::HashMap<&'a str, Vec<usize>>,
    /// Those that look at labels of namespaces.
    wide: Vec<usize>,
}

impl<'a> Index<'a> {
    pub fn new(rules: &'a Rules) -> Index<'a> {
        let mut index = Index { rules, own: Default::default(), wide: Vec::new() };
        for (number, selector) in rules.selectors.iter().enumerate() {
            match selector.own_namespace() {
                Some(namespace) => index.own.entry(namespace).or_default().push(number),
                None => index.wide.push(number),
            }
        }
        index
    }

    /// The elements of a pod on this node, sorted.
    pub fn elements(&self, cluster: &Cluster, node: &str, key: &ObjectKey) -> Box<[Element]> {
        if *key == builtin::key() {
            return self.builtin_elements(cluster);
        }
        let Some(pod) = cluster.pods.get(key) else { return Box::default() };
        let family = self.rules.family;
        let mut elements = Vec::new();
        for address in pod.ips.iter().filter(|address| family.holds(**address)) {
            self.select(cluster, key, pod, *address, &mut elements);
            if pod.node == node || pod.is_unknown {
                hold(cluster, key, pod, *address, &mut elements);
            }
        }
        elements.sort();
        elements.dedup();
        elements.into()
    }

    /// The elements of the built-in components of all nodes, sorted.
    fn builtin_elements(&self, cluster: &Cluster) -> Box<[Element]> {
        let (family, own) = (self.rules.family, &cluster.builtins);
        let listener = |set, address, protocol, port| {
            Element::Listener(set, Front { address, protocol, port })
        };
        let socket = |set, (protocol, at): (Protocol, SocketAddr)| {
            family.holds(at.ip()).then(|| listener(set, Some(at.ip()), protocol, at.port()))
        };
        let mut elements = Vec::new();
        for address in own.dns_addresses.iter().filter(|address| family.holds(**address)) {
            for (name, protocol) in DNS_PORT_NAMES {
                for port in [DNS_PORT, DNS_DIRECT_PORT] {
                    elements.push(listener(DNS_IPS, Some(*address), protocol, port));
                    if self.rules.port_names.contains(name) {
                        elements.push(Element::Port(name.to_owned(), *address, protocol, port));
                    }
                }
            }
        }
        let mut ports: Vec<_> =
            own.ingress_ports.iter().map(|port| (Protocol::Tcp, *port)).collect();
        if !ports.is_empty() {
            ports.extend(cluster.all_gateway_ports());
        }
        let relayed = cluster.relayed.iter().copied();
        let relayed = relayed.filter(|(protocol, at)| ports.contains(&(*protocol, at.port())));
        elements.extend(relayed.filter_map(|relayed| socket(RELAYED_IPS, relayed)));
        for (protocol, port) in ports {
            elements.push(listener(INGRESS_PORTS, None, protocol, port));
        }
        for node in cluster.ingress_nodes.values() {
            for at in &node.listeners {
                let ports = cluster.all_gateway_ports().chain([(Protocol::Tcp, at.port())]);
                let sockets = ports.map(|(protocol, port)| (protocol, (at.ip(), port).into()));
                elements.extend(sockets.filter_map(|listening| socket(INGRESS_IPS, listening)));
            }
            let sources = node.sources.iter().copied().filter(|address| family.holds(*address));
            elements.extend(sources.map(Element::IngressSource));
        }
        elements.sort();
        elements.dedup();
        elements.into()
    }

    fn select(
        &self,
        cluster: &Cluster,
        key: &ObjectKey,
        pod: &Pod,
        address: IpAddr,
        elements: &mut Vec<Element>,
    ) {
        let own = self.own.get(&*key.namespace).into_iter().flatten();
        for number in own.chain(&self.wide) {
            let selector = &self.rules.selectors[*number];
            if cluster.selects(&selector.peer, &selector.namespace, key, pod) {
                elements.push(Element::Selected(*number, address));
            }
        }
        let named = pod.ports.iter().filter(|port| self.rules.port_names.contains(&port.name));
        elements.extend(
            named.map(|port| Element::Port(port.name.clone(), address, port.protocol, port.port)),
        );
    }
}

fn hold(
    cluster: &Cluster,
    key: &ObjectKey,
    pod: &Pod,
    address: IpAddr,
    elements: &mut Vec<Element>,
) {
    for direction in Direction::BOTH {
        if cluster.policies_about(key, pod, direction).next().is_some() {
            elements.push(Element::Held(direction, address, key.namespace.clone()));
            elements.push(Element::Itself(address));
        }
    }
}
