//! Egress policies against the node's own DNS server and ingress, run in every proxy mode.

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_proto::model::NodeTraceSpec;
use skiff_proxy::Mode;
use skiff_proxy::diagnose::live::look;
use skiff_proxy::policy::builtin::Builtins;
use skiff_test_support::wait::block_until;
use socket2::{Domain, Socket, Type};

use super::policy;
use super::services::{is_open, one_and_two, put};
use crate::lab::{Lab, Space, in_ipv6};
use crate::plan::{service, slice};

/// The Service shares its port with the ingress. In the `ipvs` and `userspace` modes its address is local, too.
const TARGETS: [(&str, &str, u16); 8] = [
    ("dns", "10.43.0.53", 53),
    ("dns", "10.43.0.53", 254),
    ("ingress", "192.0.2.1", 80),
    ("ingress", "10.42.0.1", 80),
    ("ingress", "10.43.0.53", 80),
    // The port of a Gateway.
    ("ingress", "192.0.2.1", 61000),
    ("service", "10.43.0.10", 80),
    ("kubelet", "192.0.2.1", 10250),
];

pub fn in_namespace(name: &str) -> Value {
    json!({"matchLabels": {"kubernetes.io/metadata.name": name}})
}

/// Listens on all addresses and shares the port with the userspace proxy, as the ingress does.
fn serve_ingress(node: &Space) {
    let listen = || {
        let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
        socket.set_reuse_port(true)?;
        socket.bind(&"[::]:80".parse::<SocketAddr>().unwrap().into())?;
        socket.listen(16)?;
        Ok(TcpListener::from(socket))
    };
    let listener = node.within(listen).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let _ = write!(stream, "ingress");
        }
    });
}

pub fn egress_policies_cover_dns_and_ingress(mode: Mode) {
    check(mode, str::to_owned);
    check(mode, in_ipv6);
}

fn check(mode: Mode, family: fn(&str) -> String) {
    let (mut lab, api) = (Lab::dual(), FakeApi::new());
    let dns = family("10.43.0.53");
    lab.builtins = Builtins {
        dns_addresses: vec![dns.parse().unwrap()],
        ingress_ports: [80].into(),
        ingress_namespaces: Vec::new(),
    };
    lab.node.run(&format!("ip addr add {dns} dev lo"));
    lab.node.serve("dns", 53);
    lab.node.serve("dns", 254);
    lab.node.serve("kubelet", 10250);
    lab.node.serve("gateway", 61000);
    serve_ingress(&lab.node);
    let mut objects = one_and_two();
    let ports = json!([{"name": "http", "port": 80}]);
    objects.push(service("web", json!({"clusterIP": "10.43.0.10", "ports": ports})));
    objects.push(slice("web", ("http", "TCP", 8080), &["10.42.0.5@n1"]));
    let ports = json!([{"port": 80, "targetPort": 61000}]);
    let mut gateway = service("edge-skiff", json!({"clusterIP": "10.43.0.11", "ports": ports}));
    let owner = json!({"kind": "Gateway", "name": "edge", "uid": "1", "controller": true});
    gateway["metadata"]["ownerReferences"] = json!([owner]);
    objects.push(gateway);
    for object in objects {
        put(&api, &[serde_json::from_str(&family(&object.to_string())).unwrap()]);
    }
    let (_policies, gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    let (_proxy, ready) = lab.launch_under(&api, mode, Some(gate));
    ready.recv_timeout(Duration::from_secs(60)).unwrap();

    let system = in_namespace("kube-system");
    let ingress = json!({"matchLabels": {"app.kubernetes.io/name": "skiff-ingress"}});
    for (egress, allowed) in [
        (json!([{"ports": [{"port": 254}]}]), ""),
        (json!([]), ""),
        (json!([{"to": [{"namespaceSelector": system}], "ports": [{"port": 53}]}]), "dns"),
        (json!([{"to": [{"namespaceSelector": system, "podSelector": ingress}]}]), "ingress"),
        (json!([{"to": [{"podSelector": {}}]}]), "service"),
    ] {
        let two = json!({"matchLabels": {"app": "two"}});
        let spec = json!({"podSelector": two, "policyTypes": ["Egress"], "egress": egress});
        put(&api, &[policy("shop/egress", spec)]);
        let expected = TARGETS.map(|(name, ..)| name == allowed || name == "kubelet");
        let at = |address, port| SocketAddr::new(family(address).parse().unwrap(), port);
        let reaches = |from: &Space, address, port| is_open(from, &at(address, port).to_string());
        block_until(&format!("{mode}, {dns}: only {allowed:?} is allowed"), || {
            TARGETS.map(|(_, address, port)| reaches(&lab.two, address, port)) == expected
        });
        for ((name, address, port), expected) in TARGETS.into_iter().zip(expected) {
            block_until("a pod without a policy connects", || reaches(&lab.one, address, port));
            // The userspace proxy checks connections to Services itself.
            if name == "service" && mode == Mode::Userspace {
                continue;
            }
            let spec = NodeTraceSpec {
                source: family("10.42.0.6"),
                destination: family(address),
                port,
                protocol: "TCP".to_owned(),
                ..NodeTraceSpec::default()
            };
            let traced = lab.node.within(|| Ok(look(&(&spec).into(), None))).unwrap();
            let passes = traced.outcomes[0].policy.as_ref().is_none_or(|policy| policy.allowed);
            assert!(passes == expected && traced.unknown.is_empty(), "{spec:?}: {traced:#?}");
        }
    }
    if dns.contains(':') {
        // Policies do not know a pod's link-local address, so it must not be a way around them.
        lab.node.run("ip link set br0 down");
        lab.node.run("ip link set br0 name skiff0 up");
        lab.node.run("ip addr add fe80::1/64 dev skiff0 nodad");
        lab.two.run("ip addr add fe80::6/64 dev eth0 nodad");
        let link = lab.two.within(|| Ok(nix::net::if_::if_nametoindex("eth0")?)).unwrap();
        let reaches = |port: u16| is_open(&lab.two, &format!("[fe80::1%{link}]:{port}"));
        block_until("the node answers at its link-local address", || reaches(10250));
        assert!(!reaches(80));
    }
}
