//! A node whose own files are lost or truncated while skiff is stopped.

use std::collections::BTreeSet;
use std::process::Command;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::reboot::{mounts_under, processes_of};
use skiff_e2e::{TIMEOUT, eventually, images};

const RECORDS: &str = "containerd/io.containerd.metadata.v1.bolt/meta.db";
const SNAPSHOTS: &str = "containerd/io.containerd.snapshotter.v1.overlayfs/metadata.db";

#[test]
fn a_node_recovers_from_damaged_files() {
    let mut cluster =
        Cluster::start_in("nodefiles", &[], |dir| drop(images::build(&dir.join("data/images"))));
    run_pod(&cluster, 0);
    a_mistyped_data_directory_changes_nothing(&mut cluster);
    another_node_leaves_a_shared_containerd_alone(&cluster);
    running_pods_keep_their_network(&mut cluster);
    damaged_databases_stop_the_node(&mut cluster);
    a_reboot_leaks_no_address(&mut cluster);

    let truncate = format!("truncate -s 10000 {RECORDS}; truncate -s 0 kubelet/pods/*/network");
    damage(&mut cluster, &truncate);
    let containers = sleepers(&cluster);
    let cleaned = cluster.clean_up();
    assert!(cleaned.status.success(), "{}", String::from_utf8_lossy(&cleaned.stdout));
    assert_ended(&containers);
    assert_eq!(mounts_under(cluster.dir.path()), [""; 0]);
}

fn a_mistyped_data_directory_changes_nothing(cluster: &mut Cluster) {
    wait_for_one_container(cluster);
    let (before, typo) = (sleepers(cluster), cluster.path("typo"));
    cluster.stop_server();
    cluster.extra = vec!["--data-dir".into(), typo.display().to_string()];
    cluster.start_server();
    let log = cluster.wait_failure();
    cluster.extra.clear();
    assert!(log.contains("belong to the data directory") && !typo.exists(), "{log}");
    assert_eq!(sleepers(cluster), before);
}

fn another_node_leaves_a_shared_containerd_alone(cluster: &Cluster) {
    let (before, other) = (sleepers(cluster), skiff_e2e::host::Host::new("nodefiles"));
    for verb in ["server", "cleanup"] {
        let mut command = other.command(&skiff_e2e::cluster::binary().display().to_string());
        command
            .arg(verb)
            .arg("--containerd-address")
            .arg(cluster.path("run/containerd/containerd.sock"));
        for flag in ["--data-dir", "--run-dir", "--log-dir", "--write-kubeconfig"] {
            command.arg(flag).arg(cluster.path(&format!("other{flag}")));
        }
        let done = command.output().expect("skiff starts");
        let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        assert!(!done.status.success() && output.contains("of another skiff node"), "{output}");
    }
    assert_eq!(sleepers(cluster), before);
}

fn running_pods_keep_their_network(cluster: &mut Cluster) {
    let truncate = "find cni -type f -exec truncate -s 0 {} +
        cd kubelet; truncate -s 0 disk-reserve ../containerd/archives ../containerd/config.toml
        for pod in pods/*; do (cd $pod; truncate -s 0 network pod.json etc-hosts hostname resolv.conf); done";
    for (number, script) in [(1, "rm -r cni runtime"), (2, truncate)] {
        let before = sleepers(cluster);
        damage(cluster, script);
        start(cluster);
        run_pod(cluster, number);
        assert!(sleepers(cluster).is_superset(&before), "a container was restarted");
        assert_network(cluster, number + 1);
    }
    let resolv_conf = cluster.skiff(&["exec", "pod-0", "--", "cat", "/etc/resolv.conf"]);
    assert!(resolv_conf.contains("nameserver"), "{resolv_conf:?}");
    cluster.skiff(&["delete", "pod", "pod-1", "pod-2"]);
    assert_network(cluster, 1);
}

fn damaged_databases_stop_the_node(cluster: &mut Cluster) {
    let before = sleepers(cluster);
    for (file, length) in [(RECORDS, 0), (SNAPSHOTS, 10_000)] {
        damage(cluster, &format!("truncate -s {length} {file}"));
        cluster.start_server();
        let log = cluster.wait_failure();
        assert!(log.contains(&format!("{file} is missing or damaged")), "{log}");
    }
    damage(cluster, "rm -r containerd");
    start(cluster);
    wait_for_one_container(cluster);
    assert_ended(&before);
    assert_network(cluster, 1);
}

fn a_reboot_leaks_no_address(cluster: &mut Cluster) {
    cluster.lose_power();
    damage(
        cluster,
        "truncate -s 0 cni/results/*/* runtime/containerd-shim-* runtime/pause-*/pause",
    );
    start(cluster);
    wait_for_one_container(cluster);
    assert_network(cluster, 1);
}

