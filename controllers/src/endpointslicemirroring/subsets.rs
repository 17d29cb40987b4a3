//! The subsets of an Endpoints object in their canonical form, as upstream's `RepackSubsets`
//! has it: an address stands once for each port, ports with the same addresses stand together,
//! and who is said to be both ready and not ready is not ready. Pure.
//!
//! ```text
//!   {1.1.1.1} × {80}                          {1.1.1.1} × {80, 443}
//!   {1.1.1.1, 2.2.2.2 not ready} × {9}   ─▶   {1.1.1.1, 2.2.2.2 not ready} × {9}
//!   {1.1.1.1} × {443}
//! ```
//!
//! Addresses times ports may be far more than the object is large, so they are never all
//! written out: each set of ports is looked at by itself, and `Limits` end it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};

use skiff_proto::model::{EndpointAddress, EndpointPort, EndpointSubset};

use crate::backends::members::port_key;
use crate::caches::pod::protocol;

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Of each canonical subset.
    pub subset_addresses: usize,
    /// Of all of them.
    pub addresses: usize,
}

/// What is left of an Endpoints object, and what was not taken.
#[derive(Debug, Default, PartialEq)]
pub struct Repacked<'a> {
    pub subsets: Vec<Subset<'a>>,
    /// Addresses that are no IP.
    pub invalid: usize,
    /// Addresses beyond the limits, and those that are no IP.
    pub skipped: usize,
}

#[derive(Debug, PartialEq)]
pub struct Subset<'a> {
    /// In order; none: all ports.
    pub ports: Vec<EndpointPort>,
    /// In order.
    pub members: Vec<Member<'a>>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Member<'a> {
    pub ip: IpAddr,
    pub address: &'a EndpointAddress,
    pub ready: bool,
}

/// What tells addresses apart: the IP, or its text if it is none, and the uid behind it.
type AddressKey<'a> = (Option<IpAddr>, &'a str, &'a str);
/// The addresses of one set of ports, and whether they are ready.
type Addresses<'a> = BTreeMap<AddressKey<'a>, (&'a EndpointAddress, bool)>;

pub fn repack(subsets: &[EndpointSubset], limits: Limits) -> Repacked<'_> {
    let mut repacked = Repacked::default();
    // All ports are not joined to some.
    let mut known: HashMap<(bool, Vec<(AddressKey<'_>, bool)>), usize> = HashMap::new();
    let mut left = limits.addresses;
    for (ports, of) in ports_by_subsets(subsets) {
        if left == 0 {
            let sizes = of.iter().map(|at| {
                let subset = &subsets[*at];
                subset.addresses.len() + subset.not_ready_addresses.len()
            });
            repacked.skipped += sizes.sum::<usize>();
            continue;
        }
        let addresses = addresses(of.iter().map(|at| &subsets[*at]));
        let told = addresses.iter().map(|(key, (_, ready))| (*key, *ready)).collect();
        let key = (ports.is_empty(), told);
        if let Some(same) = known.get(&key).and_then(|at| repacked.subsets.get_mut(*at)) {
            same.ports.extend(ports);
            continue;
        }
        known.insert(key, repacked.subsets.len());
        let room = left.min(limits.subset_addresses);
        let members = members(&addresses, room, &mut repacked);
        left -= members.len();
        repacked.subsets.push(Subset { ports, members });
    }
    for subset in &mut repacked.subsets {
        subset.ports.sort_by(|a, b| port_key(a).cmp(&port_key(b)));
    }
    repacked
}

/// Each port with the subsets that have it; ports of the same subsets together. Those without
/// any port stand for all ports.
fn ports_by_subsets(subsets: &[EndpointSubset]) -> Vec<(Vec<EndpointPort>, Vec<usize>)> {
    let mut seen: HashMap<Option<PortKey<'_>>, usize> = HashMap::new();
    let mut ports: Vec<(Option<EndpointPort>, Vec<usize>)> = Vec::new();
    for (at, subset) in subsets.iter().enumerate() {
        let own = subset.ports.iter().map(Some);
        for port in own.chain(subset.ports.is_empty().then_some(None)) {
            let place = *seen.entry(port.map(key_of)).or_insert_with(|| {
                ports.push((port.map(canonical), Vec::new()));
                ports.len() - 1
            });
            let of = &mut ports[place].1;
            if of.last() != Some(&at) {
                of.push(at);
            }
        }
    }
    let mut groups: Vec<(Vec<EndpointPort>, Vec<usize>)> = Vec::new();
    let mut places: HashMap<(bool, Vec<usize>), usize> = HashMap::new();
    for (port, of) in ports {
        let place = *places.entry((port.is_none(), of.clone())).or_insert_with(|| {
            groups.push((Vec::new(), of));
            groups.len() - 1
        });
        groups[place].0.extend(port);
    }
    groups
}

type PortKey<'a> = (&'a str, &'a str, u16, Option<&'a str>);

fn key_of(port: &EndpointPort) -> PortKey<'_> {
    (&port.name, protocol(&port.protocol), port.port, port.app_protocol.as_deref())
}

