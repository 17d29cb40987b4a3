//! The ports of Services that Ingresses lead to, and the pods behind them. Pure.
//!
//! Pods come and go much more often than rules change, and one Service may stand behind thousands of hosts. So rules
//! lead to a `Target` that stays, and a change of pods exchanges what is in it, wherever rules lead there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::RwLock;
use skiff_proto::ObjectKey;
use skiff_proto::endpoints::{Location, Nearness, Readiness, nearest};
use skiff_proto::int_or_string::IntOrString;
use skiff_proto::model::{
    EndpointSlice, IngressBackend, IngressServiceBackend, Service, ServiceBackendPort, ServicePort,
};

use crate::model::balancer::{Balancer, Endpoint};
use crate::model::intern::Interner;
use crate::model::outside::Outside;
use crate::model::retry::RetryBudget;
use crate::model::route::listener::Transport;
use crate::model::route::policy::Protocol;
use crate::model::secret_data::SecretData;

/// Names that lead from one Service to the next; more are a circle.
const MAX_NAMES: usize = 8;

/// Where Services are looked up.
pub trait Services {
    fn service(&self, key: &ObjectKey) -> Option<Service>;
    fn slices(&self, service: &ObjectKey) -> Vec<EndpointSlice>;

    fn secret(&self, _key: &ObjectKey) -> Option<Arc<SecretData>> {
        None
    }

    fn cluster_domain(&self) -> &str {
        "cluster.local"
    }

    /// Whether clients may be led to what only this node reaches, such as its own loopback.
    fn leads_to_the_node(&self) -> bool {
        false
    }
}

/// A port of a Service.
#[derive(Debug)]
pub struct Target {
    /// `namespace/name`.
    pub service: String,
    port: ServiceBackendPort,
    transport: Transport,
    backing: RwLock<Arc<Backing>>,
    pub retry_budget: RetryBudget,
}

/// Who is behind a port now.
#[derive(Debug)]
pub struct Backing {
    /// What the port says; annotations may say otherwise.
    pub protocol: Protocol,
    /// Or why there is nobody to ask, for the one who asks.
    pub balancer: Result<Balancer, String>,
    /// Asked instead, if it is there.
    pub outside: Option<Arc<Outside>>,
}

impl Target {
    fn new(
        service: String,
        port: ServiceBackendPort,
        transport: Transport,
        backing: Backing,
    ) -> Arc<Self> {
        let (backing, retry_budget) = (RwLock::new(Arc::new(backing)), RetryBudget::default());
        Arc::new(Self { service, port, transport, backing, retry_budget })
    }

    /// A target that is no Service and never has endpoints.
    pub fn unavailable(why: &str) -> Arc<Self> {
        Self::new(
            String::new(),
            ServiceBackendPort::default(),
            Transport::Tcp,
            Backing::nobody(why),
        )
    }

    /// By number or name.
    pub fn port(&self) -> String {
        text(&self.port)
    }

    pub fn backing(&self) -> Arc<Backing> {
        self.backing.read().clone()
    }

    fn exchange(&self, backing: Backing) {
        *self.backing.write() = Arc::new(backing);
    }
}

impl Backing {
    pub fn nobody(why: impl Into<String>) -> Self {
        Self { protocol: Protocol::Http, balancer: Err(why.into()), outside: None }
    }

    /// The endpoints, or why there are none. `found` holds those of a name outside the cluster.
    pub async fn resolve<'b>(
        &'b self,
        found: &'b mut Option<Result<Arc<Balancer>, String>>,
    ) -> Result<&'b Balancer, &'b str> {
        let balancer = match &self.outside {
            None => self.balancer.as_ref(),
            // Boxed: it is rare, and would make the future of every request larger.
            Some(outside) => found.insert(Box::pin(outside.balancer()).await).as_deref(),
        };
        balancer.map_err(String::as_str)
    }

    pub fn has_somebody(&self) -> bool {
        self.balancer.is_ok() || self.outside.is_some()
    }

    /// Whether the pod of a client's cookie is one of its.
    pub fn has(&self, id: u64) -> bool {
        self.balancer.as_ref().is_ok_and(|balancer| balancer.has(id))
    }
}

/// All that rules lead to.
#[derive(Debug, Default)]
pub struct Targets {
    /// By Service and port as text.
    known: Interner<(ObjectKey, String, Transport), Target>,
    /// Services may share pods, and what is known of a pod outlives a change.
    endpoints: Interner<SocketAddr, Endpoint>,
    /// Services of type ExternalName, by the Service that they are another name of.
    names: BTreeMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// Where this ingress is.
    pub location: Location,
}

