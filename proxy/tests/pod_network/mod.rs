//! The routes, tunnels and bridge of the pod network, between real network namespaces.

mod hosts;
mod wireguard;

use std::io;
use std::net::SocketAddr;

use nix::sys::socket::{setsockopt, sockopt};
use serde_json::Value;
use skiff_cni::backend::{self, Backend};
use skiff_proto::resource::EVENTS;
use skiff_test_support::wait::block_until;

use self::hosts::{Cluster, Node, PAYLOAD, ask, pair, sh, udp};
use crate::lab::{self, Space};

/// A VXLAN packet for `receiver`, with a datagram from 10.42.1.77 to port 9 of the pod on node 2.
fn forged(receiver: &Node, vni: u32, text: &str) -> Vec<u8> {
    let link: Value =
        serde_json::from_str(&receiver.host.run("ip -j link show skiff-vxlan")).unwrap();
    let mac = skiff_cni::names::parse_mac(link[0]["address"].as_str().unwrap()).unwrap();
    let length = 8 + text.len() as u16;
    let mut ip = [0x4500, 20 + length, 0, 0, 0x4011, 0, 0x0a2a, 0x014d, 0x0a2a, 0x0202];
    let sum: u32 = ip.iter().copied().map(u32::from).sum();
    ip[5] = !((sum & 0xffff) + (sum >> 16)) as u16;
    let headers = ip.into_iter().chain([4000, 9, length, 0]).flat_map(u16::to_be_bytes);
    let vxlan = [8 << 24, vni << 8].map(u32::to_be_bytes).concat();
    [&vxlan[..], &mac, &[2, 0, 0, 0, 0, 1, 8, 0], &Vec::from_iter(headers), text.as_bytes()]
        .concat()
}

