//! What ADD has to do, decided from what is asked and what is there. Pure: the executor has no choices left.
//!
//! ```text
//!   host namespace                          container namespace
//!   bridge cni0 (gateway address)
//!     └─ port vethXXXXXXXX (hairpin) ─────── eth0 (address, routes)
//! ```

use std::net::IpAddr;

pub use skiff_host::rtnetlink::{Link, LinkKind};

use crate::addr::Cidr;
use crate::bandwidth::Limit;
use crate::conf::{BridgeConf, Vlans};
use crate::error::CniError;
use crate::ipam::RouteConf;
use crate::ipam::lease::Lease;
use crate::masquerade::Masquerade;
use crate::names;

/// The kernel's MTU for a veth pair.
const DEFAULT_MTU: u32 = 1500;

/// What was found before anything is touched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Links {
    pub bridge: Option<Link>,
    /// What holds the gateway addresses when the network is a VLAN of the bridge.
    pub vlan_gateway: Option<Link>,
    pub host_veth: Option<Link>,
    pub container: Option<Link>,
    /// The namespace's `lo` is up already.
    pub loopback_up: bool,
    pub ipv4_forwarding: bool,
    pub ipv6_forwarding: bool,
}

/// Whom the network is made for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub container: String,
    pub ifname: String,
}

/// Which namespace an operation works in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    Host,
    Container,
}

/// One step. Steps on things that containers share succeed when it is done already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    CreateBridge {
        name: String,
        mac: [u8; 6],
        mtu: u32,
    },
    SetVlanFiltering {
        bridge: String,
    },
    SetPromiscuous {
        link: String,
    },
    SetSysctl {
        space: Space,
        key: String,
        value: &'static str,
    },
    DeleteHostLink {
        name: String,
    },
    RemoveAddress {
        link: String,
        address: Cidr,
    },
    AddAddress {
        space: Space,
        link: String,
        address: Cidr,
    },
    SetUp {
        space: Space,
        link: String,
    },
    CreatePair {
        host: String,
        host_mac: [u8; 6],
        ifname: String,
        mac: [u8; 6],
        mtu: u32,
    },
    /// Both ends on the host: the gateway of a VLAN. One that exists is fine.
    CreateHostPair {
        host: String,
        host_mac: [u8; 6],
        other: String,
        mac: [u8; 6],
        mtu: u32,
    },
    /// Drops frames from the port whose source is not this address.
    CheckSource {
        link: String,
        mac: [u8; 6],
    },
    AttachPort {
        link: String,
        alias: String,
        bridge: String,
        hairpin: bool,
        isolated: bool,
    },
    SetPortVlans {
        link: String,
        vlans: Vlans,
    },
    AddRoute {
        link: String,
        route: RouteConf,
    },
    /// Creates the `ifb` link, and passes what `link` receives through it.
    RedirectToIfb {
        link: String,
        ifb: String,
        alias: String,
    },
    /// Limits what a link of the host sends.
    LimitRate {
        link: String,
        limit: Limit,
        mtu: u32,
    },
    EnsureMasquerade(Masquerade),
}

/// What is in the way, found before an address is taken.
pub fn conflicts(conf: &BridgeConf, who: &Attachment, links: &Links) -> Result<(), CniError> {
    if let Some(bridge) = &links.bridge
        && bridge.kind != LinkKind::Bridge
    {
        let found = format!(
            "link {} exists and is not a bridge; rename it or set another \"bridge\"",
            conf.bridge
        );
        return Err(CniError::Conflict(found));
    }
    if let Some(link) = &links.container {
        let found = format!(
            "interface {} exists already in the namespace of container {}",
            link.name, who.container
        );
        return Err(CniError::Conflict(found));
    }
    let ours = names::host_alias(&conf.name, &who.container, &who.ifname);
    match &links.host_veth {
        Some(veth)
            if veth.kind != LinkKind::Veth
                || veth.alias.as_ref().is_some_and(|alias| *alias != ours) =>
        {
            let owner = veth.alias.as_deref().unwrap_or("something else");
            Err(CniError::Conflict(format!("host link {} belongs to {owner}", veth.name)))
        }
        _ => Ok(()),
    }
}