/// Stops skiff, and runs a script in its data directory.
fn damage(cluster: &mut Cluster, script: &str) {
    cluster.stop_server();
    let status =
        Command::new("sh").args(["-ec", script]).current_dir(cluster.path("data")).status();
    assert!(status.expect("a shell").success(), "{script}");
}

fn start(cluster: &mut Cluster) {
    cluster.start_server();
    cluster.wait_ready();
}

/// Pod N serves its name on host port 808N.
fn run_pod(cluster: &Cluster, number: usize) {
    cluster.apply(&format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: pod-{number}}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: skiff.local/demo-web:1
    command: [sh, -c, 'mkdir /site; echo pod-{number} > /site/index.html; httpd -p 80 -h /site; exec sleep 86400']
    ports: [{{containerPort: 80, hostPort: 808{number}}}]
"
    ));
    cluster.wait_field(&["pod", &format!("pod-{number}")], "{.status.phase}", "Running", TIMEOUT);
    assert_network(cluster, number + 1);
}

/// Each pod has its own address with a lease, and answers on its host port. No other lease exists.
fn assert_network(cluster: &Cluster, pods: usize) {
    eventually("the pods' network", TIMEOUT, || {
        let addresses = cluster.skiff(&["get", "pods", "-o", "jsonpath={.items[*].status.podIP}"]);
        let addresses: BTreeSet<String> = addresses.split_whitespace().map(Into::into).collect();
        let files = std::fs::read_dir(cluster.path("data/cni/networks/skiff"));
        let leases: BTreeSet<String> = (files.into_iter().flatten().flatten())
            .filter(|file| file.metadata().is_ok_and(|file| file.len() > 0))
            .map(|file| file.file_name().to_string_lossy().into_owned())
            .filter(|name| name.parse::<std::net::IpAddr>().is_ok())
            .collect();
        if addresses.len() != pods || leases != addresses {
            return Err(format!("addresses {addresses:?}, leases {leases:?}"));
        }
        (0..pods).try_for_each(|number| {
            let page = cluster.http(&format!("http://127.0.0.1:808{number}/"), None)?;
            if page.trim() == format!("pod-{number}") { Ok(()) } else { Err(page) }
        })
    });
}

fn is_sleeper(pid: &i32) -> bool {
    std::fs::read(format!("/proc/{pid}/cmdline"))
        .is_ok_and(|command| command == b"sleep\x0086400\0")
}

/// The main processes of the pods, whether or not containerd knows them.
fn sleepers(cluster: &Cluster) -> BTreeSet<i32> {
    processes_of(cluster.dir.path()).into_iter().filter(is_sleeper).collect()
}

fn wait_for_one_container(cluster: &Cluster) {
    assert_network(cluster, 1);
    eventually("one container", TIMEOUT, || match sleepers(cluster) {
        found if found.len() == 1 => Ok(()),
        found => Err(format!("{found:?}")),
    });
}

fn assert_ended(containers: &BTreeSet<i32>) {
    assert!(!containers.is_empty() && !containers.iter().any(is_sleeper), "{containers:?}");
}
