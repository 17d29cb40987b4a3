//! The section `ipam` as host-local reads it, with what a call asks for on top.

use std::net::IpAddr;
use std::path::PathBuf;

use super::{DEFAULT_DATA_DIR, argument, parse_ip};
use crate::addr::Cidr;
use crate::gojson::{Faults, Fields, Node, cut};
use crate::ipam::range::{Range, RangeSet};
use crate::ipam::{IpamConf, RouteConf};
use crate::version::before_0_3;

/// The highest value of the kernel's unsigned 32 bits, for metrics and tables.
const U32_MAX: i64 = u32::MAX as i64;

struct RawRange {
    place: String,
    subnet: Option<Cidr>,
    start: Option<IpAddr>,
    end: Option<IpAddr>,
    gateway: Option<IpAddr>,
}

/// None for a network without addresses: no `ipam`, or one without a type.
pub fn read(
    root: &Fields<'_>,
    runtime: &Fields<'_>,
    call: &Fields<'_>,
    args: &[(String, String)],
    faults: &mut Faults,
) -> Option<IpamConf> {
    let ipam = root.object("ipam", faults);
    let plugin = ipam.text("type", faults).unwrap_or_default();
    if plugin.is_empty() {
        return None;
    }
    if plugin != "host-local" {
        let plugin = cut(plugin);
        faults.push(format!("ipam.type: {plugin:?} is not built in; use \"host-local\""));
        return None;
    }
    let sets = read_sets(&ipam, runtime, faults);
    let old = before_0_3(root.text("cniVersion", faults).unwrap_or_default());
    let of_family = |ipv4: bool| sets.iter().filter(|set| set.is_ipv4() == Some(ipv4)).count();
    if old && (of_family(true) > 1 || of_family(false) > 1) {
        let fault =
            "ipam.ranges: before CNI 0.3.0 a container can have only one address per IP family";
        faults.push(fault.to_owned());
    }
    let requested = requested_addresses(runtime, call, args, faults);
    check_requested(&requested, &sets, faults);
    let resolv_conf = ipam.text("resolvConf", faults).filter(|path| !path.is_empty());
    Some(IpamConf {
        data_dir: data_dir(&ipam, faults),
        sets,
        routes: read_routes(&ipam, faults),
        requested,
        resolv_conf: resolv_conf.map(PathBuf::from),
    })
}

/// Where the leases lie; an empty path is none.
pub fn data_dir(ipam: &Fields<'_>, faults: &mut Faults) -> PathBuf {
    let named = ipam.text("dataDir", faults).filter(|path| !path.is_empty());
    PathBuf::from(named.unwrap_or(DEFAULT_DATA_DIR))
}

/// `routes` of `ipam`, and of a result.
pub fn read_routes(fields: &Fields<'_>, faults: &mut Faults) -> Vec<RouteConf> {
    let list = fields.objects("routes", faults);
    list.iter().filter_map(|route| read_route(route, faults)).collect()
}

fn read_route(route: &Fields<'_>, faults: &mut Faults) -> Option<RouteConf> {
    let dst: Option<Cidr> = route.parsed("dst", "address with a prefix length", faults);
    if route.is_blank("dst") {
        faults.push(format!("{} is missing", route.place("dst")));
    }
    let gw: Option<IpAddr> = route.parsed("gw", "IP address", faults);
    // Zero is Go's "not given" for these.
    let mut metric = |key: &str| {
        let value = route.bounded::<u32>(key, 0..=U32_MAX, faults);
        value.filter(|value| *value != 0)
    };
    let (mtu, advmss, priority, table) =
        (metric("mtu"), metric("advmss"), metric("priority"), metric("table"));
    let scope = route.bounded("scope", 0..=255, faults);
    let (dst, gw) = (dst?, gw.map(|gw| gw.to_canonical()));
    if gw.is_some_and(|gw| gw.is_ipv4() != dst.is_ipv4()) {
        faults.push(format!("{}: not in the same IP family as {dst}", route.place("gw")));
    }
    Some(RouteConf { dst, gw, mtu, advmss, priority, table, scope })
}

