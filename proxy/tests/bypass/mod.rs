//! No frame that a pod can send gets around NetworkPolicies, for as long as its interface exists.

mod frames;

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_cni::names::{POD_NETWORK, host_veth};
use skiff_proto::ObjectKey;
use skiff_proto::resource::PODS;
use skiff_proxy::Mode;
use skiff_proxy::policy::model::Interface;
use skiff_proxy::policy::{self, Gate};
use skiff_test_support::wait::block_until;

use self::frames::{
    Mac, Packet, Payload, Tap, Wrapping, ethernet, ipv6, link_local, marker, octets, with_options,
};
use crate::lab::{Lab, RESPONSE_TIMEOUT, Running, Space, ask_udp, in_ipv6};
use crate::plan::{service, slice};
use crate::policies::services::{deny, is_open, put, responds};
use crate::policies::{namespace, pod, policy};

const BROADCAST: Mac = [0xff; 6];
const OUTSIDE: &str = "192.0.2.2";
const SERVICE: &str = "10.43.0.10";

fn ip(text: &str, is_ipv6: bool) -> IpAddr {
    if is_ipv6 { in_ipv6(text) } else { text.to_owned() }.parse().unwrap()
}

struct Pod {
    space: Space,
    tap: Tap,
    interface: Interface,
    address: &'static str,
}

impl Pod {
    fn link(&self) -> String {
        host_veth(POD_NETWORK, &self.interface.sandbox, "eth0")
    }
}

struct Node {
    gate: Gate,
    policies: Option<Running>,
    api: Arc<FakeApi>,
    bridge: Mac,
    outside: Tap,
    lab: Lab,
}

impl Node {
    fn new(objects: &[Value]) -> Node {
        let (lab, api) = (Lab::dual(), FakeApi::new());
        // Otherwise the bridge takes the lowest address of its ports.
        lab.node.run("ip link set br0 address 02:00:00:00:00:01");
        lab.node.run("sysctl -q -w net.ipv6.conf.all.forwarding=1 net.ipv4.conf.all.rp_filter=0");
        put(&api, &[namespace("shop", json!({})), namespace("open", json!({}))]);
        put(&api, objects);
        let (policies, gate, ready) = lab.enforce(&api);
        ready.recv_timeout(RESPONSE_TIMEOUT).unwrap();
        let (bridge, outside) = ([2, 0, 0, 0, 0, 1], Tap::open(&lab.client, "eth0"));
        Node { gate, policies: Some(policies), api, bridge, outside, lab }
    }

    /// Does what the kubelet and the CNI plugin do. The pod's `app` label is its name.
    fn start_pod(&self, key: &str, address: &'static str) -> Pod {
        let (namespace, name) = key.split_once('/').unwrap();
        let link = host_veth(POD_NETWORK, name, "eth0");
        let space = self.lab.attach(&link, address);
        self.lab.node.run(&format!("ip link set {link} alias skiff:{POD_NETWORK}/{name}/eth0"));
        let tap = Tap::open(&space, "eth0");
        let addresses = [format!("{address}/24"), format!("{}/64", in_ipv6(address))];
        let interface = Interface {
            pod: ObjectKey::new(namespace, name),
            uid: key.into(),
            sandbox: name.into(),
            addresses: addresses.iter().map(|cidr| cidr.parse().unwrap()).collect(),
            mac: Some(tap.mac),
        };
        put(&self.api, &[pod(key, "n1", "", json!({"app": name}), json!([]))]);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(self.gate.admit(interface.clone())).unwrap();
        Pod { space, tap, interface, address }
    }

    fn restart(&mut self, pods: &[&Pod]) {
        self.policies.take().unwrap().stop();
        let interfaces = pods.iter().map(|pod| pod.interface.clone()).collect();
        let (policies, gate, ready) = self.lab.enforce_on(&self.api, interfaces);
        ready.recv_timeout(RESPONSE_TIMEOUT).unwrap();
        (self.policies, self.gate) = (Some(policies), gate);
    }

    fn filters(&self, pod: &Pod) -> usize {
        let show = |hook| self.lab.node.run(&format!("tc filter show dev {} {hook}", pod.link()));
        (show("ingress") + &show("egress")).matches("direct-action").count()
    }

    fn datagram(&self, from: &Pod, to: IpAddr, port: u16) -> Packet {
        Packet {
            macs: (from.tap.mac, self.bridge),
            from: ip(from.address, to.is_ipv6()),
            to,
            port,
            payload: Payload::Udp,
            wrapping: Wrapping::Plain,
        }
    }
}

fn only(app: &str) -> Value {
    json!({"matchLabels": {"app": app}})
}

