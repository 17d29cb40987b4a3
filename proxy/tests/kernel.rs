//! The proxy against the real kernel: packets through the rules it wrote. Needs root, iproute2 and iptables.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_proto::resource::{ENDPOINT_SLICES, NODES, SERVICES};
use skiff_proxy::Mode;
use skiff_proxy::backend::iptables::exec;
use skiff_proxy::backend::nftables::element::text;
use skiff_proxy::backend::nftables::ruleset::{self, Balancing, Ruleset, TABLE, remembering};
use skiff_proxy::kernel::monitor::Monitor;
use skiff_proxy::model::settings::Family;
use skiff_test_support::wait::block_until;

use crate::agree::{the_tracer_and_the_kernel_agree, they_agree_over_ipv6};
use crate::lab::{Lab, ask_udp};
use crate::plan::{planned, service, slice, web};
use crate::ways::{
    StopOnDrop, TARGET, apply, connections_are_counted, every_way_over_ipv6,
    every_way_to_a_service, no_request_is_lost_while_endpoints_change, services,
    the_node_can_be_an_endpoint,
};
use crate::{lab, plan};

/// The Service of the plan, with the lab's pods behind it.
fn web_on(endpoints: &[&str], spec: Value) -> Vec<Value> {
    let mut objects = web(spec);
    objects[1] = slice("web", TARGET, endpoints);
    objects
}

fn is_refused(answer: io::Result<String>) -> bool {
    match answer {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => true,
        other => {
            eprintln!("not refused: {other:?}");
            false
        }
    }
}

in_mode!(
    Userspace,
    userspace,
    [
        every_way_to_a_service,
        every_way_over_ipv6,
        the_node_can_be_an_endpoint,
        connections_are_counted,
        no_request_is_lost_while_endpoints_change,
        balancing_follows_the_endpoints,
        a_service_that_nobody_serves_is_refused_at_once,
        a_client_keeps_its_endpoint,
        udp_flows_move_to_new_endpoints,
    ]
);

with_rules!(
    the_tracer_and_the_kernel_agree,
    they_agree_over_ipv6,
    every_way_to_a_service,
    every_way_over_ipv6,
    the_node_can_be_an_endpoint,
    connections_are_counted,
    no_request_is_lost_while_endpoints_change,
    balancing_follows_the_endpoints,
    a_service_that_nobody_serves_is_refused_at_once,
    a_client_keeps_its_endpoint,
    udp_flows_move_to_new_endpoints,
    rules_that_others_flush_come_back,
    a_restart_replaces_what_the_last_run_left,
    nothing_is_written_before_everything_is_known,
    cleanup_leaves_what_others_wrote_and_nothing_else,
    what_a_router_translates_is_served,
);

fn balancing_follows_the_endpoints(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &web_on(&["10.42.0.5@n1", "10.42.0.6@n1"], json!({})));
    let _proxy = lab.start(&api, mode);
    let mut seen = BTreeSet::new();
    block_until("both pods answer", || {
        seen.insert(lab.client.ask("192.0.2.1:30080").unwrap()[..3].to_owned());
        seen.len() == 2
    });
    apply(&api, &[slice("web", TARGET, &["10.42.0.5@n1!unready", "10.42.0.6@n1"])]);
    block_until("only pod two answers", || {
        (0..8).all(|_| lab.client.ask("10.43.0.10:80").unwrap().starts_with("two"))
    });
}

fn a_service_that_nobody_serves_is_refused_at_once(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &web_on(&[], json!({})));
    let _proxy = lab.start(&api, mode);
    for (space, target) in [
        (&lab.one, "10.43.0.10:80"),
        (&lab.node, "10.43.0.10:80"),
        (&lab.client, "10.43.0.10:80"),
        (&lab.client, "192.0.2.1:30080"),
    ] {
        assert!(is_refused(space.ask(target)), "{} -> {target}", space.name);
    }
    apply(&api, &[slice("web", TARGET, &["10.42.0.5@n1"])]);
    block_until("it answers", || lab.client.ask("192.0.2.1:30080").is_ok());
    api.remove(&ENDPOINT_SLICES, "shop", "web-x");
    block_until("it is refused again", || is_refused(lab.client.ask("192.0.2.1:30080")));
}

