//! Every part of the cluster as its own process, as its own user, with the demo on it. Each is killed in turn, and what
//! it does goes on.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use skiff_e2e::cluster::{binary, folder, root};
use skiff_e2e::host::Host;
use skiff_e2e::store::lan::Lan;
use skiff_e2e::{eventually, images};

use super::address::{INTERNAL_IP, change_address};

const SOON: Duration = Duration::from_secs(120);
/// A silent leader is waited for 15 seconds; the rest is for a slow machine.
const NEXT_LEADER: Duration = Duration::from_secs(120);
const DNS: &str = "10.43.0.10";

struct Part {
    name: &'static str,
    args: Vec<String>,
    process: Option<Child>,
}

/// Dropped in this order.
struct Parts {
    list: Vec<Part>,
    host: Host,
    dir: tempfile::TempDir,
}

impl Parts {
    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// `skiff NAME ARGS`, with a kubeconfig of its own where it has a user.
    fn add(&mut self, name: &'static str, user: &[&str], flags: &[&str]) {
        let mut args = vec![name.to_owned()];
        if !user.is_empty() {
            let kubeconfig = self.path(&format!("{name}.yaml"));
            let server = format!("https://{}:6443", self.host.address);
            let data = self.path("data");
            let mut make = vec![
                "kubeconfig",
                "--server",
                &server,
                "--data-dir",
                &data,
                "--output",
                &kubeconfig,
                "--user",
            ];
            make.extend(user);
            self.skiff(&make);
            args.extend(["--kubeconfig".to_owned(), kubeconfig]);
        }
        args.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self.list.push(Part { name, args, process: None });
        self.start(self.list.len() - 1);
    }

    fn start(&mut self, at: usize) {
        let path = self.path(&format!("{}-{at}.log", self.list[at].name));
        let log = File::options().create(true).append(true).open(path).expect("a log");
        let mut command = self.host.command(&binary().display().to_string());
        command.args(&self.list[at].args).stdout(Stdio::null()).stderr(log);
        self.list[at].process = Some(command.spawn().expect("starts"));
    }

    fn kill(&mut self, at: usize) {
        if let Some(mut process) = self.list[at].process.take() {
            process.kill().expect("kills");
            process.wait().expect("ends");
        }
    }

    fn try_skiff(&self, args: &[&str]) -> Result<String, String> {
        let mut command = self.host.command(&binary().display().to_string());
        let done = command.env("KUBECONFIG", self.path("kubeconfig")).args(args).output();
        let done = done.expect("skiff starts");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if done.status.success() { Ok(text(&done.stdout)) } else { Err(text(&done.stderr)) }
    }

    fn skiff(&self, args: &[&str]) -> String {
        self.try_skiff(args).unwrap_or_else(|why| panic!("skiff {}: {why}", args.join(" ")))
    }

    fn ask(&self, script: &str, wanted: &str) {
        eventually(script, SOON, || {
            let done = self.host.run("sh", &["-c", script]);
            let said = String::from_utf8_lossy(&done.stdout).into_owned();
            if said.contains(wanted) { Ok(()) } else { Err(said) }
        });
    }

    /// What each part is there for: controllers, scheduler and kubelet for another number of pods, then the others.
    fn all_works(&self, replicas: usize) {
        let wanted = replicas.to_string();
        eventually("the API to take a change", SOON, || {
            self.try_skiff(&["-n", "demo", "scale", "deployment/web", "--replicas", &wanted])
                .map(drop)
        });
        let template = "jsonpath={.status.readyReplicas}";
        eventually(&format!("{replicas} pods"), SOON, || {
            match self.try_skiff(&["-n", "demo", "get", "deployment", "web", "-o", template])? {
                ready if ready == wanted => Ok(()),
                ready => Err(ready),
            }
        });
        let service = ["-n", "demo", "get", "service", "web", "-o", "jsonpath={.spec.clusterIP}"];
        let (ip, node) = (self.skiff(&service), &self.host.address);
        for (url, header) in [
            (format!("http://{ip}/"), ""),
            (format!("http://{node}:30080/"), ""),
            (format!("http://{node}/"), "--header 'Host: web.demo.test'"),
        ] {
            self.ask(&format!("timeout 5 busybox wget -qO- {header} {url}"), "hello from web-");
        }
        self.ask(&format!("dig +short +time=2 @{DNS} web.demo.svc.cluster.local"), &ip);
        eventually("a pod to find another one by its name", SOON, || {
            let wget = ["timeout", "5", "wget", "-qO-", "http://backend/"];
            let pod = ["-n", "demo", "exec", "deployment/web", "--"];
            match self.try_skiff(&[&pod[..], &wget].concat())? {
                said if said.contains("found by name: backend-") => Ok(()),
                said => Err(said),
            }
        });
    }

