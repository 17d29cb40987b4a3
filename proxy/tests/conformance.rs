//! Upstream's conformance suite for NetworkPolicies, once against the rules and once with real packets between nine
//! pods, each a network namespace. The latter needs root, iproute2 and nftables.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_proto::resource::{NAMESPACES, NETWORK_POLICIES, PODS};
use skiff_proxy::model::Protocol;
use skiff_proxy::model::settings::Family;
use skiff_proxy::policy::verdict::Connection;
use skiff_test_support::wait::block_until;

use crate::lab::{Lab, Space};
use crate::policies;
use crate::policies::cases::{self, Case, PORTS, Peer, Step, meets, objects, peers};
use crate::policies::{agreed, apply, cluster, plans_of, policy, tracers};

#[test]
fn the_rules_say_so() {
    let peers = peers();
    for case in cases::cases() {
        let mut cluster = cluster(&objects(|number| policies::NODES[number % 3]));
        for (number, step) in case.steps.iter().enumerate() {
            step.changes.iter().for_each(|change| apply(&mut cluster, change));
            for family in [Family::Ipv4, Family::Ipv6] {
                let plans = plans_of(&cluster, family);
                let rules = tracers(&plans);
                for (from, to) in pairs(&peers) {
                    let connection = Connection {
                        source: address(from, family),
                        destination: address(to, family),
                        protocol: step.protocol,
                        port: step.port,
                        from_ingress: false,
                    };
                    let what = format!("{}, step {number}: {} to {}", case.name, from.key, to.key);
                    let passes = agreed(&cluster, &rules, &connection, &what);
                    assert_eq!(passes, meets(step.expect, &from.key, &to.key), "{what}");
                }
            }
        }
    }
}

fn pairs(peers: &[Peer]) -> impl Iterator<Item = (&Peer, &Peer)> {
    peers.iter().flat_map(|from| peers.iter().map(move |to| (from, to)))
}

fn address(peer: &Peer, family: Family) -> IpAddr {
    match family {
        Family::Ipv4 => peer.v4.parse().unwrap(),
        Family::Ipv6 => peer.v6.parse().unwrap(),
    }
}

/// Nobody answers later than this between two namespaces.
const PATIENCE: Duration = Duration::from_millis(300);
const SCTP: i32 = 132;

/// `x/a -> y/b, ipv4`
type Reached = BTreeSet<String>;

type Heard = Arc<Mutex<BTreeSet<(IpAddr, IpAddr, u16)>>>;

struct Pods {
    spaces: Vec<(Peer, Space)>,
    /// Who has sent an SCTP packet to whom, and to which port.
    heard: Heard,
}

impl Pods {
    fn new(lab: &Lab) -> Pods {
        let heard = Heard::default();
        lab.node.run("ip addr add fd42::1/64 dev br0 nodad");
        let spaces = peers().into_iter().enumerate().map(|(number, peer)| {
            let space = lab.attach(&format!("p{number}"), &peer.v4);
            space.run(&format!("ip addr add {}/64 dev eth0 nodad", peer.v6));
            PORTS.into_iter().for_each(|port| serve(&space, port));
            hear(&space, &peer, &heard);
            (peer, space)
        });
        Pods { spaces: spaces.collect(), heard }
    }

    /// Everybody tries everybody, all at once.
    fn reached(&self, protocol: Protocol, port: u16) -> Reached {
        if protocol == Protocol::Sctp {
            return self.reached_by_sctp(port);
        }
        let (reached, targets) = (Mutex::new(Reached::new()), &self.targets());
        std::thread::scope(|scope| {
            for (from, space) in &self.spaces {
                let reached = &reached;
                let ask_all = move || {
                    std::thread::scope(|scope| {
                        for (name, address) in targets {
                            let at = SocketAddr::new(*address, port);
                            scope.spawn(move || {
                                if ask(protocol, at).is_ok() {
                                    let line = told(&from.key, name, *address);
                                    reached.lock().unwrap().insert(line);
                                }
                            });
                        }
                    });
                    Ok(())
                };
                scope.spawn(move || space.within(ask_all).unwrap());
            }
        });
        reached.into_inner().unwrap()
    }

    fn targets(&self) -> Vec<(&str, IpAddr)> {
        let peers = self.spaces.iter().map(|(peer, _)| peer);
        let both = peers.flat_map(|peer| [Family::Ipv4, Family::Ipv6].map(|of| (peer, of)));
        both.map(|(peer, family)| (peer.key.as_str(), address(peer, family))).collect()
    }

    /// The kernel need not know the protocol: packets are made and read by hand. One way is enough.
    fn reached_by_sctp(&self, port: u16) -> Reached {
        self.heard.lock().unwrap().clear();
        for (_, space) in &self.spaces {
            let send = || {
                let socket = raw()?;
                for (peer, _) in &self.spaces {
                    let to = SocketAddr::new(address(peer, Family::Ipv4), 0);
                    socket.send_to(&sctp_init(port), &to.into())?;
                }
                Ok(())
            };
            space.within(send).unwrap();
        }
        std::thread::sleep(PATIENCE);
        let name = |address: IpAddr| {
            let peer = self.spaces.iter().find(|(peer, _)| peer.v4 == address.to_string());
            peer.unwrap().0.key.clone()
        };
        let heard = self.heard.lock().unwrap();
        let heard = heard.iter().filter(|(.., at)| *at == port);
        heard.map(|(from, to, _)| told(&name(*from), &name(*to), *to)).collect()
    }