fn canonical(port: &EndpointPort) -> EndpointPort {
    EndpointPort { protocol: protocol(&port.protocol).to_owned(), ..port.clone() }
}

fn addresses<'a>(subsets: impl Iterator<Item = &'a EndpointSubset>) -> Addresses<'a> {
    let mut addresses = Addresses::new();
    for subset in subsets {
        let ready = subset.addresses.iter().map(|address| (address, true));
        let not_ready = subset.not_ready_addresses.iter().map(|address| (address, false));
        for (address, ready) in ready.chain(not_ready) {
            let uid = address.target_ref.as_ref().map_or("", |about| &about.uid);
            let ip = parse(&address.ip);
            let text = if ip.is_some() { "" } else { address.ip.as_str() };
            let entry = addresses.entry((ip, text, uid)).or_insert((address, ready));
            entry.1 &= ready;
        }
    }
    addresses
}

/// As many as there is room for, ready ones first, in order.
fn members<'a>(
    addresses: &Addresses<'a>,
    room: usize,
    repacked: &mut Repacked<'_>,
) -> Vec<Member<'a>> {
    let mut chosen = HashSet::new();
    for wanted in [true, false] {
        for (key, _) in addresses.iter().filter(|(_, (_, ready))| *ready == wanted) {
            if chosen.len() == room {
                break;
            }
            if key.0.is_some() {
                chosen.insert(*key);
            } else {
                repacked.invalid += 1;
            }
        }
    }
    repacked.skipped += addresses.len() - chosen.len();
    let chosen = addresses.iter().filter(|(key, _)| chosen.contains(*key));
    chosen
        .filter_map(|((ip, ..), (address, ready))| {
            Some(Member { ip: (*ip)?, address, ready: *ready })
        })
        .collect()
}

