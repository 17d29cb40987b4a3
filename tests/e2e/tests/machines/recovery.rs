//! Restores, lost files and cloned disks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use skiff_e2e::cluster::{Cluster, folder};
use skiff_e2e::host::Host;
use skiff_e2e::machines::{Agent, Machines};
use skiff_e2e::store::lan::Lan;
use skiff_e2e::{TIMEOUT, eventually};

use super::servers::wait_servers;

const REPLACED: &str = "a restore or a recovery has replaced this server's cluster";

pub fn start_control_plane(lan: &Lan, at: usize, flags: &[&str]) -> Cluster {
    let name = format!("node-{}", at + 1);
    let flags = [&["--disable-agent", "--node-name", &name], flags].concat();
    let flags: Vec<String> = flags.into_iter().map(str::to_owned).collect();
    Cluster::start_on(Host::on(lan, at), folder(), &flags)
}

pub fn join_control_plane(first: &Cluster, lan: &Lan, at: usize) -> Cluster {
    let token = first.skiff(&["token", "create", "--role", "server"]);
    start_control_plane(lan, at, &["--server", &url(first), "--token", token.trim()])
}

fn url(server: &Cluster) -> String {
    format!("https://{}:6443", server.host.address)
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to.parent().expect("a parent")).expect("creates");
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().expect("cp").success());
}

fn save(server: &Cluster) -> String {
    let file = text(&server.path("snapshot"));
    server.skiff(&["snapshot", "save", &file, "--data-dir", &text(&server.path("data"))]);
    file
}

/// Replaces the server's data, and returns the new cluster ID.
fn restore(server: &mut Cluster, snapshot: &str) -> String {
    server.kill_server();
    let data = server.path("data");
    fs::remove_dir_all(&data).expect("removes");
    let output = server.skiff(&[
        "snapshot",
        "restore",
        snapshot,
        "--name",
        "node-1",
        "--data-dir",
        &text(&data),
    ]);
    server.start_server();
    server.wait_ready();
    output.split_whitespace().last().expect("a cluster ID").to_owned()
}

fn revision(server: &Cluster) -> u64 {
    let list = server.skiff(&["get", "--raw", "/api/v1/namespaces"]);
    let list: serde_json::Value = serde_json::from_str(&list).expect("JSON");
    list["metadata"]["resourceVersion"].as_str().expect("a version").parse().expect("a number")
}

fn assert_expired(server: &Cluster, revision: u64) {
    let path = format!("/api/v1/namespaces?watch=1&timeoutSeconds=5&resourceVersion={revision}");
    let output = server.try_skiff(&["get", "--raw", &path]);
    let output = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.contains("too old resource version"), "{output}");
}

#[test]
fn each_restore_and_recovery_replaces_the_servers_and_revisions_before_it() {
    let lan = Lan::new(3);
    let mut first = start_control_plane(&lan, 0, &[]);
    let snapshot = save(&first);
    let first_id = restore(&mut first, &snapshot);
    let mut others = [1, 2].map(|at| join_control_plane(&first, &lan, at));
    wait_servers(&first, 3);
    first.skiff(&["create", "configmap", "after-the-snapshot"]);
    let seen = revision(&first);

    // The other two keep running, and have a quorum.
    assert_ne!(restore(&mut first, &snapshot), first_id);
    assert!(revision(&first) > seen);
    assert_expired(&first, seen);
    for other in &mut others {
        let log = other.wait_failure();
        assert!(log.contains(REPLACED), "{log}");
    }
    first.fails(&["get", "configmap", "after-the-snapshot"]);
    let seen = revision(&first);

    // They remember it without meeting the restored server, until one is chosen on purpose.
    first.kill_server();
    let [second, _] = &mut others;
    second.start_server();
    assert!(second.wait_failure().contains(REPLACED));
    second.extra.push("--force-new-cluster".into());
    second.start_server();
    second.wait_ready();
    assert!(revision(second) > seen);
    assert_expired(second, seen);
    second.skiff(&["get", "configmap", "after-the-snapshot"]);
}