/// The routes the container gets: the configured ones, and a default route per family when this is its gateway.
pub fn routes(conf: &BridgeConf, leases: &[Lease]) -> Vec<RouteConf> {
    let mut routes = conf.ipam.as_ref().map(|ipam| ipam.routes.clone()).unwrap_or_default();
    if conf.is_default_gateway {
        for lease in leases {
            let dst = Cidr::default_route(lease.address);
            if !routes.iter().any(|route| route.dst == dst) {
                routes.push(RouteConf::new(dst, Some(lease.range.gateway)));
            }
        }
    }
    routes
}

/// Every step of an ADD, in order.
pub fn plan(
    conf: &BridgeConf,
    who: &Attachment,
    leases: &[Lease],
    links: &Links,
) -> Result<Vec<Operation>, CniError> {
    conflicts(conf, who, links)?;
    let mut operations = Vec::new();
    plan_bridge(conf, leases, links, &mut operations)?;
    plan_pair(conf, who, links, &mut operations);
    plan_no_redirects(conf, who, &mut operations);
    plan_bandwidth(conf, who, &mut operations);
    plan_container(conf, who, leases, links, &mut operations);
    if conf.ip_masq {
        let subnets = conf.subnets();
        let families = [true, false];
        let rules = families
            .iter()
            .filter_map(|v4| Masquerade::of(&conf.name, *v4, &subnets, &conf.non_masquerade));
        operations.extend(rules.map(Operation::EnsureMasquerade));
    }
    Ok(operations)
}

fn plan_bridge(
    conf: &BridgeConf,
    leases: &[Lease],
    links: &Links,
    operations: &mut Vec<Operation>,
) -> Result<(), CniError> {
    let name = conf.bridge.clone();
    if links.bridge.is_none() {
        // A bridge without an address of its own takes its lowest port's, and changes it as pods come and go.
        let mac = names::stable_mac(&["bridge", &conf.name, &name]);
        operations.push(Operation::CreateBridge { name: name.clone(), mac, mtu: conf.mtu });
        // The routes of the bridge are the plugin's: none comes from a neighbour's announcement.
        let key = format!("net/ipv6/conf/{name}/accept_ra");
        operations.push(Operation::SetSysctl { space: Space::Host, key, value: "0" });
    }
    if conf.vlans.are_used() && !links.bridge.as_ref().is_some_and(|bridge| bridge.vlan_filtering) {
        operations.push(Operation::SetVlanFiltering { bridge: name.clone() });
    }
    if conf.promiscuous && !links.bridge.as_ref().is_some_and(|bridge| bridge.promiscuous) {
        operations.push(Operation::SetPromiscuous { link: name.clone() });
    }
    if conf.is_gateway {
        plan_vlan_gateway(conf, leases, links, operations);
        let has_ipv6 = leases.iter().any(|lease| lease.address.is_ipv6());
        if has_ipv6 {
            let key = format!("net/ipv6/conf/{}/accept_dad", gateway_link(conf));
            operations.push(Operation::SetSysctl { space: Space::Host, key, value: "0" });
        }
        for lease in leases {
            plan_gateway(conf, lease, links, operations)?;
        }
        if leases.iter().any(|lease| lease.address.is_ipv4()) && !links.ipv4_forwarding {
            let key = "net/ipv4/ip_forward".to_owned();
            operations.push(Operation::SetSysctl { space: Space::Host, key, value: "1" });
        }
        if has_ipv6 && !links.ipv6_forwarding {
            let key = "net/ipv6/conf/all/forwarding".to_owned();
            operations.push(Operation::SetSysctl { space: Space::Host, key, value: "1" });
        }
    }
    if !links.bridge.as_ref().is_some_and(|bridge| bridge.up) {
        operations.push(Operation::SetUp { space: Space::Host, link: name });
    }
    Ok(())
}

