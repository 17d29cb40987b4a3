//! The small model that everything behind the API's edge works with.
//!
//! Source: Kubernetes v1 Service and discovery.k8s.io/v1 EndpointSlice, with the meanings of their reference
//! documentation. Wire types are read once, here, and go no further.

pub mod builtins;
pub mod counters;
pub(crate) mod escape;
pub mod mode;
pub(crate) mod range;
pub mod reserved;
pub mod service_cidrs;
pub mod settings;
pub mod status;
pub mod table;
pub mod tracer;
pub mod tracker;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use skiff_kit::address::is_special;
use skiff_proto::endpoints::{Location, Readiness};
use skiff_proto::model::gateway::service_name;
use skiff_proto::model::{EndpointHints, EndpointSlice, Node, SERVICE_NAME_LABEL, Service};
use skiff_proto::{IntOrString, ObjectKey, ObjectReference};

/// Whoever this names serves the Service, as the cluster DNS does its own.
const OTHER_PROXY_LABEL: &str = "service.kubernetes.io/service-proxy-name";
/// An EndpointSlice with this label is only for DNS.
const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";

/// Upstream's default for `sessionAffinityConfig.clientIP.timeoutSeconds`: three hours.
const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Kubernetes' own default is TCP.
    pub fn read(text: &str) -> Option<Protocol> {
        match text {
            "TCP" | "" => Some(Protocol::Tcp),
            "UDP" => Some(Protocol::Udp),
            "SCTP" => Some(Protocol::Sctp),
            _ => None,
        }
    }
}

impl Protocol {
    /// As the IP header has it.
    pub fn number(self) -> u8 {
        match self {
            Protocol::Tcp => 6,
            Protocol::Udp => 17,
            Protocol::Sctp => 132,
        }
    }

    pub fn of_number(number: u8) -> Option<Protocol> {
        [Protocol::Tcp, Protocol::Udp, Protocol::Sctp]
            .into_iter()
            .find(|protocol| protocol.number() == number)
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        })
    }
}

/// `internalTrafficPolicy` and `externalTrafficPolicy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Every endpoint.
    #[default]
    Cluster,
    /// Only endpoints on this node.
    Local,
}

impl Policy {
    fn read(text: &str) -> Policy {
        if text == "Local" { Policy::Local } else { Policy::Cluster }
    }
}

/// One port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortInfo {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    /// Zero: none.
    pub node_port: u16,
}

/// What the rules need to know of a Service. A headless or ExternalName Service has no ports here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceInfo {
    /// For Events.
    pub uid: Box<str>,
    pub cluster_ips: Vec<IpAddr>,
    pub external_ips: Vec<IpAddr>,
    pub load_balancer_ips: Vec<IpAddr>,
    /// Who may use the load balancer's addresses; empty: everybody.
    pub source_ranges: Vec<String>,
    /// Seconds for which a client keeps its endpoint.
    pub affinity_seconds: Option<u32>,
    pub internal: Policy,
    pub external: Policy,
    /// Where load balancers ask whether this node has endpoints; zero: nowhere.
    pub health_check_port: u16,
    pub ports: Vec<PortInfo>,
    /// If it belongs to one of skiff's Gateways, the ports on which the ingress listens for it.
    pub gateway_ports: Box<[(Protocol, u16)]>,
}

impl ServiceInfo {
    pub fn read(service: &Service) -> ServiceInfo {
        let spec = &service.spec;
        let others = service.metadata.labels.contains_key(OTHER_PROXY_LABEL);
        if others || spec.type_ == "ExternalName" || spec.cluster_ip == "None" {
            return ServiceInfo::default();
        }
        let mut cluster_ips = parse_all(&spec.cluster_ips);
        if cluster_ips.is_empty() {
            cluster_ips.extend(spec.cluster_ip.parse::<IpAddr>().ok());
        }
        let on_nodes = matches!(spec.type_.as_str(), "NodePort" | "LoadBalancer");
        let balanced = spec.type_ == "LoadBalancer";
        let has_health_check = balanced && spec.external_traffic_policy == "Local";
        let ingress = service.status.load_balancer.ingress.iter();
        let ingress = ingress.filter(|ingress| balanced && ingress.ip_mode != "Proxy");
        let ingress: Vec<String> = ingress.map(|ingress| ingress.ip.clone()).collect();
        ServiceInfo {
            uid: service.metadata.uid.as_str().into(),
            cluster_ips,
            external_ips: parse_all(&spec.external_ips),
            load_balancer_ips: parse_all(&ingress),
            source_ranges: spec
                .load_balancer_source_ranges
                .iter()
                .map(|r| r.trim().to_owned())
                .collect(),
            affinity_seconds: affinity(service),
            internal: Policy::read(&spec.internal_traffic_policy),
            external: Policy::read(&spec.external_traffic_policy),
            health_check_port: if has_health_check { spec.health_check_node_port } else { 0 },
            ports: read_ports(service, on_nodes),
            gateway_ports: gateway_ports(service),
        }
    }

