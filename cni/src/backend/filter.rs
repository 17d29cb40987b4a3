//! The nftables table that protects the tunnels.
//!
//! - VXLAN has no authentication, so only nodes may send to its port. The receiver checks the source address.
//!   The sender must filter too, because masquerading gives a pod's packet the node's address.
//! - A packet from a pod's address must arrive through the bridge or the tunnel.
//! - With WireGuard, a packet to a pod must leave through one of the two.
//!
//! The VNI alone does not identify a VXLAN packet. With `UDP_SEGMENT`, any process can send many datagrams as one
//! packet, of which the rules see only the first. So the VNI decides only where no node would accept the packet.
//! The `ct` expressions make the kernel reassemble fragments before the rules run.

use std::collections::BTreeSet;
use std::fmt::Display;

use skiff_host::program::Program;

use super::model::{Backend, Node, Peer, VNI, VXLAN_LINK, VXLAN_PORT, WIREGUARD_LINK};
use crate::error::CniError;
use crate::names::POD_BRIDGE;

pub const TABLE: &str = "skiff-tunnel";
const POD_LINKS: [&str; 3] = [POD_BRIDGE, VXLAN_LINK, WIREGUARD_LINK];

#[derive(Default)]
struct Table {
    /// Sets and regular chains.
    items: Vec<String>,
    input: Vec<String>,
    forward: Vec<String>,
    postrouting: Vec<String>,
    /// After routing, for the first packet of a connection only. The kernel masquerades no connection that skips these.
    masquerading: Vec<String>,
}