fn a_client_keeps_its_endpoint(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &web_on(&["10.42.0.5@n1", "10.42.0.6@n1"], json!({"sessionAffinity": "ClientIP"})));
    let _proxy = lab.start(&api, mode);
    let first = lab.client.ask("192.0.2.1:30080").unwrap();
    for _ in 0..20 {
        assert_eq!(lab.client.ask("192.0.2.1:30080").unwrap(), first);
    }
    // When its endpoint goes, it gets the other.
    let gone = if first.starts_with("one") { "10.42.0.6@n1" } else { "10.42.0.5@n1" };
    apply(&api, &[slice("web", TARGET, &[gone])]);
    block_until("the other answers", || {
        lab.client.ask("192.0.2.1:30080").unwrap()[..3] != first[..3]
    });
}

fn udp_flows_move_to_new_endpoints(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let ports = json!([{"name": "q", "protocol": "UDP", "port": 53, "nodePort": 30053}]);
    let target = ("q", "UDP", 8080);
    apply(
        &api,
        &[service("dns", json!({"type": "NodePort", "clusterIP": "10.43.0.53", "ports": ports}))],
    );
    let _proxy = lab.start(&api, mode);
    // These sockets keep their ports throughout: to connection tracking each is one flow.
    let pod = lab.two.udp("10.43.0.53:53");
    let client = lab.client.udp("192.0.2.1:30053");
    assert!(ask_udp(&pod).is_err() && ask_udp(&client).is_err(), "nobody serves yet");
    apply(&api, &[slice("dns", target, &["10.42.0.5@n1"])]);
    block_until("the pod is answered", || {
        let seen = if mode == Mode::Userspace { "10.42.0.1" } else { "10.42.0.6" };
        ask_udp(&pod).is_ok_and(|answer| answer == format!("one {seen}"))
    });
    block_until("the client is answered", || ask_udp(&client).is_ok_and(|a| a.starts_with("one")));
    apply(&api, &[slice("dns", target, &["10.42.0.6@n1"])]);
    block_until("the client has moved", || ask_udp(&client).is_ok_and(|a| a.starts_with("two")));
    block_until("the pod has moved", || {
        ask_udp(&pod).is_ok_and(|answer| answer.starts_with("two"))
    });
    api.remove(&SERVICES, "shop", "dns");
    block_until("the client is let go", || ask_udp(&client).is_err());
}

/// A load balancer's address may be the node's external one, which packets do not have any more when they come.
fn what_a_router_translates_is_served(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let mut objects = web_on(&["10.42.0.5@n1"], json!({"type": "LoadBalancer"}));
    objects[0]["status"] = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.7"}]}});
    apply(&api, &objects);
    let _proxy = lab.start(&api, mode);
    assert!(is_refused(lab.client.ask("192.0.2.1:80")), "whose address that is nobody has said");
    let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"},
                           {"type": "ExternalIP", "address": "203.0.113.7"}]);
    api.put(
        &NODES,
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
                           "status": {"addresses": addresses}}),
    );
    block_until("it answers", || {
        lab.client.ask("192.0.2.1:80").is_ok_and(|a| a.starts_with("one"))
    });
}

fn rules_that_others_flush_come_back(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &web_on(&["10.42.0.5@n1"], json!({})));
    let _proxy = lab.start(&api, mode);
    let rules = lab.rules();
    let damages: &[&str] = match mode {
        Mode::Nftables => &[
            "nft flush ruleset",
            "nft delete table ip skiff-proxy",
            "nft flush table ip skiff-proxy",
            "nft flush chain ip skiff-proxy all-1",
            "nft flush map ip skiff-proxy endpoint-ips",
        ],
        _ => &[
            "iptables -t nat -F",
            "iptables -F",
            "iptables -t nat -F SKIFF-SERVICES",
            "iptables -t nat -D OUTPUT -m comment --comment skiffxservices -j SKIFF-SERVICES",
            "nft flush ruleset",
            "nft delete table ip nat",
        ],
    };
    for damage in damages {
        // A comment with a blank cannot be given as one word of a line.
        let words: Vec<String> =
            damage.split(' ').map(|word| word.replace("skiffx", "skiff ")).collect();
        let mut command = std::process::Command::new("ip");
        command.args(["netns", "exec", &lab.node.name]).args(&words);
        assert!(command.status().unwrap().success(), "{damage}");
        block_until(&format!("whole again after {damage}"), || lab.rules() == rules);
        assert!(lab.client.ask("192.0.2.1:30080").is_ok());
    }
}