    fn expected(&self, step: &Step) -> Reached {
        let mut expected = Reached::new();
        for (from, _) in &self.spaces {
            for (to, address) in self.targets() {
                let is_seen = step.protocol != Protocol::Sctp || address.is_ipv4();
                if is_seen && meets(step.expect, &from.key, to) {
                    expected.insert(told(&from.key, to, address));
                }
            }
        }
        expected
    }
}

fn told(from: &str, to: &str, address: IpAddr) -> String {
    format!("{from} -> {to}, {}", if address.is_ipv4() { "ipv4" } else { "ipv6" })
}

fn ask(protocol: Protocol, at: SocketAddr) -> io::Result<()> {
    if protocol == Protocol::Tcp {
        return TcpStream::connect_timeout(&at, PATIENCE).map(drop);
    }
    let socket = UdpSocket::bind(if at.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.connect(at)?;
    socket.send(b"who")?;
    crate::lab::receive(&socket, &mut [0; 8]).map(drop)
}

/// Takes TCP connections and answers by UDP, in both families, until the test ends.
fn serve(space: &Space, port: u16) {
    let any = format!("[::]:{port}");
    let (tcp, udp) =
        space.within(|| Ok((TcpListener::bind(&any)?, UdpSocket::bind(&any)?))).unwrap();
    std::thread::spawn(move || tcp.incoming().for_each(drop));
    std::thread::spawn(move || {
        while let Ok((_, peer)) = udp.recv_from(&mut [0; 8]) {
            let _ = udp.send_to(b"me", peer);
        }
    });
}

fn raw() -> io::Result<socket2::Socket> {
    socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::RAW, Some(SCTP.into()))
}

/// Notes every SCTP packet that comes to a pod.
fn hear(space: &Space, peer: &Peer, heard: &Heard) {
    let (socket, own, heard) =
        (space.within(raw).unwrap(), address(peer, Family::Ipv4), heard.clone());
    std::thread::spawn(move || {
        let mut socket = socket;
        let mut packet = [0; 128];
        // With its IP header of 20 bytes: the source at 12, the port at 2 behind it.
        while io::Read::read(&mut socket, &mut packet).is_ok() {
            let source = <[u8; 4]>::try_from(&packet[12..16]).unwrap();
            let port = u16::from_be_bytes([packet[22], packet[23]]);
            heard.lock().unwrap().insert((source.into(), own, port));
        }
    });
}

/// The first packet of an association (RFC 9260, 3.3.2), without a checksum: nobody here looks at it.
fn sctp_init(port: u16) -> Vec<u8> {
    let mut packet = [40_000_u16.to_be_bytes(), port.to_be_bytes()].concat();
    packet.extend([0; 8]);
    packet.extend([1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1]);
    packet
}

fn put(api: &FakeApi, object: &Value) {
    let text = |key: &str| object["metadata"][key].as_str().unwrap_or_default();
    match object["kind"].as_str().unwrap() {
        "NetworkPolicy" if object["spec"].is_null() => {
            api.remove(&NETWORK_POLICIES, text("namespace"), text("name"));
        }
        "NetworkPolicy" => drop(api.put(&NETWORK_POLICIES, object.clone())),
        "Namespace" => drop(api.put(&NAMESPACES, object.clone())),
        _ => drop(api.put(&PODS, object.clone())),
    }
}

/// Policies are taken in in their order: once the kernel knows this one, it knows those before.
fn in_force(lab: &Lab, api: &FakeApi, number: usize) {
    let mark = format!("step={number}");
    let pods = json!({"matchLabels": {"step": number.to_string()}});
    put(api, &policy("mark/mark", json!({ "podSelector": pods })));
    block_until("the kernel has the policies", || {
        lab.node.run("nft list ruleset").matches(&format!("{mark}\"")).count() == 2
    });
}

#[test]
fn packets_follow_peers() {
    check_packets(cases::of_peers());
}

#[test]
fn packets_follow_ports() {
    check_packets(cases::of_ports());
}

#[test]
fn packets_follow_policy_changes() {
    check_packets(cases::of_changes());
}

#[test]
fn packets_follow_egress_rules() {
    check_packets(cases::of_egress());
}

#[test]
fn packets_follow_ip_blocks() {
    check_packets(cases::of_blocks());
}

#[test]
fn packets_follow_protocols() {
    check_packets(cases::of_protocols());
}

fn check_packets(cases: Vec<Case>) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let pods = Pods::new(&lab);
    let (_policies, _gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    let mut number = 0;
    for case in cases {
        objects(|_| "n1").iter().for_each(|object| put(&api, object));
        let mut applied = Vec::new();
        for step in &case.steps {
            step.changes.iter().for_each(|change| put(&api, change));
            applied.extend(&step.changes);
            number += 1;
            in_force(&lab, &api, number);
            let expected = pods.expected(step);
            block_until(&format!("{}, step {number}", case.name), || {
                let reached = pods.reached(step.protocol, step.port);
                if reached != expected {
                    let wrong: Vec<_> = reached.symmetric_difference(&expected).collect();
                    eprintln!("{}, step {number}, differs: {wrong:?}", case.name);
                }
                reached == expected
            });
        }
        for policy in applied.into_iter().filter(|change| change["kind"] == "NetworkPolicy") {
            let mut gone = policy.clone();
            gone["spec"] = Value::Null;
            put(&api, &gone);
        }
    }
}