#[test]
fn a_server_without_a_quorum_reports_it_and_a_clone_does_not_start() {
    let lan = Lan::new(3);
    let mut first = start_control_plane(&lan, 0, &[]);
    let mut second = join_control_plane(&first, &lan, 1);
    wait_servers(&first, 2);
    let mut clone = start_control_plane(&lan, 2, &[]);
    clone.kill_server();
    second.kill_server();
    fs::remove_dir_all(clone.path("data")).expect("removes");
    copy(&second.path("data"), &clone.path("data"));
    clone.extra.clone_from(&second.extra);

    first.kill_server();
    first.start_server();
    eventually("the missing server to be named", TIMEOUT, || {
        let status = first.try_skiff(&["status"]);
        let output = String::from_utf8_lossy(&status.stdout).into_owned();
        if !status.status.success() && output.contains("Start node-2") {
            Ok(())
        } else {
            Err(output)
        }
    });
    let error = first.fails(&["get", "--raw", "/readyz"]);
    assert!(error.contains("waiting for a quorum"), "{error}");
    second.start_server();
    second.wait_ready();
    first.wait_ready();

    // With its record, and with only the addresses in the store.
    for _ in 0..2 {
        clone.start_server();
        let log = clone.wait_failure();
        let original = format!(
            "the server at {}:6443 is running with this server's identity",
            second.host.address
        );
        assert!(log.contains(&original), "{log}");
        let _ = fs::remove_file(clone.path("data/cluster.json"));
    }
    first.skiff(&["create", "configmap", "with-both"]);
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path());
    entries
        .flat_map(|path| {
            if path.is_dir() { [files_below(&path), vec![path]].concat() } else { vec![path] }
        })
        .collect()
}

/// The store's own tests cover the files inside its subdirectories.
#[test]
fn a_server_rebuilds_or_names_each_lost_file() {
    let lan = Lan::new(1);
    let mut server = start_control_plane(&lan, 0, &[]);
    server.skiff(&["create", "configmap", "kept"]);
    server.stop_server();
    let (data, intact) = (server.path("data"), server.path("intact"));
    copy(&data, &intact);
    let required =
        ["cluster-ca.crt", "cluster-ca.key", "store-ca.crt", "store-ca.key", "service-account.key"];
    let is_required = |file: &Path| {
        ["tls", "store", "store/member"].iter().any(|name| file == data.join(name))
            || required.iter().any(|name| file.ends_with(name))
    };
    let in_store = |file: &PathBuf| file.starts_with(data.join("store")) && !is_required(file);
    let (required, derived): (Vec<_>, Vec<_>) = files_below(&data)
        .into_iter()
        .filter(|file| !in_store(file))
        .partition(|file| is_required(file));
    assert_eq!(required.len(), 8);
    let ca = fs::read(data.join("tls/cluster-ca.crt")).expect("a CA");

    for kept_fraction in [None, Some(0), Some(1)] {
        let damage = |path: &Path| match (path.is_dir(), kept_fraction) {
            (true, None) => fs::remove_dir_all(path).expect("removes"),
            (true, Some(_)) => {
                fs::remove_dir_all(path).and_then(|()| fs::create_dir(path)).expect("empties")
            }
            (false, None) => fs::remove_file(path).expect("removes"),
            (false, Some(halves)) => {
                let content = fs::read(path).expect("reads");
                fs::write(path, &content[..content.len() * halves / 2]).expect("truncates");
            }
        };
        let reset = || {
            fs::remove_dir_all(&data).expect("removes");
            copy(&intact, &data);
        };
        for file in &required {
            damage(file);
            let before = files_below(&data);
            server.start_server();
            let log = server.wait_failure();
            assert!(log.contains(&text(file)) && log.contains("Nothing was changed"), "{log}");
            assert_eq!(files_below(&data), before, "{}", file.display());
            reset();
        }
        derived.iter().for_each(|file| damage(file));
        server.start_server();
        server.wait_ready();
        server.skiff(&["get", "configmap", "kept"]);
        assert_eq!(fs::read(data.join("tls/cluster-ca.crt")).expect("a CA"), ca);
        server.stop_server();
        reset();
    }
}

