//! What a name is: NXDOMAIN against an empty answer is decided here.

use std::borrow::Cow;
use std::net::IpAddr;

use super::objects::{Addresses, Protocol, Service, Slice};
use super::{Zone, reverse};
use crate::wire::Name;

pub enum Node<'a> {
    /// Not of this cluster.
    Foreign,
    /// Another name stands for it.
    Alias(Cow<'a, [u8]>),
    /// Neither it nor anything below it is there. `apex` is the label at which its zone begins.
    Missing {
        apex: usize,
    },
    Found {
        apex: usize,
        what: What<'a>,
    },
}

pub enum What<'a> {
    /// Only names below it have records.
    Branch,
    Apex,
    Version,
    /// `ns.dns.cluster.local`: this server.
    Server,
    /// A pod, or a host that is told of.
    Addresses(Vec<IpAddr>),
    /// A Service, or one port of it. `at` is the label at which the Service's own name begins.
    Service {
        service: &'a Service,
        slices: &'a [Slice],
        port: Option<PortName<'a>>,
        at: usize,
    },
    /// Endpoints of one name.
    Host {
        slices: &'a [Slice],
        label: &'a [u8],
    },
    /// Whose an address is.
    Owners(Vec<Name>),
}

/// `_http._tcp`
#[derive(Clone, Copy)]
pub struct PortName<'a> {
    pub name: &'a [u8],
    pub protocol: Protocol,
}

impl Zone {
    pub fn find<'a>(&'a self, name: &'a Name) -> Node<'a> {
        if let Some(apex) = name.below(&self.domain) {
            return match self.in_cluster(name, apex) {
                Some(Found::Alias(to)) => Node::Alias(to.into()),
                Some(Found::What(what)) => Node::Found { apex, what },
                None => Node::Missing { apex },
            };
        }
        match reverse::address(name) {
            Some(address) => self.of_address(name, address),
            None => Node::Foreign,
        }
    }

    /// True if the name has the form of one that a Service, its endpoints, its ports or a pod can have.
    pub fn could_exist(&self, name: &Name) -> bool {
        let Some(apex) = name.below(&self.domain).filter(|apex| *apex > 0) else { return false };
        match (name.label(apex - 1), apex) {
            (b"svc", ..=4) | (b"pod", ..=3) => true,
            (b"svc", 5) => name.label(0).starts_with(b"_"),
            _ => false,
        }
    }

    /// `apex`: how many labels stand before the cluster's domain.
    fn in_cluster<'a>(&'a self, name: &'a Name, apex: usize) -> Option<Found<'a>> {
        let branch = |there: bool| there.then_some(Found::What(What::Branch));
        let there = |label: usize| self.namespaces.contains(name.part(label, label + 1));
        let top = apex.checked_sub(1).map(|label| name.label(label));
        match (top, apex) {
            (None, _) => Some(Found::What(What::Apex)),
            (Some(b"svc" | b"pod" | b"dns"), 1) => branch(true),
            (Some(b"dns-version"), 1) => Some(Found::What(What::Version)),
            (Some(b"dns"), 2) if name.label(0) == b"ns" => Some(Found::What(What::Server)),
            (Some(b"svc" | b"pod"), 2) => branch(there(0)),
            (Some(b"pod"), 3) if there(1) => {
                let address = reverse::undashed(name.label(0))?;
                Some(Found::What(What::Addresses(vec![address])))
            }
            (Some(b"svc"), 3..=5) => self.of_service(name, apex - 3),
            _ => None,
        }
    }

    /// `at`: how many labels stand before the Service's own name.
    fn of_service<'a>(&'a self, name: &'a Name, at: usize) -> Option<Found<'a>> {
        let entry = self.entries.get(name.part(at, at + 2))?;
        let (service, slices) = (entry.service.as_ref()?, &entry.slices[..]);
        if let Addresses::External(to) = &service.addresses {
            return (at == 0 && to.len() > 1).then_some(Found::Alias(to));
        }
        let headless = matches!(service.addresses, Addresses::Headless);
        if headless && slices.iter().all(|slice| slice.endpoints.is_empty()) {
            return None;
        }
        let whole = |port| Some(Found::What(What::Service { service, slices, port, at }));
        match (at, name.label(0), name.label(at.saturating_sub(1))) {
            (0, ..) => whole(None),
            (1, [b'_', protocol @ ..], _) => {
                let protocol = Protocol::read(protocol).filter(|_| !protocol.is_empty())?;
                has_port(service, slices, |_, of| of == protocol)
                    .then_some(Found::What(What::Branch))
            }
            (1, label, _) => {
                let there = slices.iter().any(|slice| slice.hosts(label).next().is_some());
                there.then_some(Found::What(What::Host { slices, label }))
            }
            (2, [b'_', port @ ..], [b'_', protocol @ ..]) if !protocol.is_empty() => {
                let port = PortName { name: port, protocol: Protocol::read(protocol)? };
                let there = has_port(service, slices, |name, protocol| port.is(name, protocol));
                if there { whole(Some(port)) } else { None }
            }
            _ => None,
        }
    }

