//! Addresses that nodes answer for, asked for by real neighbours on one link.
//!
//! ```text
//! n1 192.0.2.1, fd00:2::1 ─┐
//! n2 192.0.2.2, fd00:2::2 ─┼─ bridge
//! client       …9, …::9 ───┤
//! stranger     …8, …::8 ───┘
//! ```

use std::net::UdpSocket;
use std::sync::Arc;
use std::thread::JoinHandle;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_proto::Status;
use skiff_proto::resource::{CONFIG_MAPS, EVENTS, NODES, SERVICES};
use skiff_proxy::{Config, Mode, announcer};
use skiff_test_support::netns;
use skiff_test_support::wait::block_until;
use tokio_util::sync::CancellationToken;

use crate::lab::Space;

const ADDRESSES: [&str; 2] = ["192.0.2.240", "fd00:2::f0"];

struct Link {
    _switch: Space,
    n1: Space,
    n2: Space,
    client: Space,
    stranger: Space,
}

impl Link {
    fn new() -> Link {
        let switch = Space::new("switch");
        switch.run("ip link add br0 type bridge");
        switch.run("ip link set br0 up");
        let host = |name: &str, number: u8| {
            let host = Space::new(name);
            switch.run(&format!("ip link add {name} type veth peer name eth0 netns {}", host.name));
            switch.run(&format!("ip link set {name} master br0 up"));
            host.run(&format!("ip addr add 192.0.2.{number}/24 dev eth0"));
            host.run(&format!("ip addr add fd00:2::{number}/64 dev eth0 nodad"));
            host.run("ip link set eth0 up");
            host
        };
        let [n1, n2] = [host("n1", 1), host("n2", 2)];
        let [client, stranger] = [host("client", 9), host("stranger", 8)];
        Link { _switch: switch, n1, n2, client, stranger }
    }
}

fn mac(host: &Space) -> String {
    host.run("cat /sys/class/net/eth0/address").trim().to_owned()
}

struct Node {
    config: Config,
    shutdown: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Node {
    fn start(space: &Space, name: &'static str, api: &Arc<FakeApi>) -> Node {
        Node::start_in(Mode::Nftables, space, name, api)
    }

    fn start_in(mode: Mode, space: &Space, name: &'static str, api: &Arc<FakeApi>) -> Node {
        let (api, shutdown) = (api.clone(), CancellationToken::new());
        let (stop, space) = (shutdown.clone(), space.name.clone());
        let node_ip = if name == "n1" { "192.0.2.1" } else { "192.0.2.2" };
        let config = Config { mode, ..Config::new("10.42.0.0/16", node_ip.parse().unwrap(), name) };
        let shared = config.clone();
        let thread = std::thread::spawn(move || {
            netns::enter(&space);
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(announcer::run(api, &shared, stop));
        });
        Node { config, shutdown, thread: Some(thread) }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.shutdown.cancel();
        self.thread.take().map(JoinHandle::join);
    }
}

/// Who answers for what, as the controller writes it.
fn choose(api: &FakeApi, data: Value) {
    api.put(
        &CONFIG_MAPS,
        json!({"apiVersion": "v1", "kind": "ConfigMap", "data": data,
            "metadata": {"namespace": "kube-system", "name": "skiff-load-balancer"}}),
    );
}

/// Where the client's kernel sends what is for an address.
fn neighbour(client: &Space, address: &str) -> String {
    let shown = client.run(&format!("ip neigh show {address} dev eth0"));
    let mut words = shown.split_whitespace().skip_while(|word| *word != "lladdr");
    words.nth(1).unwrap_or_default().to_owned()
}

/// Has the client's kernel ask its neighbours.
fn ask(client: &Space, address: &str) {
    let any = if address.contains(':') { "[::]:0" } else { "0.0.0.0:0" };
    let sent = client.within(|| UdpSocket::bind(any)?.send_to(b"hello", (address, 9)));
    assert!(sent.is_ok(), "{sent:?}");
}

#[test]
fn one_node_answers_and_another_takes_over_unasked() {
    let (link, api) = (Link::new(), FakeApi::new());
    let [first, second] = [mac(&link.n1), mac(&link.n2)];
    choose(&api, json!({"n1": ADDRESSES.join(" ")}));
    let n1 = Node::start(&link.n1, "n1", &api);
    let _n2 = Node::start(&link.n2, "n2", &api);
    for address in ADDRESSES {
        block_until(&format!("{address} at n1"), || {
            ask(&link.client, address);
            neighbour(&link.client, address) == first
        });
    }
    choose(&api, json!({"n2": ADDRESSES.join(" ")}));
    for address in ADDRESSES {
        // The client asks nobody: it is told.
        block_until(&format!("{address} at n2"), || neighbour(&link.client, address) == second);
    }
    drop(n1);
    // What nobody answers for any more is nobody's.
    choose(&api, json!({}));
    let address = ADDRESSES[0];
    block_until("nobody has it", || {
        link.client.run(&format!("ip neigh flush to {address} dev eth0"));
        ask(&link.client, address);
        std::thread::sleep(std::time::Duration::from_millis(50));
        neighbour(&link.client, address).is_empty()
    });
}

#[test]
fn a_node_that_was_cut_off_is_silent_when_it_hears_the_new_one() {
    let (link, api, old) = (Link::new(), FakeApi::new(), FakeApi::new());
    let second = mac(&link.n2);
    // n1 hears nothing of the change: its API is one that stands still, and says nothing when it is asked.
    choose(&old, json!({"n1": ADDRESSES[0]}));
    choose(&api, json!({"n2": ADDRESSES[0]}));
    let _n1 = Node::start(&link.n1, "n1", &old);
    block_until("n1 has it", || {
        ask(&link.client, ADDRESSES[0]);
        neighbour(&link.client, ADDRESSES[0]) == mac(&link.n1)
    });
    old.fail("get", &CONFIG_MAPS, usize::MAX, Status::unavailable("cut off"));
    let _n2 = Node::start(&link.n2, "n2", &api);
    for _ in 0..5 {
        block_until("n2 has it", || {
            ask(&link.client, ADDRESSES[0]);
            neighbour(&link.client, ADDRESSES[0]) == second
        });
        link.client.run(&format!("ip neigh flush to {} dev eth0", ADDRESSES[0]));
    }
}

#[test]
fn another_host_with_the_address_is_told_of() {
    let (link, api) = (Link::new(), FakeApi::new());
    let address = ADDRESSES[0];
    api.put(
        &SERVICES,
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "default", "name": "web"},
            "status": {"loadBalancer": {"ingress": [{"ip": address}]}}}),
    );
    choose(&api, json!({"n1": address}));
    let _n1 = Node::start(&link.n1, "n1", &api);
    block_until("n1 has it", || {
        ask(&link.client, address);
        neighbour(&link.client, address) == mac(&link.n1)
    });
    link.stranger.run(&format!("ip addr add {address}/32 dev eth0"));
    // It asks for a neighbour, and tells its own address with that.
    let claim =
        || link.stranger.within(|| UdpSocket::bind((address, 0))?.send_to(b"x", "192.0.2.77:9"));
    assert!(claim().is_ok());
    let expected = format!("another host, {}, is also using {address}: ", mac(&link.stranger));
    block_until("an Event", || {
        api.all(&EVENTS).iter().any(|event| {
            event["reason"] == "AddressConflict"
                && event["involvedObject"]["name"] == "web"
                && event["message"].as_str().is_some_and(|told| told.starts_with(&expected))
        })
    });
    link.stranger.run(&format!("ip addr del {address}/32 dev eth0"));
    block_until("n1 has it again", || {
        ask(&link.client, address);
        neighbour(&link.client, address) == mac(&link.n1)
    });
}

