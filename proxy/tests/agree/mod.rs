//! Services, policies and packets by lot: where `skiff trace` reads from the kernel's rules that a packet goes is where
//! the kernel brings it.
//!
//! A short run has some hundred packets; `CASES=2000` asks for more, `SEED=n` for those of one round, and both for more
//! from that round on.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_proto::model::{NodeTraceSpec, NodeTraceStatus, TraceOutcome};
use skiff_proto::resource::{NAMESPACES, NETWORK_POLICIES, PODS};
use skiff_proxy::Mode;
use skiff_proxy::diagnose::live::look;
use skiff_test_support::wait::block_until;

use crate::lab::{Lab, Space, in_ipv6};
use crate::plan::{Dice, service, slice};
use crate::policies::{any_policy, namespace, pod, policy};
use crate::ways;

/// Packets under the same Services and policies.
const PACKETS: u64 = 24;
const SERVICES: u64 = 5;
const PODS_AT: [&str; 4] = ["10.42.0.5", "10.42.0.6", "10.42.0.7", "10.42.0.8"];
const NAMES: [&str; 4] = ["one", "two", "thr", "fou"];
const CLIENT: &str = "192.0.2.2";
/// As a pod sees the node.
const NODE: &str = "10.42.0.1";
/// How long to wait for an answer. What has not come back within the shorter time, between two namespaces of one machine,
/// does not come; a virtual machine takes longer, and so does a busy one, which gets time for what is to be answered.
fn patience(mode: Mode, expected: &BTreeSet<String>) -> Duration {
    let may_be_silent = expected.contains("nothing");
    Duration::from_millis(match mode {
        Mode::Ipvs if may_be_silent => 3000,
        _ if may_be_silent => 400,
        _ => 30_000,
    })
}

struct Case {
    /// Its address; empty: the node itself.
    from: String,
    to: String,
    port: u16,
}

/// Says an address, or anything with addresses in it, in the words of a family.
type Words = fn(&str) -> String;

pub fn the_tracer_and_the_kernel_agree(mode: Mode) {
    agree(mode, &Lab::new(), str::to_owned);
}

pub fn they_agree_over_ipv6(mode: Mode) {
    agree(mode, &Lab::dual(), in_ipv6);
}

