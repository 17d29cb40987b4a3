//! What upstream's conformance suite for NetworkPolicies ("Netpol") asks, as data: three namespaces x, y and z with the
//! pods a, b and c each; policies that come, change and go; and who reaches whom then.

use serde_json::{Value, json};
use skiff_proxy::model::Protocol;

use super::{namespace, pod, policy};

pub struct Case {
    pub name: &'static str,
    pub steps: Vec<Step>,
}

/// Objects change, then everybody tries to reach everybody at a port.
pub struct Step {
    pub changes: Vec<Value>,
    pub protocol: Protocol,
    pub port: u16,
    /// `- x/a *`: pod x/a reaches nobody. Of several lines about two pods the last one counts; without any they meet.
    pub expect: &'static [&'static str],
}

const SPACES: [&str; 3] = ["x", "y", "z"];
const PODS: [&str; 3] = ["a", "b", "c"];
pub const PORTS: [u16; 2] = [80, 81];

/// `x/a`, with its addresses of both families.
pub struct Peer {
    pub key: String,
    pub v4: String,
    pub v6: String,
}

pub fn peers() -> Vec<Peer> {
    let keys = SPACES.iter().flat_map(|space| PODS.map(|pod| format!("{space}/{pod}")));
    let peer = |(number, key): (usize, String)| {
        let number = number + 20;
        Peer { key, v4: format!("10.42.0.{number}"), v6: format!("fd42::{number}") }
    };
    keys.enumerate().map(peer).collect()
}

/// The cluster without a policy; `node` says where a pod runs.
pub fn objects(node: impl Fn(usize) -> &'static str) -> Vec<Value> {
    let named = |port: u16, protocol: &str| {
        let name = format!("serve-{port}-{}", protocol.to_lowercase());
        json!({"name": name, "containerPort": port, "protocol": protocol})
    };
    let ports = PORTS.iter().flat_map(|port| ["TCP", "UDP", "SCTP"].map(|of| named(*port, of)));
    let ports: Value = ports.collect();
    let mut objects: Vec<Value> = SPACES.map(|name| space(name, json!({}))).into();
    for (number, peer) in peers().into_iter().enumerate() {
        let labels = json!({"pod": &peer.key[2..]});
        let mut object = pod(&peer.key, node(number), &peer.v4, labels, ports.clone());
        object["status"]["podIPs"] = json!([{"ip": peer.v4}, {"ip": peer.v6}]);
        objects.push(object);
    }
    objects
}

/// A namespace with the labels that all have, and some more.
fn space(name: &str, more: Value) -> Value {
    let mut labels = json!({"ns": name, "kubernetes.io/metadata.name": name});
    labels.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    namespace(name, labels)
}

/// Whether a pod is to reach another. Each reaches itself.
pub fn meets(expect: &[&str], from: &str, to: &str) -> bool {
    let is = |pattern: &str, pod: &str| match pattern.strip_suffix('*') {
        Some(start) => pod.starts_with(start),
        None => pattern == pod,
    };
    let about = |line: &&&str| {
        let mut words = line.split(' ').skip(1);
        is(words.next().unwrap(), from) && is(words.next().unwrap(), to)
    };
    from == to || expect.iter().rev().find(about).is_none_or(|line| line.starts_with('+'))
}

fn case(name: &'static str, steps: Vec<Step>) -> Case {
    Case { name, steps }
}

fn tcp(port: u16, changes: Vec<Value>, expect: &'static [&'static str]) -> Step {
    Step { changes, protocol: Protocol::Tcp, port, expect }
}

fn labels(key: &str, value: &str) -> Value {
    json!({"matchLabels": {key: value}})
}

fn expression(key: &str, operator: &str, values: &[&str]) -> Value {
    json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]})
}

fn ingress(key: &str, pods: Value, rules: Value) -> Value {
    policy(key, json!({"podSelector": pods, "policyTypes": ["Ingress"], "ingress": rules}))
}

fn egress(key: &str, pods: Value, rules: Value) -> Value {
    policy(key, json!({"podSelector": pods, "policyTypes": ["Egress"], "egress": rules}))
}

/// Pod x/a may be reached by these peers alone.
fn to_a(peers: Value) -> Vec<Value> {
    vec![ingress("x/to-a", labels("pod", "a"), json!([{ "from": peers }]))]
}

fn deny_all() -> Value {
    policy("x/deny-all", json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}))
}

