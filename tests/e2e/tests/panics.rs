//! A panic in any part over one object is told, and everything else goes on: at run time, over a
//! start that finds the object there, and with the object mended by a start without the fault.

use std::time::Duration;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);

/// Part and object, as drills name them.
const DRILLS: [(&str, &str); 11] = [
    ("deployment", "default/bad"),
    ("replicaset", "default/bad-set"),
    ("endpointslice", "default/bad"),
    ("endpoints", "default/bad"),
    ("endpointslicemirroring", "default/bad-by-hand"),
    ("serviceaccount", "bad"),
    ("namespace", "going"),
    ("graph-feed", "default/bad"),
    ("event-handler", "default/bad-handled"),
    ("event-recorder", "bad-told"),
    ("scheduler", "default/bad"),
];

const NODE: &str = r#"apiVersion: v1
kind: Node
metadata: {name: hollow}
---
apiVersion: v1
kind: Namespace
metadata: {name: going}
"#;

/// One of each kind; without a kubelet pods are bound and stay Pending.
fn objects(name: &str) -> String {
    let set = if name == "bad" { "bad-set".to_owned() } else { format!("{name}-set") };
    format!(
        r#"apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}}}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{containers: [{{name: c, image: i}}]}}}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {{name: {set}}}
spec:
  selector: {{matchLabels: {{set: {name}}}}}
  template: {{metadata: {{labels: {{set: {name}}}}}, spec: {{containers: [{{name: c, image: i}}]}}}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{selector: {{app: {name}}}, ports: [{{port: 80}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}-by-hand}}
spec: {{ports: [{{port: 80}}]}}
---
apiVersion: v1
kind: Endpoints
metadata: {{name: {name}-by-hand}}
subsets: [{{addresses: [{{ip: 10.99.0.1}}], ports: [{{port: 80}}]}}]
---
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec: {{containers: [{{name: c, image: i}}]}}
---
apiVersion: v1
kind: Pod
metadata: {{name: {name}-told}}
spec: {{containers: [{{name: c, image: i}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}-handled}}
spec: {{selector: {{app: {name}}}, ports: [{{port: 80}}]}}
---
apiVersion: v1
kind: Namespace
metadata: {{name: {name}}}
"#
    )
}

#[test]
fn a_panic_over_one_object_ends_nothing_else() {
    let mut cluster = Cluster::start_with("panics", &["--disable-agent"]);
    cluster.stop_server();
    let drills: Vec<String> =
        DRILLS.iter().map(|(part, object)| format!("{part}:{object}")).collect();
    cluster.env = vec![("SKIFF_DRILL_PANIC".into(), drills.join(","))];
    cluster.start_server();
    cluster.wait_ready();
    let pid = cluster.server_pid();

    cluster.apply(NODE);
    let status = r#"{"status": {"allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"}, "conditions": [{"type": "Ready", "status": "True"}]}}"#;
    cluster.skiff(&[
        "patch",
        "node",
        "hollow",
        "--subresource",
        "status",
        "--type",
        "merge",
        "-p",
        status,
    ]);
    cluster.apply(&objects("bad"));
    cluster.apply(&objects("good"));
    cluster.skiff(&["delete", "namespace", "going", "--wait=false"]);
    all_is_well_with(&cluster, "good");
    each_is_told(&cluster);
    let told = "{.status.conditions[?(@.type==\"PodScheduled\")].reason}";
    cluster.wait_field(&["pod", "bad"], told, "SchedulerError", SOON);
    eventually("the scheduler's panic has an Event", SOON, || {
        let events = cluster.skiff(&["get", "events", "-o", "jsonpath={.items[*].message}"]);
        if events.contains("drill: scheduler at default/bad") { Ok(()) } else { Err(events) }
    });
    assert_eq!(cluster.server_pid(), pid);

    // A start finds them all there.
    cluster.stop_server();
    cluster.start_server();
    cluster.wait_ready();
    cluster.apply(&objects("later"));
    all_is_well_with(&cluster, "later");

    // And one without the faults makes good what was left.
    cluster.stop_server();
    cluster.env.clear();
    cluster.start_server();
    cluster.wait_ready();
    all_is_well_with(&cluster, "bad");
    eventually("the namespace is gone", SOON, || {
        let found = cluster.try_skiff(&["get", "namespace", "going"]);
        if found.status.success() { Err("it is there".to_owned()) } else { Ok(()) }
    });
}

fn all_is_well_with(cluster: &Cluster, name: &str) {
    let set = format!("{name}-set");
    cluster.wait_field(&["deployment", name], "{.status.replicas}", "1", SOON);
    cluster.wait_field(&["replicaset", &set], "{.status.replicas}", "1", SOON);
    for pod in [name.to_owned(), format!("{name}-told")] {
        cluster.wait_field(&["pod", &pod], "{.spec.nodeName}", "hollow", SOON);
    }
    for (label, query) in [("app", name), ("set", name)] {
        let selector = format!("{label}={query}");
        let pods = ["pods", "-l", &selector];
        cluster.wait_field(&pods, "{.items[*].spec.nodeName}", "hollow", SOON);
    }
    for service in [name.to_owned(), format!("{name}-handled"), format!("{name}-by-hand")] {
        let selector = format!("kubernetes.io/service-name={service}");
        let slices = ["endpointslices", "-l", &selector];
        cluster.wait_field(&slices, "{.items[*].addressType}", "IPv4", SOON);
    }
    cluster.wait_field(&["endpoints", name], "{.metadata.name}", name, SOON);
    cluster.wait_field(&["sa", "default", "-n", name], "{.metadata.name}", "default", SOON);
}

fn each_is_told(cluster: &Cluster) {
    for (part, object) in DRILLS {
        let what = format!("drill: {part} at {object}");
        eventually(&what, SOON, || {
            let log = cluster.log();
            if log.contains(&what) { Ok(()) } else { Err("not in the log".to_owned()) }
        });
    }
}