    fn of_address<'a>(&'a self, name: &'a Name, address: IpAddr) -> Node<'a> {
        let own = self.own.iter().find(|range| range.contains(&address));
        let apex = own.map_or(0, |range| name.labels().saturating_sub(reverse::zone_labels(range)));
        let owners = self.owners(address);
        if !owners.is_empty() {
            Node::Found { apex, what: What::Owners(owners) }
        } else if own.is_some() {
            Node::Missing { apex }
        } else {
            Node::Foreign
        }
    }

    fn owners(&self, address: IpAddr) -> Vec<Name> {
        let full = |labels: &[u8]| {
            let mut name = Name::joined(labels, b"\x03svc\x00")?;
            (0..self.domain.labels()).try_for_each(|label| name.push(self.domain.label(label)))?;
            Some(name)
        };
        if let Some(key) = self.by_cluster_ip.get(&address) {
            return full(key).into_iter().collect();
        }
        let mut names: Vec<Name> = Vec::new();
        for key in self.by_host.get(&address).into_iter().flatten() {
            let slices = self.entries.get(key).map(|entry| &entry.slices[..]).unwrap_or_default();
            let all = slices.iter().flat_map(|slice| slice.endpoints.iter());
            for host in all.filter(|e| e.address == address && !e.hostname.is_empty()) {
                let mut labels = vec![host.hostname.len() as u8];
                labels.extend(&host.hostname);
                labels.extend(key);
                names.extend(full(&labels).filter(|name| !names.contains(name)));
            }
        }
        if names.is_empty() {
            let label = reverse::dashed(address);
            let name = |key| full(&[&[label.len() as u8], label.as_bytes(), key].concat());
            names.extend(self.headless_at(address).filter_map(name));
            names.sort_by(|a, b| a.as_bytes().cmp(b.as_bytes()));
        }
        names
    }

    /// The headless Services with an endpoint at an address. Reverse lookups are too rare to pay for an index of all pods.
    fn headless_at(&self, address: IpAddr) -> impl Iterator<Item = &[u8]> {
        let is_headless = |service: &Service| matches!(service.addresses, Addresses::Headless);
        let has_it = move |slice: &Slice| slice.endpoints.iter().any(|e| e.address == address);
        let all = self.entries.iter().filter(move |(_, entry)| {
            entry.service.as_ref().is_some_and(is_headless) && entry.slices.iter().any(has_it)
        });
        all.map(|(key, _)| &key[..])
    }
}

enum Found<'a> {
    Alias(&'a [u8]),
    What(What<'a>),
}

impl PortName<'_> {
    pub fn is(&self, name: &[u8], protocol: Protocol) -> bool {
        !name.is_empty() && self.name == name && self.protocol == protocol
    }
}

/// A headless Service has the ports that its endpoints say.
fn has_port(service: &Service, slices: &[Slice], is: impl Fn(&[u8], Protocol) -> bool) -> bool {
    let named = |ports: &[super::objects::Port]| {
        ports.iter().any(|port| !port.name.is_empty() && is(&port.name, port.protocol))
    };
    match service.addresses {
        Addresses::Headless => {
            slices.iter().any(|slice| !slice.endpoints.is_empty() && named(&slice.ports))
        }
        _ => named(&service.ports),
    }
}

impl Slice {
    /// The addresses of the endpoints that go by a label.
    pub fn hosts<'a>(&'a self, label: &'a [u8]) -> impl Iterator<Item = IpAddr> + 'a {
        let address = reverse::undashed(label);
        let goes = move |endpoint: &&super::objects::Endpoint| match endpoint.hostname.is_empty() {
            true => Some(endpoint.address) == address,
            false => *endpoint.hostname == *label,
        };
        self.endpoints.iter().filter(goes).map(|endpoint| endpoint.address)
    }
}
