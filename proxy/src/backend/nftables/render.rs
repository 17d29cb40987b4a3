//! A Service as elements of the ruleset's maps. Pure.

use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use skiff_proto::ObjectKey;

use crate::backend::nftables::element::{Element, Key, Scope, Value, Verdict};
use crate::backend::nftables::ruleset::{Balancing, LOCAL_SLOTS, MOST_ENDPOINTS, drawn_slots};
use crate::model::range::Range;
use crate::model::settings::{Family, Settings};
use crate::model::table::{Reach, ServicePort, Table};
use crate::model::{Endpoint, Front, Policy};

/// What one Service has in the maps, in the order of its keys.
pub type Elements = BTreeMap<Key, Value>;

/// A Service rendered, with what it asks for and does not get, in words.
#[derive(Clone, Debug, Default)]
pub struct Rendered {
    pub elements: Elements,
    pub refused: Vec<String>,
}

/// Renders one Service for a family. Endpoints keep the slots that they have in `before`, so that few elements change. A front that
/// `is_taken` by another Service is left out.
pub fn render(
    table: &Table,
    key: &ObjectKey,
    (settings, balancing): (&Settings, Balancing),
    before: &[Element],
    is_taken: impl Fn(&Front) -> Option<String>,
) -> Rendered {
    let rendered = Rendered::default();
    let mut service = Service { settings, balancing, before, is_taken: &is_taken, rendered };
    for port in table.ports_of(key) {
        match settings.reserved.admit(port.service, port.port) {
            None => service.port(&port),
            Some(admitted) => {
                service.rendered.refused.extend(admitted.refused);
                let (of, allowed) = (&admitted.service, &admitted.port);
                service.port(&ServicePort { service: of, port: allowed, ..port.clone() });
            }
        }
    }
    let own = table.hairpin_addresses(key).filter(|address| settings.family.holds(*address));
    for address in own {
        service.put(Key::Hairpin(address), Value::Member);
    }
    service.rendered
}

struct Service<'a> {
    settings: &'a Settings,
    balancing: Balancing,
    before: &'a [Element],
    is_taken: &'a dyn Fn(&Front) -> Option<String>,
    rendered: Rendered,
}

/// A port's endpoints of this family.
struct Targets {
    all: Vec<SocketAddr>,
    local: Vec<SocketAddr>,
}

impl Targets {
    /// A service that nobody serves is refused at once. One that is only not served here, under the policy Local, is
    /// dropped: a load balancer that probes nodes must not take an answer for an answer.
    fn route(&self, policy: Policy, balancing: Balancing) -> Verdict {
        let slots = |targets: &[SocketAddr]| match balancing {
            Balancing::Rules => drawn_slots(targets.len()),
            Balancing::Ipvs => 1,
        };
        match policy {
            _ if self.all.is_empty() => Verdict::Refuse,
            Policy::Cluster => Verdict::All(slots(&self.all)),
            Policy::Local if self.local.is_empty() => Verdict::Drop,
            Policy::Local => Verdict::Local(slots(&self.local)),
        }
    }
}