    /// As Events name the Service that this is about.
    pub fn reference(&self, key: &ObjectKey) -> ObjectReference {
        ObjectReference {
            api_version: "v1".to_owned(),
            kind: "Service".to_owned(),
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            uid: self.uid.to_string(),
            ..ObjectReference::default()
        }
    }
}

/// What the rules need to know of the Node object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// Where it is found from outside. A router may translate these to its own address.
    pub external: BTreeSet<IpAddr>,
    pub location: Location,
    /// It is being deleted, or the cluster autoscaler is about to delete it.
    pub is_draining: bool,
}

impl NodeInfo {
    pub fn read(node: &Node) -> NodeInfo {
        let external = node.status.addresses.iter().filter(|address| address.type_ == "ExternalIP");
        let external = external.filter_map(|address| address.address.parse().ok()).collect();
        let is_draining = node.metadata.deletion_timestamp.is_some()
            || node
                .spec
                .taints
                .iter()
                .any(|taint| taint.key == skiff_proto::model::TO_BE_DELETED_TAINT);
        NodeInfo { external, location: Location::of(node), is_draining }
    }
}

fn read_ports(service: &Service, on_nodes: bool) -> Vec<PortInfo> {
    let read = |port: &skiff_proto::model::ServicePort| {
        Some(PortInfo {
            name: port.name.clone(),
            protocol: Protocol::read(&port.protocol)?,
            port: port.port,
            node_port: if on_nodes { port.node_port } else { 0 },
        })
    };
    exactly(service.spec.ports.iter().filter_map(read))
}

fn gateway_ports(service: &Service) -> Box<[(Protocol, u16)]> {
    let metadata = &service.metadata;
    let owner = metadata.controller().filter(|owner| owner.kind == "Gateway");
    if owner.is_none_or(|owner| service_name(&owner.name) != metadata.name) {
        return Box::default();
    }
    let read = |port: &skiff_proto::model::ServicePort| match port.target_port {
        Some(IntOrString::Int(target)) => {
            Some((Protocol::read(&port.protocol)?, target.try_into().ok()?))
        }
        _ => None,
    };
    service.spec.ports.iter().filter_map(read).collect()
}

fn affinity(service: &Service) -> Option<u32> {
    if service.spec.session_affinity != "ClientIP" {
        return None;
    }
    let config = service.spec.session_affinity_config.as_ref();
    let seconds = config
        .and_then(|config| config.client_ip.as_ref())
        .and_then(|client| client.timeout_seconds);
    Some(
        seconds.and_then(|seconds| u32::try_from(seconds).ok()).unwrap_or(DEFAULT_AFFINITY_SECONDS),
    )
}

fn parse_all(texts: &[String]) -> Vec<IpAddr> {
    exactly(texts.iter().filter_map(|text| text.parse().ok()))
}

/// Without room for more: there are thousands of these lists, and they do not grow.
fn exactly<T>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut list: Vec<T> = items.collect();
    list.shrink_to_fit();
    list
}

/// One port that every endpoint of a slice serves; named target ports come resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlicePort {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
}

/// Where an endpoint is, seen from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Locality {
    Here,
    Elsewhere,
    /// Its slice does not say.
    Unknown,
}

/// One endpoint of a slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SliceEndpoint {
    pub address: IpAddr,
    pub readiness: Readiness,
    pub locality: Locality,
    /// Whose clients it is meant for.
    pub hints: Option<Box<EndpointHints>>,
}

/// What the rules need to know of an EndpointSlice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SliceInfo {
    /// The name of the Service it belongs to, in its namespace; empty without the label.
    pub service: Box<str>,
    pub ports: Vec<SlicePort>,
    pub endpoints: Vec<SliceEndpoint>,
    /// Addresses of endpoints that nothing is sent to: the node's own loopback, a metadata server.
    pub special: Vec<IpAddr>,
}

impl SliceInfo {
    /// As `node` sees it.
    pub fn read(slice: &EndpointSlice, node: &str) -> SliceInfo {
        let labels = &slice.metadata.labels;
        let service =
            labels.get(SERVICE_NAME_LABEL).filter(|_| !labels.contains_key(HEADLESS_LABEL));
        let ports = slice.ports.iter().filter(|port| port.port != 0).filter_map(|port| {
            Some(SlicePort {
                name: port.name.clone(),
                protocol: Protocol::read(&port.protocol)?,
                port: port.port,
            })
        });
        let mut special = Vec::new();
        let endpoints = slice.endpoints.iter().filter_map(|endpoint| {
            // All addresses of an endpoint reach the same pod; upstream uses the first only.
            let address = endpoint.addresses.first()?.parse().ok()?;
            if is_special(address) {
                special.push(address);
                return None;
            }
            Some(SliceEndpoint {
                address,
                readiness: Readiness::of(&endpoint.conditions),
                locality: match endpoint.node_name.as_deref() {
                    None | Some("") => Locality::Unknown,
                    Some(name) if name == node => Locality::Here,
                    Some(_) => Locality::Elsewhere,
                },
                hints: endpoint.hints.clone().map(Box::new),
            })
        });
        SliceInfo {
            service: service.map(|name| name.as_str().into()).unwrap_or_default(),
            ports: exactly(ports),
            endpoints: exactly(endpoints),
            special,
        }
    }
}

