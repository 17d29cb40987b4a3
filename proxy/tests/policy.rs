//! NetworkPolicies: the rules say what the documentation says, for upstream's well-known recipes and for clusters by lot;
//! and the kernel does what the rules say, between network namespaces. The latter needs root, iproute2 and nftables.
//!
//! `SEED=n ./dev test proxy-policy::` replays a failure of a seed; `UPDATE_GOLDEN=1` writes golden files.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_proto::ObjectKey;
use skiff_proto::resource::{NETWORK_POLICIES, PODS};
use skiff_proxy::Mode;
use skiff_proxy::model::Protocol;
use skiff_proxy::model::settings::Family;
use skiff_proxy::policy::builtin::{Builtins, IngressNode};
use skiff_proxy::policy::exec;
use skiff_proxy::policy::model::Interface;
use skiff_proxy::policy::plan::Plan;
use skiff_proxy::policy::verdict::{Connection, decide};
use skiff_test_support::wait::block_until;

use crate::lab::{Lab, Space};
use crate::plan::{Dice, hostile_text};
use crate::policies::builtins::{egress_policies_cover_dns_and_ingress, in_namespace};
use crate::policies::services::{
    deny, is_open, one_and_two, put, responds, services_lead_to_pods_under_policies,
};
use crate::policies::{
    agreed, any_connection, any_namespace, any_pod, any_policy, apply, cluster, namespace, plans,
    pod, policy, tracers,
};

/// A shop, those who look after it, a name server, and somebody else.
fn shop() -> Vec<Value> {
    let http = json!([{"name": "http", "containerPort": 8080}]);
    let dns = json!([{"name": "dns", "containerPort": 53, "protocol": "UDP"}]);
    let role = |role: &str| json!({"app": "bookstore", "role": role});
    vec![
        namespace("shop", json!({"purpose": "production"})),
        namespace("ops", json!({"team": "operations"})),
        namespace("other", json!({})),
        namespace("kube-system", json!({"kubernetes.io/metadata.name": "kube-system"})),
        pod("shop/web", "n1", "10.42.0.5", json!({"app": "web"}), http.clone()),
        pod("shop/api", "n1", "10.42.0.6", role("api"), http.clone()),
        pod("shop/db", "n2", "10.42.1.5", role("db"), json!([])),
        pod("ops/monitor", "n2", "10.42.1.6", json!({"type": "monitoring"}), json!([])),
        pod("ops/shell", "n1", "10.42.0.8", json!({"type": "shell"}), json!([])),
        pod("other/client", "n1", "10.42.0.7", json!({"app": "web"}), http),
        pod("kube-system/dns", "n2", "10.42.1.7", json!({"k8s-app": "kube-dns"}), dns),
    ]
}

/// `shop/web -> shop/api:8080/tcp`; the outside is `outside`.
fn connection(cluster: &skiff_proxy::policy::cluster::Cluster, text: &str) -> Connection {
    let (source, destination) = text.split_once(" -> ").unwrap();
    let (destination, port) = destination.split_once(':').unwrap();
    let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
    let address = |name: &str| match name.split_once('/') {
        None => "203.0.113.9".parse().unwrap(),
        Some((namespace, name)) => cluster.pods[&ObjectKey::new(namespace, name)].ips[0],
    };
    Connection {
        source: address(source),
        destination: address(destination),
        protocol: if protocol == "udp" { Protocol::Udp } else { Protocol::Tcp },
        port: port.parse().unwrap(),
        from_ingress: false,
    }
}

/// Under some policies of the shop, these connections are allowed and those are not.
#[track_caller]
fn recipe(policies: &[Value], allowed: &[&str], denied: &[&str]) {
    let cluster = cluster(&[shop(), policies.to_vec()].concat());
    let plans = plans(&cluster);
    let rules = tracers(&plans);
    for (texts, expect) in [(allowed, true), (denied, false)] {
        for text in texts {
            let passes = agreed(&cluster, &rules, &connection(&cluster, text), text);
            assert_eq!(passes, expect, "{text}");
        }
    }
}