/// One address comes from each set. The `ipRanges` capability comes first, then the old single range, then `ranges`.
fn read_sets(ipam: &Fields<'_>, runtime: &Fields<'_>, faults: &mut Faults) -> Vec<RangeSet> {
    let mut groups: Vec<(String, Vec<Fields<'_>>)> = Vec::new();
    let named = |place: String, groups: Vec<Vec<_>>| -> Vec<_> {
        let place = |(index, group)| (format!("{place}[{index}]"), group);
        groups.into_iter().enumerate().map(place).collect()
    };
    groups.extend(named(runtime.place("ipRanges"), read_capability(runtime, faults)));
    if ipam.get("subnet").is_some() {
        groups.push((ipam.path().to_owned(), vec![ipam.clone()]));
    }
    groups.extend(named(ipam.place("ranges"), ipam.nested("ranges", faults)));
    if groups.is_empty() {
        faults.push("ipam.ranges: at least one range is needed".to_owned());
    }
    let mut sets: Vec<(String, RangeSet)> = Vec::new();
    for (place, group) in groups {
        let set = read_set(&place, &group, faults);
        if let Some((other, _)) = sets.iter().find(|(_, other)| other.overlaps(&set)) {
            faults.push(format!("{place} overlaps {other}"));
        }
        sets.push((place, set));
    }
    sets.into_iter().map(|(_, set)| set).collect()
}

/// The convention has a list of sets; containerd's library writes a plain list, which is a set each.
fn read_capability<'a>(runtime: &Fields<'a>, faults: &mut Faults) -> Vec<Vec<Fields<'a>>> {
    let is_plain = |node: &Node| matches!(node, Node::Object(_));
    match runtime.get("ipRanges") {
        Some(Node::List(list)) if !list.is_empty() && list.iter().all(is_plain) => {
            runtime.objects("ipRanges", faults).into_iter().map(|range| vec![range]).collect()
        }
        _ => runtime.nested("ipRanges", faults),
    }
}