impl Service<'_> {
    fn put(&mut self, key: Key, value: Value) {
        self.rendered.elements.insert(key, value);
    }

    fn port(&mut self, port: &ServicePort) {
        let of_family = |endpoints: &[Endpoint]| -> Vec<SocketAddr> {
            let targets = endpoints.iter().map(|endpoint| endpoint.target);
            let targets = targets.filter(|target| self.settings.family.holds(target.ip()));
            targets.take(usize::from(MOST_ENDPOINTS)).collect()
        };
        let targets = Targets { all: of_family(&port.cluster), local: of_family(&port.local) };
        if port.cluster.len() > usize::from(MOST_ENDPOINTS) {
            let words = format!("port {}: more than {MOST_ENDPOINTS} endpoints", port.port.port);
            self.rendered.refused.push(words);
        }
        let external: &[(Scope, Policy)] = match port.service.external {
            Policy::Cluster => &[(Scope::External, Policy::Cluster)],
            Policy::Local => &[(Scope::Service, Policy::Cluster), (Scope::Local, Policy::Local)],
        };
        for (front, reach) in port.fronts() {
            let is_of_family =
                front.address.is_none_or(|address| self.settings.family.holds(address));
            if !is_of_family || !self.has(&front) {
                continue;
            }
            match reach {
                Reach::Cluster => {
                    self.front(port, front, &[(Scope::Service, port.service.internal)], &targets);
                }
                Reach::External { .. } => self.front(port, front, external, &targets),
            }
            if let Some(address) = front.address
                && (reach == Reach::Cluster || self.is_bound_here(address))
            {
                self.put(Key::ServiceAddress(address), Value::Member);
            }
            if reach == (Reach::External { restricted: true }) {
                self.restrict(front, &port.service.source_ranges);
            }
        }
    }

    /// Whether the node has an address only for its service.
    fn is_bound_here(&self, address: IpAddr) -> bool {
        self.balancing == Balancing::Ipvs
            && !self.settings.reserved.node_addresses.contains(&address)
    }

    /// Whether the front is this Service's, and not rendered yet.
    fn has(&mut self, front: &Front) -> bool {
        if self.is_routed(front) {
            return false;
        }
        let Some(other) = (self.is_taken)(front) else { return true };
        let at = match front.address {
            Some(address) => format!("address {address}, port"),
            None => "nodePort".to_owned(),
        };
        self.rendered.refused.push(format!("{at} {}: already used by Service {other}", front.port));
        false
    }

    fn is_routed(&self, front: &Front) -> bool {
        let scopes = [Scope::Local, Scope::Service, Scope::External];
        scopes.iter().any(|scope| self.rendered.elements.contains_key(&Key::Route(*scope, *front)))
    }

    fn front(
        &mut self,
        port: &ServicePort,
        front: Front,
        routes: &[(Scope, Policy)],
        targets: &Targets,
    ) {
        for (scope, policy) in routes {
            let verdict = targets.route(*policy, self.balancing);
            self.put(Key::Route(*scope, front), Value::Verdict(verdict));
            match verdict {
                _ if self.balancing == Balancing::Ipvs => {}
                Verdict::All(_) => self.seat(front, 0, &targets.all),
                Verdict::Local(_) => self.seat(front, LOCAL_SLOTS, &targets.local),
                _ => {}
            }
        }
        let affinity = port.service.affinity_seconds;
        if let Some(seconds) = affinity.filter(|_| self.balancing == Balancing::Rules) {
            let value = match self.settings.family {
                Family::Ipv4 => Value::Verdict(Verdict::Remember(seconds.max(1))),
                Family::Ipv6 => Value::Member,
            };
            self.put(Key::Affinity(front), value);
        }
    }

    /// Gives each endpoint one of the slots from `first` on.
    fn seat(&mut self, front: Front, first: u16, targets: &[SocketAddr]) {
        let start = self.before.partition_point(|(key, _)| *key < Key::Slot(front, first));
        let seated = self.before[start..].iter().zip(first..).map_while(|((key, value), slot)| {
            match (key, value) {
                (key, Value::Endpoint(address, port)) if *key == Key::Slot(front, slot) => {
                    Some(SocketAddr::new(*address, *port))
                }
                _ => None,
            }
        });
        let seated: Vec<SocketAddr> = seated.collect();
        for (slot, target) in (first..).zip(reseat(&seated, targets)) {
            self.put(Key::Slot(front, slot), Value::endpoint(target));
        }
    }

    /// Ranges within others are left out: the kernel's set has no room for both.
    fn restrict(&mut self, front: Front, prefixes: &[String]) {
        self.put(Key::Restricted(front), Value::Member);
        let of_family = prefixes.iter().filter(|prefix| self.settings.holds_prefix(prefix));
        let ranges: HashSet<Range> = of_family.filter_map(|text| Range::of_prefix(text)).collect();
        for range in &ranges {
            if !ranges.iter().any(|other| other != range && other.holds(range)) {
                self.put(Key::SourceRange(front, *range), Value::Member);
            }
        }
    }
}

/// Who has a seat within the new number of them keeps it; the others take those that are free.
fn reseat(seated: &[SocketAddr], wanted: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut standing: HashSet<SocketAddr> = wanted.iter().copied().collect();
    let keeps = |target: &SocketAddr| standing.remove(target).then_some(*target);
    let mut seats: Vec<Option<SocketAddr>> = seated.iter().take(wanted.len()).map(keeps).collect();
    seats.resize(wanted.len(), None);
    let mut others = wanted.iter().filter(|target| standing.contains(target)).copied();
    seats.into_iter().filter_map(|seat| seat.or_else(|| others.next())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_seats_change() {
        let seats = |numbers: &[u16]| -> Vec<SocketAddr> {
            numbers.iter().map(|port| SocketAddr::from(([10, 42, 0, 5], *port))).collect()
        };
        for (seated, wanted, expect) in [
            (&[][..], &[3, 1, 2][..], &[3, 1, 2][..]),
            (&[1, 2, 3], &[1, 3], &[1, 3]),
            (&[1, 2, 3, 4], &[2, 3, 4], &[4, 2, 3]),
            (&[1, 2, 3], &[1, 3, 7], &[1, 7, 3]),
            (&[4, 2], &[2, 4, 6], &[4, 2, 6]),
            (&[1, 2], &[], &[]),
        ] {
            assert_eq!(
                reseat(&seats(seated), &seats(wanted)),
                seats(expect),
                "{seated:?} {wanted:?}"
            );
        }
    }
}
