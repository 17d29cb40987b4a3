//! Clusters for the tests of policies: one that is fixed, and any number of others by lot.

pub mod builtins;
pub mod cases;
pub mod services;

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Value, json};
use skiff_proto::ObjectKey;
use skiff_proto::selector::Labels;
use skiff_proxy::model::Protocol;
use skiff_proxy::model::settings::Family;
use skiff_proxy::policy::cluster::Cluster;
use skiff_proxy::policy::model::{Pod, Policy};
use skiff_proxy::policy::plan::Plan;
use skiff_proxy::policy::tracer::Tracer;
use skiff_proxy::policy::verdict::{Connection, decide};

use crate::plan::Dice;

pub const NODES: [&str; 3] = ["n1", "n2", "n3"];

pub fn namespace(name: &str, labels: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
}

/// A pod as `NAMESPACE/NAME`, with named ports.
pub fn pod(key: &str, node: &str, ip: &str, labels: Value, ports: Value) -> Value {
    let (namespace, name) = key.split_once('/').unwrap();
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"namespace": namespace, "name": name, "uid": key, "labels": labels},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": ports}]},
        "status": {"phase": "Running", "podIP": ip},
    })
}

/// A policy with the types that the server would add; without a spec, its end.
pub fn policy(key: &str, mut spec: Value) -> Value {
    let (namespace, name) = key.split_once('/').unwrap();
    if spec.is_object() && spec["policyTypes"].is_null() {
        let egress = spec.get("egress").is_some();
        spec["policyTypes"] =
            if egress { json!(["Ingress", "Egress"]) } else { json!(["Ingress"]) };
    }
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"namespace": namespace, "name": name}, "spec": spec,
    })
}

pub fn apply(cluster: &mut Cluster, object: &Value) {
    let text = |key: &str| object["metadata"][key].as_str().unwrap_or_default();
    let key = ObjectKey::new(text("namespace"), text("name"));
    match object["kind"].as_str().unwrap() {
        "Namespace" => {
            let labels: Labels =
                serde_json::from_value(object["metadata"]["labels"].clone()).unwrap();
            cluster.namespaces.insert(key.name, labels);
        }
        "Pod" => {
            let pod = serde_json::from_value(object.clone()).unwrap();
            cluster.set_pod(key, Pod::read(&pod));
        }
        _ if object["spec"].is_null() => drop(cluster.policies.remove(&key)),
        _ => {
            let policy = Policy::read(&serde_json::from_value(object.clone()).unwrap()).unwrap();
            cluster.policies.insert(key, policy);
        }
    }
}

pub fn cluster(objects: &[Value]) -> Cluster {
    let mut cluster = Cluster::default();
    objects.iter().for_each(|object| apply(&mut cluster, object));
    cluster
}

/// What each node has in its kernel.
pub fn plans(cluster: &Cluster) -> BTreeMap<&'static str, Plan> {
    plans_of(cluster, Family::Ipv4)
}

pub fn plans_of(cluster: &Cluster, family: Family) -> BTreeMap<&'static str, Plan> {
    NODES.into_iter().map(|node| (node, Plan::new(family, node, cluster))).collect()
}

/// Whether a connection passes the nodes that it crosses.
pub fn passes(
    cluster: &Cluster,
    rules: &BTreeMap<&'static str, Tracer>,
    connection: &Connection,
) -> bool {
    [connection.source, connection.destination].into_iter().all(|address| {
        let node = cluster.pod_at(address).map(|(_, pod)| &*pod.node);
        node.is_none_or(|node| rules[node].passes(connection).unwrap())
    })
}

/// Holds the rules against the documentation, and returns what both say.
#[track_caller]
pub fn agreed(
    cluster: &Cluster,
    rules: &BTreeMap<&'static str, Tracer>,
    connection: &Connection,
    what: &str,
) -> bool {
    let (verdict, passes) = (decide(cluster, connection), passes(cluster, rules, connection));
    assert_eq!(passes, verdict.allows(), "{what}: {connection:?}: {verdict:?}");
    passes
}

pub fn tracers<'a>(plans: &'a BTreeMap<&'static str, Plan>) -> BTreeMap<&'static str, Tracer<'a>> {
    plans.iter().map(|(node, plan)| (*node, Tracer::new(plan))).collect()
}

const SPACES: [&str; 3] = ["red", "green", "blue"];
const OUTSIDE: [&str; 4] = ["203.0.113.9", "198.51.100.1", "192.0.2.2", "10.42.9.9"];

fn pick<T: Clone>(dice: &mut Dice, from: &[T]) -> T {
    from[dice.below(from.len() as u64) as usize].clone()
}

