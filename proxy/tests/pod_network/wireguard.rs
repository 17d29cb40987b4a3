//! The WireGuard backend. If this kernel lacks WireGuard, the tests run in a virtual machine. They need `wg`.

use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use serde_json::json;
use skiff_client::Target;
use skiff_cni::backend::{self, Backend};
use skiff_proto::model::WIREGUARD_KEY;
use skiff_proto::resource::NODES;
use skiff_test_support::rerun;
use skiff_test_support::wait::block_until;

use super::full_size_packets_pass;
use super::hosts::{Cluster, Node, PAYLOAD, ask, pair, sh, udp};
use crate::lab::Space;
use crate::plan::{service, slice};
use crate::ways::apply;

mod release_check {
    use super::*;

    #[test]
    #[ignore = "needs the test machine: run ./dev test --release-checks"]
    fn scenarios() {
        with_wireguard(&[
            ("switch and repair", switch_and_repair),
            ("sites", sites),
            ("small link", small_link),
        ]);
    }

    #[test]
    #[ignore = "a benchmark that needs the test machine: run ./dev test --release-checks"]
    fn throughput() {
        with_wireguard(&[("throughput", compare_with_wg)]);
    }
}

fn with_wireguard(scenarios: &[(&str, fn())]) {
    let has_wireguard =
        || Space::new("probe").within(|| skiff_cni::link::add("wg", "wireguard", &[])).is_ok();
    if !rerun::is_child() && !has_wireguard() {
        return rerun::assert_passes(&mut rerun::in_machine(&[]));
    }
    for (name, scenario) in scenarios {
        let start = Instant::now();
        scenario();
        eprintln!("{name}: passed in {:.0?}", start.elapsed());
    }
}

fn wg(node: &Node, what: &str) -> String {
    sh(&node.host, &format!("wg show skiff-wg {what} 2>&1 || true")).trim().to_owned()
}

fn switch_and_repair() {
    let cluster = Cluster::new();
    let mut nodes = pair(&cluster, Backend::Vxlan);
    for node in &mut nodes {
        node.config.backend = Backend::Wireguard;
        node.start();
    }
    let mut capture = cluster.capture();
    let [one, two] = &nodes;
    one.wait_for(two);
    two.wait_for(one);

    let (key, file) =
        (two.annotation(WIREGUARD_KEY).unwrap(), two.config.data_dir.join("cni/wireguard.key"));
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let private = std::fs::read_to_string(&file).unwrap().lines().next().unwrap().to_owned();
    assert_eq!(sh(&two.host, &format!("echo {private} | wg pubkey")).trim(), key);
    assert_eq!(wg(one, "listen-port"), "51871");
    assert_eq!(wg(one, "allowed-ips"), format!("{key}\t10.42.2.0/24 fd42:0:0:2::/64"));
    assert_eq!(wg(one, "persistent-keepalive"), format!("{key}\t25"));
    assert!(!one.host.run("ip link").contains("skiff-vxlan"));

    // A node connects from its end of the tunnel, which NetworkPolicies expect of the ingress.
    for (from, to) in one.addresses(0).into_iter().zip(two.addresses(2)) {
        assert_eq!(ask(&one.host, to, 8080), Some(format!("{PAYLOAD} {from}")));
    }
    two.host.serve("node", 8081);
    for to in [two.addresses(0), two.addresses(1)].concat() {
        assert!(ask(&one.host, to, 8081).is_some(), "{to}");
    }

    let sender = udp(&one.pod, "[::]:0");
    for damage in ["ip link del", "ip addr flush dev", "ip route flush dev", "ip link set down dev"]
    {
        sh(&one.host, &format!("{damage} skiff-wg"));
        for to in two.addresses(2) {
            let _ = sender.send_to(PAYLOAD.as_bytes(), (to, 8080));
        }
        one.wait_for(two);
        block_until("the node reaches the pod", || {
            ask(&one.host, two.addresses(2)[0], 8080).is_some()
        });
    }

    // A third node copies the second one's key.
    let _copier =
        cluster.register(Space::new("copier"), 3, &["192.0.2.3".to_owned()], Backend::Wireguard);
    let target = Target::one(&NODES, "", "n3");
    cluster.api.edit(&target, |node| node["metadata"]["annotations"] = json!({WIREGUARD_KEY: key}));
    block_until("node 1 has seen the copy", || wg(one, "allowed-ips").contains("10.42.3.0/24"));
    one.wait_for(two);
    cluster.api.remove(&NODES, "", "n3");

    let (frames, readable) = capture.count();
    assert!(frames > 20 && readable == 0, "{readable} of {frames} frames are readable");

    for node in &mut nodes {
        node.config.backend = Backend::Vxlan;
        node.start();
    }
    let [one, two] = &nodes;
    block_until("the keys are withdrawn", || {
        nodes.iter().all(|node| node.annotation(WIREGUARD_KEY).is_none())
    });
    one.wait_for(two);
    assert!(!sh(&two.host, "ip link; ip route").contains("skiff-wg") && !file.exists());
}