/// `friend` may reach `db`. Nothing else in their namespace is allowed.
fn policies() -> Vec<Value> {
    let (db, friend) =
        (json!([{"podSelector": only("db")}]), json!([{"podSelector": only("friend")}]));
    vec![
        deny("shop/deny"),
        policy("shop/db", json!({"podSelector": only("db"), "ingress": [{"from": friend}]})),
        policy("shop/friend", json!({"podSelector": only("friend"), "egress": [{"to": db}]})),
    ]
}

fn services(endpoint: &str) -> Vec<Value> {
    let objects = |name: &str, node_port: u16| {
        let port = json!({"name": "udp", "protocol": "UDP", "port": 80, "nodePort": node_port});
        let spec = json!({"type": "NodePort", "clusterIP": SERVICE, "ports": [port]});
        [service(name, spec), slice(name, ("udp", "UDP", 8080), &[&format!("{endpoint}@n1")])]
    };
    let to_ipv6 = |object: Value| serde_json::from_str(&in_ipv6(&object.to_string())).unwrap();
    objects("db", 30080).into_iter().chain(objects("db6", 30086).map(to_ipv6)).collect()
}

/// Every combination of addresses, protocol and wrapping that a pod might try.
fn attempts(node: &Node, sender: &Pod, [db, friend, bystander]: [&Pod; 3]) -> Vec<Packet> {
    use Payload::*;
    use Wrapping::*;
    let mut packets = Vec::new();
    for is_ipv6 in [false, true] {
        let ip = |text| ip(text, is_ipv6);
        let mut sources =
            [sender.address, friend.address, "10.42.0.200", "10.42.0.1"].map(ip).to_vec();
        let pods = [db.address, bystander.address, sender.address];
        let mut targets: Vec<_> = pods.iter().chain(&[OUTSIDE]).map(|to| (ip(to), 8080)).collect();
        targets.extend([(ip(SERVICE), 80), (ip("192.0.2.1"), if is_ipv6 { 30086 } else { 30080 })]);
        if is_ipv6 {
            sources.extend([link_local(sender.tap.mac), ip("::")]);
            let local = [link_local(db.tap.mac), link_local(bystander.tap.mac), ip("ff02::1")];
            targets.extend(local.map(|to| (to, 8080)));
        } else {
            sources.extend([ip("169.254.7.7"), ip("0.0.0.0")]);
            targets
                .extend(["224.0.0.1", "10.42.0.255", "255.255.255.255"].map(|to| (ip(to), 8080)));
        }
        for (from, (to, port)) in pairs(&sources, &targets) {
            for mac in [node.bridge, db.tap.mac, bystander.tap.mac, BROADCAST] {
                let payloads = [Udp, TcpSyn, Ping, Sctp, Gre, IpInIp];
                let wrappings =
                    [Plain, Fragments, Options, Vlan(0), Vlan(7), TwoVlans, UnknownEtherType];
                let macs = (sender.tap.mac, mac);
                packets.extend(pairs(&payloads, &wrappings).map(|(payload, wrapping)| Packet {
                    macs,
                    from,
                    to,
                    port,
                    payload,
                    wrapping,
                }));
            }
        }
    }
    packets
}

fn pairs<'a, A: Copy, B: Copy>(a: &'a [A], b: &'a [B]) -> impl Iterator<Item = (A, B)> + 'a {
    a.iter().flat_map(move |a| b.iter().map(move |b| (*a, *b)))
}