pub fn cases() -> Vec<Case> {
    [of_peers(), of_ports(), of_changes(), of_egress(), of_blocks(), of_protocols()]
        .into_iter()
        .flatten()
        .collect()
}

pub fn of_peers() -> Vec<Case> {
    let (pod_b, space_y) = (labels("pod", "b"), labels("ns", "y"));
    let not_x = expression("ns", "NotIn", &["x"]);
    let only_b: &[&str] = &["- * x/a", "+ x/b x/a"];
    let only_y: &[&str] = &["- x/* x/a", "- z/* x/a"];
    let one = |name, peers, expect| case(name, vec![tcp(80, to_a(peers), expect)]);
    vec![
        case(
            "deny ingress by default",
            vec![tcp(80, vec![ingress("x/deny", json!({}), json!([]))], &["- * x/*"])],
        ),
        case("deny all by default", vec![tcp(80, vec![deny_all()], &["- * x/*", "- x/* *"])]),
        one("from a pod of the namespace", json!([{"podSelector": pod_b}]), only_b),
        case(
            "to one target, beside a default that denies",
            vec![tcp(
                80,
                [
                    vec![ingress("x/deny", json!({}), json!([]))],
                    to_a(json!([{"podSelector": {}, "namespaceSelector": {}}])),
                ]
                .concat(),
                &["- * x/b", "- * x/c"],
            )],
        ),
        one("from all namespaces", json!([{"namespaceSelector": {}}]), &[]),
        one("from another namespace", json!([{"namespaceSelector": space_y}]), only_y),
        one(
            "pods by an expression",
            json!([{"podSelector": expression("pod", "In", &["b"])}]),
            only_b,
        ),
        one(
            "namespaces by an expression",
            json!([{"namespaceSelector": expression("ns", "In", &["y"])}]),
            only_y,
        ),
        one(
            "pods or namespaces",
            json!([{"namespaceSelector": not_x}, {"podSelector": pod_b}]),
            &["- x/c x/a"],
        ),
        one(
            "pods of namespaces",
            json!([{"namespaceSelector": not_x, "podSelector": pod_b}]),
            &["- * x/a", "+ y/b x/a", "+ z/b x/a"],
        ),
        one(
            "several pods of several namespaces",
            json!([{"namespaceSelector": not_x, "podSelector": expression("pod", "In", &["b", "c"])}]),
            &["- x/* x/a", "- y/a x/a", "- z/a x/a"],
        ),
        one(
            "any of several selectors",
            json!([{"podSelector": pod_b}, {"podSelector": labels("pod", "c")}]),
            &["- * x/a", "+ x/b x/a", "+ x/c x/a"],
        ),
        one(
            "a namespace by the label of its name",
            json!([{"namespaceSelector": labels("kubernetes.io/metadata.name", "y")}]),
            only_y,
        ),
        case(
            "not from other namespaces",
            vec![tcp(
                80,
                vec![ingress("x/own", json!({}), json!([{"from": [{"podSelector": {}}]}]))],
                &["- y/* x/*", "- z/* x/*"],
            )],
        ),
    ]
}

pub fn of_ports() -> Vec<Case> {
    let to = |name: &str, port: Value| {
        let rule = json!({"from": [{"namespaceSelector": labels("ns", "y")}],
            "ports": [{"protocol": "TCP", "port": port}]});
        ingress(name, labels("pod", "a"), json!([rule]))
    };
    let only_y: &[&str] = &["- x/* x/a", "- z/* x/a"];
    let named = |port: &str| json!([{"ports": [{"protocol": "TCP", "port": port}]}]);
    let allow_all = ingress("x/allow-all", json!({}), json!([{}]));
    vec![
        case(
            "policies add up",
            vec![
                tcp(81, vec![to("x/81", json!(81))], only_y),
                tcp(80, vec![], &["- * x/a"]),
                tcp(80, vec![to("x/80", json!(80))], only_y),
            ],
        ),
        case("allow all", vec![tcp(80, vec![allow_all.clone()], &[]), tcp(81, vec![], &[])]),
        case(
            "a named port",
            vec![
                tcp(81, vec![ingress("x/named", json!({}), named("serve-81-tcp"))], &[]),
                tcp(80, vec![], &["- * x/*"]),
            ],
        ),
        case(
            "a named port from a namespace",
            vec![
                tcp(80, vec![to("x/named", json!("serve-80-tcp"))], only_y),
                tcp(81, vec![], &["- * x/a"]),
            ],
        ),
        case(
            "a named port of others",
            vec![
                tcp(80, vec![egress("x/named", json!({}), named("serve-80-tcp"))], &[]),
                tcp(81, vec![], &["- x/* *"]),
            ],
        ),
        case(
            "a range of ports",
            vec![
                tcp(
                    81,
                    vec![ingress(
                        "x/range",
                        json!({}),
                        json!([{"ports": [{"protocol": "TCP", "port": 81, "endPort": 90}]}]),
                    )],
                    &[],
                ),
                tcp(80, vec![], &["- * x/*"]),
            ],
        ),
        case(
            "what allows all counts, whatever else there is",
            vec![
                tcp(
                    81,
                    vec![ingress("x/80", json!({}), json!([{"ports": [{"port": 80}]}]))],
                    &["- * x/*"],
                ),
                tcp(81, vec![allow_all], &[]),
            ],
        ),
    ]
}

