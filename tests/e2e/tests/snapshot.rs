//! A cluster saved to one file and restored on another host: its objects are there, at their
//! revisions, and what the old cluster issued is still good.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::eventually;
use skiff_e2e::host::Host;

fn output(mut command: std::process::Command) -> (bool, String) {
    let done = command.output().expect("starts");
    let text = [done.stdout, done.stderr].concat();
    (done.status.success(), String::from_utf8_lossy(&text).into_owned())
}

fn snapshot(host: &Host, args: &[&str]) -> (bool, String) {
    let mut command = host.command(binary().to_str().expect("UTF-8"));
    command.arg("snapshot").args(args);
    output(command)
}

#[track_caller]
fn good((done, text): (bool, String)) -> String {
    assert!(done, "{text}");
    text
}

#[test]
fn a_cluster_is_restored_on_another_host() {
    let old = Cluster::start_with("save", &["--disable-agent"]);
    old.skiff(&["create", "namespace", "kept"]);
    old.apply(
        "apiVersion: v1\nkind: Secret\nmetadata: {name: s, namespace: kept}\nstringData: {a: b}\n",
    );
    let uid = ["-n", "kept", "get", "secret", "s", "-o", "jsonpath={.metadata.uid}"];
    let version =
        ["-n", "kept", "get", "secret", "s", "-o", "jsonpath={.metadata.resourceVersion}"];
    let before = (old.skiff(&uid), old.skiff(&version));

    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("backup.skiff").display().to_string();
    let data = old.path("data").display().to_string();
    let said = good(snapshot(&old.host, &["save", &file, "--data-dir", &data]));
    assert!(said.contains("Snapshot saved at") && said.contains("cluster-ca.key"), "{said}");
    let mode = std::fs::metadata(&file).expect("there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "keys are in it");
    let status = old.skiff(&["status"]);
    assert!(status.contains(&format!("a snapshot, on node-1 at {file}")), "{status}");
    let status = good(snapshot(&old.host, &["status", &file, "-o", "json"]));
    assert!(status.contains("\"store-ca.crt\""), "{status}");
    check_snapshot_directory(&old, dir.path(), &file);
    old.skiff(&["delete", "namespace", "kept", "--wait=false"]);

    let host = Host::new("restore");
    let restored = folder();
    let place = restored.path().join("data").display().to_string();
    good(snapshot(&host, &["restore", &file, "--data-dir", &place]));
    let (done, said) = snapshot(&host, &["restore", &file, "--data-dir", &place]);
    assert!(!done && said.contains("restore into an empty directory"), "{said}");
    let new = Cluster::start_on(host, restored, &["--disable-agent".to_owned()]);
    assert_eq!((new.skiff(&uid), new.skiff(&version)), before);
    let watch = format!("/api/v1/secrets?watch=1&timeoutSeconds=1&resourceVersion={}0", before.1);
    let said = new.try_skiff(&["get", "--raw", &watch]);
    assert!(
        format!("{said:?}").contains("too old"),
        "who saw later revisions lists again: {said:?}"
    );
    let namespaces = new.skiff(&["get", "namespaces", "--no-headers"]);
    assert!(namespaces.contains("kept"), "{namespaces}");

    // The old kubeconfig's certificate is of the restored authority.
    let mut command = new.host.command(binary().to_str().expect("UTF-8"));
    command.env("KUBECONFIG", old.path("kubeconfig")).args(["-n", "kept", "get", "secret", "s"]);
    good(output(command));
}

/// The commands use the server's directory and passphrase, and leave the parts of volume backups alone.
fn check_snapshot_directory(cluster: &Cluster, dir: &Path, plain: &str) {
    let path = |name: &str| dir.join(name).display().to_string();
    let config = format!("snapshot-passphrase-file: {}", path("passphrase"));
    std::fs::write(path("config.yaml"), config).expect("writes");
    std::fs::write(path("passphrase"), "correct horse").expect("writes");
    let run = |args: &[&str]| {
        let mut command = cluster.command();
        command.env("SKIFF_CONFIG_FILE", path("config.yaml")).arg("snapshot").args(args);
        command.arg("--data-dir").arg(cluster.path("data"));
        output(command)
    };
    let fails = |args: &[&str], expected: &str| {
        let (done, said) = run(args);
        assert!(!done && said.contains(expected), "{said}");
    };
    let is_encrypted = |file: &Path| std::fs::read(file).expect("reads").starts_with(b"SKIFFEN1");
    good(run(&["save"]));
    good(run(&["save", &path("named")]));
    let snapshots = cluster.path("data/snapshots");
    let whole = std::fs::read(plain).expect("reads");
    std::fs::write(snapshots.join("one.snapshot"), &whole[..whole.len() / 2]).expect("writes");
    let list = good(run(&["list"]));
    assert!(!list.contains("one.snapshot"), "{list}");
    let name =
        list.split_whitespace().find(|word| word.ends_with("_manual.skiff")).expect("listed");
    assert!(is_encrypted(&snapshots.join(name)) && !is_encrypted(&dir.join("named")));
    good(run(&["status", name]));
    fails(&["delete", "one.snapshot"], "a part of backup one");
    fails(&["status", "one.snapshot"], "one.snapshot is truncated");
    fails(&["list", "--s3"], "configuration file");
}

/// A MinIO server on the host's loopback, with the bucket `backups`.
pub struct Minio(std::process::Child);

impl Minio {
    pub fn start(host: &Host, dir: &Path) -> Self {
        std::fs::create_dir_all(dir.join("minio/backups")).expect("a bucket");
        let mut command = host.command(skiff_e2e::programs::path("minio").to_str().expect("UTF-8"));
        command.args(["server", "--quiet", "--address", "127.0.0.1:9000"]).arg(dir.join("minio"));
        command.envs([("MINIO_ROOT_USER", "tester"), ("MINIO_ROOT_PASSWORD", "the-secret-key")]);
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CI_CD", "on")]);
        Self(command.env("HOME", dir).stdout(Stdio::null()).spawn().expect("MinIO starts"))
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
fn wait_for_status(cluster: &Cluster, wanted: &str, unwanted: &str) {
    eventually(wanted, Duration::from_secs(120), || {
        let done = cluster.try_skiff(&["status"]);
        let status = String::from_utf8_lossy(&done.stdout).into_owned();
        let is_right = status.contains(wanted) && !status.contains(unwanted);
        (is_right && done.status.success() != wanted.contains("failing"))
            .then_some(())
            .ok_or(status)
    });
}

#[test]
fn snapshots_go_to_a_bucket_and_come_back() {
    let (host, dir) = (Host::new("bucket"), folder());
    let path = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path("passphrase"), "correct horse\n").expect("writes");
    std::fs::write(path("other"), "battery staple\n").expect("writes");
    let config = format!(
        "{{snapshot-schedule: '@every 1s', snapshot-retention: 1, snapshot-passphrase-file: {}, etcd-s3: true, \
         etcd-s3-endpoint: 'http://127.0.0.1:9000', s3-bucket: backups, s3-folder: lab, s3-access-key: tester, \
         s3-secret-key-file: {}}}",
        path("passphrase"),
        path("secret")
    );
    std::fs::write(path("config.yaml"), config).expect("writes");
    let _minio = Minio::start(&host, dir.path());
    let flags = ["--disable-agent", "--config", &path("config.yaml")].map(str::to_owned);
    let old = Cluster::start_on(host, folder(), &flags);
    let data = old.path("data").display().to_string();
    let run = |args: &[&str]| {
        let mut command = old.command();
        command
            .env("SKIFF_CONFIG_FILE", path("config.yaml"))
            .arg("snapshot")
            .args(args)
            .arg("--s3");
        output(command)
    };
    wait_for_status(&old, "are failing, first", "s3://");
    std::fs::write(path("secret"), "the-secret-key\n").expect("writes");
    wait_for_status(&old, "off the host at s3://backups/lab/node-1_", "failing");

    old.skiff(&["create", "namespace", "kept"]);
    for _ in 0..2 {
        good(run(&["save", "--data-dir", &data]));
    }
    let pruned = good(run(&["prune", "--snapshot-retention", "1", "--data-dir", &data]));
    assert_eq!(pruned.matches("_manual.skiff").count(), 1, "{pruned}");
    let list = good(run(&["list"]));
    let name =
        list.split_whitespace().find(|word| word.ends_with("_manual.skiff")).expect("one is left");

    let restored = folder();
    let place = restored.path().join("data");
    std::fs::create_dir(&place).expect("creates");
    std::fs::write(place.join("node-name"), "node-1\n").expect("writes");
    let restore = ["restore", name, "--data-dir", place.to_str().expect("UTF-8")];
    let (done, said) = run(&[&restore[..], &["--passphrase-file", &path("other")]].concat());
    assert!(!done && said.contains("wrong passphrase"), "{said}");
    assert_eq!(std::fs::read_dir(&place).expect("lists").count(), 1);
    good(run(&restore));
    let member = std::fs::read_to_string(place.join("store/member")).expect("reads");
    assert!(member.contains("\"node-1\""), "{member}");
    good(run(&["delete", name, "--data-dir", &data]));
    assert!(!good(run(&["list"])).contains(name) && !old.skiff(&["status"]).contains(name));
    assert!(!old.log().contains("the-secret-key"));

    let new =
        Cluster::start_on(Host::new("from-bucket"), restored, &["--disable-agent".to_owned()]);
    assert!(new.skiff(&["get", "namespaces"]).contains("kept"));
    wait_for_status(&new, "Last backup: none recorded.", "s3://");
}

#[test]
fn what_cannot_be_restored_is_one_clear_error() {
    let host = Host::new("snap-bad");
    let dir = tempfile::tempdir().expect("a folder");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let check = |args: &[&str], expect: &[&str]| {
        let (done, said) = snapshot(&host, args);
        assert!(!done, "{args:?} should fail: {said}");
        assert_eq!(said.trim().lines().count(), 1, "{said}");
        for part in expect {
            assert!(said.contains(part), "{part} not in {said}");
        }
    };
    std::fs::write(path("text"), "hello").expect("writes");
    check(&["status", &path("text")], &[&path("text"), "not a snapshot of this store"]);
    check(&["status", &path("nothing")], &[&path("nothing"), "open"]);
    std::fs::write(path("sealed"), "SKIFFEN1").expect("writes");
    check(&["status", &path("sealed")], &["is encrypted: set --passphrase-file"]);
    check(&["status", &path("sealed"), "--passphrase-file", &path("text")], &["truncated"]);
    let bucket = [
        "--s3-endpoint=http://127.0.0.1:1",
        "--s3-bucket=b",
        "--s3-access-key=a",
        "--s3-secret-key=s",
    ];
    let save = ["save", "--store-only", "--endpoints=http://127.0.0.1:1"];
    check(&[&save[..], &bucket].concat(), &["an upload must be encrypted"]);
    let data = path("data");
    check(&["restore", &path("text"), "--data-dir", &data], &["not a snapshot"]);
    check(&["save", &path("new"), "--data-dir", &data], &["--data-dir", &data]);
    let (done, said) = snapshot(
        &host,
        &["save", &path("new"), "--store-only", "--endpoints", "http://127.0.0.1:1"],
    );
    assert!(!done && said.contains("--endpoints") && said.contains("http://127.0.0.1:1"), "{said}");
    assert!(!dir.path().join("data").exists() && !dir.path().join("new").exists());
}