/// Where connections to a service go to. Without an address: any address of the node, that is a node port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Front {
    pub address: Option<IpAddr>,
    pub protocol: Protocol,
    pub port: u16,
}

impl fmt::Display for Front {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(address) = self.address {
            write!(f, "{address} . ")?;
        }
        write!(f, "{} . {}", self.protocol, self.port)
    }
}

/// An endpoint of one service port, as traffic is sent to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Endpoint {
    pub target: SocketAddr,
    /// On this node for certain.
    pub local: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn service(value: serde_json::Value) -> ServiceInfo {
        ServiceInfo::read(&serde_json::from_value(value).unwrap())
    }

    #[test]
    fn headless_and_external_name_have_no_ports() {
        let ports = json!([{"port": 80}]);
        for spec in [
            json!({"clusterIP": "None", "clusterIPs": ["None"], "ports": ports}),
            json!({"type": "ExternalName", "externalName": "a.example", "ports": ports}),
        ] {
            assert_eq!(service(json!({"spec": spec})), ServiceInfo::default());
        }
    }

    #[test]
    fn a_service_of_another_proxy_is_left_to_it() {
        let metadata = json!({"labels": {"service.kubernetes.io/service-proxy-name": "other"}});
        let spec = json!({"clusterIP": "10.43.0.10", "ports": [{"port": 53}]});
        let info = service(json!({"metadata": metadata, "spec": spec}));
        assert_eq!(info, ServiceInfo::default());
    }

    #[test]
    fn a_cluster_ip_service_has_no_node_port() {
        let info = service(json!({"spec": {"type": "ClusterIP", "clusterIP": "10.43.0.5",
            "ports": [{"name": "dns", "protocol": "UDP", "port": 53, "nodePort": 30053}]}}));
        assert_eq!(info.cluster_ips, ["10.43.0.5".parse::<IpAddr>().unwrap()]);
        assert_eq!((info.ports[0].node_port, info.ports[0].protocol), (0, Protocol::Udp));
    }

    #[test]
    fn a_load_balancer_that_must_see_all_traffic_is_not_passed_by() {
        let ingress = json!([{"ip": "192.0.2.1", "ipMode": "Proxy"},
            {"ip": "192.0.2.2", "ipMode": "VIP"}, {"ip": "192.0.2.3"}]);
        let info = service(json!({"spec": {"type": "LoadBalancer", "clusterIP": "10.43.0.5",
            "ports": [{"port": 80}]}, "status": {"loadBalancer": {"ingress": ingress}}}));
        let served = ["192.0.2.2", "192.0.2.3"].map(|text| text.parse::<IpAddr>().unwrap());
        assert_eq!(info.load_balancer_ips, served);
    }

    #[test]
    fn affinity_has_upstreams_default() {
        let spec = |config: serde_json::Value| {
            service(json!({"spec": {"clusterIP": "10.43.0.5", "sessionAffinity": "ClientIP",
                "sessionAffinityConfig": config, "ports": [{"port": 80}]}}))
        };
        assert_eq!(spec(json!(null)).affinity_seconds, Some(10_800));
        assert_eq!(spec(json!({"clientIP": {"timeoutSeconds": 60}})).affinity_seconds, Some(60));
    }

    #[test]
    fn a_headless_slice_belongs_to_no_service() {
        let labels = json!({SERVICE_NAME_LABEL: "web", HEADLESS_LABEL: ""});
        let slice = json!({"metadata": {"labels": labels}, "addressType": "IPv4", "endpoints": []});
        assert_eq!(&*SliceInfo::read(&serde_json::from_value(slice).unwrap(), "n1").service, "");
    }

    #[test]
    fn conditions_default_as_documented() {
        let slice: EndpointSlice = serde_json::from_value(json!({
            "metadata": {"name": "web-x", "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4",
            "ports": [{"name": "http", "port": 8080}, {"name": "none"}],
            "endpoints": [
                {"addresses": ["10.42.0.5"], "conditions": {}, "nodeName": "n1"},
                {"addresses": ["10.42.0.6"], "conditions": {"ready": false, "serving": true, "terminating": true}},
                {"addresses": ["not-an-address"]},
                {"addresses": ["127.0.0.1"]},
                {"addresses": ["169.254.169.254"]}
            ]
        }))
        .unwrap();
        let info = SliceInfo::read(&slice, "n1");
        assert_eq!(&*info.service, "web");
        assert_eq!(info.ports.len(), 1);
        let readiness = |ready, draining| Readiness { ready, draining };
        assert_eq!(info.endpoints[0].readiness, readiness(true, false));
        assert_eq!(info.endpoints[1].readiness, readiness(false, true));
        assert_eq!(info.endpoints[0].locality, Locality::Here);
        assert_eq!(info.endpoints[1].locality, Locality::Unknown);
        assert_eq!(info.endpoints.len(), 2);
        assert_eq!(info.special.len(), 2);
    }
}
