//! Every way to a Service that the proxy's modes have in common, as one table: 336 of them, in each family.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_proto::resource::{ENDPOINT_SLICES, NODES, SERVICES};
use skiff_proxy::Mode;
use skiff_test_support::wait::block_until;

use crate::lab::{Lab, RESPONSE_TIMEOUT, Space, ask_udp, in_ipv6};
use crate::plan::{service, slice};

pub const TARGET: (&str, &str, u16) = ("http", "TCP", 8080);

/// Who asks: a pod, which is the endpoint of most of these Services; another pod; the node; and a client outside.
const WHO: [&str; 4] = ["one", "two", "node", "client"];

/// Where they ask: the cluster IP; a node port at the node's address outside, and at the one inside; the load balancer's
/// address (of the first Service it is an external IP); another port of the cluster IP.
const WHERE: [fn(usize) -> String; 5] = [
    |number| format!("10.43.0.{}:80", 10 + number),
    |number| format!("192.0.2.1:{}", 30080 + number),
    |number| format!("10.42.0.1:{}", 30080 + number),
    |number| format!("198.51.100.{}:80", 7 + number),
    |number| format!("10.43.0.{}:81", 10 + number),
];

/// The last column: the node port at 127.0.0.1.
const LOOPBACK: usize = WHERE.len();

/// What comes back to each of them at each address, in these orders; last to the node at 127.0.0.1.
///
/// `s` pod one answers and sees who asked, `n` it answers and sees the node, `-` refused, `.` nothing at all.
#[rustfmt::skip]
const TABLE: &[(&str, &str)] = &[
    //           cluster IP  node port  inside  balancer  other port  127.0.0.1
    ("web",      "nsnn       nnnn       nnnn    nnnn      ----        n"),
    ("local",    "nsnn       nsns       nsns    nsns      ----        n"),
    ("away",     "....       ....       ....    ....      ----        ."),
    ("inner",    "nsnn       nnnn       nnnn    nnnn      ----        n"),
    ("none",     "----       ----       ----    ----      ----        -"),
    ("ranged",   "nsnn       nnnn       nnnn    .nnn      ----        n"),
    ("shut",     "nsnn       nnnn       nnnn    ....      ----        n"),
    ("kept",     "nsnn       nnnn       nnnn    nnnn      ----        n"),
    ("draining", "nsnn       nnnn       nnnn    nnnn      ----        n"),
    ("early",    "nsnn       nnnn       nnnn    nnnn      ----        n"),
    ("leaving",  "....       ...s       ...s    ...s      ----        ."),
    ("strict",   "nsnn       nsns       nsns    ..ns      ----        n"),
    ("outer",    "nsnn       nsns       nsns    nsns      ----        n"),
    ("here",     "nsnn       nsns       nsns    nsns      ----        n"),
    ("unready",  "----       ----       ----    ----      ----        -"),
    ("zoned",    "nsnn       nnnn       nnnn    nnnn      ----        n"),
];

/// The Services of the table above: number, name, what differs, endpoints.
pub fn services() -> Vec<Value> {
    let here = &["10.42.0.5@n1"][..];
    let local = "Local";
    let of = [
        ("web", json!({"externalIPs": ["198.51.100.7"]}), here),
        ("local", json!({"externalTrafficPolicy": local}), here),
        (
            "away",
            json!({"externalTrafficPolicy": local, "internalTrafficPolicy": local}),
            &["10.42.1.6@n2"],
        ),
        ("inner", json!({"internalTrafficPolicy": local}), here),
        ("none", json!({}), &[]),
        ("ranged", json!({"loadBalancerSourceRanges": ["192.0.2.0/24", "10.42.0.6/32"]}), here),
        ("shut", json!({"loadBalancerSourceRanges": ["203.0.113.0/24"]}), here),
        ("kept", json!({"sessionAffinity": "ClientIP"}), here),
        ("draining", json!({}), &["10.42.0.5@n1!draining", "10.42.0.6@n1!unready"]),
        ("early", json!({"publishNotReadyAddresses": true}), &["10.42.0.5@n1!published"]),
        (
            "leaving",
            json!({"externalTrafficPolicy": local}),
            &["10.42.0.5@n1!draining", "10.42.1.6@n2"],
        ),
        (
            "strict",
            json!({"externalTrafficPolicy": local, "sessionAffinity": "ClientIP",
                   "loadBalancerSourceRanges": ["192.0.2.0/24"]}),
            here,
        ),
        ("outer", json!({"externalTrafficPolicy": local, "externalIPs": ["198.51.100.99"]}), here),
        ("here", json!({"externalTrafficPolicy": local, "internalTrafficPolicy": local}), here),
        ("unready", json!({}), &["10.42.0.5@n1!unready"]),
        // The other endpoint is hinted for another zone.
        (
            "zoned",
            json!({"trafficDistribution": "PreferSameZone"}),
            &["10.42.0.5@n1", "10.42.1.6@n2"],
        ),
    ];
    let mut objects = Vec::new();
    for (number, (name, differs, endpoints)) in of.into_iter().enumerate() {
        let mut spec = json!({
            "type": "LoadBalancer", "clusterIP": format!("10.43.0.{}", 10 + number),
            "ports": [{"name": "http", "port": 80, "nodePort": 30080 + number}],
        });
        spec.as_object_mut().unwrap().extend(differs.as_object().unwrap().clone());
        let mut object = service(name, spec);
        // The first has its outer address from `externalIPs`.
        let balancer = json!([{"ip": format!("198.51.100.{}", 7 + number)}]);
        if number > 0 {
            object["status"] = json!({"loadBalancer": {"ingress": balancer}});
        }
        let mut slice = slice(name, TARGET, endpoints);
        if name == "zoned" {
            for (number, zone) in ["a", "b"].into_iter().enumerate() {
                slice["endpoints"][number]["hints"] = json!({"forZones": [{"name": zone}]});
            }
        }
        objects.extend([object, slice]);
    }
    objects
}

