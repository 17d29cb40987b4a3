//! The TCP ports that skiff listens on. Every list of them is derived from `listeners`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::addresses::of_each_family;
use super::{Common, ServerArgs};

/// The default health ports of the standalone components, on loopback.
pub const HEALTH_PORTS: [(&str, u16); 6] = [
    ("controllers", 10257),
    ("scheduler", 10259),
    ("kubelet", 10248),
    ("proxy", 10256),
    ("ingress", 10260),
    ("dns", 8181),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listener {
    /// As `--disable` and the component graph name it.
    pub component: &'static str,
    /// The subject of a message, such as "the API server".
    pub owner: &'static str,
    pub address: SocketAddr,
    pub flag: &'static str,
    /// Why other hosts connect to it. `None` if they do not.
    pub remote_use: Option<&'static str>,
}

/// Where the components of this host listen.
#[derive(Debug, Clone)]
pub struct Ports {
    pub api: SocketAddr,
    pub store_client: SocketAddr,
    /// Opened only when the store has other members.
    pub store_peer: SocketAddr,
    pub kubelet: SocketAddr,
    pub ingress: Vec<SocketAddr>,
    pub ingress_tls: Vec<SocketAddr>,
    pub ingress_health: Option<SocketAddr>,
}

impl Ports {
    pub(super) fn new(args: &ServerArgs, bind: IpAddr) -> Self {
        let at = |port: Option<u16>, default| SocketAddr::new(bind, port.unwrap_or(default));
        Self {
            api: at(args.api.https_listen_port, 6443),
            store_client: (Ipv4Addr::LOCALHOST, args.store_listen_port.unwrap_or(2379)).into(),
            store_peer: at(args.store_peer_port, 2380),
            kubelet: at(args.pods.kubelet_port, 10250),
            ingress: of_each_family(bind, args.edge.ingress_http_port.unwrap_or(80)),
            ingress_tls: of_each_family(bind, args.edge.ingress_https_port.unwrap_or(443)),
            ingress_health: Some(at(args.edge.ingress_health_port, 10254))
                .filter(|at| at.port() != 0),
        }
    }

    /// Where a client on this machine reaches the API.
    pub fn local_api(&self) -> SocketAddr {
        let ip =
            if self.api.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { self.api.ip() };
        SocketAddr::new(ip, self.api.port())
    }
}

impl Common {
    /// The listeners of this cluster's hosts, including components that do not run in this process.
    pub fn listeners(&self) -> Vec<Listener> {
        let Self { ports, enabled, .. } = self;
        let embedded = |address| Vec::from_iter(self.has_embedded_store.then_some(address));
        let ingress = |addresses: Vec<SocketAddr>| {
            if enabled.cluster_ingress { addresses } else { Vec::new() }
        };
        let health = Vec::from_iter(ports.ingress_health);
        #[rustfmt::skip]
        let table = [
            ("apiserver", "the API server", vec![ports.api], "--https-listen-port", Some("API, on servers")),
            ("store", "the store", embedded(ports.store_client), "--store-listen-port", None),
            ("store", "the store", embedded(ports.store_peer), "--store-peer-port", Some("store, between servers")),
            ("kubelet", "the kubelet", vec![ports.kubelet], "--kubelet-port", Some("kubelet, between servers")),
            ("ingress", "the ingress", ingress(ports.ingress.clone()), "--ingress-http-port", Some("ingress")),
            ("ingress", "the ingress", ingress(ports.ingress_tls.clone()), "--ingress-https-port", Some("ingress")),
            ("ingress", "the ingress", ingress(health), "--ingress-health-port", None),
        ];
        let rows = table.into_iter().flat_map(|(component, owner, addresses, flag, remote_use)| {
            addresses.into_iter().map(move |address| Listener {
                component,
                owner,
                address,
                flag,
                remote_use,
            })
        });
        rows.collect()
    }

    /// The listeners of this process.
    pub fn own_listeners(&self) -> Vec<Listener> {
        let is_own = |listener: &Listener| match listener.component {
            "kubelet" => self.enabled.kubelet,
            "ingress" => self.enabled.ingress,
            _ => self.enabled.apiserver,
        };
        self.listeners().into_iter().filter(is_own).collect()
    }

    pub fn own_sockets(&self) -> Vec<SocketAddr> {
        self.own_listeners().iter().map(|listener| listener.address).collect()
    }

    /// The ports at which this node's ingress serves requests.
    pub fn ingress_ports(&self) -> BTreeSet<u16> {
        let listeners = self.own_listeners().into_iter();
        let serving = listeners.filter(|l| l.component == "ingress" && l.remote_use.is_some());
        serving.map(|listener| listener.address.port()).collect()
    }
}

/// The form in which components take listeners.
pub fn with_owners(listeners: Vec<Listener>) -> Vec<(String, SocketAddr)> {
    listeners.into_iter().map(|listener| (listener.owner.to_owned(), listener.address)).collect()
}