#[test]
fn deny_all_traffic_to_an_application() {
    let web = json!({"podSelector": {"matchLabels": {"app": "web"}}, "ingress": []});
    recipe(
        &[policy("shop/web-deny-all", web)],
        &["shop/web -> shop/api:80", "shop/web -> outside:443", "ops/shell -> other/client:80"],
        &["shop/api -> shop/web:80", "outside -> shop/web:80", "ops/monitor -> shop/web:80/udp"],
    );
}

#[test]
fn limit_traffic_to_an_application() {
    let from = json!([{"podSelector": {"matchLabels": {"app": "bookstore"}}}]);
    let spec =
        json!({"podSelector": {"matchLabels": {"role": "api"}}, "ingress": [{"from": from}]});
    recipe(
        &[policy("shop/api-allow", spec)],
        &["shop/db -> shop/api:1", "shop/api -> shop/api:1"],
        &["shop/web -> shop/api:1", "outside -> shop/api:1"],
    );
}

#[test]
fn deny_by_default_and_allow_one_application() {
    let default = policy("shop/default-deny-all", json!({"podSelector": {}}));
    let web = json!({"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{}]});
    recipe(
        &[default, policy("shop/web-allow-all", web)],
        &["shop/api -> shop/web:1", "outside -> shop/web:1", "shop/api -> ops/shell:1"],
        &["shop/web -> shop/api:1", "shop/web -> shop/db:1", "ops/monitor -> shop/db:1"],
    );
}

#[test]
fn deny_traffic_from_other_namespaces() {
    let spec = json!({"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]});
    recipe(
        &[policy("shop/deny-from-other-namespaces", spec)],
        &["shop/web -> shop/db:1", "shop/db -> shop/web:1", "shop/web -> other/client:1"],
        &["other/client -> shop/web:1", "ops/monitor -> shop/db:1", "outside -> shop/db:1"],
    );
}

#[test]
fn allow_from_all_namespaces_but_not_from_outside() {
    let spec = json!({"podSelector": {}, "ingress": [{"from": [{"namespaceSelector": {}}]}]});
    recipe(
        &[policy("shop/allow-all-namespaces", spec)],
        &["shop/api -> shop/web:1", "other/client -> shop/web:1"],
        &["outside -> shop/web:1"],
    );
}

#[test]
fn allow_from_a_namespace_and_from_some_pods_of_it() {
    let operations = json!({"matchLabels": {"team": "operations"}});
    let monitoring = json!({"matchLabels": {"type": "monitoring"}});
    let spec = |peers: Value| json!({"podSelector": {}, "ingress": [{"from": peers}]});
    let space = json!([{"namespaceSelector": operations}]);
    recipe(
        &[policy("shop/allow-operations", spec(space))],
        &["ops/shell -> shop/web:1", "ops/monitor -> shop/web:1"],
        &["other/client -> shop/web:1", "shop/api -> shop/web:1"],
    );
    let both = json!([{"namespaceSelector": operations, "podSelector": monitoring}]);
    recipe(
        &[policy("shop/allow-monitoring", spec(both))],
        &["ops/monitor -> shop/web:1"],
        &["ops/shell -> shop/web:1", "other/client -> shop/web:1"],
    );
    // Two peers instead of one with two selectors: either is enough, and the second is of the own namespace.
    let either = json!([{"namespaceSelector": operations}, {"podSelector": monitoring}]);
    recipe(
        &[policy("shop/allow-either", spec(either))],
        &["ops/monitor -> shop/web:1", "ops/shell -> shop/web:1"],
        &["shop/api -> shop/web:1"],
    );
}

#[test]
fn allow_one_port_by_number_name_and_range() {
    let api = json!({"matchLabels": {"role": "api"}});
    for (port, last) in [(json!(8080), None), (json!("http"), None), (json!(8000), Some(8100))] {
        let mut port = json!({"protocol": "TCP", "port": port});
        if let Some(last) = last {
            port["endPort"] = json!(last);
        }
        let spec = json!({"podSelector": api, "ingress": [{"ports": [port]}]});
        recipe(
            &[policy("shop/api-allow-port", spec)],
            &["shop/web -> shop/api:8080", "outside -> shop/api:8080"],
            &["shop/web -> shop/api:80", "shop/web -> shop/api:8080/udp"],
        );
    }
}

#[test]
fn deny_egress_but_for_names() {
    let dns = json!([{"protocol": "UDP", "port": 53}, {"protocol": "TCP", "port": 53}]);
    let web = json!({"matchLabels": {"app": "web"}});
    let space = json!({"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}});
    let rule = json!({"ports": dns, "to": [{"namespaceSelector": space}]});
    let spec = json!({"podSelector": web, "policyTypes": ["Egress"], "egress": [rule]});
    recipe(
        &[policy("shop/web-deny-egress", spec)],
        &["shop/web -> kube-system/dns:53/udp", "shop/api -> shop/web:80", "shop/api -> outside:1"],
        &[
            "shop/web -> shop/api:80",
            "shop/web -> outside:53/udp",
            "shop/web -> kube-system/dns:80",
        ],
    );
}

#[test]
fn deny_egress_to_the_outside() {
    let spec = json!({
        "podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": [{"namespaceSelector": {}}]}],
    });
    recipe(
        &[policy("shop/deny-external-egress", spec)],
        &["shop/web -> shop/db:1", "shop/web -> ops/shell:1", "outside -> shop/web:1"],
        &["shop/web -> outside:443"],
    );
}

/// Both ends have their say: what one allows, the other may deny.
#[test]
fn both_sides_have_to_allow() {
    let deny = json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]});
    let from = json!([{"namespaceSelector": {}}]);
    let allow = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": from}]});
    recipe(
        &[policy("ops/deny-all", deny), policy("shop/allow", allow)],
        &["other/client -> shop/web:1", "ops/shell -> ops/shell:1"],
        &["ops/shell -> shop/web:1", "ops/monitor -> ops/shell:1", "shop/web -> ops/shell:1"],
    );
}

/// Returns which connections between `shop/web` on n1 and the built-in components a rule allows, as both its ingress
/// and its egress rule. The rules and the reference verdict must agree.
fn allowed_builtins(peer: Value, ports: Value) -> String {
    let peers = json!([peer]);
    let spec = json!({"podSelector": {}, "egress": [{"to": peers, "ports": ports}],
        "ingress": [{"from": peers, "ports": ports}]});
    let mut cluster = cluster(&[shop(), vec![policy("shop/test", spec)]].concat());
    cluster.builtins = Builtins {
        dns_addresses: vec!["10.43.0.10".parse().unwrap()],
        ingress_ports: [80].into(),
        ingress_namespaces: vec!["ingress-nginx".to_owned()],
    };
    for (number, ports) in [(1, "80"), (2, "8080"), (3, "")] {
        let node = json!({
            "metadata": {"annotations": {"skiff.io/ingress-ports": ports}},
            "spec": {"podCIDR": format!("10.42.{}.0/24", number - 1)},
            "status": {"addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}]},
        });
        let node = IngressNode::read(&serde_json::from_value(node).unwrap());
        cluster.ingress_nodes.extend(node.map(|node| (format!("n{number}"), node)));
    }
    let plans = plans(&cluster);
    let (rules, web) = (&tracers(&plans)["n1"], "10.42.0.5");
    let mut allowed = Vec::new();
    for (name, source, destination, protocol, port, from_ingress) in [
        ("dns-udp", web, "10.43.0.10", Protocol::Udp, 53, false),
        ("dns-tcp", web, "10.43.0.10", Protocol::Tcp, 53, false),
        ("to-local", web, "192.0.2.1", Protocol::Tcp, 80, false),
        ("to-remote", web, "192.0.2.2", Protocol::Tcp, 8080, false),
        ("to-other-port", web, "192.0.2.2", Protocol::Tcp, 80, false),
        ("from-tunnel", "10.42.1.0", web, Protocol::Tcp, 8080, true),
        ("from-route", "192.0.2.2", web, Protocol::Tcp, 8080, true),
        ("from-masqueraded", "10.42.1.0", web, Protocol::Tcp, 8080, false),
        ("from-node-without-ingress", "192.0.2.3", web, Protocol::Tcp, 8080, true),
    ] {
        let is_local = ["10.43.0.10", "192.0.2.1"].contains(&destination);
        let (source, destination) = (source.parse().unwrap(), destination.parse().unwrap());
        let connection = Connection { source, destination, protocol, port, from_ingress };
        let passes = if is_local { rules.delivers(&connection) } else { rules.passes(&connection) };
        let passes = passes.unwrap();
        assert_eq!(passes, decide(&cluster, &connection).allows(), "{name}: {peers} {ports}");
        if port == 53 {
            let direct = Connection { port: 254, ..connection };
            let both = [rules.delivers(&direct).unwrap(), decide(&cluster, &direct).allows()];
            assert_eq!(both, [passes; 2], "{name} at the direct port: {peers} {ports}");
        }
        allowed.extend(passes.then_some(name));
    }
    allowed.join(" ")
}

#[test]
fn dns_and_ingress_match_as_pods_in_kube_system() {
    let ingress = "to-local to-remote from-tunnel from-route";
    let both = format!("dns-udp dns-tcp {ingress}");
    let labeled = |namespace: &str, key: &str, value: &str| json!({"namespaceSelector": in_namespace(namespace), "podSelector": {"matchLabels": {key: value}}});
    let name = "app.kubernetes.io/name";
    let system = json!({"namespaceSelector": in_namespace("kube-system")});
    for (peer, expected) in [
        (system.clone(), both.as_str()),
        (json!({"namespaceSelector": {}}), &both),
        (json!({"podSelector": {}}), ""),
        (json!({"namespaceSelector": in_namespace("traefik")}), ""),
        (json!({"namespaceSelector": in_namespace("ingress-nginx")}), ingress),
        (json!({"ipBlock": {"cidr": "10.43.0.10/32"}}), "dns-udp dns-tcp"),
        (json!({"ipBlock": {"cidr": "10.42.1.0/32"}}), "from-tunnel from-masqueraded"),
        (labeled("kube-system", "k8s-app", "kube-dns"), "dns-udp dns-tcp"),
        (labeled("kube-system", name, "skiff-ingress"), ingress),
        (labeled("kube-system", name, "ingress-nginx"), ""),
        (labeled("ingress-nginx", name, "ingress-nginx"), ingress),
        (labeled("ingress-nginx", name, "skiff-ingress"), ingress),
        (labeled("ingress-nginx", "k8s-app", "kube-dns"), ""),
    ] {
        assert_eq!(allowed_builtins(peer.clone(), json!([])), expected, "{peer}");
    }
    for (port, expected) in [
        (json!({"protocol": "UDP", "port": 53}), "dns-udp"),
        (json!({"protocol": "UDP", "port": 254}), ""),
        (json!({"protocol": "UDP", "port": 1, "endPort": 300}), "dns-udp"),
        (json!({"protocol": "UDP", "port": "dns"}), "dns-udp"),
        (json!({"protocol": "TCP", "port": "dns-tcp"}), "dns-tcp"),
        (json!({"protocol": "TCP", "port": "dns"}), ""),
        (json!({"protocol": "TCP", "port": 80}), "to-local"),
    ] {
        assert_eq!(allowed_builtins(system.clone(), json!([port])), expected, "{port}");
    }
}

#[test]
fn golden_text() {
    let dns = json!([{"protocol": "UDP", "port": 53}, {"protocol": "TCP", "port": "dns"}]);
    let outside = json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}});
    let peers = json!([{"namespaceSelector": {"matchLabels": {"team": "operations"}}}, outside]);
    let web = json!({
        "podSelector": {"matchLabels": {"app": "web"}},
        "ingress": [{"from": [{"podSelector": {}}], "ports": [{"port": 8080, "protocol": "TCP"}]}],
        "egress": [{"to": peers, "ports": dns}],
    });
    let policies = [policy("shop/deny", json!({"podSelector": {}})), policy("shop/web", web)];
    let cluster = cluster(&[shop(), policies.to_vec()].concat());
    let found = Plan::new(Family::Ipv4, "n1", &cluster).script();
    let path = format!("{}/tests/golden/policy.nft", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    let expect = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(found, expect, "{path} differs; UPDATE_GOLDEN=1 writes it anew");
}

