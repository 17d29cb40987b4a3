//! The time of one plan of the cluster autoscaler, from the listed objects to its actions.
//!
//! `cargo run --release -p skiff-controllers --example bench_autoscale [NODES PENDING_PODS]`

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};
use skiff_controllers::Autoscaling;
use skiff_controllers::autoscaler_plan::{Action, Command, Planner};
use skiff_proto::Object;

const RUNS: usize = 5;
/// Each requests one core, so the nodes are full.
const PODS_PER_NODE: usize = 10;
/// One for each zone.
const GROUPS: usize = 3;
const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";

#[derive(Debug, Clone, Copy)]
enum Rule {
    Plain,
    AntiAffinity,
    ZoneSpread,
    HostSpread,
}

fn object(value: &Value) -> Arc<Object> {
    Arc::new(Object::from_json(value.to_string().into()).expect("an object"))
}

fn node(number: usize) -> Arc<Object> {
    let (name, group) = (format!("node-{number}"), format!("group-{}", number % GROUPS));
    object(&json!({"kind": "Node",
        "metadata": {"name": name, "uid": name,
            "labels": {HOST: name, ZONE: group, "skiff.dev/node-group": group}},
        "status": {"conditions": [{"type": "Ready", "status": "True"}],
            "allocatable": {"cpu": PODS_PER_NODE.to_string(), "memory": "32Gi", "pods": "110"}}}))
}

fn pod(name: &str, app: &str, node: &str, rule: Rule) -> Arc<Object> {
    let selector = json!({"matchLabels": {"app": app}});
    let spread = |key| json!([{"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector}]);
    let mut pod = json!({"kind": "Pod",
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"app": app},
            "ownerReferences": [{"kind": "ReplicaSet", "uid": app, "controller": true}]},
        "spec": {"nodeName": node,
            "containers": [{"name": "c", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}]}});
    match rule {
        Rule::Plain => {}
        Rule::AntiAffinity => {
            let terms = json!([{"topologyKey": HOST, "labelSelector": selector}]);
            pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
                terms;
        }
        Rule::ZoneSpread => pod["spec"]["topologySpreadConstraints"] = spread(ZONE),
        Rule::HostSpread => pod["spec"]["topologySpreadConstraints"] = spread(HOST),
    }
    if node.is_empty() {
        pod["status"]["conditions"] =
            json!([{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]);
    }
    object(&pod)
}

/// Times the plan that grows a group, and the next one, which counts the requested nodes.
fn plan_twice(objects: &[Arc<Object>]) -> ([Duration; 2], usize) {
    let groups = (0..GROUPS).map(|n| format!("0:5000:group-{n}").parse().expect("a group"));
    let settings = Autoscaling { groups: groups.collect(), ..Autoscaling::default() };
    let mut planner = Planner::new(settings, skiff_scheduler::simulate);
    let mut sizes = Vec::new();
    let times = [(); 2].map(|()| {
        let started = Instant::now();
        let plan = planner.plan(objects, Duration::ZERO, SystemTime::now());
        let time = started.elapsed();
        for action in plan.actions {
            if let Action::Run { group, command: Command::Grow(size) } = action {
                planner.finish(&group, Ok(None), Duration::ZERO);
                sizes.push(size);
            }
        }
        time
    });
    (times, *sizes.first().expect("a group grows"))
}

fn measure(nodes: usize, pending: usize, rule: Rule, replicas: usize) {
    let running = (0..nodes * PODS_PER_NODE).map(|n| {
        pod(
            &format!("running-{n}"),
            &format!("old-{}", n / 100),
            &format!("node-{}", n % nodes),
            rule,
        )
    });
    let waiting = (0..pending)
        .map(|n| pod(&format!("pending-{n}"), &format!("new-{}", n / replicas), "", rule));
    let objects: Vec<_> = (0..nodes).map(node).chain(running).chain(waiting).collect();
    let runs = [(); RUNS].map(|()| plan_twice(&objects));
    let [first, next] = [0, 1].map(|plan| {
        let mut times = runs.map(|(times, _)| times[plan]);
        times.sort();
        times[RUNS / 2].as_secs_f64()
    });
    let (rule, size) = (format!("{rule:?}"), runs[0].1);
    println!("{rule:<12} {replicas:>8} {first:>9.3} s {next:>8.3} s {size:>10}");
}

fn main() {
    let number = |at| std::env::args().nth(at).map(|text| text.parse().expect("a number"));
    let (nodes, pending) = (number(1).unwrap_or(500), number(2).unwrap_or(1000));
    println!("{pending} pending pods, {nodes} full nodes in {GROUPS} groups, median of {RUNS}");
    println!("rule         replicas  first plan  next plan group size");
    for rule in [Rule::Plain, Rule::AntiAffinity, Rule::ZoneSpread, Rule::HostSpread] {
        for replicas in [1, 100, pending] {
            measure(nodes, pending, rule, replicas);
        }
    }
}
