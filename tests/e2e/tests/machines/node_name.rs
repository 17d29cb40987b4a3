//! A node keeps its name, and so its pods, when its host is renamed.

use std::path::Path;

use skiff_e2e::cluster::{Cluster, folder};
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;

use super::servers::wait_node;
use super::{SOON, all_ready, field, pod};

/// The kubelet is back when it serves logs.
pub fn wait_for_logs(cluster: &Cluster, pod: &str) {
    eventually(&format!("the logs of {pod}"), SOON, || {
        let done = cluster.try_skiff(&["logs", pod]);
        let served = String::from_utf8_lossy(&done.stdout).contains("serving");
        if served { Ok(()) } else { Err(String::from_utf8_lossy(&done.stderr).into_owned()) }
    });
}

pub fn container_id(cluster: &Cluster, pod: &str) -> String {
    field(cluster, &["pod", pod], "{.status.containerStatuses[0].containerID}")
}

/// Leaves the data directory as a release wrote it, which stored no name.
fn remove_stored_name(dir: &Path) {
    std::fs::remove_file(dir.join("data/node-name")).expect("a stored name");
}

#[test]
fn a_server_keeps_its_node_when_the_host_is_renamed() {
    let mut host = Host::new("rename");
    host.hostname = Some("first".into());
    let mut cluster = Cluster::start_without(host, folder(), &[], &["--node-name"]);
    cluster.import_images();
    cluster.apply(&pod("db", "first"));
    all_ready(&cluster, &["db"]);
    let container = container_id(&cluster, "db");
    for (hostname, is_upgrade) in [("second", true), ("third", false)] {
        cluster.stop_server();
        if is_upgrade {
            remove_stored_name(cluster.dir.path());
        }
        cluster.host.hostname = Some(hostname.into());
        cluster.start_server();
        wait_for_logs(&cluster, "db");
        assert_eq!(cluster.skiff(&["get", "nodes", "-o", "name"]), "node/first\n");
        assert_eq!(container_id(&cluster, "db"), container);
    }
}

#[test]
fn an_agent_keeps_its_node_when_the_host_is_renamed() {
    let machines = Machines::start_on(Lan::new(2), 0, &[]);
    let cluster = &machines.server;
    let mut agent = machines.new_agent(1, cluster.skiff(&["token", "create"]).trim());
    agent.name.clear();
    agent.host.hostname = Some("first".into());
    agent.start();
    machines.wait_node("first", "True");
    // Under another name it would need a token.
    agent.token.clear();
    for (hostname, is_upgrade) in [("second", true), ("third", false)] {
        agent.kill();
        if is_upgrade {
            remove_stored_name(agent.dir.path());
        }
        agent.host.hostname = Some(hostname.into());
        agent.extra = vec![format!("--node-label=example.com/host={hostname}")];
        agent.start();
        let label = r"{.metadata.labels.example\.com/host}";
        cluster.wait_field(&["node", "first"], label, hostname, SOON);
        assert_eq!(cluster.skiff(&["get", "nodes", "-o", "name"]), "node/first\nnode/node-1\n");
    }
}

#[test]
#[ignore = "waits for the node monitor's 40 seconds: run ./dev test --all"]
fn the_old_node_of_a_server_with_a_new_name_becomes_not_ready() {
    let mut cluster = Cluster::start("new-name");
    let lease = ["lease", "node-1", "-n", "kube-node-lease"];
    cluster.wait_field(&lease, "{.spec.leaseDurationSeconds}", "1200", SOON);
    cluster.stop_server();
    cluster.extra = ["--node-name", "node-2"].map(str::to_owned).into();
    cluster.start_server();
    wait_node(&cluster, "node-1", "Unknown", SOON);
    wait_node(&cluster, "node-2", "True", SOON);
    assert!(cluster.log().contains("the node name has changed from node-1 to node-2"));
}