pub fn every_way_to_a_service(mode: Mode) {
    every_way(mode, &Lab::new(), str::to_owned);
}

pub fn every_way_over_ipv6(mode: Mode) {
    every_way(mode, &Lab::dual(), in_ipv6);
}

/// Tries the whole table, in the words of a family, and shows the lines that differ.
fn every_way(mode: Mode, lab: &Lab, family: fn(&str) -> String) {
    let api = FakeApi::new();
    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": "n1", "labels": {"topology.kubernetes.io/zone": "a"}},
    });
    api.put(&NODES, node);
    let read = |object: &Value| serde_json::from_str(&family(&object.to_string())).unwrap();
    apply(&api, &services().iter().map(read).collect::<Vec<_>>());
    let _proxy = lab.start(&api, mode);
    // What is refused is told at once, however often.
    lab.node.run("sysctl -q -w net.ipv4.icmp_ratelimit=0 net.ipv6.icmp.ratelimit=0");
    // How long to wait where no response is expected. A virtual machine is slower.
    let silence = Duration::from_millis(if mode == Mode::Ipvs { 3000 } else { 700 });
    let is_ipv6 = family("127.0.0.1").contains(':');
    let mut wrong = Vec::new();
    for (number, (name, line)) in TABLE.iter().enumerate() {
        let columns = line.split_whitespace().enumerate();
        let expected: Vec<String> =
            columns.map(|(at, cells)| in_mode(mode, name, at, is_ipv6, cells)).collect();
        let found: Vec<String> = std::thread::scope(|scope| {
            let start = |column: usize, place: usize, who: &'static str, to: String| {
                let is_silent = expected[column].as_bytes()[place] == b'.';
                let time = if is_silent { silence } else { RESPONSE_TIMEOUT };
                scope.spawn(move || cell(space(lab, who), who, &family(&to), family, time))
            };
            let mut columns: Vec<Vec<_>> = Vec::new();
            for (column, to) in WHERE.iter().enumerate() {
                let clients = WHO.into_iter().enumerate();
                columns.push(
                    clients.map(|(place, who)| start(column, place, who, to(number))).collect(),
                );
            }
            columns.push(vec![start(LOOPBACK, 0, "node", format!("127.0.0.1:{}", 30080 + number))]);
            let columns = columns.into_iter();
            columns
                .map(|cells| cells.into_iter().map(|cell| cell.join().unwrap()).collect())
                .collect()
        });
        if found != expected {
            wrong.push(format!("{name}: {}, not {}", found.join(" "), expected.join(" ")));
        }
    }
    assert!(wrong.is_empty(), "{mode}: {wrong:#?}");
}

fn space<'a>(lab: &'a Lab, who: &str) -> &'a Space {
    match who {
        "one" => &lab.one,
        "two" => &lab.two,
        "node" => &lab.node,
        _ => &lab.client,
    }
}

/// One letter of the table.
fn cell(from: &Space, who: &str, to: &str, family: fn(&str) -> String, time: Duration) -> String {
    let (address, port) = to.rsplit_once(':').unwrap();
    let to = SocketAddr::new(address.parse().unwrap(), port.parse().unwrap());
    let own = match who {
        "one" => "10.42.0.5",
        "two" => "10.42.0.6",
        "node" => "",
        _ => "192.0.2.2",
    };
    let answer = match from.ask_within(&to.to_string(), time) {
        Ok(answer) => answer,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return "-".to_owned(),
        Err(error) => {
            if time == RESPONSE_TIMEOUT {
                eprintln!("{who} to {to}: {error}");
            }
            return ".".to_owned();
        }
    };
    match answer.strip_prefix("one ") {
        // A relay has accepted, and then found nobody.
        None if answer.is_empty() => ".".to_owned(),
        Some(seen) if seen == family("10.42.0.1") => "n".to_owned(),
        Some(seen) if !own.is_empty() && seen == family(own) => "s".to_owned(),
        _ => format!("({answer})"),
    }
}