    fn health(&self, port: u16) {
        self.ask(&format!("timeout 5 busybox wget -qO- http://127.0.0.1:{port}/readyz"), "ok");
    }

    /// One of the ports has it.
    fn metric(&self, ports: &str, name: &str) {
        let page = "timeout 5 busybox wget -qO- http://127.0.0.1:$port/metrics";
        self.ask(&format!("for port in {ports}; do {page}; done"), name);
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        for at in (0..self.list.len()).rev() {
            self.kill(at);
            if std::thread::panicking() {
                let name = format!("{}-{at}.log", self.list[at].name);
                let log = std::fs::read_to_string(self.path(&name)).unwrap_or_default();
                let tail: Vec<_> = log.lines().rev().take(8).collect();
                eprintln!("--- {name}");
                tail.iter().rev().for_each(|line| eprintln!("{line}"));
            }
        }
        let (data, run, logs) = (self.path("node"), self.path("run"), self.path("pods"));
        let kubeconfig = self.path("kubeconfig");
        let flags = [
            "--data-dir",
            &data,
            "--run-dir",
            &run,
            "--log-dir",
            &logs,
            "--write-kubeconfig",
            &kubeconfig,
        ];
        let mut command = self.host.command(&binary().display().to_string());
        let done = command.args(["cleanup", "--data"]).args(flags).output().expect("starts");
        if !done.status.success() {
            eprintln!("cleanup: {}", String::from_utf8_lossy(&done.stdout));
        }
    }
}

fn all_parts() -> Parts {
    let mut parts = Parts { list: Vec::new(), host: Host::new("parts"), dir: folder() };
    let address = parts.host.address.clone();
    let path = |parts: &Parts, name: &str| parts.path(name);
    let (store, data, node, run, logs) = (
        path(&parts, "store"),
        path(&parts, "data"),
        path(&parts, "node"),
        path(&parts, "run"),
        path(&parts, "pods"),
    );
    let kubeconfig = path(&parts, "kubeconfig");
    images::build(&PathBuf::from(&node).join("images"));
    parts.add("store", &[], &["--data-dir", &store]);
    let flags = ["--datastore-endpoint", "http://127.0.0.1:2379", "--data-dir", &data];
    let whose = ["--node-name", "node-1", "--node-ip", &address];
    let written = ["--write-kubeconfig", &kubeconfig];
    parts.add("apiserver", &[], &[&flags[..], &whose, &written].concat());
    eventually("the API", SOON, || parts.try_skiff(&["get", "namespaces"]).map(drop));
    parts.add("controllers", &["system:kube-controller-manager"], &[]);
    parts.add(
        "controllers",
        &["system:kube-controller-manager"],
        &["--health-address", "127.0.0.1:10267"],
    );
    parts.add("scheduler", &["system:kube-scheduler"], &[]);
    let folders = ["--data-dir", &node, "--run-dir", &run, "--log-dir", &logs];
    let room = ["--eviction-hard", skiff_e2e::EVICTION_HARD];
    let user =
        ["system:node:node-1", "--group", "system:nodes", "--host", "node-1", "--host", &address];
    parts.add("kubelet", &user, &[&whose[..], &folders, &room].concat());
    parts.add("proxy", &["system:kube-proxy"], &whose);
    parts.add("ingress", &["system:ingress", "--host", "node-1"], &[]);
    parts.add("dns", &["system:dns"], &whose);
    parts
}