fn a_restart_replaces_what_the_last_run_left(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &web_on(&["10.42.0.5@n1"], json!({})));
    lab.start(&api, mode).stop();
    assert!(lab.client.ask("192.0.2.1:30080").is_ok(), "rules stay when the proxy stops");
    let left = lab.rules();
    apply(&api, &[service("other", json!({"clusterIP": "10.43.0.11", "ports": [{"port": 80}]}))]);
    api.remove(&SERVICES, "shop", "web");
    let proxy = lab.start(&api, mode);
    assert!(!lab.rules().contains("10.43.0.10") && lab.rules().contains("10.43.0.11"));
    api.remove(&SERVICES, "shop", "other");
    apply(&api, &web_on(&["10.42.0.5@n1"], json!({})));
    block_until("as it was", || lab.rules() == left);
    proxy.stop();
}

fn nothing_is_written_before_everything_is_known(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &web_on(&["10.42.0.5@n1"], json!({})));
    api.hold(Some(&ENDPOINT_SLICES));
    let (_proxy, ready) = lab.launch(&api, mode);
    assert!(ready.recv_timeout(Duration::from_millis(500)).is_err());
    assert!(!lab.rules().contains("SKIFF") && !lab.rules().contains("endpoint-ips"));
    api.hold(None);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    assert_eq!(lab.two.ask("10.43.0.10:80").unwrap(), "one 10.42.0.6");
}

fn cleanup_leaves_what_others_wrote_and_nothing_else(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    // Made once, so that the tables with their own chains are there before and after.
    lab.node.run("iptables -t nat -N KUBE-SERVICES");
    lab.node.run("iptables -t nat -A PREROUTING -j KUBE-SERVICES");
    lab.node.run("iptables -N SKIFF-MASQ-0A1B2C3D");
    // Somebody else who took the prefix.
    lab.node.run("iptables -N SKIFF-MINE");
    lab.node.run("iptables -A INPUT -j SKIFF-MINE");
    let before = lab.rules();
    apply(&api, &web_on(&["10.42.0.5@n1", "10.42.0.6@n1"], json!({"sessionAffinity": "ClientIP"})));
    lab.start(&api, mode).stop();
    assert_ne!(lab.rules(), before);
    let clean = || lab.node.within(|| skiff_proxy::cleanup().map_err(io::Error::other)).unwrap();
    assert!(clean());
    assert_eq!(lab.rules(), before);
    assert!(!clean(), "a second time there is nothing to do");
    assert!(!lab.node.run("ip6tables-save").contains("SKIFF"));
}

#[test]
fn own_transactions_pass_unheard() {
    let lab = Lab::new();
    let text = "*nat\n:SKIFF-SERVICES - [0:0]\n-A SKIFF-SERVICES -j RETURN\nCOMMIT\n";
    lab.node
        .within(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let mut monitor =
                    Monitor::open(skiff_proxy::backend::iptables::announce::concerns_services)?;
                for _ in 0..3 {
                    exec::restore(Family::Ipv4, text).map_err(io::Error::other)?;
                }
                let heard =
                    tokio::time::timeout(Duration::from_millis(300), monitor.disturbed()).await;
                assert!(heard.is_err(), "our own restore was taken for somebody else's");
                let flush = ["-t", "nat", "-F", "SKIFF-SERVICES"];
                assert!(std::process::Command::new("iptables").args(flush).status()?.success());
                tokio::time::timeout(Duration::from_secs(30), monitor.disturbed()).await?
            })
        })
        .unwrap();
}

/// What netlink was told is what nft makes of the same elements as text.
#[test]
fn elements_are_as_nft_writes_them() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let objects = services();
    apply(&api, &objects);
    lab.start(&api, Mode::Nftables).stop();
    let written = lab.rules();
    let table = plan::table(&objects);
    let settings = plan::settings();
    let mut script = Ruleset::new(&settings, Balancing::Rules).to_string();
    script += &ruleset::script(Family::Ipv4, &remembering(Family::Ipv4, 10_800));
    for element in planned(&table, &settings).elements() {
        let map = element.0.map();
        script += &format!("add element ip {TABLE} {map} {{ {} }}\n", text(&element));
    }
    lab.node
        .within(|| skiff_proxy::backend::nftables::exec::load(&script).map_err(io::Error::other))
        .unwrap();
    assert_eq!(lab.rules(), written);
}