/// What a mode cannot do, as its own page says.
fn in_mode(mode: Mode, name: &str, at: usize, is_ipv6: bool, expected: &str) -> String {
    const BALANCER: usize = 3;
    const OTHER_PORT: usize = 4;
    let has_ranges = matches!(name, "ranged" | "strict");
    match (mode, at) {
        // Its chains drop what no endpoint of this node may take on every address that the node has.
        (Mode::Iptables, LOOPBACK) if name == "away" => expected.to_owned(),
        // No mode serves node ports on ::1, nor does kube-proxy.
        (_, LOOPBACK) if is_ipv6 => "-".to_owned(),
        (Mode::Ipvs, LOOPBACK) => "-".to_owned(),
        // Nobody's, as with kube-proxy.
        (Mode::Iptables, OTHER_PORT) => "....".to_owned(),
        // The node has the address itself, and asks as it: that is in no range.
        (Mode::Userspace, BALANCER) if has_ranges => {
            [".n.n", "...n"][usize::from(name == "strict")].to_owned()
        }
        (Mode::Ipvs, BALANCER) if has_ranges => {
            [".n.n", "...s"][usize::from(name == "strict")].to_owned()
        }
        // Who asks from inside gets an endpoint of this node, too, while there is one.
        (Mode::Ipvs, 1..=BALANCER) if name == "leaving" => "nsns".to_owned(),
        // Pods see the node, whoever asks.
        (Mode::Userspace, _) => expected.replace('s', "n"),
        _ => expected.to_owned(),
    }
}

/// Every connection is told of, by whichever address it came; and how much went over it, where the mode can.
pub fn connections_are_counted(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &services()[..2]);
    let _proxy = lab.start(&api, mode);
    assert_eq!(lab.traffic("10.42.0.5:8080").connections, 0);
    for target in ["10.43.0.10:80", "192.0.2.1:30080", "198.51.100.7:80"] {
        lab.client.ask(target).unwrap();
    }
    // IPVS adds them up every two seconds.
    let counts = || lab.traffic("10.42.0.5:8080");
    block_until("three were counted", || counts().connections == 3);
    let answers = 3 * "one 10.42.0.1".len() as u64;
    match mode {
        Mode::Iptables => assert_eq!((counts().packets, counts().bytes), (None, None)),
        Mode::Userspace => assert_eq!((counts().packets, counts().bytes), (None, Some(answers))),
        Mode::Ipvs => block_until("their packets were counted", || {
            counts().packets > Some(0) && counts().bytes > Some(answers)
        }),
        // Three packets to begin, one with the answer, and those that end it; each with its headers.
        _ => block_until("their packets were counted", || {
            let (packets, bytes) = (counts().packets.unwrap(), counts().bytes.unwrap());
            packets >= 3 * 6 && bytes >= answers + packets * 40 && bytes < answers + packets * 100
        }),
    }
}