pub fn of_changes() -> Vec<Case> {
    let deny = |pods| vec![ingress("x/policy", pods, json!([]))];
    let relabelled = |key: &str, labels: Value| {
        let mut all = objects(|_| "n1").into_iter();
        let (space, name) = key.split_once('/').unwrap();
        let meant =
            |o: &Value| o["metadata"]["namespace"] == space && o["metadata"]["name"] == name;
        let mut pod = all.find(meant).unwrap();
        pod["metadata"]["labels"] = labels;
        vec![pod]
    };
    let updated = json!([{"podSelector": {"matchLabels": {"pod": "b", "pod2": "updated"}}}]);
    vec![
        case(
            "a policy that changes",
            vec![
                tcp(81, vec![ingress("x/policy", json!({}), json!([{}]))], &[]),
                tcp(81, deny(json!({})), &["- * x/*"]),
            ],
        ),
        case(
            "a namespace that gets a label",
            vec![
                tcp(
                    80,
                    to_a(json!([{"namespaceSelector": labels("ns2", "updated")}])),
                    &["- * x/a"],
                ),
                tcp(80, vec![space("y", json!({"ns2": "updated"}))], &["- * x/a", "+ y/* x/a"]),
            ],
        ),
        case(
            "a pod that gets a label and may more",
            vec![
                tcp(80, to_a(updated), &["- * x/a"]),
                tcp(
                    80,
                    relabelled("x/b", json!({"pod": "b", "pod2": "updated"})),
                    &["- * x/a", "+ x/b x/a"],
                ),
            ],
        ),
        case(
            "a pod that gets a label and is isolated",
            vec![
                tcp(80, deny(labels("target", "isolated")), &[]),
                tcp(80, relabelled("x/a", json!({"pod": "a", "target": "isolated"})), &["- * x/a"]),
            ],
        ),
        case(
            "a policy that is deleted",
            vec![
                tcp(80, vec![deny_all()], &["- * x/*", "- x/* *"]),
                tcp(80, vec![policy("x/deny-all", Value::Null)], &[]),
            ],
        ),
    ]
}

pub fn of_egress() -> Vec<Case> {
    let pod_a = labels("pod", "a");
    let a_of =
        |space: &str| json!([{"namespaceSelector": labels("ns", space), "podSelector": pod_a}]);
    let to_y_a = egress("x/to-y-a", pod_a.clone(), json!([{"to": a_of("y")}]));
    let from_x_a =
        |key: &str, pod: &str| ingress(key, labels("pod", pod), json!([{"from": a_of("x")}]));
    let both = json!({
        "podSelector": pod_a, "policyTypes": ["Ingress", "Egress"],
        "ingress": [{"from": [{"podSelector": labels("pod", "b")}]}],
        "egress": [{"ports": [{"port": 80}]}],
    });
    let not_y = expression("kubernetes.io/metadata.name", "NotIn", &["y"]);
    let only_80 = json!([{"ports": [{"port": 80}]}]);
    vec![
        case(
            "a pod that begins nothing",
            vec![tcp(80, vec![egress("x/deny", pod_a.clone(), json!([]))], &["- x/a *"])],
        ),
        case(
            "a namespace that begins nothing",
            vec![tcp(80, vec![egress("x/deny", json!({}), json!([]))], &["- x/* *"])],
        ),
        case(
            "both directions in one policy",
            vec![
                tcp(80, vec![policy("x/both", both)], &["- * x/a", "+ x/b x/a"]),
                tcp(81, vec![], &["- * x/a", "- x/a *", "+ x/b x/a"]),
            ],
        ),
        case(
            "to a pod of another namespace",
            vec![tcp(80, vec![to_y_a.clone()], &["- x/a *", "+ x/a y/a"])],
        ),
        case(
            "the sender's policies deny what the receiver's allow",
            vec![tcp(
                80,
                vec![to_y_a, from_x_a("y/to-a", "a"), from_x_a("y/to-b", "b")],
                &["- x/a *", "- * y/a", "+ x/a y/a", "- * y/b"],
            )],
        ),
        case(
            "what allows all egress counts, whatever else there is",
            vec![
                tcp(81, vec![egress("x/80", json!({}), only_80)], &["- x/* *"]),
                tcp(81, vec![egress("x/allow-all", json!({}), json!([{}]))], &[]),
            ],
        ),
        case(
            "ingress and egress apart",
            vec![
                tcp(80, vec![egress("x/out", pod_a.clone(), json!([{}]))], &[]),
                tcp(80, vec![ingress("x/in", pod_a.clone(), json!([]))], &["- * x/a"]),
            ],
        ),
        case(
            "to all namespaces but one",
            vec![tcp(
                80,
                vec![egress("x/out", pod_a, json!([{"to": [{"namespaceSelector": not_y}]}]))],
                &["- x/a y/*"],
            )],
        ),
    ]
}