fn only_nodes_can_use_the_tunnel(ipv6_first: bool) {
    const VNI: u32 = 21355;
    let cluster = Cluster { ipv6_first, ..Cluster::new() };
    let [mut one, mut two] = pair(&cluster, Backend::Vxlan);
    let (family, any) = (usize::from(ipv6_first), if ipv6_first { "[::]:0" } else { "0.0.0.0:0" });
    let victim = udp(&two.pod, "0.0.0.0:9");
    let receive = || {
        let mut buffer = [0; 64];
        let length = lab::receive(&victim, &mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    let outsider = cluster.host(9);
    sh(&outsider, "ip addr add 10.42.1.78/32 dev lo; ip route add 10.42.2.0/24 via 192.0.2.2");
    let second = if ipv6_first { "fd92::22" } else { "192.0.2.22" };
    sh(&two.host, "ip addr add 192.0.2.22/24 dev eth0; ip addr add fd92::22/64 dev eth0 nodad");

    let mut attempts = Vec::new();
    for (name, from, receiver, to) in [
        ("pod to its gateway", &one.pod, &one, one.addresses(1)[family]),
        ("pod to its node", &one.pod, &one, one.config.node_ip),
        ("pod to another node", &one.pod, &two, two.config.node_ip),
        ("pod to a second address", &one.pod, &two, second.parse().unwrap()),
        ("pod to another gateway", &one.pod, &two, two.addresses(1)[family]),
        ("outsider", &outsider, &two, two.config.node_ip),
    ] {
        let to = SocketAddr::new(to, 8472);
        let packet = forged(receiver, VNI, name);
        attempts.push((name, udp(from, any), packet.clone(), to));
        let mut fragmented = packet.clone();
        fragmented.resize(3000, 0);
        attempts.push((name, udp(from, any), fragmented, to));
        if name != "outsider" {
            let (socket, size) = (udp(from, any), packet.len() as i32);
            setsockopt(&socket, sockopt::UdpGsoSegment, &size).unwrap();
            attempts.push((name, socket, [forged(receiver, 1, name), packet].concat(), to));
        }
    }
    let name = "a pod's address on the LAN";
    attempts.push((
        name,
        udp(&outsider, "10.42.1.78:0"),
        name.into(),
        "10.42.2.2:9".parse().unwrap(),
    ));

    let rules = || sh(&two.host, "nft list table inet skiff-tunnel 2>&1 || true");
    block_until("node 2 knows node 1's backend", || !rules().contains("10.42.1.0/24"));
    let before = rules();
    two.host.run("nft flush ruleset");
    block_until("the table is restored", || rules() == before);
    for (_, socket, packet, to) in &attempts {
        socket.send_to(packet, to).unwrap();
    }
    // Pods can run a VXLAN network of their own, even with the same VNI.
    let (nested, to) =
        (udp(&two.pod, "[::]:8472"), SocketAddr::new(two.addresses(2)[family], 8472));
    udp(&one.pod, any).send_to(&forged(&two, VNI, "nested"), to).unwrap();
    lab::receive(&nested, &mut [0; 128]).unwrap();
    udp(&one.host, any).send_to(&forged(&two, VNI, "a node"), (two.config.node_ip, 8472)).unwrap();
    assert_eq!(receive(), "a node");

    // Without the table, every attempt succeeds.
    for node in [&mut one, &mut two] {
        node.stop();
        node.host.run("nft delete table inet skiff-tunnel");
    }
    for (name, socket, packet, to) in &attempts {
        socket.send_to(packet, to).unwrap();
        assert_eq!(receive(), *name);
    }
}

#[test]
fn only_nodes_can_use_the_tunnel_over_ipv4() {
    only_nodes_can_use_the_tunnel(false);
}

#[test]
fn only_nodes_can_use_the_tunnel_over_ipv6() {
    only_nodes_can_use_the_tunnel(true);
}

#[test]
fn pods_stay_connected_while_a_cluster_switches_between_vxlan_and_auto() {
    let cluster = Cluster::new();
    let [one, mut two] = pair(&cluster, Backend::Vxlan);
    // A reply to a node's own address does not take the tunnel.
    let socket = udp(&one.host, "192.0.2.1:0");
    socket.send_to(b"who", "10.42.2.2:8080").unwrap();
    lab::receive(&socket, &mut [0; 64]).unwrap();

    two.config.backend = Backend::Auto;
    two.start();
    block_until("node 2 routes directly", || {
        two.host.run("ip route").contains("10.42.1.0/24 via 192.0.2.1")
    });
    two.wait_for(&one);
    assert_eq!(one.warning() + &two.warning(), "");
}

/// What skiff has set on the host's links, in a stable order.
fn link_state(host: &Space) -> Vec<String> {
    let script = "ip route; ip -6 route | grep -v -e fe80 -e ':: dev'; ip neigh show nud permanent; bridge fdb | grep ' dst ' || true";
    let mut lines = Vec::from_iter(sh(host, script).lines().map(str::to_owned));
    for link in serde_json::from_str::<Vec<Value>>(&host.run("ip -d -j addr")).unwrap() {
        let (name, hairpin) = (&link["ifname"], &link["linkinfo"]["info_slave_data"]["hairpin"]);
        let is_up = link["flags"].as_array().unwrap().contains(&"UP".into());
        lines.push(format!("{name} {is_up} {} {} {hairpin}", link["mtu"], link["master"]));
        let global = link["addr_info"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|address| address["scope"] == "global");
        lines.extend(global.map(|address| format!("{name} {}", address["local"])));
    }
    lines.sort();
    lines
}

#[test]
fn links_are_repaired() {
    let cluster = Cluster::new();
    let [one, mut two] = pair(&cluster, Backend::Vxlan);
    let port = skiff_cni::names::host_veth("skiff", "pod", "eth0");
    let healthy = link_state(&two.host);
    let of_link = |link: &str| {
        [
            "link set $ down",
            "link del $",
            "link set $ mtu 1000",
            "addr flush dev $",
            "route flush dev $",
        ]
        .into_iter()
        .chain(["-6 addr flush dev $", "-6 route flush dev $"])
        .map(|command| format!("ip {}", command.replace('$', link)))
        .collect::<Vec<_>>()
    };
    let others = [
        "ip neigh flush dev skiff-vxlan nud permanent".to_owned(),
        "bridge fdb del 0a:53:0a:2a:01:00 dev skiff-vxlan".to_owned(),
        "ip route replace 10.42.1.0/24 via 192.0.2.254".to_owned(),
        format!("ip link set {port} nomaster"),
        format!("ip link set {port} down"),
        format!("ip link set {port} mtu 1000"),
        format!("bridge link set dev {port} hairpin off"),
    ];
    for damage in [of_link("skiff-vxlan"), of_link("skiff0"), others.to_vec()].concat() {
        sh(&two.host, &damage);
        block_until(&format!("repaired after: {damage}"), || link_state(&two.host) == healthy);
        two.host.run("ip neigh flush dev skiff0");
        one.wait_for(&two);
    }
    assert_eq!(two.warning(), "");

    two.stop();
    let remove = || two.host.within(|| backend::remove().map_err(io::Error::other)).unwrap();
    assert!(remove() && !remove());
    let left = sh(&two.host, "ip link; ip route; ip -6 route; nft list tables");
    assert!(!left.contains("skiff-vxlan") && !left.contains("skiff-tunnel"), "{left}");
}

#[test]
fn a_fault_that_cannot_be_repaired_is_reported_until_it_ends() {
    let cluster = Cluster::new();
    let one = cluster.node(1, Backend::Vxlan);
    let taken = udp(&one.host, "0.0.0.0:8472");
    let _two = cluster.node(2, Backend::Vxlan);
    block_until("the Node has a warning", || {
        one.warning().contains("another program uses UDP port 8472")
    });
    block_until("there is an Event", || {
        cluster.api.all(&EVENTS).iter().any(|event| event["reason"] == "PodNetworkFault")
    });
    drop(taken);
    block_until("the warning is removed", || one.warning().is_empty());
}

#[test]
fn a_vpn_that_takes_the_packets_for_pods_is_reported_with_its_fix() {
    let cluster = Cluster::new();
    let [one, two] = pair(&cluster, Backend::Vxlan);
    sh(&one.host, "ip link add vpn0 up type veth; ip route add default dev vpn0 table 52");
    sh(&one.host, "ip route add throw 192.0.2.0/24 table 52");
    for rule in ["priority 5270", "priority 50 from 10.42.0.0/16", "priority 200 iif skiff0"] {
        sh(&one.host, &format!("ip rule add {rule} lookup 52"));
        block_until(rule, || one.warning().contains("its own pods to vpn0"));
        let warning = one.warning();
        let (_, fix) = warning.rsplit_once(": ").unwrap();
        sh(&one.host, fix);
        block_until("the warning is removed", || one.warning().is_empty());
        two.wait_for(&one);
        sh(&one.host, &format!("ip rule delete {rule}; {}", fix.replace("add", "delete")));
    }
}

/// Sends packets of 1280 bytes between the pods, which no router may fragment in IPv6.
fn full_size_packets_pass(from: &Node, to: &Node) {
    let receiver = udp(&to.pod, "[::]:9");
    for (address, size) in to.addresses(2).into_iter().zip([1280 - 28, 1280 - 48]) {
        let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        udp(&from.pod, any).send_to(&vec![0; size], (address, 9)).unwrap();
        assert_eq!(lab::receive(&receiver, &mut [0; 2000]).unwrap(), size);
    }
}

#[test]
fn ipv6_pods_work_on_a_link_with_an_mtu_of_1280() {
    let cluster = Cluster { link_mtu: 1280, ..Cluster::new() };
    let [mut one, two] = pair(&cluster, Backend::Vxlan);
    assert!(one.pod.run("ip link show eth0").contains("mtu 1280"));
    full_size_packets_pass(&one, &two);
    assert_eq!(one.path_problems(), []);

    one.config.pod_mtu = Some(1300);
    one.start();
    block_until("--pod-mtu applies", || sh(&one.host, "ip link").contains("mtu 1300"));
    one.wait_for(&two);
}

#[test]
fn vxlan_over_ipv6_reports_a_link_that_is_too_small() {
    let cluster = Cluster { link_mtu: 1280, ipv6_first: true, ..Cluster::new() };
    let [one, _two] = pair(&cluster, Backend::Vxlan);
    block_until("the Node has a warning", || one.warning().contains("needs an MTU of 1350"));
}

/// This needs no WireGuard in the kernel.
#[test]
fn a_node_that_switches_to_wireguard_sends_nothing_readable() {
    let cluster = Cluster::new();
    let [mut one, two] = pair(&cluster, Backend::Vxlan);
    let mut capture = cluster.capture();
    one.wait_for(&two);
    assert_ne!(capture.count().1, 0, "VXLAN is readable");

    // As at a start without a reachable API server.
    one.stop();
    one.config.backend = Backend::Wireguard;
    one.host
        .within(|| skiff_proxy::pod_network::fail_closed(&one.config).map_err(io::Error::other))
        .unwrap();
    one.host
        .within(|| skiff_proxy::pod_network::check_routes(&one.config).map_err(io::Error::other))
        .unwrap();
    let nothing_leaks = |one: &Node, capture: &mut hosts::Capture| {
        for to in two.addresses(2) {
            for from in [&one.pod, &one.host] {
                let _ = udp(from, "[::]:0").send_to(PAYLOAD.as_bytes(), (to, 8080));
            }
        }
        assert_eq!(ask(&one.pod, two.addresses(2)[0], 8080), None);
        assert_eq!(capture.count().1, 0);
    };
    nothing_leaks(&one, &mut capture);
    // The routes and the table each block it alone.
    sh(&one.host, "ip route add 10.42.2.0/24 via 192.0.2.254");
    nothing_leaks(&one, &mut capture);
    sh(&one.host, "ip route del 10.42.2.0/24; nft flush ruleset");
    nothing_leaks(&one, &mut capture);

    one.start();
    block_until("the Node has a warning", || one.warning().contains("pods of n2 is blocked"));
    nothing_leaks(&one, &mut capture);

    one.config.backend = Backend::Vxlan;
    one.start();
    one.wait_for(&two);
    assert!(!one.host.run("ip route").contains("unreachable"));
    block_until("the warning is removed", || one.warning().is_empty());
}