/// The link that holds the gateway addresses: the bridge, or a link into the network's VLAN.
pub fn gateway_link(conf: &BridgeConf) -> String {
    conf.vlans.id.map_or(conf.bridge.clone(), |vlan| names::vlan_gateway(&conf.bridge, vlan))
}

/// Frames of a VLAN reach the host through a port of that VLAN; the containers share it, and it stays.
fn plan_vlan_gateway(
    conf: &BridgeConf,
    leases: &[Lease],
    links: &Links,
    operations: &mut Vec<Operation>,
) {
    let Some(vlan) = conf.vlans.id.filter(|_| !leases.is_empty()) else { return };
    let (bridge, other) = (conf.bridge.clone(), gateway_link(conf));
    if links.vlan_gateway.is_none() {
        let link = names::vlan_port(&bridge, vlan);
        operations.push(Operation::CreateHostPair {
            host: link.clone(),
            host_mac: names::stable_mac(&["vlan port", &bridge, &other]),
            mac: names::stable_mac(&["vlan gateway", &bridge, &other]),
            other: other.clone(),
            mtu: conf.mtu,
        });
        let vlans = Vlans { trunk: Vec::new(), ..conf.vlans.clone() };
        let (alias, hairpin, isolated) = (names::vlan_alias(&bridge), false, false);
        operations.push(Operation::AttachPort {
            link: link.clone(),
            alias,
            bridge,
            hairpin,
            isolated,
        });
        operations.push(Operation::SetPortVlans { link, vlans });
    }
    if !links.vlan_gateway.as_ref().is_some_and(|link| link.up) {
        operations.push(Operation::SetUp { space: Space::Host, link: other });
    }
}

/// The bridge holds the range's gateway address; an overlapping one is in the way unless forceAddress is set.
fn plan_gateway(
    conf: &BridgeConf,
    lease: &Lease,
    links: &Links,
    operations: &mut Vec<Operation>,
) -> Result<(), CniError> {
    let address = Cidr::new(lease.range.gateway, lease.range.subnet.prefix_len());
    let holder = if conf.vlans.id.is_some() { &links.vlan_gateway } else { &links.bridge };
    let held: &[Cidr] = holder.as_ref().map_or(&[], |link| &link.addresses);
    let link = gateway_link(conf);
    if held.contains(&address) {
        return Ok(());
    }
    let link_local =
        |cidr: &Cidr| matches!(cidr.addr(), IpAddr::V6(v6) if v6.is_unicast_link_local());
    // IPv4: one address a bridge, as upstream; IPv6: several, as long as their prefixes are apart.
    let in_the_way = |cidr: &&Cidr| {
        cidr.is_ipv4() == address.is_ipv4()
            && !link_local(cidr)
            && (address.is_ipv4() || cidr.overlaps(&address))
            && !conf.subnets().iter().any(|subnet| {
                subnet.truncated() == cidr.truncated() && *subnet != address.truncated()
            })
    };
    for old in held.iter().filter(in_the_way) {
        if !conf.force_address {
            return Err(CniError::Conflict(format!(
                "bridge {link} has the address {old} already, not {address}; remove it or set forceAddress"
            )));
        }
        operations.push(Operation::RemoveAddress { link: link.clone(), address: *old });
    }
    operations.push(Operation::AddAddress { space: Space::Host, link, address });
    Ok(())
}

fn plan_pair(conf: &BridgeConf, who: &Attachment, links: &Links, operations: &mut Vec<Operation>) {
    let host = names::host_veth(&conf.name, &who.container, &who.ifname);
    if links.host_veth.is_some() {
        // Ours by its alias, and its other end is not in this namespace: left behind by an ADD that was killed.
        operations.push(Operation::DeleteHostLink { name: host.clone() });
    }
    let parts = [conf.name.as_str(), &who.container, &who.ifname];
    let mac = conf.mac.unwrap_or_else(|| names::stable_mac(&parts));
    operations.push(Operation::CreatePair {
        host: host.clone(),
        host_mac: names::stable_mac(&[&["host"], &parts[..]].concat()),
        ifname: who.ifname.clone(),
        mac,
        mtu: conf.mtu,
    });
    if conf.mac_spoof_check {
        operations.push(Operation::CheckSource { link: host.clone(), mac });
    }
    operations.push(Operation::AttachPort {
        link: host.clone(),
        alias: names::host_alias(&conf.name, &who.container, &who.ifname),
        bridge: conf.bridge.clone(),
        hairpin: conf.hairpin,
        isolated: conf.port_isolation,
    });
    if conf.vlans.are_used() {
        operations.push(Operation::SetPortVlans { link: host, vlans: conf.vlans.clone() });
    }
}

