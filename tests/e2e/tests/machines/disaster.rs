//! All machines of a cluster are lost, and the commands of the manual bring it back on others.

use std::fs;
use std::path::Path;
use std::process::Command;

use skiff_e2e::booted::Booted;
use skiff_e2e::cluster::{Cluster, folder, root};
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::{EVICTION_HARD, TIMEOUT, eventually, images};

use super::package::{Hosts, wait_for};
use crate::snapshot::Minio;

const PAGE: &str = "docs/disaster-recovery.md";
/// What a reader replaces in the commands.
const PLACEHOLDERS: [(&str, &str); 4] = [
    ("PASSPHRASE", "correct horse"),
    ("SECRET_KEY", "the-secret-key"),
    ("ACCESS_KEY", "tester"),
    ("https://s3.example.com", "http://127.0.0.1:9000"),
];
const REPLICAS: usize = 4;
const DATABASE: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 4
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule,
         labelSelector: {matchLabels: {app: db}}}
      containers: [{name: c, image: 'skiff.local/demo-web:1', volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

/// Backs up two servers and an agent to a bucket in `dir`, and erases them.
fn lose_a_cluster(dir: &Path) {
    let settings = [
        "--cluster-cidr=10.60.0.0/16",
        "--service-cidr=10.61.0.0/16",
        "--cluster-domain=shop.test",
    ];
    let machines = Machines::start(1, &settings);
    let first = &machines.server;
    let token = first.skiff(&["token", "create", "--role=server"]);
    let mut flags = settings.map(str::to_owned).to_vec();
    flags.push(format!("--server=https://{}:6443", first.host.address));
    flags.push(format!("--token={}", token.trim()));
    flags.extend(["--node-name", "second", "--disable-agent"].map(str::to_owned));
    let second = Cluster::start_on(Host::on(&machines.lan, 2), folder(), &flags);
    fs::create_dir_all(second.path("data/manifests")).expect("creates");
    let manifest = "{apiVersion: v1, kind: ConfigMap, metadata: {name: of-the-second}}";
    fs::write(second.path("data/manifests/second.yaml"), manifest).expect("writes");
    assert!(first.fails(&["--as=jane", "get", "--raw", "/skiff/manifests"]).contains("Forbidden"));

    first.apply(DATABASE);
    first.wait_field(&["sts", "db"], "{.status.readyReplicas}", "4", TIMEOUT);
    for number in 0..REPLICAS {
        first.skiff(&[
            "exec",
            &format!("db-{number}"),
            "--",
            "sh",
            "-c",
            &format!("echo rows-{number} >/data/file"),
        ]);
    }
    let _minio = Minio::start(&first.host, dir);
    fs::write(dir.join("passphrase"), "correct horse\n").expect("writes");
    let bucket = "--s3-endpoint=http://127.0.0.1:9000 --s3-bucket=backups --s3-folder=my-cluster \
                  --s3-access-key=tester --s3-secret-key=the-secret-key";
    let bucket = Vec::from_iter(bucket.split(' '));
    eventually("the bucket", TIMEOUT, || {
        let listed = first.try_skiff(&[&["backup", "list"], &bucket[..]].concat());
        if listed.status.success() { Ok(()) } else { Err(format!("{listed:?}")) }
    });
    let mut create = first.command();
    create.args(["backup", "create"]).args(bucket).arg("--data-dir").arg(first.path("data"));
    let done =
        create.arg("--passphrase-file").arg(dir.join("passphrase")).output().expect("skiff starts");
    let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    assert!(done.status.success() && output.contains("skiff.local/demo-web:1"), "{output}");
}

/// Runs the commands of one step of the page.
fn follow(host: &Booted, step: &str, next_step: &str) -> String {
    let printed =
        Command::new(root().join("deploy/manual.py")).args([PAGE, step, next_step]).output();
    let printed = printed.expect("python3 starts");
    assert!(printed.status.success(), "{printed:?}");
    let mut script = String::from_utf8_lossy(&printed.stdout).into_owned();
    for (placeholder, value) in PLACEHOLDERS {
        script = script.replace(placeholder, value);
    }
    host.sh(&format!(
        "cd /opt; unset KUBECONFIG SUDO_UID; export HOME=/root no_proxy='*' DEBIAN_FRONTEND=noninteractive
         exec 2>&1; {script}"
    ))
}

mod release_check {
    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn the_manual_brings_a_lost_cluster_back_on_other_machines() {
        super::recover_on_other_machines();
    }
}

fn recover_on_other_machines() {
    let bucket = folder();
    lose_a_cluster(bucket.path());

    let lab = Hosts::new(&["north", "south"]);
    let [north, south] = &lab.hosts[..] else { panic!("two hosts") };
    lab.build("deb.sh", "1.0");
    images::build(&lab.dir.path().join("north/opt/images"));
    let network = Host::on(&lab.lan, 0);
    let _minio = Minio::start(&network, bucket.path());
    north.sh("echo 'APT::Get::Assume-Yes true;' >/etc/apt/apt.conf.d/yes");

    follow(north, "1. Install the first server", "2. Restore the cluster");
    north.sh(&format!("echo 'eviction-hard: {EVICTION_HARD}' >>/etc/skiff/config.yaml"));
    wait_for(north, "skiff backup list --s3", "Complete");
    north.sh("echo wrong >/tmp/wrong; ! skiff backup restore --s3 --passphrase-file /tmp/wrong && [ ! -e /var/lib/skiff/store ]");
    // A restore that fails halfway leaves no host that starts an empty cluster.
    let state = north.sh(
        "mkdir -p /var/lib/skiff && touch /var/lib/skiff/volumes && ! skiff backup restore --s3 && ! systemctl start skiff && \
         rm /var/lib/skiff/volumes && systemctl show -p StatusText skiff",
    );
    assert!(state.contains("has not finished"), "{state}");
    let output = follow(north, "2. Restore the cluster", "3. Join the other nodes");
    for expected in ["10.60.0.0/16", "shop.test", "skiff.local/demo-web:1", "--lost-claims"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }

    let token = north.sh("skiff token create");
    south.sh(&format!(
        "SKIFF_WAIT=120 SKIFF_PACKAGE=$(ls /opt/skiff_*.deb) /opt/deploy/install.sh --agent --server https://{}:6443 \
         --token {} --eviction-hard '{EVICTION_HARD}'",
        lab.lan.address(0),
        token.trim()
    ));
    wait_for(north, "skiff get node south", " Ready ");
    let status = north.sh("! skiff status");
    assert!(status.contains("skiff backup restore --lost-claims --s3"), "{status}");

    let output = follow(north, "4. Restore the remaining claims", "5. Finish");
    assert!(output.contains("(2 of 2)"), "{output}");
    north.sh("skiff image import --all-nodes /opt/images/demo-web-1.tar");
    for number in 0..REPLICAS {
        wait_for(
            north,
            &format!("skiff exec db-{number} -- cat /data/file"),
            &format!("rows-{number}"),
        );
    }
    assert_eq!(north.sh("skiff get nodes -o name"), "node/north\nnode/south\n");
    wait_for(north, "skiff exec db-0 -- cat /etc/resolv.conf", "svc.shop.test");
    north.sh("[ -f /var/lib/skiff/manifests/second.yaml ]");
    wait_for(north, "skiff status && echo is healthy", "is healthy");
}

#[test]
fn a_reinstalled_agent_joins_a_restored_cluster_under_its_old_name() {
    let mut machines = Machines::start(1, &[]);
    let server = &mut machines.server;
    let data = server.path("data").display().to_string();
    let snapshot = server.path("saved.skiff").display().to_string();
    server.skiff(&["snapshot", "save", &snapshot, "--data-dir", &data]);
    let agent = &mut machines.agents[0];
    agent.clean_up();
    agent.start();
    assert!(agent.last_words().contains("another machine is already registered"));

    server.stop_server();
    for dir in ["data/store", "data/tls"] {
        fs::remove_dir_all(server.path(dir)).expect("removes");
    }
    server.skiff(&["snapshot", "restore", &snapshot, "--data-dir", &data, "--name=node-1"]);
    server.start_server();
    server.wait_ready();
    let token = agent.token.clone();
    let mut stranger = machines.new_agent(2, &token);
    stranger.name = "node-2".to_owned();
    stranger.start();
    assert!(stranger.last_words().contains("another machine is already registered"));

    machines.agents[0].start();
    eventually("the agent to report", TIMEOUT, || {
        let status = machines.server.try_skiff(&["status"]);
        let text = String::from_utf8_lossy(&status.stdout).into_owned();
        if text.contains("All 2 nodes are Ready") && !text.contains("node-2") {
            Ok(())
        } else {
            Err(text)
        }
    });
}