/// The new mode's rules are there before the old one's go: who asks all the while is always answered.
#[test]
fn another_mode_takes_over() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &web_on(&["10.42.0.5@n1"], json!({})));
    lab.start(&api, Mode::Iptables).stop();
    let over = AtomicBool::new(false);
    let ask = || lab.client.ask("192.0.2.1:30080").map_err(|why| why.to_string());
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            std::iter::repeat_with(ask).take_while(|_| !over.load(Ordering::Relaxed)).collect()
        });
        let ends = StopOnDrop(&over);
        for (mode, ours, theirs) in
            [(Mode::Nftables, "endpoint-ips", "SKIFF-"), (Mode::Iptables, "SKIFF-", "endpoint-ips")]
                .repeat(2)
        {
            lab.start(&api, mode).stop();
            block_until("only the new mode's rules", || {
                let rules = lab.rules();
                rules.contains(ours) && !rules.contains(theirs)
            });
        }
        drop(ends);
        let answers: BTreeSet<Result<String, String>> = asking.join().unwrap();
        assert_eq!(answers, [Ok("one 10.42.0.1".to_owned())].into());
    });
}

/// The relay gives the node the addresses of services. What listens at all of the node's does not listen there.
#[test]
fn services_at_the_ingress_port_outlive_the_relay() {
    let lab = Lab { listening: vec!["0.0.0.0:80".parse().unwrap()], ..Lab::new() };
    let api = FakeApi::new();
    apply(&api, &web_on(&["10.42.0.5@n1"], json!({})));
    for mode in [Mode::Nftables, Mode::Iptables] {
        lab.start(&api, Mode::Userspace).stop();
        let _proxy = lab.start(&api, mode);
        assert_eq!(lab.two.ask("10.43.0.10:80").unwrap(), "one 10.42.0.6", "{mode}");
    }
}

/// A change of one Service among a thousand updates map elements and reloads no rules.
#[test]
fn a_change_among_many_services_reloads_nothing() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    for number in 0..1000 {
        let address = format!("10.43.{}.{}", 1 + number / 250, number % 250);
        let spec = json!({"clusterIP": address, "ports": [{"name": "http", "port": 80}]});
        let endpoints = [2, 3, 4, 5, 6].map(|n| format!("10.42.{}.{n}@n2", 1 + number % 250));
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        let name = format!("s{number}");
        apply(&api, &[service(&name, spec), slice(&name, TARGET, &endpoints)]);
    }
    apply(&api, &web_on(&["10.42.0.5@n1"], json!({})));
    let _proxy = lab.start(&api, Mode::Nftables);
    assert!(lab.client.ask("10.43.0.10:80").unwrap().starts_with("one"));
    // Reloading the table or its rules would give them new handles.
    let handles = || {
        ["nft -j list tables", "nft -a list chain ip skiff-proxy all-1"]
            .map(|line| lab.node.run(line))
    };
    let before = handles();
    for (endpoint, name) in [("10.42.0.6@n1", "two"), ("10.42.0.5@n1", "one")].repeat(5) {
        apply(&api, &[slice("web", TARGET, &[endpoint])]);
        block_until("the endpoint has moved", || {
            lab.client.ask("10.43.0.10:80").unwrap().starts_with(name)
        });
    }
    assert_eq!(handles(), before);
}

/// Whatever text a Service holds, iptables loads exactly the rules that a Service with plain text gets.
#[test]
fn any_text_is_safe_in_iptables_rules() {
    use skiff_proxy::backend::iptables::transaction::{Observed, full};
    let loaded_targets = |[namespace, name, port, range]: [String; 4]| {
        let mut object = service(
            &name,
            json!({
                "type": "LoadBalancer", "clusterIP": "10.43.0.10",
                "loadBalancerSourceRanges": [format!("192.0.2.0/24x{range}"), "203.0.113.0/24"],
                "ports": [{"name": port, "port": 80, "nodePort": 30080}],
            }),
        );
        object["metadata"]["namespace"] = json!(namespace);
        object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.10"}]}});
        let script = full(&Observed::default(), &plan::rendered(&[object]));
        let node = lab::Space::new("text");
        let loaded = node.within(|| Ok(exec::restore(Family::Ipv4, &script))).unwrap();
        assert!(loaded.is_ok(), "{loaded:?}\n{script}");
        let saved = node.run("iptables-save");
        let rules = saved.lines().filter(|line| line.starts_with("-A "));
        // Chain names end in a hash of the Service's name.
        let target = |rule: &str| rule.rsplit_once(" -j ").unwrap().1.chars().take(9).collect();
        rules.map(target).collect::<Vec<String>>()
    };
    let expected = loaded_targets(["shop", "web", "http", ""].map(str::to_owned));
    for seed in 0..40 {
        let mut dice = plan::Dice(seed);
        let texts = [(); 4].map(|()| plan::hostile_text(&mut dice));
        assert_eq!(loaded_targets(texts.clone()), expected, "{texts:?}");
    }
}
