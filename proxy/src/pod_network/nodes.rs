//! What Node objects say about the pod network, and what this node publishes in its own. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde_json::{Map, Value, json};
use skiff_cni::addr::Cidr;
use skiff_cni::backend::wireguard::{PublicKey, Status};
use skiff_cni::backend::{Backend, Peer};
use skiff_proto::model::{NETWORK_WARNING, Node, WIREGUARD_KEY, WIREGUARD_PORT};

const BACKEND: &str = "skiff.dev/network-backend";
/// On a server: the endpoints from which peers behind NAT reach it, as JSON by node name.
const SEEN_ENDPOINTS: &str = "skiff.dev/wireguard-endpoints";
const ANNOTATIONS: [&str; 4] = [BACKEND, WIREGUARD_KEY, SEEN_ENDPOINTS, NETWORK_WARNING];
/// An agent cannot give itself this label.
const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
const MAX_NAMED_NODES: usize = 5;

#[derive(Debug, PartialEq, Eq)]
pub struct NodeNetwork {
    pub uid: String,
    pub peer: Peer,
    is_server: bool,
    annotations: BTreeMap<&'static str, String>,
}

impl NodeNetwork {
    pub fn of(mut node: Node) -> NodeNetwork {
        let addresses = |type_: &str| -> Vec<IpAddr> {
            let of_type = node.status.addresses.iter().filter(|address| address.type_ == type_);
            of_type.filter_map(|address| address.address.parse().ok()).collect()
        };
        let (first, all) = (&node.spec.pod_cidr, &node.spec.pod_cidrs);
        let pods = if all.is_empty() { std::slice::from_ref(first) } else { all };
        let annotation = |key: &str| node.metadata.annotations.get(key);
        let peer = Peer {
            name: node.metadata.name.clone(),
            addresses: addresses("InternalIP"),
            external_addresses: addresses("ExternalIP"),
            pods: pods.iter().filter_map(|cidr| cidr.parse::<Cidr>().ok()).collect(),
            backend: annotation(BACKEND).and_then(|name| name.parse().ok()),
            public_key: annotation(WIREGUARD_KEY).and_then(|key| PublicKey::parse(key)),
            endpoints: Vec::new(),
        };
        let take = |key: &'static str| Some((key, node.metadata.annotations.remove(key)?));
        let annotations = ANNOTATIONS.into_iter().filter_map(take).collect();
        let is_server = node.metadata.labels.contains_key(SERVER_LABEL);
        NodeNetwork { uid: node.metadata.uid, peer, is_server, annotations }
    }

    pub fn warning(&self) -> Option<&str> {
        self.annotations.get(NETWORK_WARNING).map(String::as_str)
    }