fn agree(mode: Mode, lab: &Lab, family: Words) {
    let api = FakeApi::new();
    let others = [("v3", 2), ("v4", 3)].map(|(port, number)| {
        let pod = lab.attach(port, PODS_AT[number]);
        pod.serve(NAMES[number], 8080);
        pod
    });
    let [three, four] = &others;
    let spaces = [&lab.one, &lab.two, three, four];
    let _proxy = lab.start(&api, mode);
    let (_policies, _gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    lab.node.run("sysctl -q -w net.ipv4.icmp_ratelimit=0 net.ipv6.icmp.ratelimit=0");
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = number("SEED");
    let cases = number("CASES").unwrap_or(if first.is_some() { PACKETS } else { 144 });
    let first = first.unwrap_or(0);
    let rounds = first..first + cases.div_ceil(PACKETS);
    let (mut answered, mut other) = (0, 0);
    for seed in rounds {
        let mut dice = Dice(seed);
        let known = set(lab, &api, &mut dice, seed, family);
        let cases: Vec<Case> = (0..PACKETS).map(|_| any_case(&mut dice, family)).collect();
        let traced: Vec<NodeTraceStatus> = lab
            .node
            .within(|| Ok(cases.iter().map(|case| look(&(&question(case)).into(), None)).collect()))
            .unwrap();
        let expected: Vec<BTreeSet<String>> = cases
            .iter()
            .zip(&traced)
            .map(|(case, traced)| {
                let outcomes = traced.outcomes.iter();
                outcomes.flat_map(|outcome| expected(case, outcome, family)).collect()
            })
            .collect();
        let done = std::thread::scope(|scope| {
            let asked: Vec<_> = cases
                .iter()
                .zip(&expected)
                .map(|(case, expected)| {
                    let from = spaces.iter().zip(PODS_AT).find(|(_, at)| family(at) == case.from);
                    let space = match from {
                        Some((pod, _)) => pod,
                        None if case.from.is_empty() => &lab.node,
                        None => &lab.client,
                    };
                    let to = SocketAddr::new(case.to.parse().unwrap(), case.port).to_string();
                    let patience = patience(mode, expected);
                    scope.spawn(move || ask(space, &to, patience))
                })
                .collect();
            asked.into_iter().map(|asked| asked.join().unwrap()).collect::<Vec<String>>()
        });
        for (((case, traced), expected), done) in
            cases.iter().zip(&traced).zip(&expected).zip(&done)
        {
            assert!(
                expected.contains(done),
                "SEED={seed}: {:?} -> {}:{} came to {done:?}, not to any of {expected:?}\n{traced:#?}\n{known:#?}",
                case.from,
                case.to,
                case.port,
            );
            *(if done.contains(' ') { &mut answered } else { &mut other }) += 1;
        }
    }
    assert!(answered > 0 && other > 0, "{answered} were answered, {other} were not");
}

/// Puts Services, endpoints, pods and policies by lot into the API, and waits until the kernel has them.
fn set(lab: &Lab, api: &Arc<FakeApi>, dice: &mut Dice, seed: u64, family: Words) -> Vec<Value> {
    let said = |object: Value| serde_json::from_str(&family(&object.to_string())).unwrap();
    let mut objects = Vec::new();
    for number in 0..SERVICES {
        let name = format!("s{number}");
        let policy = |dice: &mut Dice| if dice.below(3) == 0 { "Local" } else { "Cluster" };
        let ranges = [json!([]), json!([]), json!(["192.0.2.0/24"]), json!(["10.42.0.6/32"])];
        let mut object = service(
            &name,
            json!({
                "type": "LoadBalancer", "clusterIP": format!("10.43.0.{}", 10 + number),
                "internalTrafficPolicy": policy(dice), "externalTrafficPolicy": policy(dice),
                "loadBalancerSourceRanges": ranges[dice.below(4) as usize],
                "ports": [{"name": "http", "port": 80, "nodePort": 30080 + number}],
            }),
        );
        object["status"] =
            json!({"loadBalancer": {"ingress": [{"ip": format!("198.51.100.{}", 10 + number)}]}});
        let states = ["ready", "ready", "draining", "unready"];
        let endpoints: Vec<String> = (0..dice.below(4))
            .map(|_| {
                let state = states[dice.below(4) as usize];
                format!("{}@n1!{state}", PODS_AT[dice.below(4) as usize])
            })
            .collect();
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        objects.extend([object, slice(&name, ways::TARGET, &endpoints)].map(said));
    }
    ways::apply(api, &objects);
    // Both are new in each round: Services and EndpointSlices come by two watches, each in its order.
    let marked = family(&format!("10.43.9.{}", 1 + seed % 250));
    let mark_port = 20_000 + (seed % 10_000) as u16;
    let mark = json!({"clusterIP": marked, "ports": [{"name": "http", "port": 80}]});
    let endpoint = slice("mark", ("http", "TCP", mark_port), &["10.42.0.5@n1"]);
    ways::apply(api, &[service("mark", mark), said(endpoint)]);

    for space in ["red", "green", "blue"] {
        for number in 0..3 {
            api.remove(&NETWORK_POLICIES, space, &format!("policy-{number}"));
        }
        api.put(
            &NAMESPACES,
            namespace(space, json!({"team": if space == "red" { "a" } else { "b" }})),
        );
    }
    for (number, at) in PODS_AT.iter().enumerate() {
        let app = ["a", "b", "c"][dice.below(3) as usize];
        let key = format!("{}/p{number}", ["red", "green"][number % 2]);
        let ports = json!([{"name": "http", "containerPort": 8080}]);
        let object = pod(&key, "n1", &family(at), json!({"app": app}), ports);
        api.put(&PODS, object.clone());
        objects.push(object);
    }
    for _ in 0..dice.below(4) {
        let object: Value = said(any_policy(dice));
        api.put(&NETWORK_POLICIES, object.clone());
        objects.push(object);
    }
    // The same for pods and policies.
    let step = json!({"step": seed.to_string()});
    let marked_pod = family(&format!("10.42.1.{}", 1 + seed % 250));
    api.put(&PODS, pod("mark/mark", "n1", &marked_pod, step.clone(), json!([])));
    let of_step = json!({"podSelector": {"matchLabels": step}});
    api.put(&NETWORK_POLICIES, policy("mark/mark", of_step));
    block_until("the kernel has them", || {
        let to_mark = Case { from: String::new(), to: marked.clone(), port: 80 };
        let traced = lab.node.within(|| Ok(look(&(&question(&to_mark)).into(), None))).unwrap();
        let target = SocketAddr::new(family(PODS_AT[0]).parse().unwrap(), mark_port).to_string();
        let policies = lab.policies_of(if marked.contains(':') { "ip6" } else { "ip" });
        traced.outcomes.first().is_some_and(|outcome| outcome.target == target)
            && policies.contains(&format!("step={seed}\""))
            && policies.contains(&format!("{marked_pod} : goto"))
    });
    objects
}

fn any_case(dice: &mut Dice, family: Words) -> Case {
    let from = match dice.below(7) {
        0 => "",
        1 | 2 => CLIENT,
        _ => PODS_AT[dice.below(4) as usize],
    };
    let number = dice.below(SERVICES);
    let (to, port) = match dice.below(7) {
        0 | 1 => (format!("10.43.0.{}", 10 + number), 80),
        2 => (format!("198.51.100.{}", 10 + number), 80),
        3 => ("192.0.2.1".to_owned(), 30080 + number as u16),
        4 => (NODE.to_owned(), 30080 + number as u16),
        5 => (format!("10.43.0.{}", 10 + number), 81),
        _ => (PODS_AT[dice.below(4) as usize].to_owned(), 8080),
    };
    Case { from: family(from), to: family(&to), port }
}

fn question(case: &Case) -> NodeTraceSpec {
    NodeTraceSpec {
        source: case.from.clone(),
        destination: case.to.clone(),
        port: case.port,
        protocol: "TCP".to_owned(),
        ..NodeTraceSpec::default()
    }
}

/// What comes back, as [`expected`] says it.
fn ask(space: &Space, to: &str, patience: Duration) -> String {
    match space.ask_within(to, patience) {
        Ok(answer) => answer,
        Err(why) if why.kind() == io::ErrorKind::ConnectionRefused => "refused".to_owned(),
        Err(_) => "nothing".to_owned(),
    }
}

/// Who answers and whom it sees, `refused`, or `nothing`.
fn expected(case: &Case, outcome: &TraceOutcome, family: Words) -> Vec<String> {
    let is_denied = outcome.policy.as_ref().is_some_and(|policy| !policy.allowed);
    let mut expected = vec![came_to(case, outcome, family)];
    // Both at once: who comes first is chance.
    expected.extend((outcome.verdict == "rejected" && is_denied).then(|| "nothing".to_owned()));
    expected
}

fn came_to(case: &Case, outcome: &TraceOutcome, family: Words) -> String {
    let is_denied = outcome.policy.as_ref().is_some_and(|policy| !policy.allowed);
    let at = outcome.target.parse().map_or(String::new(), |at: SocketAddr| at.ip().to_string());
    match &*outcome.verdict {
        "rejected" => return "refused".to_owned(),
        "dropped" => return "nothing".to_owned(),
        _ if is_denied => return "nothing".to_owned(),
        _ => {}
    }
    if let Some(number) = PODS_AT.iter().position(|pod| family(pod) == at) {
        // What a pod sends to itself the node never sees.
        let is_masqueraded = outcome.masqueraded && case.from != case.to;
        let sees = match is_masqueraded || case.from.is_empty() {
            true => family(NODE),
            false => case.from.clone(),
        };
        return format!("{} {sees}", NAMES[number]);
    }
    // Nobody listens at the node's own ports; other addresses are nobody's.
    let is_own = outcome.route.as_ref().is_some_and(|route| route.local);
    if is_own { "refused" } else { "nothing" }.to_owned()
}
