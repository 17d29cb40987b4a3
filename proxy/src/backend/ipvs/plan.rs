//! Services as virtual servers of IPVS, and the way there from what is there. Pure.
//!
//! A virtual server is an address, protocol and port with its real servers, the endpoints. A node port is one on each of
//! the node's addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use skiff_proto::ObjectKey;

use crate::model::mode::Scheduler;
use crate::model::settings::Settings;
use crate::model::table::{Reach, ServicePort, Table};
use crate::model::{Policy, Protocol};

/// Where a virtual server is.
pub type At = (Protocol, SocketAddr);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub scheduler: String,
    /// Seconds for which a client keeps its endpoint.
    pub persistence: Option<u32>,
    /// With their weights: zero takes no new connections.
    pub endpoints: BTreeMap<SocketAddr, u32>,
}

pub type Servers = BTreeMap<At, Server>;

/// Everything IPVS and its link should have, kept by Service: a change costs the same among thousands of them.
#[derive(Debug, Default)]
pub struct Plan {
    /// Where each Service wants virtual servers.
    services: BTreeMap<Arc<ObjectKey>, Vec<At>>,
    /// What Services want at each place, sorted by their names. The first one gets it.
    claims: BTreeMap<At, Vec<(Arc<ObjectKey>, Server)>>,
    /// How many claims there are at each address.
    addresses: BTreeMap<IpAddr, usize>,
}

impl Plan {
    /// Replaces the virtual servers of a Service. Returns where it had one, or has one now.
    pub fn set(&mut self, service: Arc<ObjectKey>, servers: Servers) -> Vec<At> {
        let mut touched = self.services.remove(&service).unwrap_or_default();
        touched.iter().for_each(|at| self.release(*at, &service));
        touched.extend(servers.keys());
        if !servers.is_empty() {
            self.services.insert(service.clone(), servers.keys().copied().collect());
        }
        for (at, server) in servers {
            let claims = self.claims.entry(at).or_insert_with(|| Vec::with_capacity(1));
            let place = claims.partition_point(|(other, _)| *other < service);
            claims.insert(place, (service.clone(), server));
            *self.addresses.entry(at.1.ip()).or_default() += 1;
        }
        touched
    }

    fn release(&mut self, at: At, service: &ObjectKey) {
        if let Some(claims) = self.claims.get_mut(&at) {
            claims.retain(|(other, _)| **other != *service);
            if claims.is_empty() {
                self.claims.remove(&at);
            }
        }
        if let Some(claims) = self.addresses.get_mut(&at.1.ip()) {
            *claims -= 1;
            if *claims == 0 {
                self.addresses.remove(&at.1.ip());
            }
        }
    }

    /// The virtual servers that should be at these places.
    pub fn servers(&self, places: &BTreeSet<At>) -> Servers {
        let server = |at: &At| Some((*at, self.claims.get(at)?.first()?.1.clone()));
        places.iter().filter_map(server).collect()
    }

    /// Whether any virtual server is at this address.
    pub fn uses(&self, address: IpAddr) -> bool {
        self.addresses.contains_key(&address)
    }
}

/// The virtual servers of one Service in one family.
pub fn servers_of(
    table: &Table,
    service: &ObjectKey,
    settings: &Settings,
    scheduler: Scheduler,
) -> Servers {
    let mut servers = Servers::new();
    for port in table.ports_of(service) {
        match settings.reserved.admit(port.service, port.port) {
            None => add_port(&mut servers, &port, settings, scheduler),
            Some(admitted) => {
                let (service, allowed) = (&admitted.service, &admitted.port);
                let port = ServicePort { service, port: allowed, ..port.clone() };
                add_port(&mut servers, &port, settings, scheduler);
            }
        }
    }
    servers
}

fn add_port(servers: &mut Servers, port: &ServicePort, settings: &Settings, scheduler: Scheduler) {
    for (front, reach) in port.fronts() {
        let policy = match reach {
            Reach::Cluster => port.service.internal,
            Reach::External { .. } => port.service.external,
        };
        let targets = |policy| -> BTreeMap<SocketAddr, u32> {
            let targets = port.endpoints(policy).iter().map(|endpoint| endpoint.target);
            targets.filter(|target| settings.family.holds(target.ip())).map(|t| (t, 1)).collect()
        };
        // Who asks, IPVS cannot tell: where no endpoint is here, only the cluster's own come this far.
        let mut endpoints = targets(policy);
        if endpoints.is_empty() {
            endpoints = targets(Policy::Cluster);
        }
        let server = Server {
            scheduler: scheduler.name().to_owned(),
            persistence: port.service.affinity_seconds,
            endpoints,
        };
        let own = settings.reserved.node_addresses.iter();
        let own =
            own.filter(|address| !address.is_loopback() && settings.serves_node_ports(**address));
        let addresses: Vec<IpAddr> = match front.address {
            Some(address) => vec![address],
            None => own.copied().collect(),
        };
        for address in addresses.into_iter().filter(|address| settings.family.holds(*address)) {
            let at = (port.port.protocol, SocketAddr::new(address, front.port));
            servers.entry(at).or_insert_with(|| server.clone());
        }
    }
}

/// One request to the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    AddServer(At, Server),
    /// Scheduler or persistence differ.
    SetServer(At, Server),
    RemoveServer(At),
    AddEndpoint(At, SocketAddr),
    /// Takes connections again.
    ReviveEndpoint(At, SocketAddr),
    /// Ends with its last connection.
    DrainEndpoint(At, SocketAddr),
}

