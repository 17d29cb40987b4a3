//! `skiff backup` with real containers.

mod consistency;
mod copies;
mod logs;
mod model;
mod parts;
mod release_check;
mod small_disk;
mod tenants;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::{TIMEOUT, eventually};

use self::small_disk::SmallDisk;

/// A claim and its pod, whose hooks leave a trace in the volume.
fn workload(name: &str, node: &str) -> String {
    format!(
        r#"apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}
---
apiVersion: v1
kind: Pod
metadata:
  name: {name}
  annotations:
    skiff.dev/backup-pre-hook: '["sh", "-c", "echo pre >>/data/hooks"]'
    skiff.dev/backup-post-hook: '["sh", "-c", "echo post >>/data/hooks"]'
    skiff.dev/backup-freeze: "true"
spec:
  nodeSelector: {{kubernetes.io/hostname: {node}}}
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: skiff.local/demo-web:1
    volumeMounts: [{{name: data, mountPath: /data}}]
    readinessProbe: {{tcpSocket: {{port: 8080}}, periodSeconds: 1}}
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: {name}}}}}]
"#
    )
}

fn wait_ready(cluster: &Cluster, pod: &str) {
    cluster.wait_field(&["pod", pod], "{.status.containerStatuses[0].ready}", "true", TIMEOUT);
}