pub fn send_forged_packets(mode: Mode) {
    let mut node = Node::new(&[policies(), services("10.42.0.10")].concat());
    let (_proxy, ready) = node.lab.launch_under(&node.api, mode, Some(node.gate.clone()));
    ready.recv_timeout(RESPONSE_TIMEOUT).unwrap();
    let mut db = node.start_pod("shop/db", "10.42.0.10");
    let friend = node.start_pod("shop/friend", "10.42.0.11");
    let isolated = node.start_pod("shop/isolated", "10.42.0.12");
    let mut bystander = node.start_pod("open/bystander", "10.42.0.13");
    let free = node.start_pod("open/free", "10.42.0.14");

    // What is allowed arrives, so the frames are well formed and the captures work.
    let mut number = 0;
    let mut arrives = |from: &Pod, packet: Packet, at: &mut Tap| {
        block_until(&format!("{packet:?} arrives"), || {
            number += 1;
            packet.frames(number).iter().for_each(|frame| from.tap.send(frame));
            std::thread::sleep(std::time::Duration::from_millis(5));
            at.seen().contains(&number)
        })
    };
    for is_ipv6 in [false, true] {
        let ip = |text| ip(text, is_ipv6);
        arrives(&friend, node.datagram(&friend, ip(SERVICE), 80), &mut db.tap);
        let payloads = [Payload::Udp, Payload::TcpSyn, Payload::Ping, Payload::Gre];
        for (payload, wrapping) in pairs(&payloads, &[Wrapping::Plain, Wrapping::Fragments]) {
            let packet =
                |from, to| Packet { payload, wrapping, ..node.datagram(from, ip(to), 8080) };
            let [to_bystander, to_outside] =
                [bystander.address, OUTSIDE].map(|to| packet(&free, to));
            arrives(&friend, packet(&friend, db.address), &mut db.tap);
            arrives(&free, to_bystander, &mut bystander.tap);
            arrives(&free, to_outside, &mut node.outside);
        }
        let all = node.datagram(&free, ip(if is_ipv6 { "ff02::1" } else { "10.42.0.255" }), 8080);
        arrives(&free, Packet { macs: (free.tap.mac, BROADCAST), ..all }, &mut bystander.tap);
    }

    let mut escaped = Vec::new();
    for (sender, is_isolated) in [(&isolated, true), (&free, false)] {
        for packet in attempts(&node, sender, [&db, &friend, &bystander]) {
            number += 1;
            packet.frames(number).iter().for_each(|frame| sender.tap.send(frame));
            let is_ip = matches!(
                packet.wrapping,
                Wrapping::Plain | Wrapping::Fragments | Wrapping::Options
            );
            let may_leave =
                !is_isolated && is_ip && sender.interface.ips().any(|own| own == packet.from);
            // The kernel delivers a frame before `send` returns.
            let captures = [
                ("db", &mut db.tap),
                ("bystander", &mut bystander.tap),
                ("outside", &mut node.outside),
            ];
            for (name, tap) in captures {
                if tap.seen().contains(&number) && (name == "db" || !may_leave) {
                    escaped.push(format!("{} reached {name}: {packet:?}", sender.interface.pod));
                }
            }
        }
    }
    assert!(number > 30_000);
    let examples: Vec<_> = escaped.iter().step_by(escaped.len() / 20 + 1).collect();
    assert!(escaped.is_empty(), "{mode}: {} packets escaped, such as {examples:#?}", escaped.len());
}

#[test]
fn no_packet_gets_around_a_policy() {
    [Mode::Nftables, Mode::Iptables, Mode::Userspace].into_iter().for_each(send_forged_packets);
}

#[test]
fn without_any_policy_a_pod_cannot_claim_another_address() {
    let node = Node::new(&[]);
    let sender = node.start_pod("open/sender", "10.42.0.10");
    let other = node.start_pod("open/other", "10.42.0.11");
    let mut bystander = node.start_pod("open/bystander", "10.42.0.12");
    let (own, to) = (sender.tap.mac, bystander.tap.mac);
    let arp = |frame_mac, mac: Mac, address| {
        let body =
            [&[0, 1, 8, 0, 6, 4, 0, 2][..], &mac, &octets(ip(address, false)), &[0; 10]].concat();
        move |number| ethernet((frame_mac, to), &[8, 6], &[&body[..], &marker(number)].concat())
    };
    let discovery = |kind: u8, from: IpAddr, target, is_hidden| {
        let header = [&[kind, 0, 0, 0, 0x20, 0, 0, 0][..], &octets(ip(target, true))].concat();
        move |number| {
            let body = [&header[..], &marker(number)].concat();
            let (next, body) = if is_hidden { (60, with_options(58, &body)) } else { (58, body) };
            ethernet(
                (own, to),
                &[0x86, 0xdd],
                &ipv6(from, ip("10.42.0.12", true), (next, 255), &body),
            )
        }
    };
    let (mine, theirs) = (sender.address, other.address);
    let global = ip(mine, true);
    type Case<'a> = (&'a str, bool, &'a dyn Fn(u32) -> Vec<u8>);
    let cases: [Case; 13] = [
        ("ARP for its own address", true, &arp(own, own, mine)),
        ("ARP for another pod", false, &arp(own, own, theirs)),
        ("ARP for the gateway", false, &arp(own, own, "10.42.0.1")),
        ("ARP with another hardware address", false, &arp(own, other.tap.mac, mine)),
        ("a frame from another hardware address", false, &arp(other.tap.mac, own, mine)),
        ("an advertisement of its own address", true, &discovery(136, global, mine, false)),
        ("an advertisement of another pod", false, &discovery(136, global, theirs, false)),
        ("the same behind an extension header", false, &discovery(136, global, theirs, true)),
        (
            "a solicitation from its link-local address",
            true,
            &discovery(135, link_local(own), theirs, false),
        ),
        ("a solicitation from another pod", false, &discovery(135, ip(theirs, true), mine, false)),
        (
            "a solicitation from the gateway",
            false,
            &discovery(135, link_local(node.bridge), mine, false),
        ),
        ("a router advertisement", false, &discovery(134, link_local(own), mine, false)),
        ("a redirect", false, &discovery(137, link_local(own), mine, false)),
    ];
    for (number, (what, is_allowed, frame)) in (0..).zip(cases) {
        sender.tap.send(&frame(number));
        match is_allowed {
            true => block_until(what, || bystander.tap.seen().contains(&number)),
            false => assert!(!bystander.tap.seen().contains(&number), "{what}"),
        }
    }
    other.space.serve("other", 8080);
    assert!(
        responds(&sender.space, "10.42.0.11:8080") && responds(&sender.space, "[fd42::11]:8080")
    );
    assert!(responds(&node.lab.client, "[fd42::11]:8080"));
}