/// As Go's sloppy parser, which upstream uses here: leading zeros are decimal, and an IPv4
/// address in IPv6's clothes is one of IPv4.
fn parse(text: &str) -> Option<IpAddr> {
    let exact = text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    exact.or_else(|| {
        let parts: Vec<u8> =
            text.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        let octets: [u8; 4] = parts.try_into().ok()?;
        let signed = text.bytes().any(|byte| byte == b'+');
        (!signed).then(|| Ipv4Addr::from(octets).into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use skiff_client::testing::random;

    const LIMITS: Limits = Limits { subset_addresses: 1000, addresses: 20_000 };

    fn subsets(json: Value) -> Vec<EndpointSubset> {
        serde_json::from_value(json).expect("subsets")
    }

    /// `1.1.1.1,2.2.2.2! on a:80/TCP`; `!` is not ready.
    fn text(repacked: &Repacked<'_>) -> Vec<String> {
        let member = |m: &Member<'_>| format!("{}{}", m.ip, if m.ready { "" } else { "!" });
        let port = |p: &EndpointPort| format!("{}:{}/{}", p.name, p.port, p.protocol);
        let each = repacked.subsets.iter().map(|subset| {
            let members: Vec<String> = subset.members.iter().map(member).collect();
            let ports: Vec<String> = subset.ports.iter().map(port).collect();
            format!("{} on {}", members.join(","), ports.join(","))
        });
        each.collect()
    }

    #[track_caller]
    fn check(json: Value, expected: &[&str]) {
        assert_eq!(text(&repack(&subsets(json), LIMITS)), expected);
    }

    #[test]
    fn ports_with_the_same_addresses_stand_together() {
        let one = json!([{"ip": "1.1.1.1"}]);
        check(
            json!([
                {"addresses": one, "ports": [{"name": "b", "port": 80}]},
                {"addresses": one, "notReadyAddresses": [{"ip": "2.2.2.2"}], "ports": [{"name": "c", "port": 9}]},
                {"addresses": one, "ports": [{"name": "a", "port": 443, "protocol": "TCP"}]},
            ]),
            &["1.1.1.1 on a:443/TCP,b:80/TCP", "1.1.1.1,2.2.2.2! on c:9/TCP"],
        );
    }

    #[test]
    fn a_port_has_the_addresses_of_all_its_subsets() {
        let ports = json!([{"port": 80}]);
        check(
            json!([
                {"addresses": [{"ip": "10.0.0.10"}, {"ip": "10.0.0.2"}], "ports": ports},
                {"addresses": [{"ip": "10.0.0.2"}], "notReadyAddresses": [{"ip": "10.0.0.10"}], "ports": ports},
            ]),
            &["10.0.0.2,10.0.0.10! on :80/TCP"],
        );
    }

    #[test]
    fn no_ports_are_all_ports() {
        check(
            json!([{"addresses": [{"ip": "1.1.1.1"}]}, {"addresses": [{"ip": "1.1.1.1"}], "ports": [{"port": 1}]}]),
            &["1.1.1.1 on ", "1.1.1.1 on :1/TCP"],
        );
    }

    #[test]
    fn addresses_are_read_as_go_reads_them() {
        for (text, expected) in [
            ("010.000.0.008", Some("10.0.0.8")),
            ("::ffff:10.0.0.8", Some("10.0.0.8")),
            ("fd00::0:1", Some("fd00::1")),
            ("10.0.0.+8", None),
            ("10.0.0.256", None),
            ("10.0.0", None),
            ("host", None),
            ("", None),
        ] {
            let parsed = parse(text).map(|ip| ip.to_string());
            assert_eq!(parsed.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn ready_ones_are_taken_first_and_what_is_left_is_counted() {
        let address = |n: usize| json!({"ip": format!("10.0.{}.{}", n / 250, n % 250)});
        let all: Vec<Value> = (0..1200).map(address).collect();
        let subset = json!([{
            "notReadyAddresses": all[..600], "addresses": all[600..], "ports": [{"port": 80}]
        }, {"addresses": [{"ip": "x"}, {"ip": "1.1.1.1"}], "ports": [{"port": 81}]}]);
        let subsets = subsets(subset);
        let repacked = repack(&subsets, LIMITS);
        let ready = |ready| repacked.subsets[0].members.iter().filter(|m| m.ready == ready).count();
        assert_eq!((ready(true), ready(false)), (600, 400));
        assert_eq!((repacked.invalid, repacked.skipped), (1, 201));
    }

    /// Each port in two subsets, one of which is large: a hundred million pairs if written out.
    #[test]
    fn crossed_subsets_are_bounded() {
        let address =
            |n: usize| json!({"ip": format!("10.{}.{}.{}", n / 62500, n / 250 % 250, n % 250)});
        let port = |n: usize| json!({"name": format!("p{n}"), "port": n + 1});
        let mut all = vec![json!({
            "addresses": (0..10_000).map(address).collect::<Vec<_>>(),
            "ports": (0..10_000).map(port).collect::<Vec<_>>(),
        })];
        all.extend(
            (0..10_000).map(|n| json!({"addresses": [address(20_000 + n)], "ports": [port(n)]})),
        );
        let subsets = subsets(all.into());
        let repacked = repack(&subsets, LIMITS);
        let taken: usize = repacked.subsets.iter().map(|subset| subset.members.len()).sum();
        assert_eq!((taken, repacked.subsets.len()), (20_000, 20));
        assert!(repacked.skipped > 90_000_000, "{}", repacked.skipped);
    }

    /// What the canonical form is for: the same pairs of address and port, each once.
    #[test]
    fn every_pair_is_kept() {
        random::check_seeds(|random| {
            let mut all = Vec::new();
            for _ in 0..1 + random.below(4) {
                let mut pick = |count: u64| -> Vec<u64> {
                    (0..random.below(count)).map(|_| random.below(4)).collect()
                };
                let (ready, not, ports) = (pick(4), pick(3), pick(4));
                let ips = |list: &[u64]| -> Vec<Value> {
                    list.iter().map(|n| json!({"ip": format!("10.0.0.{n}")})).collect()
                };
                let ports: Vec<Value> = ports.iter().map(|n| json!({"port": n + 1})).collect();
                all.push(json!({"addresses": ips(&ready), "notReadyAddresses": ips(&not), "ports": ports}));
            }
            let subsets = subsets(all.into());
            let mut expected: BTreeMap<(String, u16), bool> = BTreeMap::new();
            for subset in &subsets {
                let ports: Vec<u16> = subset.ports.iter().map(|p| p.port).collect();
                let ports = if ports.is_empty() { vec![0] } else { ports };
                let ready = subset.addresses.iter().map(|a| (a, true));
                let all = ready.chain(subset.not_ready_addresses.iter().map(|a| (a, false)));
                for (address, ready) in all {
                    for port in &ports {
                        *expected.entry((address.ip.clone(), *port)).or_insert(true) &= ready;
                    }
                }
            }
            let repacked = repack(&subsets, LIMITS);
            let mut found = BTreeMap::new();
            for subset in &repacked.subsets {
                let ports: Vec<u16> = subset.ports.iter().map(|p| p.port).collect();
                let ports = if ports.is_empty() { vec![0] } else { ports };
                for member in &subset.members {
                    for port in &ports {
                        let twice = found.insert((member.ip.to_string(), *port), member.ready);
                        assert_eq!(twice, None, "a pair stands twice");
                    }
                }
            }
            assert_eq!(found, expected);
        });
    }
}