fn shell(cluster: &Cluster, pod: &str, script: &str) -> String {
    cluster.skiff(&["exec", pod, "--", "sh", "-c", script])
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// The arguments of `skiff backup` for this cluster's server and backup directory.
fn backup_args(cluster: &Cluster, words: &str) -> Vec<String> {
    let [dir, data] = ["backups", "data"].map(|name| text(&cluster.path(name)));
    format!("backup {words} --dir {dir} --data-dir {data}").split(' ').map(str::to_owned).collect()
}

/// Everything that the command prints, as an error if it fails.
fn backup(cluster: &Cluster, words: &str) -> Result<String, String> {
    let done = cluster.command().args(backup_args(cluster, words)).output().expect("skiff starts");
    let output = String::from_utf8_lossy(&[done.stderr, done.stdout].concat()).into_owned();
    if done.status.success() { Ok(output) } else { Err(output) }
}

#[track_caller]
fn fails(cluster: &Cluster, words: &str, expected: &str) {
    let error = backup(cluster, words).expect_err("fails");
    assert!(error.contains(expected), "{error}");
}

/// Restores on a host with another address, and starts its server as node `new`.
fn restore_on_new_host(mut host: Host, name: &str, flags: &[String], image: &Path) -> Cluster {
    let dir = folder();
    host.hostname = Some("another-host".to_owned());
    let data = dir.path().join("data");
    let mut restore = host.command(&text(&binary()));
    restore
        .args(["backup", "restore", name, "--node-name=new", "--data-dir"])
        .arg(&data)
        .args(flags);
    let done = restore.output().expect("skiff starts");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    fs::create_dir(data.join("images")).expect("creates");
    fs::copy(image, data.join("images/image.tar")).expect("copies");
    Cluster::start_without(host, dir, &[], &["--node-name"])
}

/// The status in a restored snapshot is out of date, so only a command shows that a pod runs.
fn first_output(cluster: &Cluster, pod: &str, command: &[&str]) -> String {
    eventually("the restored pod to run", TIMEOUT, || {
        let done = cluster.try_skiff(&[&["exec", pod, "--"], command].concat());
        let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        if done.status.success() { Ok(output) } else { Err(output) }
    })
}

#[test]
fn volumes_of_all_nodes_come_back_by_claim_and_on_a_new_host() {
    let mut machines = Machines::start(1, &[]);
    let cluster = &machines.server;
    for (name, node) in [("near", "node-1"), ("far", "node-2")] {
        cluster.apply(&workload(name, node));
        wait_ready(cluster, name);
        shell(cluster, name, &format!("echo {name} >/data/file"));
    }
    fs::create_dir_all(cluster.path("data/manifests")).expect("creates");
    fs::write(cluster.path("data/manifests/notes.txt"), "kept").expect("writes");
    backup(cluster, "create one").expect("succeeds");
    assert_eq!(shell(cluster, "far", "cat /data/hooks; echo later >/data/file"), "pre\npost\n");
    fails(cluster, "create one", "already has a backup");
    let verified =
        cluster.skiff(&["backup", "verify", "one", "--dir", &text(&cluster.path("backups"))]);
    assert!(verified.contains("all checksums match"), "{verified}");

    fails(cluster, "restore one --claim default/far", "a pod is using the volume");
    cluster.skiff(&["delete", "pod/far", "pvc/far"]);
    backup(cluster, "restore one --claim default/far").expect("succeeds");
    cluster.apply(&workload("far", "node-2"));
    wait_ready(cluster, "far");
    assert_eq!(shell(cluster, "far", "cat /data/file /data/hooks"), "far\npre\n");

    cluster.skiff(&[
        "annotate",
        "pod/near",
        "--overwrite",
        r#"skiff.dev/backup-pre-hook=["false"]"#,
    ]);
    fails(cluster, "create two", "pod default/near: the pre-hook exited with status 1");
    cluster.skiff(&["delete", "pod/near"]);
    machines.agents[0].kill();
    fails(cluster, "create two", "back up claim default/far: node node-2");
    assert!(
        backup(cluster, "create two --allow-incomplete")
            .expect("succeeds")
            .contains("1 (1 skipped)")
    );

    let flags = [format!("--dir={}", text(&cluster.path("backups")))];
    machines.server.stop_server();
    let new = restore_on_new_host(
        Host::new("backup"),
        "one",
        &flags,
        &machines.server.path("images/demo-web-1.tar"),
    );
    assert_eq!(first_output(&new, "near", &["cat", "/data/file"]), "near\n");
    assert!(!new.log().contains("on standby"), "the old server still counts");
    assert_eq!(new.skiff(&["get", "nodes", "-o", "name"]), "node/new\nnode/node-2\n");
    assert_eq!(fs::read_to_string(new.path("data/manifests/notes.txt")).expect("reads"), "kept");
}

/// Ends the process when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Holds the pod `app` through the API, as the command does, until the process is killed.
fn hold(cluster: &Cluster) -> Running {
    let mut curl = cluster.host.command("curl");
    for (flag, file) in
        [("--cacert", "cluster-ca.crt"), ("--cert", "admin.crt"), ("--key", "admin.key")]
    {
        curl.arg(flag).arg(cluster.path("data/tls").join(file));
    }
    curl.args(["-sN", "--noproxy", "*", "-X", "POST"]);
    curl.arg("https://127.0.0.1:6443/api/v1/nodes/node-1/volumes?hold=default/app/test");
    // The previous hold lasts until its post-hook has exited.
    eventually("the pod to be held", TIMEOUT, || {
        let mut client = Running(curl.stdout(Stdio::piped()).spawn().expect("curl starts"));
        let (mut output, mut line) =
            (BufReader::new(client.0.stdout.as_mut().expect("a pipe")), String::new());
        output.read_line(&mut line).expect("reads");
        if line == "held\n" { Ok(client) } else { Err(line) }
    })
}

fn volume_dir(cluster: &Cluster, claim: &str) -> PathBuf {
    let name = cluster.skiff(&["get", "pvc", claim, "-o", "jsonpath={.spec.volumeName}"]);
    cluster.path("data/volumes").join(name)
}

#[test]
fn a_frozen_pod_always_resumes_and_a_lost_directory_is_restored() {
    let mut cluster = Cluster::with_images("backup");
    let probe = "startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, failureThreshold: 100}
    livenessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 2, failureThreshold: 2}
    readinessProbe:";
    cluster.apply(&workload("app", "node-1").replace("readinessProbe:", probe));
    wait_ready(&cluster, "app");
    let dir = volume_dir(&cluster, "app");
    let wait_for_hooks = |count: usize| {
        eventually("the post-hook", TIMEOUT, || match fs::read_to_string(dir.join("hooks")) {
            Ok(trace) if trace == "pre\npost\n".repeat(count) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };

    let client = hold(&cluster);
    fails(&cluster, "create busy", "another backup is using the pod");
    // Long enough for the liveness probe to fail twice.
    let mut request = cluster.host.command("curl");
    let address = cluster.skiff(&["get", "pod", "app", "-o", "jsonpath={.status.podIP}"]);
    request.args(["-s", "--noproxy", "*", "--max-time", "6", &format!("http://{address}:8080/")]);
    assert_eq!(request.status().expect("curl starts").code(), Some(28), "the pod is not frozen");
    drop(client);
    wait_for_hooks(1);

    let _client = hold(&cluster);
    cluster.kill_server();
    cluster.start_server();
    cluster.wait_ready();
    wait_for_hooks(2);
    cluster.wait_field(
        &["pod", "app"],
        "{.status.containerStatuses[0].restartCount}",
        "0",
        TIMEOUT,
    );

    backup(&cluster, "create one").expect("succeeds");
    let _client = hold(&cluster);
    cluster.skiff(&["delete", "pod/app"]);
    eventually("the pod to stop", TIMEOUT, || backup(&cluster, "restore one --claim default/app"));
    assert_restored(&dir);
    fs::rename(&dir, cluster.path("unmounted")).expect("moves");
    fails(&cluster, "create two", "is missing on this node");
    cluster.apply(&workload("app", "node-1"));
    cluster.wait_described(&["pod", "app"], "is missing on this node");
    backup(&cluster, "restore one --claim default/app").expect("succeeds");
    wait_ready(&cluster, "app");
    assert_restored(&dir);
}

/// The backup was made between the third pre-hook and its post-hook.
fn assert_restored(dir: &Path) {
    assert_eq!(
        fs::read_to_string(dir.join("hooks")).expect("reads"),
        "pre\npost\npre\npost\npre\n"
    );
}