fn read_set(place: &str, group: &[Fields<'_>], faults: &mut Faults) -> RangeSet {
    let mut set = RangeSet::default();
    if group.is_empty() {
        faults.push(format!("{place} is empty"));
    }
    for fields in group {
        let raw = read_range(fields, faults);
        let (Some(subnet), place) = (raw.subnet, &raw.place) else { continue };
        match Range::new(subnet, raw.start, raw.end, raw.gateway) {
            Ok(range)
                if set.ranges.iter().any(|other| other.subnet.is_ipv4() != subnet.is_ipv4()) =>
            {
                faults.push(format!(
                    "{place}: {} is not in the same IP family as the rest of its set",
                    range.subnet
                ));
            }
            Ok(range) if set.ranges.iter().any(|other| other.overlaps(&range)) => {
                faults.push(format!("{place} overlaps another range of its set"));
            }
            Ok(range) => set.ranges.push(range),
            Err(fault) => faults.push(format!("{place}: {fault}")),
        }
    }
    set
}

fn read_range(fields: &Fields<'_>, faults: &mut Faults) -> RawRange {
    let subnet = fields.parsed("subnet", "address with a prefix length", faults);
    if fields.is_blank("subnet") {
        faults.push(format!("{} is missing", fields.place("subnet")));
    }
    let mut address = |key: &str| {
        let address: Option<IpAddr> = fields.parsed(key, "IP address", faults);
        address.map(|address| address.to_canonical())
    };
    RawRange {
        place: fields.path().to_owned(),
        start: address("rangeStart"),
        end: address("rangeEnd"),
        gateway: address("gateway"),
        subnet,
    }
}

fn requested_addresses(
    runtime: &Fields<'_>,
    call: &Fields<'_>,
    args: &[(String, String)],
    faults: &mut Faults,
) -> Vec<IpAddr> {
    let mut texts: Vec<String> = argument(args, "IP").map(str::to_owned).into_iter().collect();
    texts.extend(call.texts("ips", faults));
    texts.extend(runtime.texts("ips", faults));
    let mut addresses = Vec::new();
    for text in texts {
        let parsed = match text.contains('/') {
            true => text.parse::<Cidr>().ok().map(|cidr| cidr.addr().to_canonical()),
            false => parse_ip(&text),
        };
        match parsed {
            // The same wish by two ways is one wish.
            Some(address) if addresses.contains(&address) => {}
            Some(address) => addresses.push(address),
            None => faults.push(format!("requested address {:?} is not an IP address", cut(&text))),
        }
    }
    addresses
}

/// Every wish must be met: one address a set, in a range, and not the gateway's.
fn check_requested(requested: &[IpAddr], sets: &[RangeSet], faults: &mut Faults) {
    let mut met: Vec<(usize, IpAddr)> = Vec::new();
    for address in requested {
        let Some(index) = sets.iter().position(|set| set.contains(*address)) else {
            faults.push(format!("requested address {address} is in none of the ranges"));
            continue;
        };
        let range = sets[index].range_of(*address);
        if let Some(range) = range.filter(|range| range.gateway == *address) {
            let subnet = range.subnet;
            faults.push(format!("requested address {address} is the gateway of {subnet}"));
        }
        if let Some((_, other)) = met.iter().find(|(theirs, _)| *theirs == index) {
            faults.push(format!(
                "requested addresses {other} and {address} are in the same range set, {}, which allocates only one address",
                sets[index]
            ));
        }
        met.push((index, *address));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::conf::BridgeConf;
    use crate::error::CniError;

    fn faults(ipam: Value, more: Value) -> Vec<String> {
        let mut value = json!({"cniVersion": "1.0.0", "name": "pods", "ipam": ipam});
        value["ipam"]["type"] = json!("host-local");
        for (key, more) in more.as_object().unwrap() {
            value[key] = more.clone();
        }
        match BridgeConf::read(&Node::from(&value), &[]) {
            Err(CniError::BadConfig(faults)) => faults,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_wish_that_cannot_be_met_says_why() {
        let two = json!({"ranges": [[{"subnet": "10.1.0.0/24"}, {"subnet": "10.2.0.0/24"}], [{"subnet": "fd00::/64"}]]});
        let ask = |ips: &[&str]| faults(two.clone(), json!({"runtimeConfig": {"ips": ips}}));
        assert!(
            ask(&["10.1.0.7", "10.2.0.8/24"])[0]
                .contains("10.1.0.7 and 10.2.0.8 are in the same range set")
        );
        assert_eq!(
            ask(&["10.1.0.1"])[0],
            "requested address 10.1.0.1 is the gateway of 10.1.0.0/24"
        );
        assert!(ask(&["10.3.0.1"])[0].contains("in none of the ranges"));
        assert!(ask(&[""])[0].contains("is not an IP address"));
        assert!(ask(&["10.1.0.7/33"])[0].contains("is not an IP address"));
    }

    #[test]
    fn equal_wishes_are_one() {
        let value = json!({"name": "pods", "args": {"cni": {"ips": ["10.1.0.7", "fd00::7"]}},
            "runtimeConfig": {"ips": ["10.1.0.7/24", "::ffff:10.1.0.7"]},
            "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.1.0.0/24"}], [{"subnet": "fd00::/64"}]]}});
        let args = [("IP".to_owned(), "10.1.0.7".to_owned())];
        let conf = BridgeConf::read(&Node::from(&value), &args).unwrap();
        assert_eq!(conf.ipam.unwrap().requested.len(), 2);
    }

    #[test]
    fn routes_with_everything_and_with_faults() {
        let value = json!({"name": "pods", "ipam": {"type": "host-local", "subnet": "10.1.0.0/24", "routes": [
            {"dst": "10.7.0.9/16", "gw": "10.1.0.9", "mtu": 1300, "advmss": 1200, "priority": 5, "table": 100, "scope": 0},
            {"dst": "10.8.0.0/16", "gw": "", "mtu": 0, "priority": null}]}});
        let routes = BridgeConf::read(&Node::from(&value), &[]).unwrap().ipam.unwrap().routes;
        let full = &routes[0];
        assert_eq!(full.dst.to_string(), "10.7.0.9/16", "told as it was written");
        assert_eq!((full.mtu, full.advmss, full.priority), (Some(1300), Some(1200), Some(5)));
        assert_eq!((full.table, full.scope), (Some(100), Some(0)));
        assert_eq!(routes[1], RouteConf::new("10.8.0.0/16".parse().unwrap(), None));
        let bad = json!({"subnet": "10.1.0.0/24", "routes": [{}, {"dst": "10.0.0.0"}, {"dst": "10.0.0.0/8", "gw": "::1"},
            {"dst": "10.0.0.0/8", "mtu": -1}, {"dst": "10.0.0.0/8", "scope": 256}]});
        let found = faults(bad, json!({}));
        assert_eq!(found.len(), 5, "{found:#?}");
        assert_eq!(found[0], "ipam.routes[0].dst is missing");
    }

    #[test]
    fn ranges_as_containerds_library_writes_them() {
        let value = json!({"name": "pods", "ipam": {"type": "host-local"}, "runtimeConfig": {"ipRanges": [
            {"Subnet": "10.1.0.0/24", "RangeStart": "10.1.0.9", "RangeEnd": "", "Gateway": ""},
            {"Subnet": "fd00::/64", "RangeStart": "", "RangeEnd": "", "Gateway": ""}]}});
        let sets = BridgeConf::read(&Node::from(&value), &[]).unwrap().ipam.unwrap().sets;
        assert_eq!(sets[0].to_string(), "10.1.0.9-10.1.0.254");
        assert_eq!((sets.len(), sets[1].is_ipv4()), (2, Some(false)));
    }

    #[test]
    fn two_addresses_of_a_family_need_0_3_0() {
        let two = json!({"ranges": [[{"subnet": "10.1.0.0/24"}], [{"subnet": "10.2.0.0/24"}]]});
        for version in ["", "0.1.0", "0.2.0"] {
            let found = faults(two.clone(), json!({"cniVersion": version}));
            assert!(found[0].contains("before CNI 0.3.0"), "{found:?}");
        }
    }
}
