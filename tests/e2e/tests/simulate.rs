//! `skiff simulate` against a real control plane.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);

struct Simulation(Child);

impl Simulation {
    fn start(cluster: &Cluster, over_rest: bool) -> Self {
        let mut command = cluster.command();
        command.env("SKIFF_REST", if over_rest { "1" } else { "" });
        command.args(["simulate", "--nodes", "3"]).stdout(Stdio::piped());
        let mut simulation = Self(command.spawn().expect("starts"));
        let mut line = String::new();
        let stdout = simulation.0.stdout.take().expect("a pipe");
        BufReader::new(stdout).read_line(&mut line).expect("reads");
        assert_eq!(line, "3 nodes are ready\n");
        simulation
    }

    fn stop(mut self) {
        kill(Pid::from_raw(self.0.id() as i32), Signal::SIGTERM).expect("signals");
        assert!(self.0.wait().expect("ends").success());
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

const WORKLOADS: &str = r#"apiVersion: v1
kind: Pod
metadata: {name: real}
spec: {containers: [{name: c, image: web}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      tolerations: [{key: skiff.io/simulated, operator: Exists}]
      initContainers: [{name: init, image: web}, {name: sidecar, image: web, restartPolicy: Always}]
      containers: [{name: c, image: web}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: once}
spec:
  template:
    spec:
      restartPolicy: Never
      tolerations: [{key: skiff.io/simulated, operator: Exists}]
      containers: [{name: c, image: web}]
"#;

fn scale(cluster: &Cluster, replicas: usize) {
    cluster.skiff(&["scale", "deployment/web", "--replicas", &replicas.to_string()]);
    let ready_ips = "jsonpath={.subsets[*].addresses[*].ip}";
    eventually("each pod is a ready endpoint with its own IP", SOON, || {
        let pods = cluster.skiff(&["get", "pods", "-l", "app=web", "-o", "name"]);
        let ips = cluster.try_skiff(&["get", "endpoints", "web", "-o", ready_ips]).stdout;
        let ips = String::from_utf8_lossy(&ips);
        let distinct: std::collections::HashSet<_> = ips.split_whitespace().collect();
        let is_done = pods.lines().count() == replicas && distinct.len() == replicas;
        if is_done { Ok(()) } else { Err(format!("{pods}{ips}")) }
    });
}

#[test]
fn simulated_nodes_run_workloads_across_restarts() {
    let mut cluster = Cluster::start_with("simulate", &["--disable-agent"]);
    let simulation = Simulation::start(&cluster, false);
    cluster.apply(WORKLOADS);
    scale(&cluster, 5);
    cluster.wait_field(&["job", "once"], "{.status.succeeded}", "1", SOON);
    cluster.wait_field(&["pod", "real"], "{.status.conditions[0].reason}", "Unschedulable", SOON);
    assert_eq!(cluster.skiff(&["get", "nodes", "-o", "jsonpath={.items[*].spec.podCIDR}"]), "");

    simulation.stop();
    let simulation = Simulation::start(&cluster, true);
    scale(&cluster, 2);
    cluster.kill_server();
    cluster.start_server();
    cluster.wait_ready();
    scale(&cluster, 6);

    simulation.stop();
    assert_eq!(cluster.skiff(&["simulate", "--delete"]), "3 nodes deleted\n");
    let leases = ["leases", "-n", "kube-node-lease"];
    cluster.wait_field(&leases, "{.items[*].metadata.name}", "", SOON);
}