/// A node with the address 192.168.1.2, behind a router with the address 192.0.2.NUMBER.
fn behind_nat(cluster: &Cluster, number: u8, forwards_port: bool) -> (Node, Space) {
    let (router, host) = (cluster.host(number), Space::new("host"));
    let dnat = if forwards_port { "iifname eth0 udp dport 51871 dnat to 192.168.1.2" } else { "" };
    let script = format!(
        "ip link add inside up type veth peer name eth0 netns {}; ip addr add 192.168.1.1/24 dev inside
         nft 'table ip nat {{
             chain input {{ type filter hook input priority 0; policy drop; }}
             chain prerouting {{ type nat hook prerouting priority -100; {dnat}
             }}
             chain postrouting {{ type nat hook postrouting priority 100; oifname eth0 masquerade; }}
         }}'",
        host.name
    );
    sh(&router, &script);
    sh(
        &host,
        "ip link set eth0 up; ip addr add 192.168.1.2/24 dev eth0; ip route add default via 192.168.1.1",
    );
    let mut node = cluster.register(host, number, &["192.168.1.2".to_owned()], Backend::Wireguard);
    node.start();
    (node, router)
}

/// The server's public address is only in `--server`. Node 2 is on the LAN, and node 3 behind a NAT.
fn sites() {
    let cluster = Cluster::new();
    let mut capture = cluster.capture();
    let (mut server, _router) = behind_nat(&cluster, 1, true);
    let public = cluster.node(2, Backend::Wireguard);
    let (hidden, _router) = behind_nat(&cluster, 3, false);
    let nodes = [&server, &public, &hidden];
    nodes.into_iter().for_each(Node::start_pod);
    for (from, to) in [(&server, &hidden), (&public, &hidden), (&public, &server)] {
        from.wait_for(to);
        to.wait_for(from);
    }
    let seen = || server.annotation("skiff.dev/wireguard-endpoints").unwrap_or_default();
    block_until("the server publishes the NAT's address", || seen().contains("192.0.2.3:"));

    let ports = json!([{"name": "http", "port": 80, "nodePort": 30080}]);
    let web =
        service("web", json!({"type": "NodePort", "clusterIP": "10.43.0.10", "ports": ports}));
    apply(&cluster.api, &[web, slice("web", ("http", "TCP", 8080), &["10.42.3.2@n3"])]);
    let response =
        |from: &Space, to: &str, port| ask(from, to.parse().unwrap(), port).unwrap_or_default();
    block_until("the cluster IP responds", || {
        response(&public.pod, "10.43.0.10", 80).ends_with(" 10.42.2.2")
    });
    assert!(response(&public.host, "10.43.0.10", 80).ends_with(" 10.42.2.0"));
    // A client on a second link, whose own traffic is not in the capture.
    let client = Space::new("client");
    let link = format!("ip link add side up type veth peer name eth0 netns {}", client.name);
    sh(&public.host, &format!("{link}; ip addr add 198.51.100.1/24 dev side"));
    sh(
        &client,
        "ip link set eth0 up; ip addr add 198.51.100.2/24 dev eth0; ip route add default via 198.51.100.1",
    );
    block_until("the node port responds", || {
        response(&client, "192.0.2.2", 30080).ends_with(" 10.42.2.0")
    });

    // The deleted node keeps its configuration, and its peers drop it.
    let key = hidden.annotation(WIREGUARD_KEY).unwrap();
    cluster.api.remove(&NODES, "", "n3");
    block_until("the peer is removed", || !wg(&public, "peers").contains(&key));
    assert_eq!(response(&hidden.pod, "10.42.2.2", 8080), "");
    assert_eq!(response(&client, "192.0.2.2", 30080), "");
    udp(&public.pod, "0.0.0.0:0").send_to(PAYLOAD.as_bytes(), "10.42.3.2:8080").unwrap();
    public.wait_for(&server);
    let (frames, readable) = capture.count();
    assert!(frames > 20 && readable == 0, "{readable} of {frames} frames are readable");

    server.stop();
    assert!(server.host.within(|| backend::remove().map_err(io::Error::other)).unwrap());
    let left = sh(&server.host, "ip link; ip route; ip -6 route; nft list tables");
    assert!(
        ["skiff-wg", "skiff-tunnel", "unreachable"].iter().all(|own| !left.contains(own)),
        "{left}"
    );
}

