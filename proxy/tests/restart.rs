//! What a proxy does after it has retired, and how it passes its ports on. Needs root, iproute2, nftables and iptables.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_handover::{Ending, Handover, Protocol};
use skiff_proto::resource::{EVENTS, NAMESPACES, NETWORK_POLICIES};
use skiff_proxy::Mode;
use skiff_test_support::wait::block_until;
use socket2::Socket;

use crate::hung_nft::{HEALTH_PORT, has_health_status};
use crate::lab::{Lab, RESPONSE_TIMEOUT, ask_udp};
use crate::plan::{service, slice};
use crate::ways::{TARGET, apply};

with_rules!(a_retired_proxy_serves_and_changes_nothing);
in_mode!(Userspace, userspace, [a_retired_proxy_serves_and_changes_nothing]);

const NODE_PORT: &str = "192.0.2.1:30080";
/// Enough for a proxy that has not retired to react.
const REACTION_TIME: Duration = Duration::from_millis(500);

fn web(port: (&str, &str, u16), endpoints: &[&str]) -> Arc<FakeApi> {
    let spec = json!({"type": "NodePort", "clusterIP": "10.43.0.10",
        "ports": [{"name": port.0, "protocol": port.1, "port": 80, "nodePort": 30080}]});
    let api = FakeApi::new();
    apply(&api, &[service("web", spec), slice("web", port, endpoints)]);
    api
}

/// Gives the next proxy of the lab a copy of `socket`.
fn pass(lab: &mut Lab, protocol: Protocol, socket: &Socket) -> Handover {
    socket.set_nonblocking(true).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    lab.handover = Handover::default();
    lab.handover.inherit(protocol, address, vec![socket.try_clone().unwrap()]);
    lab.handover.set_ending(Ending::Drain(RESPONSE_TIMEOUT));
    lab.handover.clone()
}

fn connect(lab: &Lab) -> TcpStream {
    let address: SocketAddr = NODE_PORT.parse().unwrap();
    let stream = lab.client.within(|| TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT));
    let stream = stream.unwrap();
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
    stream
}

fn a_retired_proxy_serves_and_changes_nothing(mode: Mode) {
    let (lab, api) = (Lab::new(), web(TARGET, &["10.42.0.5@n1"]));
    let local = json!({"type": "LoadBalancer", "clusterIP": "10.43.0.11", "externalTrafficPolicy": "Local",
        "healthCheckNodePort": HEALTH_PORT, "ports": [{"name": "http", "port": 80}]});
    apply(&api, &[service("local", local), slice("local", TARGET, &["10.42.0.5@n1"])]);
    let _proxy = lab.start(&api, mode);
    let host = || (lab.rules(), lab.node.run("ip -brief address show lo"));
    let before = host();

    lab.handover.retire();
    let new = json!({"clusterIP": "10.43.0.12", "ports": [{"name": "http", "port": 80}]});
    apply(&api, &[service("new", new), slice("new", TARGET, &["10.42.0.6@n1"])]);
    std::thread::sleep(REACTION_TIME);
    assert_eq!(host(), before);
    assert!(lab.client.ask(NODE_PORT).unwrap().starts_with("one"));
    assert!(has_health_status(&lab, "200"));
}