#[test]
fn standalone_components_keep_the_node_name_and_follow_the_address() {
    let lan = Lan::new(1);
    lan.add_gateway();
    let mut parts = Parts { list: Vec::new(), host: Host::on(&lan, 0), dir: folder() };
    parts.host.hostname = Some("renamed".into());
    let [store, data, node, run, logs, kubeconfig] =
        ["store", "data", "node", "run", "pods", "kubeconfig"].map(|name| parts.path(name));
    parts.add("store", &[], &["--data-dir", &store]);
    let flags = ["--datastore-endpoint", "http://127.0.0.1:2379", "--data-dir", &data];
    parts.add("apiserver", &[], &[&flags[..], &["--write-kubeconfig", &kubeconfig]].concat());
    eventually("the API", SOON, || parts.try_skiff(&["get", "namespaces"]).map(drop));
    // The kubelet's kubeconfig must name the API server by an address that stays.
    let old_address = std::mem::replace(&mut parts.host.address, "127.0.0.1".into());
    let user = ["system:node:node-1", "--group", "system:nodes", "--host", "node-1"];
    parts.add("kubelet", &user, &["--data-dir", &node, "--run-dir", &run, "--log-dir", &logs]);
    parts.host.address.clone_from(&old_address);

    let wait_for = |address: &str| {
        for (object, path) in [
            ("node/node-1", INTERNAL_IP),
            ("endpointslice/kubernetes", "{.endpoints[*].addresses[0]}"),
        ] {
            eventually(&format!("{address} in {object}"), SOON, || {
                let found = parts.try_skiff(&["get", object, "-o", &format!("jsonpath={path}")])?;
                if found == address { Ok(()) } else { Err(found) }
            });
        }
    };
    wait_for(&old_address);
    wait_for(&change_address(&parts.host, 1, 77));
    let stored = std::fs::read_to_string(parts.path("node/node-name"));
    assert_eq!(stored.expect("a name for the proxy and the DNS server"), "node-1\n");
}

#[test]
fn each_part_is_a_process_and_comes_back() {
    let mut parts = all_parts();
    let demo = root().join("deploy/demo/demo.yaml").display().to_string();
    parts.skiff(&["apply", "-f", &demo]);
    parts.all_works(3);
    for port in [10257, 10267, 10259, 10248, 10256, 10260, 8181] {
        parts.health(port);
    }
    parts.metric("10257 10267", "workqueue_adds_total{name=\"deployment\"}");
    parts.metric("10259", "scheduler_schedule_attempts_total");
    parts.metric("8181", "coredns_dns_responses_total");
    // One of the two works; which one, the Lease says.
    let holder = "jsonpath={.spec.holderIdentity}";
    let lease = ["get", "lease", "-n", "kube-system", "kube-controller-manager", "-o", holder];
    let before = parts.skiff(&lease);
    let log = std::fs::read_to_string(parts.path("controllers-2.log")).expect("a log");
    let leader = if log.contains("acquired leadership") { 2 } else { 3 };
    parts.kill(leader);
    let begin = Instant::now();
    eventually("the other one to lead", NEXT_LEADER, || match parts.skiff(&lease) {
        now if now != before => Ok(()),
        now => Err(now),
    });
    eprintln!("the next controllers lead after {:?}", begin.elapsed());
    parts.all_works(4);
    for at in 0..parts.list.len() {
        parts.kill(at);
        parts.start(at);
    }
    parts.all_works(2);
    // Alone, each of those that hold the others up.
    for (more, at) in [0, 1, 5].into_iter().enumerate() {
        parts.kill(at);
        std::thread::sleep(Duration::from_millis(300));
        parts.start(at);
        parts.all_works(3 + more);
    }
    let logs = parts.skiff(&["-n", "demo", "logs", "deployment/web"]);
    assert!(logs.starts_with("serving version 1 on 8080 as web-"), "{logs}");
}