fn seeds(count: u64) -> std::ops::Range<u64> {
    match std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()) {
        Some(seed) => seed..seed + 1,
        None => 0..count,
    }
}

/// Some 5,000 connections under 50 sets of policies, while pods come, go and change their labels: what was changed step
/// by step is what planning from nothing gives, and says what the documentation says.
#[test]
fn rules_say_what_the_documentation_says() {
    let (mut allowed, mut denied) = (0, 0);
    for seed in seeds(50) {
        let mut dice = Dice(seed);
        let mut cluster = cluster(&[]);
        for _ in 0..6 {
            apply(&mut cluster, &any_namespace(&mut dice));
            apply(&mut cluster, &any_policy(&mut dice));
        }
        (0..15).for_each(|number| apply(&mut cluster, &any_pod(&mut dice, number)));
        let mut known = plans(&cluster);
        for _ in 0..5 {
            let changed: BTreeSet<ObjectKey> =
                (0..3).map(|_| change_pod(&mut dice, &mut cluster)).collect();
            for plan in known.values_mut() {
                plan.update(&cluster, &changed);
            }
            let fresh = plans(&cluster);
            for (node, plan) in &known {
                let all = |plan: &Plan| plan.elements().cloned().collect::<BTreeSet<_>>();
                assert!(all(plan) == all(&fresh[node]), "seed {seed}, {node}");
            }
            let rules = tracers(&known);
            for _ in 0..20 {
                let connection = any_connection(&mut dice, &cluster);
                match agreed(&cluster, &rules, &connection, &format!("seed {seed}")) {
                    true => allowed += 1,
                    false => denied += 1,
                }
            }
        }
    }
    assert!(seeds(50).count() == 1 || (allowed > 1000 && denied > 1000), "{allowed}, {denied}");
}