    fn seen_endpoints(&self) -> BTreeMap<String, SocketAddr> {
        let text = self.annotations.get(SEEN_ENDPOINTS).filter(|_| self.is_server);
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// The annotations of this node that must change, as in a merge patch.
    pub fn patch(
        &self,
        backend: Backend,
        peers: &[Peer],
        wireguard: Option<&Status>,
        warning: Option<&str>,
    ) -> Map<String, Value> {
        let seen = wireguard.filter(|_| self.is_server).map(|status| self.see(peers, status));
        let wanted = [
            (BACKEND, Some(backend.to_string())),
            (WIREGUARD_KEY, wireguard.map(|status| status.public_key.to_string())),
            (
                SEEN_ENDPOINTS,
                seen.filter(|seen| !seen.is_empty()).map(|seen| json!(seen).to_string()),
            ),
            (NETWORK_WARNING, warning.map(str::to_owned)),
        ];
        let changed =
            wanted.into_iter().filter(|(key, value)| self.annotations.get(key) != value.as_ref());
        changed.map(|(key, value)| (key.to_owned(), json!(value))).collect()
    }

    /// The endpoints that others cannot derive from a peer's Node. A peer that is not connected keeps its last one.
    fn see(&self, peers: &[Peer], status: &Status) -> BTreeMap<String, SocketAddr> {
        let before = self.seen_endpoints();
        let seen = |peer: &Peer| {
            let at = *status.connected.get(&peer.public_key?).or(before.get(&peer.name))?;
            let mut own = peer.addresses.iter().chain(&peer.external_addresses);
            let is_known = at.port() == WIREGUARD_PORT && own.any(|ip| *ip == at.ip());
            (!is_known).then(|| (peer.name.clone(), at))
        };
        peers.iter().filter_map(seen).collect()
    }
}

/// The other nodes that have a pod network. `servers` are the addresses at which this node reaches the API, which
/// may be the public addresses of servers.
pub fn peers(nodes: &[&NodeNetwork], own_name: &str, servers: &[IpAddr]) -> Vec<Peer> {
    let seen: Vec<_> =
        nodes.iter().filter(|node| node.is_server).map(|node| node.seen_endpoints()).collect();
    let mut peers = Vec::new();
    for NodeNetwork { peer, is_server, .. } in nodes.iter().copied() {
        if peer.name != own_name && !peer.pods.is_empty() && !peer.addresses.is_empty() {
            let seen = seen.iter().filter_map(|seen| seen.get(&peer.name).copied());
            let servers = servers.iter().filter(|_| *is_server);
            let endpoints = seen.chain(servers.map(|ip| SocketAddr::new(*ip, WIREGUARD_PORT)));
            peers.push(Peer { endpoints: endpoints.collect(), ..peer.clone() });
        }
    }
    peers
}

/// A warning about the peers that have not switched to WireGuard, or have switched back.
pub fn unencrypted_peers(backend: Backend, peers: &[Peer]) -> Option<String> {
    let differs = |peer: &&Peer| {
        backend == Backend::Wireguard && peer.backend.is_some_and(|other| other != backend)
    };
    let mut names = Vec::from_iter(peers.iter().filter(differs).map(|peer| peer.name.as_str()));
    names.sort_unstable();
    let more = if names.len() > MAX_NAMED_NODES { " and others" } else { "" };
    names.truncate(MAX_NAMED_NODES);
    (!names.is_empty()).then(|| {
        format!(
            "traffic to the pods of {}{more} is blocked, because this node uses WireGuard and they do not. Give all \
             servers the same --network-backend, and then restart the agents",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

    fn node(name: &str, number: u8, is_server: bool, annotations: Value) -> NodeNetwork {
        let labels = if is_server { json!({SERVER_LABEL: "true"}) } else { json!({}) };
        let node = json!({
            "metadata": {"name": name, "labels": labels, "annotations": annotations},
            "spec": {"podCIDR": format!("10.42.{number}.0/24")},
            "status": {"addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}]},
        });
        NodeNetwork::of(serde_json::from_str(&node.to_string()).unwrap())
    }

    #[test]
    fn only_servers_supply_endpoints_for_other_nodes() {
        let seen = |at: &str| json!({SEEN_ENDPOINTS: json!({"far": at}).to_string()});
        let nodes = [
            &node("server", 1, true, seen("203.0.113.7:4000")),
            &node("own", 2, false, seen("203.0.113.66:1")),
            &node("far", 3, false, json!({})),
        ];
        let peers = peers(&nodes, "own", &["198.51.100.1".parse().unwrap()]);
        let endpoints = Vec::from_iter(peers.iter().map(|peer| format!("{:?}", peer.endpoints)));
        assert_eq!(endpoints, ["[198.51.100.1:51871]", "[203.0.113.7:4000]"]);
    }

    #[test]
    fn a_server_publishes_the_last_endpoint_of_a_peer_behind_nat() {
        let key = PublicKey::parse(KEY).unwrap();
        let peers = [node("far", 3, false, json!({WIREGUARD_KEY: KEY})).peer];
        let seen = json!({"far": "203.0.113.7:4000"}).to_string();
        let server = node(
            "server",
            1,
            true,
            json!({BACKEND: "wireguard", WIREGUARD_KEY: KEY, SEEN_ENDPOINTS: seen}),
        );
        let patch = |at: Option<&str>| {
            let connected = BTreeMap::from_iter(at.map(|at| (key, at.parse().unwrap())));
            let status = Status { link: 1, public_key: key, connected, is_connecting: false };
            Value::Object(server.patch(Backend::Wireguard, &peers, Some(&status), None))
        };
        assert_eq!(patch(None), json!({}));
        assert_eq!(patch(Some("203.0.113.7:4000")), json!({}));
        assert_eq!(
            patch(Some("203.0.113.8:1")),
            json!({SEEN_ENDPOINTS: r#"{"far":"203.0.113.8:1"}"#})
        );
        assert_eq!(patch(Some("192.0.2.3:51871")), json!({SEEN_ENDPOINTS: null}));
        let switched_back = Value::Object(server.patch(Backend::Vxlan, &peers, None, None));
        assert_eq!(
            switched_back,
            json!({BACKEND: "vxlan", WIREGUARD_KEY: null, SEEN_ENDPOINTS: null})
        );
    }

    #[test]
    fn the_reserved_ports_are_those_of_the_backends() {
        assert_eq!(Backend::Wireguard.udp_port(), Some(WIREGUARD_PORT));
        assert_eq!(Backend::Vxlan.udp_port(), Some(skiff_proto::model::TUNNEL_PORT));
    }
}