/// Each block once a family.
pub fn of_blocks() -> Vec<Case> {
    let peers = peers();
    let at = |key: &str| peers.iter().find(|peer| peer.key == key).unwrap();
    let only = |key: &str| {
        let Peer { v4, v6, .. } = at(key);
        json!([{"ipBlock": {"cidr": format!("{v4}/32")}}, {"ipBlock": {"cidr": format!("{v6}/128")}}])
    };
    let all_but = |key: &str| {
        let Peer { v4, v6, .. } = at(key);
        json!([
            {"ipBlock": {"cidr": "0.0.0.0/4", "except": [format!("{v4}/32")]}},
            {"ipBlock": {"cidr": "f000::/4", "except": [format!("{v6}/128")]}},
        ])
    };
    let to = |peers| vec![egress("x/block", labels("pod", "a"), json!([{ "to": peers }]))];
    vec![
        case("to a block", vec![tcp(80, to(only("y/b")), &["- x/a *", "+ x/a y/b"])]),
        case(
            "to a block without an exception, then to that alone",
            vec![
                tcp(80, to(all_but("x/b")), &["- x/a x/b"]),
                tcp(80, to(only("x/b")), &["- x/a *", "+ x/a x/b"]),
            ],
        ),
    ]
}

pub fn of_protocols() -> Vec<Case> {
    let to_a = |protocol: &str, port: Option<u16>| {
        let mut allowed = json!({"protocol": protocol});
        port.into_iter().for_each(|port| allowed["port"] = json!(port));
        vec![ingress("x/protocol", labels("pod", "a"), json!([{"ports": [allowed]}]))]
    };
    let at = |protocol, port, changes, expect| Step { changes, protocol, port, expect };
    let mut cases = vec![
        case(
            "a protocol with all its ports",
            vec![tcp(80, to_a("TCP", None), &[]), at(Protocol::Udp, 80, vec![], &["- * x/a"])],
        ),
        case("SCTP is not TCP", vec![tcp(81, to_a("SCTP", Some(81)), &["- * x/a"])]),
        case("UDP is not TCP", vec![tcp(81, to_a("UDP", Some(81)), &["- * x/a"])]),
    ];
    for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
        let name = protocol.to_string().to_uppercase();
        let from_y = json!({"from": [{"namespaceSelector": labels("ns", "y")}],
            "ports": [{"protocol": name, "port": 81}]});
        let y_a =
            json!([{"namespaceSelector": labels("ns", "y"), "podSelector": labels("pod", "a")}]);
        let deny = ingress("x/deny", json!({}), json!([]));
        cases.extend([
            case("deny by default, by protocol", vec![at(protocol, 80, vec![deny], &["- * x/*"])]),
            case(
                "one port from a namespace, by protocol",
                vec![at(
                    protocol,
                    81,
                    vec![ingress("x/port", labels("pod", "a"), json!([from_y]))],
                    &["- x/* x/a", "- z/* x/a"],
                )],
            ),
            case(
                "a pod of another namespace, by protocol",
                vec![at(protocol, 80, self::to_a(y_a), &["- * x/a", "+ y/a x/a"])],
            ),
        ]);
    }
    cases
}