fn change_pod(dice: &mut Dice, cluster: &mut skiff_proxy::policy::cluster::Cluster) -> ObjectKey {
    let number = dice.below(15);
    let object = any_pod(dice, number);
    let text = |key: &str| object["metadata"][key].as_str().unwrap();
    let key = ObjectKey::new(text("namespace"), text("name"));
    if dice.below(4) == 0 {
        cluster.set_pod(key.clone(), None);
    } else {
        apply(cluster, &object);
    }
    key
}

// What follows is the real kernel.

const PORTS: [u16; 2] = [8080, 9090];

/// Six pods of the node `n1`, each a namespace.
struct Pods<'a> {
    lab: &'a Lab,
    spaces: Vec<(String, Space)>,
}

impl Pods<'_> {
    fn new(lab: &Lab) -> Pods<'_> {
        let pod = |number: u8| {
            let address = format!("10.42.0.{}", number + 20);
            let space = lab.attach(&format!("p{number}"), &address);
            PORTS.into_iter().for_each(|port| space.serve("pod", port));
            (address, space)
        };
        Pods { lab, spaces: (0..6).map(pod).collect() }
    }

    /// What they are in the cluster: two namespaces, labels by lot.
    fn objects(&self, dice: &mut Dice) -> Vec<Value> {
        let ports = json!([{"name": "http", "containerPort": 8080}]);
        let mut objects =
            vec![namespace("red", json!({"team": "a"})), namespace("green", json!({"team": "b"}))];
        for (number, (address, _)) in self.spaces.iter().enumerate() {
            let key = format!("{}/p{number}", ["red", "green"][number % 2]);
            let app = ["a", "b", "c"][dice.below(3) as usize];
            objects.push(pod(&key, "n1", address, json!({"app": app}), ports.clone()));
        }
        objects
    }

    /// Who reaches whom: everybody tries each pod at each port, all at once.
    fn reached(&self) -> BTreeSet<String> {
        let outside = ("192.0.2.2".to_owned(), &self.lab.client);
        let inside = self.spaces.iter().map(|(address, space)| (address.clone(), space));
        let clients: Vec<(String, &Space)> = inside.chain([outside]).collect();
        let targets = self
            .spaces
            .iter()
            .flat_map(|(address, _)| PORTS.map(|port| format!("{address}:{port}")));
        let targets: Vec<String> = targets.collect();
        std::thread::scope(|scope| {
            let mut tries = Vec::new();
            for (source, space) in &clients {
                for target in &targets {
                    let ask = move || space.ask_within(target, Duration::from_millis(600));
                    tries.push((format!("{source} -> {target}"), scope.spawn(ask)));
                }
            }
            let answered =
                |(what, asked): (String, std::thread::ScopedJoinHandle<io::Result<String>>)| {
                    asked.join().unwrap().is_ok().then_some(what)
                };
            tries.into_iter().filter_map(answered).collect()
        })
    }

    fn expected(&self, objects: &[Value]) -> BTreeSet<String> {
        let cluster = cluster(objects);
        let mut expected = BTreeSet::new();
        let outside = "192.0.2.2".to_owned();
        for source in self.spaces.iter().map(|(address, _)| address).chain([&outside]) {
            for (target, _) in &self.spaces {
                for port in PORTS {
                    let (source_ip, destination) =
                        (source.parse().unwrap(), target.parse().unwrap());
                    let protocol = Protocol::Tcp;
                    let connection = Connection {
                        source: source_ip,
                        destination,
                        protocol,
                        port,
                        from_ingress: false,
                    };
                    if decide(&cluster, &connection).allows() {
                        expected.insert(format!("{source} -> {target}:{port}"));
                    }
                }
            }
        }
        expected
    }
}