impl Targets {
    pub fn of(
        &mut self,
        namespace: &str,
        backend: &IngressBackend,
        services: &dyn Services,
    ) -> Arc<Target> {
        let Some(IngressServiceBackend { name, port }) = &backend.service else {
            let why = "the Ingress has a backend that is not a Service, which is not supported";
            return Target::unavailable(why);
        };
        self.of_service(ObjectKey::new(namespace, name), port, Transport::Tcp, services)
    }

    /// The target for the host of a URL: a Service by its DNS name, or else what the name resolves to.
    pub fn of_host(&mut self, host: &str, number: u16, services: &dyn Services) -> Arc<Target> {
        let (port, domain) =
            (ServiceBackendPort { number, name: String::new() }, services.cluster_domain());
        let service =
            in_cluster(host, domain).or_else(|| in_cluster(&format!("{host}.{domain}"), domain));
        if let Some(key) = service {
            return self.of_service(key, &port, Transport::Tcp, services);
        }
        let outside = Outside::new(host.into(), host.into(), number, services.leads_to_the_node());
        let backing = Backing { outside: Some(outside), ..Backing::nobody("") };
        Target::new(host.into(), port, Transport::Tcp, backing)
    }

    pub fn of_service(
        &mut self,
        key: ObjectKey,
        port: &ServiceBackendPort,
        transport: Transport,
        services: &dyn Services,
    ) -> Arc<Target> {
        let id = (key, text(port), transport);
        if let Some(known) = self.known.get(&id) {
            return known;
        }
        let (service, slices) = (services.service(&id.0), services.slices(&id.0));
        let backing = self.backing(&id.0, (port, transport), service.as_ref(), &slices, 0);
        let backing =
            backing.unwrap_or_else(|named| self.elsewhere(&id.0, port, &named, services, 0));
        let target = Target::new(id.0.to_string(), port.clone(), transport, backing);
        self.known.put(id, &target);
        target
    }

    /// A Service has changed, or its endpoints have.
    pub fn refresh(&mut self, key: &ObjectKey, services: &dyn Services) {
        self.look_again(key, services);
        for other in self.names.remove(key).unwrap_or_default() {
            self.look_again(&other, services);
        }
    }

    fn look_again(&mut self, key: &ObjectKey, services: &dyn Services) {
        let of = self.known.starting_at((key.clone(), String::new(), Transport::Tcp));
        let of = of.take_while(|((service, ..), _)| service == key).map(|(_, target)| target);
        let of: Vec<Arc<Target>> = of.collect();
        if of.is_empty() {
            return;
        }
        let (service, slices) = (services.service(key), services.slices(key));
        for target in of {
            // Balancing goes on where it was, so that frequent changes do not favour the first endpoint.
            let turn = target.backing().balancer.as_ref().map_or(0, Balancer::turn);
            let port = &target.port;
            let backing =
                self.backing(key, (port, target.transport), service.as_ref(), &slices, turn);
            target.exchange(
                backing.unwrap_or_else(|named| self.elsewhere(key, port, &named, services, turn)),
            );
        }
    }

    /// What a Service of type ExternalName leads to: another Service, or something outside the cluster.
    fn elsewhere(
        &mut self,
        key: &ObjectKey,
        port: &ServiceBackendPort,
        service: &Service,
        services: &dyn Services,
        turn: usize,
    ) -> Backing {
        let Some((mut number, protocol)) = port_elsewhere(service, port) else {
            return Backing::nobody(format!("Service {key} has no port {}", text(port)));
        };
        let mut name = service.spec.external_name.clone();
        for _ in 0..MAX_NAMES {
            let Some(other) = in_cluster(&name, services.cluster_domain()) else {
                let special = services.leads_to_the_node();
                let outside = Outside::new(key.to_string(), name, number, special);
                let why = format!("Service {key} points outside the cluster");
                return Backing { protocol, outside: Some(outside), ..Backing::nobody(why) };
            };
            self.names.entry(other.clone()).or_default().insert(key.clone());
            let port = ServiceBackendPort { number, ..ServiceBackendPort::default() };
            let (service, slices) = (services.service(&other), services.slices(&other));
            match self.backing(&other, (&port, Transport::Tcp), service.as_ref(), &slices, turn) {
                Ok(backing) => return backing,
                Err(next) => {
                    number = port_elsewhere(&next, &port).map_or(number, |(number, _)| number);
                    name = next.spec.external_name;
                }
            }
        }
        Backing::nobody(format!("Service {key} is part of an ExternalName loop"))
    }

    /// All Services that rules lead to.
    pub fn services(&self) -> Vec<ObjectKey> {
        let all = self.known.starting_at((ObjectKey::default(), String::new(), Transport::Tcp));
        let mut all: Vec<ObjectKey> = all.map(|((service, ..), _)| service.clone()).collect();
        all.dedup();
        all
    }