#[test]
fn a_relayed_connection_drains_while_the_successor_accepts() {
    let (mut lab, api) = (Lab::new(), web(("echo", "TCP", 7000), &["10.42.0.5@n1"]));
    let pod = lab.one.within(|| TcpListener::bind("10.42.0.5:7000")).unwrap();
    std::thread::spawn(move || {
        for stream in pod.incoming().take(2).map_while(Result::ok) {
            std::thread::spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });
    let echoes = |mut stream: &TcpStream| {
        stream.write_all(b"x").and_then(|()| stream.read_exact(&mut [0])).is_ok()
    };
    let socket = lab.node.within(|| TcpListener::bind(NODE_PORT)).unwrap().into();
    let handover = pass(&mut lab, Protocol::Tcp, &socket);
    let old = lab.start(&api, Mode::Userspace);
    let established = connect(&lab);
    assert!(echoes(&established));

    handover.retire();
    pass(&mut lab, Protocol::Tcp, &socket);
    let _new = lab.start(&api, Mode::Userspace);
    let draining = std::thread::spawn(|| old.stop());
    std::thread::sleep(REACTION_TIME);
    assert!(echoes(&established) && !draining.is_finished());
    drop(established);
    draining.join().unwrap();
    assert!(echoes(&connect(&lab)));
}

#[test]
fn relayed_udp_flows_keep_their_endpoints() {
    let endpoints = ["10.42.0.5@n1", "10.42.0.6@n1"];
    let (mut lab, api) = (Lab::new(), web(("dns", "UDP", 8080), &endpoints));
    let socket = lab.node.within(|| UdpSocket::bind(NODE_PORT)).unwrap().into();
    let clients: Vec<UdpSocket> = (0..16).map(|_| lab.client.udp(NODE_PORT)).collect();
    let ask = |client: &UdpSocket| {
        client.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
        ask_udp(client).unwrap()
    };
    let handover = pass(&mut lab, Protocol::Udp, &socket);
    let old = lab.start(&api, Mode::Userspace);
    let before: Vec<String> = clients.iter().map(ask).collect();

    handover.retire();
    pass(&mut lab, Protocol::Udp, &socket);
    let _new = lab.start(&api, Mode::Userspace);
    old.stop();
    for (client, pod) in clients.iter().zip(before).rev() {
        assert_eq!(ask(client), pod);
    }
}

#[test]
fn the_relay_accepts_only_once_the_policies_are_loaded() {
    let (lab, api, slow) = (Lab::new(), web(TARGET, &["10.42.0.5@n1"]), FakeApi::new());
    slow.hold(Some(&NETWORK_POLICIES));
    let (_policies, gate, _) = lab.enforce(&slow);
    let (_proxy, ready) = lab.launch_under(&api, Mode::Userspace, Some(gate));
    ready.recv_timeout(RESPONSE_TIMEOUT).unwrap();
    let mut waiting = connect(&lab);
    block_until("the connection is queued", || {
        lab.node.run("ss -Hltn src 192.0.2.1:30080").split_whitespace().nth(1) == Some("1")
    });
    slow.hold(None);
    let mut answer = String::new();
    waiting.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("one"), "{answer:?}");
}

#[test]
fn a_program_on_all_addresses_never_answers_for_a_relayed_service() {
    let (lab, api) = (Lab::new(), web(TARGET, &["10.42.0.5@n1"]));
    let spec = |ip, port| json!({"clusterIP": ip, "ports": [{"name": "http", "port": port}]});
    apply(
        &api,
        &[
            service("empty", spec("10.43.0.11", 80)),
            service("taken", spec("10.43.0.12", 53)),
            slice("taken", TARGET, &["10.42.0.5@n1"]),
        ],
    );
    api.put(&NAMESPACES, json!({"metadata": {"name": "shop"}}));
    lab.node.serve("host", 53);
    let proxy = lab.start(&api, Mode::Userspace);
    block_until("an Event", || {
        api.all(&EVENTS).iter().any(|event| event["involvedObject"]["name"] == "taken")
    });
    proxy.stop();
    lab.node.serve("host", 80);
    for client in [&lab.node, &lab.two] {
        let ask = |target, time| client.ask_within(target, time).map_err(|error| error.kind());
        assert_eq!(ask("10.43.0.10:80", REACTION_TIME), Err(io::ErrorKind::TimedOut));
        for target in ["10.43.0.11:80", "10.43.0.12:53"] {
            assert_eq!(ask(target, RESPONSE_TIMEOUT), Err(io::ErrorKind::ConnectionRefused));
        }
        assert!(client.ask("192.0.2.1:80").unwrap().starts_with("host"));
    }
}