fn running_containers(agent: &Agent) -> usize {
    let socket = text(&agent.dir.path().join("run/containerd/containerd.sock"));
    if !Path::new(&socket).exists() {
        return 0;
    }
    let tasks =
        agent.host.run("ctr", &["--address", &socket, "--namespace", "skiff", "tasks", "list"]);
    String::from_utf8_lossy(&tasks.stdout).matches("RUNNING").count()
}

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  volumes: [{name: out, hostPath: {path: "OUT"}}]
  containers:
  - name: db
    image: skiff.local/demo-web:1
    command: [sh, -c, "trap 'echo stopped > /out/state; exit' TERM; echo running > /out/state; sleep 9999 & wait"]
    volumeMounts: [{name: out, mountPath: /out}]
"#;

#[test]
fn an_agent_keeps_its_pods_from_a_replaced_server_and_a_clone_but_not_after_its_deletion() {
    let lan = Lan::new(4);
    lan.add_gateway();
    let server = start_control_plane(&lan, 0, &[]);
    let mut machines = Machines { agents: Vec::new(), server, lan };
    let token = machines.server.skiff(&["token", "create"]);
    let mut agent = machines.new_agent(1, token.trim());
    agent.start();
    machines.wait_node(&agent.name, "True");
    agent.import_images();
    agent.token.clear();

    // The cluster is restored on another host, and the original keeps running.
    let snapshot = save(&machines.server);
    let (host, dir) = (Host::on(&machines.lan, 2), folder());
    machines.server.skiff(&[
        "snapshot",
        "restore",
        &snapshot,
        "--data-dir",
        &text(&dir.path().join("data")),
    ]);
    let restored = Cluster::start_on(
        host,
        dir,
        &["--disable-agent", "--node-name", "node-3"].map(str::to_owned),
    );
    let mut original = std::mem::replace(&mut machines.server, restored);
    let server = &machines.server;
    let status = String::from_utf8_lossy(&server.try_skiff(&["status"]).stdout).into_owned();
    assert!(status.contains("1 of 1 nodes are not Ready: node-2"), "{status}");
    agent.kill();
    fs::remove_file(agent.dir.path().join("data/agent/servers")).expect("removes");
    agent.server = url(server);
    agent.start();
    let out = folder();
    let state = || fs::read_to_string(out.path().join("state")).unwrap_or_default();
    server.apply(&POD.replace("OUT", &text(out.path())));
    eventually("the pod to run", TIMEOUT, || {
        if state() == "running\n" { Ok(()) } else { Err(state()) }
    });

    agent.kill();
    let _ = fs::remove_file(agent.dir.path().join("data/agent/servers"));
    agent.server = format!("{},{}", url(&original), url(server));
    agent.start();
    assert!(original.wait_failure().contains(REPLACED));
    eventually("the agent to use the restored server", TIMEOUT, || {
        let exec = server.try_skiff(&["exec", "db", "--", "true"]);
        if exec.status.success() { Ok(()) } else { Err(format!("{exec:?}")) }
    });

    let mut clone = machines.new_agent(3, "");
    clone.name.clear();
    for name in ["agent", "node-name"] {
        copy(&agent.dir.path().join("data").join(name), &clone.dir.path().join("data").join(name));
    }
    clone.start();
    let log = clone.last_words();
    assert!(log.contains("another machine is already running as node node-2"), "{log}");
    let status = server.try_skiff(&["status"]).stdout;
    assert!(String::from_utf8_lossy(&status).contains(&clone.host.address));
    assert_eq!((running_containers(&agent), running_containers(&clone)), (1, 0));
    assert_eq!(state(), "running\n");

    server.skiff(&["delete", "node", &agent.name]);
    assert!(agent.last_words().contains("no longer a member of the cluster"));
    assert_eq!((state().as_str(), running_containers(&agent)), ("stopped\n", 0));
}
