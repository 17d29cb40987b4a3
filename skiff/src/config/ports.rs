//! The TCP ports that skiff listens on. Every list of them is derived from `listeners`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::ServerConfig;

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

impl ServerConfig {
    /// The listeners of this cluster's hosts, including components that do not run in this process.
    pub fn listeners(&self) -> Vec<Listener> {
        let embedded = |address| Vec::from_iter(self.datastore.is_none().then_some(address));
        let ingress =
            |addresses: Vec<SocketAddr>| if self.serves_ingress { addresses } else { Vec::new() };
        let health = Vec::from_iter(self.ingress_health);
        #[rustfmt::skip]
        let table = [
            ("apiserver", "the API server", vec![self.api], "--https-listen-port", Some("API, on servers")),
            ("store", "the store", embedded(self.store_client), "--store-listen-port", None),
            ("store", "the store", embedded(self.store_peer), "--store-peer-port", Some("store, between servers")),
            ("kubelet", "the kubelet", vec![self.kubelet], "--kubelet-port", Some("kubelet, between servers")),
            ("ingress", "the ingress", ingress(self.ingress.clone()), "--ingress-http-port", Some("ingress")),
            ("ingress", "the ingress", ingress(self.ingress_tls.clone()), "--ingress-https-port", Some("ingress")),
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
        self.listeners().into_iter().filter(|listener| self.enabled(listener.component)).collect()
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