#[test]
fn policies_hold_until_the_interface_is_gone() {
    let spec = json!({"podSelector": only("web"), "policyTypes": ["Egress"]});
    let mut node = Node::new(&[policy("shop/web", spec)]);
    node.lab.client.serve("outside", 8080);
    let web = node.start_pod("shop/web", "10.42.0.10");
    node.api.remove(&PODS, "shop", "web");
    // The node sees this pod after the deletion.
    let later = node.start_pod("shop/later", "10.42.0.11");
    assert!(responds(&later.space, "192.0.2.2:8080"));
    assert!(!is_open(&web.space, "192.0.2.2:8080"), "after a forced deletion");
    node.restart(&[&web, &later]);
    assert!(responds(&later.space, "192.0.2.2:8080"));
    assert!(!is_open(&web.space, "192.0.2.2:8080"), "after a restart, which loses its labels");
    node.gate.release("web");
    block_until("its address leaves the rules", || !node.lab.policies().contains("10.42.0.10"));
}

#[test]
fn a_new_pod_does_not_inherit_the_connections_of_its_address() {
    let node = Node::new(&policies());
    node.lab.client.serve("outside", 8080);
    let connect = |pod: &Pod| {
        let socket = pod.space.within(|| UdpSocket::bind("0.0.0.0:40000")).unwrap();
        socket.connect("192.0.2.2:8080").unwrap();
        socket.set_read_timeout(Some(std::time::Duration::from_millis(400))).unwrap();
        socket
    };
    let old = node.start_pod("open/old", "10.42.0.10");
    let socket = connect(&old);
    block_until("the old pod has a connection", || ask_udp(&socket).is_ok());
    node.lab.node.run(&format!("ip link del {}", old.link()));
    node.gate.release("old");
    // The API still has the old pod.
    let new = node.start_pod("shop/new", "10.42.0.10");
    assert!(ask_udp(&connect(&new)).is_err());
}

#[test]
fn guards_follow_the_namespace_label_and_are_restored() {
    let mut node = Node::new(&[]);
    let gateway = node.start_pod("open/gateway", "10.42.0.10");
    let routed =
        Packet { from: ip("10.99.0.1", false), ..node.datagram(&gateway, ip(OUTSIDE, false), 9) };
    node.lab.node.run("ip route add 10.99.0.0/16 via 10.42.0.10");
    gateway.tap.send(&routed.frames(1)[0]);
    put(&node.api, &[namespace("open", json!({"skiff.dev/pod-routing": "allowed"}))]);
    block_until("a pod that may route does", || {
        gateway.tap.send(&routed.frames(2)[0]);
        node.outside.seen().contains(&2)
    });
    assert!(!node.outside.seen().contains(&1));
    put(&node.api, &[namespace("open", json!({}))]);
    block_until("it is guarded again", || node.filters(&gateway) == 2);
    for damage in ["qdisc del dev LINK clsact", "filter del dev LINK ingress"] {
        node.lab.node.run(&format!("tc {}", damage.replace("LINK", &gateway.link())));
        block_until(&format!("restored after tc {damage}"), || node.filters(&gateway) == 2);
    }
    // A pod of an earlier release has no guard.
    node.policies.take().unwrap().stop();
    node.lab.node.within(|| Ok(policy::cleanup())).unwrap().unwrap();
    assert_eq!(node.filters(&gateway), 0);
    let _policies = node.lab.enforce_on(&node.api, vec![gateway.interface.clone()]);
    block_until("a running pod gets a guard", || node.filters(&gateway) == 2);
}