/// The script that replaces the table, or `None` if the node needs none. Pure.
pub fn render(node: &Node, peers: &[Peer]) -> Option<String> {
    let mut table = Table::default();
    let has_vxlan = node.backend.uses_vxlan() && !peers.is_empty();
    // While a cluster changes its backend, other nodes may have a tunnel that this one lacks.
    if has_vxlan || peers.iter().any(|peer| peer.backend.is_some_and(Backend::uses_vxlan)) {
        guard_vxlan(&mut table, node, peers);
    }
    if has_vxlan || node.backend == Backend::Wireguard {
        check_sources(&mut table, node, peers);
    }
    if node.backend == Backend::Wireguard {
        table.postrouting.extend(node.cluster.iter().map(|range| {
            let ip = family(range.is_ipv4());
            format!(r#"{ip} daddr {range} oifname != {{ "lo", "{POD_BRIDGE}", "{WIREGUARD_LINK}" }} drop"#)
        }));
    }
    if table.items.is_empty() {
        return None;
    }
    // Before NetworkPolicies and IPVS, and before masquerading.
    let chains = [
        ("input", "filter hook input", table.input),
        ("forward", "filter hook forward", table.forward),
        ("postrouting", "filter hook postrouting", table.postrouting),
        ("masquerading", "nat hook postrouting", table.masquerading),
    ];
    // Even an empty chain costs time for each packet.
    for (name, hook, mut rules) in chains.into_iter().filter(|(.., rules)| !rules.is_empty()) {
        rules.insert(0, format!("type {hook} priority -20; policy accept;"));
        table.items.push(chain(name, &rules));
    }
    let body = table.items.concat();
    Some(format!(
        "table inet {TABLE}\ndelete table inet {TABLE}\ntable inet {TABLE} {{\n{body}}}\n"
    ))
}

fn guard_vxlan(table: &mut Table, node: &Node, peers: &[Peer]) {
    let (is_ipv4, own, links) = (node.address.is_ipv4(), node.address, pod_links());
    let addresses =
        peers.iter().flat_map(|peer| peer.addresses.iter().chain(&peer.external_addresses));
    let nodes = addresses.chain([&own]).filter(|address| address.is_ipv4() == is_ipv4);
    table.items.push(set("nodes", is_ipv4, "", nodes.collect()));
    let (ip, to_port) = (family(is_ipv4), format!("udp dport {VXLAN_PORT}"));
    // A fragment that is still one was nested in another, and may hide the VNI.
    let drop_ours = ["exthdr frag exists drop".to_owned(), format!("@th,96,24 {VNI} drop")];

    if node.backend.uses_vxlan() {
        let rules = [
            "ct status dnat drop".to_owned(),
            format!("{ip} saddr @nodes {ip} daddr {own} accept"),
            format!("{ip} saddr @nodes drop"),
        ];
        let from_pods = POD_LINKS.map(|link| format!(r#"iifname "{link}" drop"#));
        table.items.push(chain("vxlan-in", &[&from_pods[..], &rules, &drop_ours].concat()));
        table.input.push(format!("{to_port} jump vxlan-in"));
    }

    let mut rules = vec![format!("{ip} daddr @nodes drop")];
    // Pods may run a VXLAN network of their own.
    let to_pods = node
        .cluster
        .iter()
        .map(|range| format!("{} daddr {range} return", family(range.is_ipv4())));
    rules.extend(to_pods.chain(drop_ours));
    table.items.push(chain("vxlan-from-pods", &rules));
    table.forward.push(format!("{to_port} iifname {links} jump vxlan-from-pods"));

    // What this node would send for others: for other containers, or to the endpoint of a Service.
    let rules = [
        format!("{ip} saddr != @nodes drop"),
        format!(
            "meta l4proto udp ct direction original ct original proto-dst != {VXLAN_PORT} drop"
        ),
    ];
    table.items.push(chain("vxlan-to-nodes", &rules));
    table.masquerading.push(format!("{to_port} {ip} daddr @nodes jump vxlan-to-nodes"));
}

fn check_sources(table: &mut Table, node: &Node, peers: &[Peer]) {
    let may_route_directly = |peer: &&Peer| {
        node.backend != Backend::Wireguard
            && !matches!(peer.backend, Some(Backend::Vxlan | Backend::Wireguard))
    };
    let mut rules = Vec::new();
    for range in &node.cluster {
        let ip = family(range.is_ipv4());
        let direct = peers.iter().filter(may_route_directly).flat_map(|peer| node.ranges_of(peer));
        let direct = direct.filter(|pods| pods.is_ipv4() == range.is_ipv4()).collect();
        let name = format!("direct-{ip}");
        table.items.push(set(&name, range.is_ipv4(), " flags interval; auto-merge;", direct));
        rules.push(format!("{ip} saddr {range} {ip} saddr != @{name} drop"));
    }
    table.items.push(chain("pod-sources", &rules));
    // Every packet passes these, and three comparisons take less time than a lookup in a set.
    let not_from_pods = POD_LINKS.map(|link| format!(r#"iifname != "{link}""#)).join(" ");
    // A pod's reply to a node's own address does not take the tunnel.
    table.input.push("ct direction reply accept".to_owned());
    table.input.push(format!(r#"iif != "lo" {not_from_pods} jump pod-sources"#));
    table.forward.push(format!("{not_from_pods} oifname {} jump pod-sources", pod_links()));
}

fn pod_links() -> String {
    format!("{{ {} }}", POD_LINKS.map(|link| format!(r#""{link}""#)).join(", "))
}

fn family(is_ipv4: bool) -> &'static str {
    if is_ipv4 { "ip" } else { "ip6" }
}

fn set(name: &str, is_ipv4: bool, flags: &str, elements: BTreeSet<impl Display>) -> String {
    let kind = if is_ipv4 { "ipv4_addr" } else { "ipv6_addr" };
    let list = Vec::from_iter(elements.iter().map(ToString::to_string)).join(", ");
    let elements = if list.is_empty() { list } else { format!(" elements = {{ {list} }};") };
    format!("\tset {name} {{ type {kind};{flags}{elements} }}\n")
}

fn chain(name: &str, rules: &[String]) -> String {
    format!("\tchain {name} {{\n\t\t{}\n\t}}\n", rules.join("\n\t\t"))
}

/// Runs the script from [`render`], or removes the table. Returns false if there was nothing to do.
pub fn write(script: Option<&str>, on_spawn: fn(u32)) -> Result<bool, CniError> {
    let removal = format!("delete table inet {TABLE}\n");
    let Some(script) = script.or_else(|| exists().then_some(removal.as_str())) else {
        return Ok(false);
    };
    let written = Program::new("nft", ["-f", "-"]).input(script).on_spawn(on_spawn).run();
    written.map(|_| true).map_err(|error| {
        let error = CniError::of_program(error, "install the nftables package").to_string();
        CniError::Conflict(format!(
            "cannot write the rules that protect the pod network's tunnel, so pods and other hosts can send \
             packets in the name of any pod: {}",
            error.lines().next().unwrap_or_default()
        ))
    })
}

/// Needs no `nft`.
fn exists() -> bool {
    skiff_host::nftables::has_table(libc::NFPROTO_INET as u8, TABLE)
}
