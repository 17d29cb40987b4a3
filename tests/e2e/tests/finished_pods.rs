//! A node with finished pods holds as much as a node with none, and still serves their logs.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use skiff_e2e::cluster::Cluster;
use skiff_e2e::images::WEB_1;
use skiff_e2e::reboot::{mounts_under, processes_of};
use skiff_e2e::{TIMEOUT, eventually};

const JOBS: usize = 6;

fn container(name: &str, script: &str) -> Value {
    json!({"name": name, "image": WEB_1, "command": ["sh", "-c", script]})
}

fn create(cluster: &Cluster, name: &str, mut spec: Value) {
    spec["nodeName"] = "node-1".into();
    spec["terminationGracePeriodSeconds"] = 0.into();
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    cluster.apply(&pod.to_string());
}

/// Uses a ConfigMap, a Secret, a token, a volume in memory and a host port.
fn create_job(cluster: &Cluster, number: usize) {
    let name = format!("job-{number}");
    let mut main = container("c", "echo done");
    main["envFrom"] = json!([{"configMapRef": {"name": name, "optional": true}}]);
    main["ports"] = json!([{"containerPort": 80, "hostPort": 18000 + number}]);
    main["volumeMounts"] =
        json!([{"name": "secret", "mountPath": "/s"}, {"name": "memory", "mountPath": "/m"}]);
    let volumes = json!([
        {"name": "secret", "secret": {"secretName": name, "optional": true}},
        {"name": "memory", "emptyDir": {"medium": "Memory"}},
    ]);
    let spec = json!({"restartPolicy": "Never", "containers": [main], "volumes": volumes});
    create(cluster, &name, spec);
}

fn files_below(dir: &Path) -> Vec<String> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        files.push(entry.path().display().to_string());
        files.extend(files_below(&entry.path()));
    }
    files
}

/// How many of each kind the node holds.
fn held(cluster: &Cluster) -> BTreeMap<&'static str, usize> {
    let output = |program: &str, args: &[&str]| {
        let output = cluster.host.run(program, args);
        assert!(output.status.success(), "{program} {args:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let socket = format!("--address={}", cluster.path("run/containerd/containerd.sock").display());
    let ctr = |kind: &str| {
        output("ctr", &[&socket, "--connect-timeout=2m", "--namespace=skiff", kind, "list"])
    };
    let metrics = cluster.skiff(&["get", "--raw", "/metrics"]);
    let watches = metrics
        .lines()
        .filter(|line| line.starts_with("skiff_apiserver_watchers"))
        .filter(|line| line.contains("\"configmaps\"") || line.contains("\"secrets\""))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok());
    let uids = cluster.skiff(&["get", "pods", "-o", "jsonpath={.items[*].metadata.uid}"]);
    // Other tests create and remove cgroups meanwhile, so the exit code means nothing.
    let cgroups = cluster.host.run("find", &["/sys/fs/cgroup", "-type", "d", "-name", "pod*"]);
    let cgroups = String::from_utf8_lossy(&cgroups.stdout);
    let rules = output("nft", &["list", "ruleset"]) + &output("iptables-save", &[]);
    let is_address = |file: &&String| {
        file.rsplit('/').next().is_some_and(|name| name.parse::<std::net::IpAddr>().is_ok())
    };
    BTreeMap::from([
        ("watches", watches.sum()),
        ("mounts", mounts_under(cluster.dir.path()).len()),
        ("processes", processes_of(cluster.dir.path()).len()),
        ("cgroups", uids.split_whitespace().filter(|uid| cgroups.contains(uid)).count()),
        ("interfaces", output("ip", &["-o", "link"]).matches("master skiff0").count()),
        ("addresses", files_below(&cluster.path("data/cni")).iter().filter(is_address).count()),
        (
            "host ports",
            (0..JOBS).filter(|n| rules.contains(&format!("port {}", 18000 + n))).count(),
        ),
        ("containers", ctr("containers").lines().count()),
        ("tasks", ctr("tasks").lines().count()),
        ("snapshots", ctr("snapshots").matches("Active").count()),
        ("pod files", files_below(&cluster.path("data/kubelet/pods")).len()),
    ])
}

fn check(cluster: &Cluster, empty: &BTreeMap<&str, usize>) {
    eventually("the node holds as much as without pods", TIMEOUT, || {
        let held = held(cluster);
        let is_same = held.iter().all(|(kind, count)| *count <= empty[kind]);
        if is_same { Ok(()) } else { Err(format!("{held:?} instead of {empty:?}")) }
    });
    assert_eq!(cluster.skiff(&["logs", "job-0"]), "done\n");
    assert_eq!(cluster.skiff(&["logs", "-f", "failed", "-c", "init"]), "prepared\n");
    assert_eq!(cluster.skiff(&["logs", "failed", "-c", "c"]), "giving up\n");
    assert_eq!(cluster.skiff(&["logs", "retried", "--previous"]), "first try\n");
    assert_eq!(cluster.skiff(&["logs", "retried"]), "");
    let error = cluster.fails(&["logs", "job-0", "--previous"]);
    assert!(error.contains("previous terminated container \"c\""), "{error}");
    let exit = "jsonpath={.status.containerStatuses[0].state.terminated['exitCode','message']}";
    assert_eq!(cluster.skiff(&["get", "pod", "failed", "-o", exit]).trim(), "3 reason");
}

#[test]
fn a_node_with_finished_pods_holds_as_much_as_one_with_none() {
    let mut cluster = Cluster::with_images("finished");
    let empty = held(&cluster);

    (0..JOBS).for_each(|number| create_job(&cluster, number));
    let fails = container("c", "echo giving up; printf reason >/dev/termination-log; exit 3");
    let init = container("init", "echo prepared");
    let spec = json!({"restartPolicy": "Never", "initContainers": [init], "containers": [fails]});
    create(&cluster, "failed", spec);
    let mut retries = container("c", "test -e /v/f && exit; touch /v/f; echo first try; exit 1");
    retries["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    let volumes = json!([{"name": "v", "emptyDir": {}}]);
    let spec = json!({"restartPolicy": "OnFailure", "containers": [retries], "volumes": volumes});
    create(&cluster, "retried", spec);
    let mut sleeps = container("c", "sleep 999");
    create(&cluster, "expired", json!({"activeDeadlineSeconds": 3, "containers": [sleeps]}));
    sleeps["resources"] = json!({"requests": {"cpu": "10000"}});
    create(&cluster, "rejected", json!({"containers": [sleeps]}));
    for name in (0..JOBS).map(|number| format!("job-{number}")).chain(["retried".into()]) {
        cluster.wait_field(&["pod", &name], "{.status.phase}", "Succeeded", TIMEOUT);
    }
    for name in ["failed", "expired", "rejected"] {
        cluster.wait_field(&["pod", name], "{.status.phase}", "Failed", TIMEOUT);
    }
    check(&cluster, &empty);

    cluster.lose_power();
    cluster.start_server();
    cluster.wait_ready();
    check(&cluster, &empty);

    cluster.skiff(&["delete", "pods", "--all"]);
    eventually("the exit records are removed", TIMEOUT, || {
        let records = files_below(&cluster.path("data/kubelet/exit-records"));
        if records.is_empty() { Ok(()) } else { Err(format!("{records:?}")) }
    });
}