/// The node routes between isolated pods. An ICMP redirect would send one straight to the other.
fn plan_no_redirects(conf: &BridgeConf, who: &Attachment, operations: &mut Vec<Operation>) {
    if !conf.port_isolation || conf.bridge != names::POD_BRIDGE {
        return;
    }
    // A link sends redirects if its own setting or the one for all links says so. IPv6 always does.
    let keys = [
        (Space::Host, "net/ipv4/conf/all/send_redirects".to_owned()),
        (Space::Host, format!("net/ipv4/conf/{}/send_redirects", conf.bridge)),
        (Space::Container, format!("net/ipv6/conf/{}/accept_redirects", who.ifname)),
    ];
    operations.extend(keys.map(|(space, key)| Operation::SetSysctl { space, key, value: "0" }));
}

fn plan_bandwidth(conf: &BridgeConf, who: &Attachment, operations: &mut Vec<Operation>) {
    let veth = names::host_veth(&conf.name, &who.container, &who.ifname);
    let mtu = if conf.mtu == 0 { DEFAULT_MTU } else { conf.mtu };
    if let Some(limit) = conf.bandwidth.ingress {
        operations.push(Operation::LimitRate { link: veth.clone(), limit, mtu });
    }
    if let Some(limit) = conf.bandwidth.egress {
        let ifb = names::ifb(&veth);
        let alias = names::host_alias(&conf.name, &who.container, &who.ifname);
        operations.push(Operation::RedirectToIfb { link: veth, ifb: ifb.clone(), alias });
        operations.push(Operation::LimitRate { link: ifb, limit, mtu });
    }
}

fn plan_container(
    conf: &BridgeConf,
    who: &Attachment,
    leases: &[Lease],
    links: &Links,
    operations: &mut Vec<Operation>,
) {
    let space = Space::Container;
    if !links.loopback_up {
        operations.push(Operation::SetUp { space, link: "lo".to_owned() });
    }
    // Announces the address when the link comes up, so that neighbours forget who had it before.
    let key = format!("net/ipv4/conf/{}/arp_notify", who.ifname);
    operations.push(Operation::SetSysctl { space, key, value: "1" });
    if leases.iter().any(|lease| lease.address.is_ipv6()) {
        // A runtime may have switched IPv6 off in the namespace: the address asks for it.
        let settings = [
            ("lo", "disable_ipv6", "0"),
            (&who.ifname, "disable_ipv6", "0"),
            (&who.ifname, "keep_addr_on_down", "1"),
            (&who.ifname, "accept_dad", "0"),
        ];
        for (link, setting, value) in settings {
            let key = format!("net/ipv6/conf/{link}/{setting}");
            operations.push(Operation::SetSysctl { space, key, value });
        }
    }
    for lease in leases {
        let address = Cidr::new(lease.address, lease.range.subnet.prefix_len());
        operations.push(Operation::AddAddress { space, link: who.ifname.clone(), address });
    }
    if !conf.leave_interface_down {
        operations.push(Operation::SetUp { space, link: who.ifname.clone() });
    }
    for mut route in routes(conf, leases) {
        let same_family = |lease: &&Lease| lease.address.is_ipv4() == route.dst.is_ipv4();
        let of_address = leases.iter().find(same_family).map(|lease| lease.range.gateway);
        route.gw = route.gw.or(of_address);
        operations.push(Operation::AddRoute { link: who.ifname.clone(), route });
    }
}