/// Sets a flag when dropped, so that client threads also stop after a failed assertion.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// TCP and UDP clients send requests without a pause while the endpoints change. Every request gets a response, traffic
/// leaves a removed pod, and the kernel keeps no flow to it. `CHANGES=1000` makes more changes.
pub fn no_request_is_lost_while_endpoints_change(mode: Mode) {
    const SETS: [&[&str]; 4] = [
        &["10.42.0.5@n1"],
        &["10.42.0.5@n1", "10.42.0.6@n1"],
        &["10.42.0.6@n1"],
        &["10.42.0.6@n1", "10.42.0.5@n1!draining"],
    ];
    let changes = std::env::var("CHANGES").ok().and_then(|text| text.parse().ok());
    let changes = changes.unwrap_or(80_usize).next_multiple_of(SETS.len());
    let (lab, api) = (Lab::new(), FakeApi::new());
    let dns = json!({"clusterIP": "10.43.0.53", "ports": [{"name": "dns", "protocol": "UDP", "port": 53}]});
    let both = |set| [slice("web", TARGET, set), slice("dns", ("dns", "UDP", 8080), set)];
    apply(&api, &[services()[0].clone(), service("dns", dns.clone())]);
    apply(&api, &both(SETS[0]));
    let _proxy = lab.start(&api, mode);
    let done = AtomicBool::new(false);
    // IPVS tracks flows itself.
    let is_exact = mode != Mode::Ipvs;
    // For each protocol: the pod that responded last, and how many times in a row.
    let streaks: [Mutex<(String, u32)>; 2] = Default::default();
    // Counts the responses by pod, and the errors by message.
    let ask_on = |streak: &Mutex<(String, u32)>, ask: &dyn Fn() -> io::Result<String>| {
        let mut seen: BTreeMap<String, u32> = BTreeMap::new();
        while !done.load(Ordering::Relaxed) {
            let who = ask().map_or_else(|why| why.to_string(), |told| told[..3].to_owned());
            let mut streak = streak.lock().unwrap();
            *streak = (who.clone(), if streak.0 == who { streak.1 + 1 } else { 1 });
            *seen.entry(who).or_default() += 1;
        }
        seen
    };
    std::thread::scope(|scope| {
        let stop = StopOnDrop(&done);
        let by_tcp = scope.spawn(|| ask_on(&streaks[0], &|| lab.client.ask("10.43.0.10:80")));
        let ask_by_udp = || {
            let socket = lab.client.udp("10.43.0.53:53");
            // An answer may come back when its flow has just been forgotten: clients ask again.
            let again = if is_exact { 1 } else { 5 };
            let ask =
                |timeout| socket.set_read_timeout(Some(timeout)).and_then(|()| ask_udp(&socket));
            ask_on(&streaks[1], &|| {
                let early = (0..again).find_map(|_| ask(Duration::from_millis(300)).ok());
                early.map_or_else(|| ask(RESPONSE_TIMEOUT), Ok)
            })
        };
        let by_udp = scope.spawn(ask_by_udp);
        for (number, set) in SETS.iter().cycle().take(changes).enumerate() {
            apply(&api, &both(set));
            // Every tenth change leaves a single pod, alternately the first and the second.
            if number % 10 == 8 && is_exact {
                let pod = if *set == SETS[0] { "one" } else { "two" };
                streaks.iter().for_each(|streak| streak.lock().unwrap().1 = 0);
                block_until(&format!("{mode}: only pod {pod} responds"), || {
                    streaks.iter().all(|streak| {
                        let streak = streak.lock().unwrap();
                        streak.0 == pod && streak.1 >= 20
                    })
                });
            }
            // The rate of changes.
            std::thread::sleep(Duration::from_millis(if number % 10 == 8 && !is_exact {
                300
            } else {
                30
            }));
        }
        drop(stop);
        for (protocol, asking) in [("TCP", by_tcp), ("UDP", by_udp)] {
            let seen = asking.join().unwrap();
            let answered = seen.keys().all(|who| who == "one" || who == "two");
            assert!(answered && seen.len() == 2, "{mode}, {protocol}: {seen:?}");
        }
    });
    // The first endpoint is draining at the end, and the other one takes everything.
    let flows = || lab.node.run("cat /proc/net/nf_conntrack");
    let is_stale = |flow: &str| flow.contains("dport=53 ") && flow.contains("src=10.42.0.5 ");
    if is_exact {
        block_until(&format!("{mode}: no flow leads to a removed pod"), || {
            !flows().lines().any(is_stale)
        });
    }
}

/// Puts objects into the API.
pub fn apply(api: &FakeApi, objects: &[Value]) {
    for object in objects {
        let resource = if object["kind"] == "Service" { SERVICES } else { ENDPOINT_SLICES };
        api.put(&resource, object.clone());
    }
}

/// The endpoint of a Gateway's Service is the node's own address.
pub fn the_node_can_be_an_endpoint(mode: Mode) {
    let (lab, api) = (Lab::dual(), FakeApi::new());
    lab.node.serve("node", 61000);
    let _proxy = lab.start(&api, mode);
    let families: [fn(&str) -> String; 2] = [str::to_owned, in_ipv6];
    for (name, family) in ["ipv4", "ipv6"].into_iter().zip(families) {
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local",
            "clusterIP": "10.43.0.10", "ports": [{"name": "tcp", "port": 80}]});
        let mut service = service(name, spec);
        service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.7"}]}});
        let objects = [service, slice(name, ("tcp", "TCP", 61000), &["192.0.2.1@n1"])];
        apply(&api, &objects.map(|o| serde_json::from_str(&family(&o.to_string())).unwrap()));
        let ask = |who, address| {
            let to = SocketAddr::new(family(address).parse().unwrap(), 80);
            space(&lab, who).ask(&to.to_string()).unwrap_or_default()
        };
        for who in ["one", "node", "client"] {
            for address in ["10.43.0.10", "198.51.100.7"] {
                block_until(&format!("{mode}, {name}: {who} reaches {address}"), || {
                    ask(who, address).starts_with("node ")
                });
            }
        }
        if mode != Mode::Userspace {
            assert_eq!(ask("client", "198.51.100.7"), family("node 192.0.2.2"), "{mode}");
        }
    }
}
