//! What the ingress can be told.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use skiff_handover::Handover;
use tokio::sync::watch;

use crate::dataplane::Limits;
use crate::dataplane::error::IngressError;
use crate::dataplane::server::Server;
use crate::driver::inspector::Inspector;
use crate::tls::Own;

/// More threads than this only wait for each other.
const MAX_WORKERS: usize = 256;

#[derive(Debug, Clone)]
pub struct Config {
    /// Where clients connect; port 0 takes a free one.
    pub listen: Vec<SocketAddr>,
    /// Without it, HTTPS is not served and nobody is sent there.
    pub tls: Option<Tls>,
    /// Where `/healthz` and `/metrics` are, in plain HTTP.
    pub health: Option<SocketAddr>,
    /// Written into the status of the Ingresses served, unless a load balancer selects the ingress. Empty: nothing is written.
    pub node_addresses: Vec<IpAddr>,
    /// Of several ingresses with addresses only the leading one writes, or they would correct each other for ever.
    pub leading: watch::Receiver<bool>,
    /// If set, this ingress leads while it holds that Lease, and `leading` is not used.
    pub election: Option<skiff_client::election::Config>,
    /// For the writes that only the leader makes. `None`: the ingress's own API.
    pub leader_api: Option<LeaderApi>,
    /// Threads that serve; 0: one a core.
    pub workers: usize,
    /// Whether endpoints may have loopback, link-local and such addresses. Only for a test whose
    /// pods are servers beside it: in a cluster, these lead to the node's own programs.
    pub special_endpoints: bool,
    /// Endpoints near this node are preferred where a Service asks for it. Empty: it is on none.
    pub node_name: String,
    /// Services may be other names of Services, which are found without asking a name server.
    pub cluster_domain: String,
    /// Tells what becomes of a request, once this ingress serves.
    pub inspector: Inspector,
    pub limits: Limits,
    /// Ports that other components use, on which no Gateway may listen.
    pub reserved_ports: Vec<u16>,
    /// Returns the allocator's free memory to the system.
    pub give_back_memory: fn(),
    /// Supplies the listening sockets, and says how to end.
    pub handover: Handover,
    /// The cause and the remedy, while the ingress cannot serve.
    pub problem: watch::Sender<Option<String>>,
    /// The same, while it cannot open the port of a Gateway.
    pub gateway_problem: watch::Sender<Option<String>>,
}

/// An API that rejects writes while this process is not the leader.
#[derive(Clone)]
pub struct LeaderApi(pub std::sync::Arc<dyn skiff_client::Api>);

impl std::fmt::Debug for LeaderApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LeaderApi")
    }
}

#[derive(Debug, Clone)]
pub struct Tls {
    /// As `Config::listen`.
    pub listen: Vec<SocketAddr>,
    /// For hosts that no Secret has a certificate for.
    pub own: Own,
    /// Whether the API lets this ingress read all Secrets. Then it also writes Events on Ingresses.
    /// Otherwise it reads those that Ingresses name, while its Node has the label for that.
    pub secrets: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: vec![SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 80)],
            tls: None,
            health: None,
            node_addresses: Vec::new(),
            leading: watch::channel(true).1,
            election: None,
            leader_api: None,
            workers: 0,
            special_endpoints: false,
            node_name: String::new(),
            cluster_domain: "cluster.local".to_owned(),
            inspector: Inspector::default(),
            limits: Limits::default(),
            reserved_ports: Vec::new(),
            give_back_memory: || (),
            handover: Handover::default(),
            problem: watch::Sender::default(),
            gateway_problem: watch::Sender::default(),
        }
    }
}

impl Config {
    /// Every fault at once.
    pub fn validate(&self) -> Result<(), Vec<String>> {
        let mut faults = Vec::new();
        if self.listen.is_empty() {
            faults.push("listen: at least one address is needed, for example 0.0.0.0:80".into());
        }
        let listen: Vec<_> =
            self.listen.iter().chain(self.tls.iter().flat_map(|tls| &tls.listen)).collect();
        for (n, addr) in listen.iter().enumerate() {
            if addr.port() != 0 && listen[..n].contains(addr) {
                faults.push(format!("listen: {addr} is listed twice"));
            }
        }
        if self.workers > MAX_WORKERS {
            faults.push(format!("workers: must be at most {MAX_WORKERS}, not {}", self.workers));
        }
        for address in self.node_addresses.iter().filter(|a| a.is_unspecified()) {
            faults.push(format!(
                "node_addresses: {address} is not an address that clients can reach"
            ));
        }
        // The HTTP library cannot parse with less.
        if self.limits.max_header_bytes < 8192 {
            faults.push("limits.max_header_bytes: must be at least 8192".into());
        }
        if self.limits.max_connections == 0 {
            faults.push("limits.max_connections: must not be 0".into());
        }
        if faults.is_empty() { Ok(()) } else { Err(faults) }
    }

    pub(crate) fn set_problem(&self, problem: Option<String>) {
        if *self.problem.borrow() != problem {
            self.problem.send_replace(problem);
        }
    }

    pub(crate) fn set_gateway_problem(&self, problem: Option<String>) {
        if *self.gateway_problem.borrow() != problem {
            self.gateway_problem.send_replace(problem);
        }
    }

    pub fn worker_count(&self) -> usize {
        match self.workers {
            0 => std::thread::available_parallelism().map_or(1, usize::from).min(MAX_WORKERS),
            workers => workers,
        }
    }
}

impl Server {
    /// Listens on the configured addresses.
    pub fn bind(config: &Config) -> Result<Self, IngressError> {
        let https = config.tls.as_ref().map(|tls| (&*tls.listen, &tls.own));
        Self::listen(&config.listen, https, config.worker_count(), &config.limits, &config.handover)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_tells_every_fault() {
        assert_eq!(Config::default().validate(), Ok(()));
        let twice: SocketAddr = "127.0.0.1:80".parse().expect("an address");
        let broken = Config {
            listen: vec![twice, twice],
            tls: None,
            health: None,
            node_addresses: vec![Ipv4Addr::UNSPECIFIED.into()],
            workers: 1000,
            limits: Limits { max_connections: 0, max_header_bytes: 1, ..Limits::default() },
            ..Config::default()
        };
        let faults = broken.validate().expect_err("five faults");
        assert_eq!(
            faults,
            [
                "listen: 127.0.0.1:80 is listed twice",
                "workers: must be at most 256, not 1000",
                "node_addresses: 0.0.0.0 is not an address that clients can reach",
                "limits.max_header_bytes: must be at least 8192",
                "limits.max_connections: must not be 0",
            ]
        );
    }
}