fn small_link() {
    let cluster = Cluster { link_mtu: 1280, ipv6_first: true, ..Cluster::new() };
    let [one, two] = pair(&cluster, Backend::Wireguard);
    assert!(wg(&one, "endpoints").ends_with("[fd92::2]:51871"));
    full_size_packets_pass(&one, &two);
}

/// Mbit/s of one TCP stream.
fn stream(from: &Space, to: &Space, address: &str) -> f64 {
    let listener = to.within(|| TcpListener::bind((address, 0))).unwrap();
    let mut sender = from.within(|| TcpStream::connect(listener.local_addr()?)).unwrap();
    let receiver = std::thread::spawn(move || io::copy(&mut listener.accept()?.0, &mut io::sink()));
    let (start, block) = (Instant::now(), vec![0; 1 << 16]);
    while start.elapsed() < Duration::from_secs(3) {
        sender.write_all(&block).unwrap();
    }
    drop(sender);
    receiver.join().unwrap().unwrap() as f64 * 8e-6 / start.elapsed().as_secs_f64()
}

/// Prints the medians of five alternating rounds.
fn compare_with_wg() {
    let cluster = Cluster::new();
    let nodes = pair(&cluster, Backend::Wireguard);
    let [one, two] = &nodes;
    let create = "ip link add wg0 mtu 1420 up type wireguard; wg genkey | wg set wg0 listen-port 51820 private-key /proc/self/fd/0
                  wg show wg0 public-key";
    let keys = [one, two].map(|node| sh(&node.host, create).trim().to_owned());
    for (node, key) in nodes.iter().zip(keys.iter().rev()) {
        let (own, other) = (node.number, 3 - node.number);
        let peer =
            format!("peer {key} endpoint 192.0.2.{other}:51820 allowed-ips 198.51.100.{other}");
        sh(&node.host, &format!("ip addr add 198.51.100.{own}/24 dev wg0; wg set wg0 {peer}"));
    }
    let paths = [
        ("host to host, set up with wg", &one.host, &two.host, "198.51.100.2"),
        ("host to host, set up by skiff", &one.host, &two.host, "10.42.2.0"),
        ("pod to pod", &one.pod, &two.pod, "10.42.2.2"),
    ];
    let rounds = [(); 5].map(|()| paths.map(|(_, from, to, address)| stream(from, to, address)));
    let median = |path: usize| {
        let mut rates = rounds.map(|round| round[path]);
        rates.sort_by(f64::total_cmp);
        rates[2]
    };
    for (path, (name, ..)) in paths.iter().enumerate() {
        eprintln!("{name}: {:.0} Mbit/s, {:.0} %", median(path), 100.0 * median(path) / median(0));
    }
}