/// 84 connections under each of some sets of policies; `CASES=2000` asks for more of them.
#[test]
fn the_kernel_does_what_the_documentation_says() {
    let lab = Lab::new();
    let pods = Pods::new(&lab);
    let api = FakeApi::new();
    let (_policies, _gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    let mut known: Vec<Value> = Vec::new();
    let cases = std::env::var("CASES").ok().and_then(|text| text.parse::<u64>().ok());
    for seed in seeds(cases.map_or(4, |cases| cases.div_ceil(84))) {
        let mut dice = Dice(seed + 100);
        let mut objects = pods.objects(&mut dice);
        let ours = |policy: &Value| policy["metadata"]["namespace"] != "blue";
        let policies: Vec<Value> = (0..12).map(|_| any_policy(&mut dice)).filter(ours).collect();
        objects.extend(policies);
        for old in known.iter().filter(|old| old["kind"] == "NetworkPolicy") {
            let text = |key: &str| old["metadata"][key].as_str().unwrap();
            api.remove(&NETWORK_POLICIES, text("namespace"), text("name"));
        }
        put(&api, &objects);
        let expected = pods.expected(&objects);
        assert!(!expected.is_empty() && expected.len() < 84, "seed {seed} shows nothing");
        let mut reached = BTreeSet::new();
        block_until(&format!("seed {seed} as documented"), || {
            reached = pods.reached();
            if reached != expected {
                let wrong: Vec<_> = reached.symmetric_difference(&expected).collect();
                eprintln!("seed {seed}: {wrong:?}");
            }
            reached == expected
        });
        known = objects;
    }
    // The node itself reaches its pods, whatever policies say: probes would fail otherwise.
    put(
        &api,
        &[
            policy("red/deny", json!({"podSelector": {}})),
            policy("green/deny", json!({"podSelector": {}})),
        ],
    );
    for (address, _) in &pods.spaces {
        assert!(lab.node.ask(&format!("{address}:8080")).is_ok(), "{address}");
    }
}

#[test]
fn services_in_nftables_mode() {
    services_lead_to_pods_under_policies(Mode::Nftables);
}

#[test]
fn services_in_userspace_mode() {
    services_lead_to_pods_under_policies(Mode::Userspace);
}

#[test]
fn services_in_iptables_mode() {
    services_lead_to_pods_under_policies(Mode::Iptables);
}

#[test]
fn dns_and_ingress_in_nftables_mode() {
    egress_policies_cover_dns_and_ingress(Mode::Nftables);
}

#[test]
fn dns_and_ingress_in_userspace_mode() {
    egress_policies_cover_dns_and_ingress(Mode::Userspace);
}

#[test]
fn dns_and_ingress_in_iptables_mode() {
    egress_policies_cover_dns_and_ingress(Mode::Iptables);
}

/// Whatever text names and labels hold, nft loads exactly the planned chains, rules and elements.
#[test]
fn any_text_is_safe_in_nftables_names_and_comments() {
    let node = Space::new("text");
    for seed in seeds(60) {
        let mut dice = Dice(seed);
        let [namespace, name, key, value, port] = [(); 5].map(|()| hostile_text(&mut dice));
        let labels = json!({&key: value});
        let selector = json!({"matchLabels": labels});
        let peer = json!({"namespaceSelector": selector, "podSelector": selector});
        let rule = json!({"from": [peer], "ports": [{"protocol": "TCP", "port": port}]});
        let ports = json!([{"name": port, "containerPort": 80}]);
        let mut objects = [
            pod("a/b", "n1", "10.42.0.5", labels, ports),
            policy("a/b", json!({"podSelector": selector, "ingress": [rule]})),
        ];
        for object in &mut objects {
            object["metadata"]["namespace"] = json!(namespace);
            object["metadata"]["name"] = json!(name);
        }
        let plan = Plan::new(Family::Ipv4, "n1", &cluster(&objects));
        let loaded = node.within(|| Ok(exec::load(&plan).and_then(|()| exec::is_intact(&plan))));
        assert!(matches!(loaded, Ok(Ok(true))), "SEED={seed}: {loaded:?}\n{}", plan.script());
        let chains = node.run("nft list ruleset").matches("\n\tchain ").count();
        assert_eq!(chains, plan.rules.chains.len(), "SEED={seed}");
    }
}

fn table(lab: &Lab) -> bool {
    lab.node.run("nft list tables").contains("skiff-policy")
}

#[test]
fn other_programs_never_see_the_table_of_the_support_check() {
    let node = Space::new("check");
    std::thread::scope(|scope| {
        let checks = scope.spawn(|| node.within(|| Ok((0..100).try_for_each(|_| exec::check()))));
        while !checks.is_finished() {
            assert_eq!(node.run("nft list tables").trim(), "");
        }
        checks.join().unwrap().unwrap().unwrap();
    });
}

#[test]
fn a_table_only_while_there_are_policies_and_whole_after_a_flush() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    put(&api, &one_and_two());
    // What an earlier run left.
    lab.node.run("nft add table ip skiff-policy");
    let (policies, _gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    assert!(!table(&lab));
    api.hold(Some(&PODS));
    put(&api, &[deny("shop/deny")]);
    std::thread::sleep(Duration::from_millis(300));
    assert!(!table(&lab), "nothing is written before everything is known");
    api.hold(None);
    block_until("it holds", || !is_open(&lab.two, "10.42.0.5:8080"));
    for damage in [
        "nft flush ruleset",
        "nft delete table ip skiff-policy",
        "nft flush chain ip skiff-policy ingress-shop",
        "nft flush map ip skiff-policy to-pods",
        "nft delete element ip skiff-policy pods-0 { 10.42.0.5 }",
    ] {
        lab.node.run(damage);
        block_until(&format!("whole again after {damage}"), || {
            let rules = lab.policies();
            rules.matches("10.42.0.5").count() == 5
                && rules.split_whitespace().filter(|word| *word == "drop").count() == 2
        });
    }
    assert!(!is_open(&lab.two, "10.42.0.5:8080"));
    // The rules stay while the process restarts.
    policies.stop();
    assert!(!is_open(&lab.two, "10.42.0.5:8080"));
    let (_policies, _gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    assert!(!is_open(&lab.two, "10.42.0.5:8080"));
    api.remove(&NETWORK_POLICIES, "shop", "deny");
    block_until("no policy, no table", || !table(&lab));
    assert!(responds(&lab.two, "10.42.0.5:8080"));
}

/// What is allowed when it begins goes on. The rules of services have the kernel track it before there is any policy.
#[test]
fn established_connections_go_on() {
    use std::io::{Read, Write};
    let (lab, api) = (Lab::new(), FakeApi::new());
    put(&api, &one_and_two());
    let _proxy = lab.start(&api, Mode::Nftables);
    let (_policies, _gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    let listener = lab.one.within(|| std::net::TcpListener::bind("0.0.0.0:7070")).unwrap();
    let mut client = lab.two.within(|| std::net::TcpStream::connect("10.42.0.5:7070")).unwrap();
    let (mut server, _) = listener.accept().unwrap();
    client.write_all(b"a").unwrap();
    server.read_exact(&mut [0]).unwrap();
    put(&api, &[deny("shop/deny")]);
    block_until("new ones are denied", || !is_open(&lab.two, "10.42.0.5:8080"));
    client.write_all(b"b").unwrap();
    server.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    server.read_exact(&mut [0]).unwrap();
}

#[test]
fn a_port_scan_takes_only_its_own_share_of_the_recorded_drops() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    put(&api, &one_and_two());
    put(&api, &[deny("shop/deny")]);
    let _proxy = lab.start(&api, Mode::Nftables);
    let (_policies, _gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    let send = |from: &Space, port: u16| {
        from.udp(&format!("10.42.0.5:{port}")).send(b"x").unwrap();
    };
    let count = |set: &str, port: &str| {
        let listed = lab.node.run(&format!("nft list set ip skiff-policy {set}"));
        listed.matches(&format!("10.42.0.5 . udp . {port}")).count()
    };
    (2000..2200).for_each(|port| send(&lab.two, port));
    send(&lab.client, 3000);
    block_until("the other sender's drop", || count("drops", "3000") == 1);
    assert!((1..=96).contains(&count("drops", "2")));
    // Without its lease, an entry is no longer refreshed for free.
    assert_eq!(count("drop-leases", "2"), count("drops", "2"));
}

/// Between its network and its first container a pod waits: it is never open first and held later.
#[test]
fn a_pod_starts_once_its_policies_are_in_force() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let objects = one_and_two();
    put(&api, &objects[..2]);
    let (_policies, gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let admit = |uid: &'static str| {
        gate.admit(Interface {
            pod: ObjectKey::new("shop", "two"),
            uid: uid.into(),
            sandbox: "two-0".into(),
            addresses: vec!["10.42.0.6/24".parse().unwrap()],
            mac: None,
        })
    };
    runtime.block_on(admit("shop/two")).expect("without a policy nobody waits");
    put(&api, &[deny("shop/deny")]);
    block_until("it holds", || table(&lab));
    let mut pending = objects[2].clone();
    pending["status"] = json!({"phase": "Pending"});
    runtime.block_on(async {
        let early = tokio::time::timeout(Duration::from_millis(300), admit("shop/two")).await;
        assert!(early.is_err(), "nobody knows its labels yet");
        // The API knows the pod, and no address of it.
        put(&api, &[pending]);
        admit("shop/two").await.unwrap();
    });
    assert!(!is_open(&lab.two, "10.42.0.5:8080") && !is_open(&lab.client, "10.42.0.6:8080"));
}