/// Waits until a new request of the client is answered, or is not.
fn wait_for_answers(link: &Link, is_answered: bool) {
    block_until(&format!("answered: {is_answered}"), || {
        link.client.run(&format!("ip neigh flush to {} dev eth0", ADDRESSES[0]));
        ask(&link.client, ADDRESSES[0]);
        std::thread::sleep(std::time::Duration::from_millis(50));
        neighbour(&link.client, ADDRESSES[0]).is_empty() != is_answered
    });
}

#[test]
fn a_retired_node_answers_until_the_address_moves() {
    let (link, api) = (Link::new(), FakeApi::new());
    choose(&api, json!({"n1": ADDRESSES[0]}));
    let n1 = Node::start_in(Mode::Userspace, &link.n1, "n1", &api);
    wait_for_answers(&link, true);
    n1.config.handover.retire();
    link.n1.run("sysctl -q -w net.ipv4.conf.eth0.arp_ignore=0");
    wait_for_answers(&link, true);
    choose(&api, json!({"n2": ADDRESSES[0]}));
    wait_for_answers(&link, false);
    assert_eq!(link.n1.run("sysctl -n net.ipv4.conf.eth0.arp_ignore").trim(), "0");
}

#[test]
fn a_node_reports_its_networks_and_an_interface_that_is_down() {
    let (link, api) = (Link::new(), FakeApi::new());
    api.put(&NODES, json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}));
    link.n1.run("ip addr add 10.42.0.1/24 dev eth0");
    link.n1.run("ip addr add 203.0.113.1/32 dev eth0");
    choose(&api, json!({"n1": ADDRESSES[0]}));
    let n1 = Node::start(&link.n1, "n1", &api);
    let reports = |networks: &str, has_problem: bool| {
        block_until(&format!("{networks:?}, problem: {has_problem}"), || {
            api.all(&NODES)[0]["metadata"]["annotations"]["skiff.dev/networks"] == networks
                && n1.config.problem.borrow().is_some() == has_problem
        });
    };
    reports("192.0.2.0/24 fd00:2::/64", false);
    link.n1.run("ip link set eth0 down");
    reports("", true);
    link.n1.run("ip link set eth0 up");
    reports("192.0.2.0/24", false);
    wait_for_answers(&link, true);
}

#[test]
fn the_kernel_answers_for_a_stopped_node_until_the_address_moves() {
    let (link, api) = (Link::new(), FakeApi::new());
    link.client.run("sysctl -q -w net.ipv4.neigh.eth0.retrans_time_ms=100 net.ipv6.neigh.eth0.retrans_time_ms=100");
    let resolve = |address| {
        link.client.run("ip neigh flush dev eth0");
        ask(&link.client, address);
        block_until("a response or a timeout", || {
            !link.client.run(&format!("ip neigh show {address}")).contains("INCOMPLETE")
        });
        neighbour(&link.client, address)
    };
    for (space, name) in [(&link.n1, "n1"), (&link.n2, "n2")] {
        choose(&api, json!({name: ADDRESSES.join(" ")}));
        let node = Node::start(space, name, &api);
        block_until("the table", || space.run("nft list ruleset").contains("timeout 2m expires"));
        drop(node);
        assert_eq!(ADDRESSES.map(resolve), [mac(space), mac(space)]);
    }
    link.n2.within(|| Ok(skiff_proxy::cleanup())).unwrap().unwrap();
    assert_eq!(ADDRESSES.map(resolve), ["", ""], "n1 has heard n2");
}