    /// Or the Service, if it is another name of something else.
    fn backing(
        &mut self,
        key: &ObjectKey,
        (port, transport): (&ServiceBackendPort, Transport),
        service: Option<&Service>,
        slices: &[EndpointSlice],
        turn: usize,
    ) -> Result<Backing, Box<Service>> {
        let Some(service) = service else {
            return Ok(Backing::nobody(format!("Service {key} does not exist")));
        };
        if service.spec.type_ == "ExternalName" {
            return Err(Box::new(service.clone()));
        }
        let wanted = service.spec.ports.iter().filter(|p| {
            // Without a name and a number, it is the first port.
            if port.name.is_empty() {
                [0, p.port].contains(&port.number)
            } else {
                p.name == port.name
            }
        });
        // A Service may have one number for UDP and for TCP.
        let Some(port) = wanted.min_by_key(|p| !transport.is(&p.protocol)) else {
            return Ok(Backing::nobody(format!("Service {key} has no port {}", text(port))));
        };
        let mut addresses = addresses(slices, &port.name, transport, &self.location);
        // A Service of two families has each pod twice: the first family is the one that it prefers.
        let prefers_ipv6 = service.spec.ip_families.first().is_some_and(|first| first == "IPv6");
        let is_preferred = |addr: &SocketAddr| addr.is_ipv6() == prefers_ipv6;
        if addresses.iter().any(is_preferred) {
            addresses.retain(is_preferred);
        }
        let endpoints = addresses.into_iter().map(|addr| self.endpoint(addr)).collect();
        let balancer = Balancer::new(endpoints, turn)
            .ok_or_else(|| format!("Service {key} has no ready endpoints"));
        let protocol = Protocol::of_port(&port.app_protocol);
        Ok(Backing { protocol, balancer, outside: None })
    }

    fn endpoint(&mut self, addr: SocketAddr) -> Arc<Endpoint> {
        self.endpoints.get(&addr).unwrap_or_else(|| {
            let endpoint = Endpoint::new(addr);
            self.endpoints.put(addr, &endpoint);
            endpoint
        })
    }
}

fn text(port: &ServiceBackendPort) -> String {
    if port.name.is_empty() { port.number.to_string() } else { port.name.clone() }
}

/// The port at which a Service of type ExternalName is asked, and what is spoken there. One that it does not have stands
/// for itself, as with ingress-nginx: most such Services name none.
fn port_elsewhere(service: &Service, port: &ServiceBackendPort) -> Option<(u16, Protocol)> {
    let is_meant = |known: &&ServicePort| match port.name.is_empty() {
        true => known.port == port.number,
        false => known.name == port.name,
    };
    let Some(known) = service.spec.ports.iter().find(is_meant) else {
        return (port.number != 0).then_some((port.number, Protocol::Http));
    };
    let number = match &known.target_port {
        Some(IntOrString::Int(number)) => u16::try_from(*number).ok().filter(|number| *number != 0),
        _ => None,
    };
    Some((number.unwrap_or(known.port), Protocol::of_port(&known.app_protocol)))
}

/// The Service whose name this is: `web.shop.svc.cluster.local`.
fn in_cluster(name: &str, domain: &str) -> Option<ObjectKey> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let name = name.strip_suffix(domain)?.strip_suffix(".svc.")?;
    let (service, namespace) = name.split_once('.')?;
    (!namespace.contains('.')).then(|| ObjectKey::new(namespace, service))
}

/// The endpoints that take traffic from here, in order and without doubles.
fn addresses(
    slices: &[EndpointSlice],
    port_name: &str,
    transport: Transport,
    location: &Location,
) -> Vec<SocketAddr> {
    let mut found: BTreeMap<SocketAddr, (Readiness, Nearness)> = BTreeMap::new();
    for slice in slices {
        let Some(port) =
            slice.ports.iter().find(|p| p.name == port_name && transport.is(&p.protocol))
        else {
            continue;
        };
        for endpoint in &slice.endpoints {
            // All addresses of an endpoint are one pod's; consumers use the first.
            let ip = endpoint.addresses.first().and_then(|a| a.parse::<IpAddr>().ok());
            let Some(addr) = ip.map(|ip| SocketAddr::new(ip, port.port)) else { continue };
            let (readiness, near) = found.entry(addr).or_default();
            readiness.merge(Readiness::of(&endpoint.conditions));
            near.merge(Nearness::of(endpoint.hints.as_ref(), location));
        }
    }
    let found = found.into_iter().map(|(addr, (readiness, near))| (addr, readiness, near));
    nearest(&found.collect::<Vec<_>>())
}