/// What turns the servers that are there into the wanted ones.
pub fn actions(there: &Servers, wanted: &Servers) -> Vec<Action> {
    let mut actions = Vec::new();
    for (at, server) in wanted {
        let nothing = BTreeMap::new();
        let known = match there.get(at) {
            None => {
                actions.push(Action::AddServer(*at, server.clone()));
                &nothing
            }
            Some(known) => {
                let same = (&known.scheduler, known.persistence)
                    == (&server.scheduler, server.persistence);
                if !same {
                    actions.push(Action::SetServer(*at, server.clone()));
                }
                &known.endpoints
            }
        };
        for endpoint in server.endpoints.keys() {
            match known.get(endpoint) {
                None => actions.push(Action::AddEndpoint(*at, *endpoint)),
                Some(0) => actions.push(Action::ReviveEndpoint(*at, *endpoint)),
                Some(_) => {}
            }
        }
        // After the new ones, so that there is always somebody to send to.
        for (endpoint, weight) in known {
            if !server.endpoints.contains_key(endpoint) && *weight > 0 {
                actions.push(Action::DrainEndpoint(*at, *endpoint));
            }
        }
    }
    let gone = there.keys().filter(|at| !wanted.contains_key(at));
    actions.extend(gone.map(|at| Action::RemoveServer(*at)));
    actions
}

/// What is there after the actions: who takes nothing new stays for its last connections.
pub fn after(there: &Servers, wanted: &Servers) -> Servers {
    let mut servers = wanted.clone();
    for (at, server) in &mut servers {
        for endpoint in there.get(at).iter().flat_map(|before| before.endpoints.keys()) {
            server.endpoints.entry(*endpoint).or_insert(0);
        }
    }
    servers
}

/// Endpoints that take nothing new and wait for their last connection.
pub fn draining(there: &Servers) -> Vec<(At, SocketAddr)> {
    let of = |(at, server): (&At, &Server)| {
        let drained = server.endpoints.iter().filter(|(_, weight)| **weight == 0);
        drained.map(|(endpoint, _)| (*at, *endpoint)).collect::<Vec<_>>()
    };
    there.iter().flat_map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_touches_its_own_places_and_a_shared_one_goes_to_the_first_name() {
        let at = |n: u8, port| (Protocol::Tcp, SocketAddr::from(([10, 43, 0, n], port)));
        let mut plan = Plan::default();
        // The scheduler's name tells whose a server is.
        let set = |plan: &mut Plan, name: &str, places: &[At]| {
            let server = Server { scheduler: name.into(), persistence: None, endpoints: [].into() };
            let servers = places.iter().map(|at| (*at, server.clone())).collect();
            let touched = plan.set(Arc::new(ObjectKey::new("shop", name)), servers);
            let owner = |at| plan.servers(&[at].into()).remove(&at).map(|found| found.scheduler);
            touched.into_iter().map(|at| owner(at).unwrap_or_default()).collect::<Vec<_>>()
        };
        assert_eq!(set(&mut plan, "b", &[at(1, 80), at(2, 80)]), ["b", "b"]);
        assert_eq!(set(&mut plan, "a", &[at(1, 80)]), ["a"]);
        assert_eq!(set(&mut plan, "c", &[at(1, 80), at(2, 443)]), ["a", "c"]);
        assert_eq!(set(&mut plan, "a", &[]), ["b"]);
        assert_eq!(set(&mut plan, "b", &[]), ["c", ""]);
        assert!(plan.uses(at(2, 80).1.ip()), "another port is still there");
        assert_eq!(set(&mut plan, "c", &[]), ["", ""]);
        assert!(plan.services.is_empty() && plan.claims.is_empty() && plan.addresses.is_empty());
    }

    #[test]
    fn exact_actions() {
        let at = (Protocol::Tcp, "10.43.0.10:80".parse().unwrap());
        let other = (Protocol::Tcp, "10.43.0.11:80".parse().unwrap());
        let endpoint = |n: u8| SocketAddr::from(([10, 42, 0, n], 8080));
        let server = |persistence, endpoints: &[(u8, u32)]| Server {
            scheduler: "rr".into(),
            persistence,
            endpoints: endpoints.iter().map(|(n, weight)| (endpoint(*n), *weight)).collect(),
        };
        let there: Servers =
            [(at, server(None, &[(1, 1), (2, 0), (3, 1)])), (other, server(None, &[]))].into();
        let wanted: Servers = [(at, server(Some(60), &[(1, 1), (2, 1), (4, 1)]))].into();
        assert_eq!(
            actions(&there, &wanted),
            [
                Action::SetServer(at, wanted[&at].clone()),
                Action::ReviveEndpoint(at, endpoint(2)),
                Action::AddEndpoint(at, endpoint(4)),
                Action::DrainEndpoint(at, endpoint(3)),
                Action::RemoveServer(other),
            ]
        );
        assert_eq!(actions(&wanted, &wanted), []);
        assert_eq!(draining(&there), [(at, endpoint(2))]);

        // Who drains is remembered by changes that are not about it, so that it can take connections again.
        let one = |n| Servers::from([(at, server(None, &[(n, 1)]))]);
        let both = after(&one(1), &one(2));
        let still = after(&both, &one(2));
        assert_eq!(still[&at].endpoints, [(endpoint(1), 0), (endpoint(2), 1)].into());
        assert_eq!(
            actions(&still, &one(1)),
            [Action::ReviveEndpoint(at, endpoint(1)), Action::DrainEndpoint(at, endpoint(2))]
        );
    }
}
