//! Importing images through the API server, removing them by hand, and garbage collection.

mod peers;

use std::io::{BufRead, BufReader, Seek};
use std::process::{Child, Stdio};

use serde_json::{Value, json};
use skiff_e2e::cluster::{Cluster, root};
use skiff_e2e::host::Host;
use skiff_e2e::images::{WEB_1, WEB_2};
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;
use skiff_e2e::{TIMEOUT, eventually};

/// The server can reach this kubelet only through the agent's tunnel.
const CLOSED_KUBELET_PORT: &str = "add table inet skiff_test; \
    add chain inet skiff_test input { type filter hook input priority -300; }; \
    add rule inet skiff_test input tcp dport 10250 drop";

/// `registry.py` on the loopback address of a host.
pub struct Registry(Child);

impl Registry {
    fn start(cluster: &Cluster) -> Self {
        Self::start_on(&cluster.host)
    }

    pub fn start_on(host: &Host) -> Self {
        let mut command = host.command("python3");
        command.arg(root().join("tests/e2e/tests/images/registry.py")).stdout(Stdio::piped());
        let mut registry = Self(command.spawn().expect("python3 starts"));
        let mut lines = BufReader::new(registry.0.stdout.take().expect("a pipe")).lines();
        assert_eq!(lines.next().and_then(Result::ok).as_deref(), Some("listening"));
        registry
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub fn app(number: usize) -> String {
    format!("127.0.0.1:5000/app:{number}")
}

/// `spec` and `container` have additional fields.
fn create_pod(cluster: &Cluster, name: &str, image: &str, mut spec: Value, mut container: Value) {
    (container["name"], container["image"]) = ("c".into(), image.into());
    (spec["containers"], spec["terminationGracePeriodSeconds"]) = (json!([container]), 0.into());
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    cluster.apply(&pod.to_string());
}

fn run_pod(cluster: &Cluster, name: &str, image: &str, spec: Value) {
    create_pod(cluster, name, image, spec, json!({}));
    cluster.wait_field(&["pod", name], "{.status.phase}", "Running", TIMEOUT);
}

/// Creates a pod that waits for a ConfigMap, so that it has no container.
fn start_stuck_pod(cluster: &Cluster, name: &str, image: &str) {
    let spec = json!({"volumes": [{"name": "v", "configMap": {"name": "missing"}}]});
    let container = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    create_pod(cluster, name, image, spec, container);
    cluster.wait_described(&["pod", name], "FailedMount");
}

/// `NAME PINNED IN-USE` for each image of the server's node.
fn list(cluster: &Cluster) -> Vec<String> {
    let text = cluster.image(&["list"]);
    let rows = text.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.map(|cells| format!("{} {} {}", cells[0], cells[3], cells[4])).collect()
}

fn wait_removed(cluster: &Cluster, image: &str) {
    eventually(&format!("{image} to be removed"), TIMEOUT, || {
        let rows = list(cluster);
        let is_listed = rows.iter().any(|row| row.starts_with(&format!("{image} ")));
        if is_listed { Err(format!("{rows:?}")) } else { Ok(()) }
    });
}

#[test]
fn a_client_imports_on_chosen_nodes_and_through_tunnels() {
    let machines = Machines::start_on(Lan::new(2), 0, &[]);
    let cluster = &machines.server;
    let mut agent = machines.new_agent(1, cluster.skiff(&["token", "create"]).trim());
    let closed = agent.host.run("nft", &[CLOSED_KUBELET_PORT]);
    assert!(closed.status.success(), "{closed:?}");
    agent.start();
    machines.wait_node("node-2", "True");
    cluster.image(&["remove", WEB_1, WEB_2]);
    let path = |name: &str| cluster.path("images").join(name).display().to_string();
    let (web_1, web_2) = (path("demo-web-1.tar"), path("demo-web-2.tar"));

    // Neither `admin` nor access to the kubelet's API includes the permission.
    let bind = |role: &str| {
        cluster.skiff(&["create", "clusterrolebinding", role, "--clusterrole", role, "--user=jane"])
    };
    bind("admin");
    bind("system:kubelet-api-admin");
    let as_jane = ["--as=jane", "image", "import", &web_1, "--all-nodes"];
    let error = cluster.fails(&as_jane);
    assert!(error.contains("Forbidden") && error.contains("nodes/images"), "{error}");
    bind("system:skiff:image-importer");
    let output = cluster.try_skiff(&as_jane);
    assert!(output.status.success(), "{output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let mut lines: Vec<_> = stdout.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, [1, 2].map(|node| format!("imported {WEB_1} on node-{node}")));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("demo-web-1.tar: sent "),
        "{output:?}"
    );
    run_pod(cluster, "far", WEB_1, json!({"nodeName": "node-2"}));

    let on_server = "--selector=kubernetes.io/hostname=node-1";
    let imported = cluster.skiff(&["image", "import", &web_2, on_server, "--no-pin"]);
    assert_eq!(imported, format!("imported {WEB_2} on node-1\n"));
    assert_eq!(list(cluster), [format!("{WEB_1} yes no"), format!("{WEB_2} no no")]);

    // A failure stops neither the other archives nor the other nodes.
    let (bad, whole) = (path("bad.tar"), std::fs::read(&web_2).expect("the archive"));
    std::fs::write(&bad, &whole[..whole.len() / 2]).expect("writes");
    let output = cluster.try_skiff(&["image", "import", &bad, &web_2, "--node=node-2,nowhere"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("imported {WEB_2} on node-2\n"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("bad.tar on node-2: Error from server (BadRequest)"), "{errors}");
    assert!(errors.contains("nodes \"nowhere\" not found"), "{errors}");

    // Standard input is checked before the rest of it is read.
    std::fs::write(&bad, vec![b'y'; 4 << 20]).expect("writes");
    for (path, is_valid) in [(&web_2, true), (&bad, false)] {
        let mut input = std::fs::File::open(path).expect("opens");
        let mut command = cluster.command();
        command.args(["image", "import", "--node=node-2"]).stdin(input.try_clone().expect("dup"));
        let output = command.output().expect("skiff starts");
        assert_eq!(output.status.success(), is_valid, "{output:?}");
        assert!(is_valid || input.stream_position().expect("an offset") < 1 << 20);
    }
}

#[test]
fn prune_keeps_pinned_images_and_those_of_pods() {
    let cluster = Cluster::start_with("prune", &["--image-gc-high-threshold", "100"]);
    let _registry = Registry::start(&cluster);
    cluster.import_images();
    let spec = json!({"volumes": [{"name": "v", "image": {"reference": app(2)}}]});
    let container = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    create_pod(&cluster, "runs", &app(1), spec, container);
    cluster.wait_field(&["pod", "runs"], "{.status.phase}", "Running", TIMEOUT);
    start_stuck_pod(&cluster, "starts", &app(3));
    for number in [3, 4, 5] {
        cluster.image(&["pull", &app(number)]);
    }
    cluster.image(&["pin", &app(5)]);
    cluster.image(&["unpin", WEB_2]);

    let planned = format!("would remove {}\nwould remove {WEB_2}\n", app(4));
    assert_eq!(cluster.image(&["prune", "--dry-run"]), planned);
    let pruned = cluster.image(&["prune"]);
    assert!(pruned.starts_with(&planned.replace("would remove", "removed")), "{pruned}");
    let in_use = [1, 2, 3].map(|number| format!("{} no yes", app(number)));
    let pinned = [format!("{} yes no", app(5)), format!("{WEB_1} yes no")];
    assert_eq!(list(&cluster), [&in_use[..], &pinned[..]].concat());

    cluster.image(&["prune", "--include-pinned"]);
    assert_eq!(list(&cluster), in_use);
    let removed = cluster.image(&["remove", &app(2), "absent:1", &app(3)]);
    assert_eq!(removed, format!("removed {}\nremoved {}\n", app(2), app(3)));
    let table = cluster.image(&["list"]);
    let id = table.lines().nth(1).and_then(|row| row.split_whitespace().nth(1)).expect("an ID");
    assert_eq!(cluster.image(&["remove", id]), format!("removed {id}\n"));
    assert!(!cluster.image(&["list"]).contains(id));
}

#[test]
fn unused_images_are_collected_by_age_and_by_disk_usage() {
    let no_minimum = "--minimum-image-ttl-duration=0s";
    let by_age = [no_minimum, "--image-maximum-gc-age=1s", "--image-gc-high-threshold=100"];
    let mut cluster = Cluster::start_with("image-gc", &by_age);
    let _registry = Registry::start(&cluster);
    cluster.import_images();
    run_pod(&cluster, "runs", &app(1), json!({}));
    start_stuck_pod(&cluster, "starts", &app(2));
    for number in [2, 3] {
        cluster.image(&["pull", &app(number)]);
    }
    wait_removed(&cluster, &app(3));
    let pinned = [WEB_1, WEB_2].map(|name| format!("{name} yes no"));
    let in_use = [1, 2].map(|number| format!("{} no yes", app(number)));
    assert_eq!(list(&cluster), [in_use, pinned.clone()].concat());
    cluster.skiff(&["delete", "pod", "starts"]);
    wait_removed(&cluster, &app(2));

    // Every disk is above this threshold, and none gets below the low one.
    let by_usage = [no_minimum, "--image-gc-high-threshold=1", "--image-gc-low-threshold=0"];
    cluster.stop_server();
    cluster.extra = by_usage.map(str::to_owned).to_vec();
    cluster.start_server();
    cluster.wait_ready();
    let described = cluster.wait_described(&["node", "node-1"], "FreeDiskSpaceFailed");
    assert!(described.contains("Insufficient free disk space on the node's"), "{described}");
    assert_eq!(list(&cluster).len(), 3);
    cluster.skiff(&["delete", "pod", "runs"]);
    wait_removed(&cluster, &app(1));
    assert_eq!(list(&cluster), pinned);
}