fn labels(dice: &mut Dice) -> Value {
    let mut labels = json!({"app": pick(dice, &["a", "b", "c"])});
    if dice.below(2) == 0 {
        labels["tier"] = json!(pick(dice, &["x", "y"]));
    }
    labels
}

pub fn any_namespace(dice: &mut Dice) -> Value {
    let labels = json!({"team": pick(dice, &["a", "b"])});
    namespace(pick(dice, &SPACES), labels)
}

/// Pod `number` of the cluster, as it happens to be now; each has its own address.
pub fn any_pod(dice: &mut Dice, number: u64) -> Value {
    let node = number as usize % NODES.len();
    let ports = json!([
        {"name": "http", "containerPort": pick(dice, &[80, 8080])},
        {"name": "dns", "containerPort": 53, "protocol": "UDP"},
    ]);
    let key = format!("{}/p{number}", SPACES[number as usize % 2 + usize::from(number > 9)]);
    let ip = format!("10.42.{node}.{}", number + 2);
    pod(&key, NODES[node], &ip, labels(dice), if dice.below(3) > 0 { ports } else { json!([]) })
}

fn selector(dice: &mut Dice, key: &str, values: &[&str]) -> Value {
    let value = pick(dice, values);
    let operator = pick(dice, &["In", "NotIn", "Exists", "DoesNotExist"]);
    match dice.below(4) {
        0 => json!({}),
        1 => {
            let mut expression = json!({"key": key, "operator": operator});
            if operator.ends_with("In") {
                expression["values"] = json!([value]);
            }
            json!({"matchExpressions": [expression]})
        }
        _ => json!({"matchLabels": {key: value}}),
    }
}

fn peer(dice: &mut Dice) -> Value {
    let pods = selector(dice, "app", &["a", "b", "c"]);
    let namespaces = selector(dice, "team", &["a", "b"]);
    match dice.below(4) {
        0 => json!({"podSelector": pods}),
        1 => json!({"namespaceSelector": namespaces}),
        2 => json!({"podSelector": pods, "namespaceSelector": namespaces}),
        _ => json!({"ipBlock": pick(dice, &[
            json!({"cidr": "0.0.0.0/0"}),
            json!({"cidr": "0.0.0.0/0", "except": ["10.42.0.0/16", "10.42.1.0/24"]}),
            json!({"cidr": "10.42.0.0/16", "except": ["10.42.1.0/25"]}),
            json!({"cidr": "203.0.113.9/32"}),
            json!({"cidr": "fd00::/8"}),
        ])}),
    }
}

fn port(dice: &mut Dice) -> Value {
    pick(
        dice,
        &[
            json!({"protocol": "TCP", "port": 80}),
            json!({"protocol": "TCP", "port": 8080, "endPort": 8090}),
            json!({"protocol": "UDP", "port": 53}),
            json!({"protocol": "TCP", "port": "http"}),
            json!({"protocol": "UDP", "port": "dns"}),
            json!({"protocol": "SCTP"}),
        ],
    )
}

fn several(dice: &mut Dice, make: fn(&mut Dice) -> Value) -> Value {
    let count = dice.below(4);
    (0..count).map(|_| make(dice)).collect()
}

pub fn any_policy(dice: &mut Dice) -> Value {
    let mut rules = |peers: &str| -> Value {
        let count = dice.below(3);
        let rule = |_| json!({peers: several(dice, peer), "ports": several(dice, port)});
        (0..count).map(rule).collect()
    };
    let (ingress, egress) = (rules("from"), rules("to"));
    let types = [json!(["Ingress"]), json!(["Egress"]), json!(["Ingress", "Egress"])];
    let spec = json!({
        "podSelector": selector(dice, "app", &["a", "b", "c"]),
        "policyTypes": pick(dice, &types), "ingress": ingress, "egress": egress,
    });
    policy(&format!("{}/policy-{}", pick(dice, &SPACES), dice.below(3)), spec)
}

pub fn any_connection(dice: &mut Dice, cluster: &Cluster) -> Connection {
    let pods: Vec<IpAddr> = cluster.pods.values().flat_map(|pod| pod.ips.clone()).collect();
    let mut end = || match dice.below(5) {
        0 => pick(dice, &OUTSIDE).parse().unwrap(),
        _ => pick(dice, &pods),
    };
    let (source, destination) = (end(), end());
    Connection {
        source,
        destination,
        protocol: pick(dice, &[Protocol::Tcp, Protocol::Tcp, Protocol::Udp, Protocol::Sctp]),
        port: pick(dice, &[53, 80, 8080, 8085, 9090]),
        from_ingress: false,
    }
}
