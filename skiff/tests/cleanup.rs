//! `skiff cleanup` and `skiff server` with directories that are not skiff's, or not only skiff's.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A directory with empty files at these paths.
fn tree(files: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    for file in files.split_whitespace().map(|file| dir.path().join(file)) {
        fs::create_dir_all(file.parent().expect("a parent"))
            .and_then(|()| fs::write(file, ""))
            .expect("a file");
    }
    dir
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).expect("lists").map(|entry| entry.expect("an entry").path()) {
        if path.is_dir() && !path.is_symlink() {
            found.extend(files(&path))
        } else {
            found.push(path)
        }
    }
    found.sort();
    found
}

#[track_caller]
fn assert_files(dir: &Path, expected: &str) {
    let mut expected: Vec<_> = expected.split_whitespace().map(|file| dir.join(file)).collect();
    expected.sort();
    assert_eq!(files(dir), expected);
}

/// Returns the output as an error if the command fails. Without a node, it touches no network.
fn skiff(command: &str, dir: &Path, data_dir: &str) -> Result<String, String> {
    let mut skiff = Command::new(env!("CARGO_BIN_EXE_skiff"));
    skiff
        .args(command.split(' '))
        .args(["--disable-agent", "--node-name=n"])
        .env("SKIFF_CONFIG_FILE", "/nonexistent");
    for (flag, name) in [
        ("--run-dir", "run"),
        ("--data-dir", data_dir),
        ("--log-dir", "logs"),
        ("--write-kubeconfig", "kubeconfig"),
    ] {
        skiff.arg(flag).arg(dir.join(name));
    }
    let done = skiff.output().expect("skiff starts");
    let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    if done.status.success() { Ok(output) } else { Err(output) }
}

#[test]
fn a_directory_that_skiff_never_used_is_left_alone() {
    let cases = [
        ("cleanup --data", "data", "data/skiff/node-name data/images/a.tar", "data/skiff?"),
        (
            "cleanup --data",
            "data/store",
            "data/node-name data/store/member data/store/lock",
            "check --data-dir",
        ),
        ("cleanup", "data", "run/containerd/containerd.sock run/docker.sock", "check --run-dir"),
        (
            "server",
            "data",
            "run/netns/blue run/docker.sock",
            "run/netns belongs to another program",
        ),
        (
            "server",
            "data",
            "data/kubelet/pods/1/etc-hosts",
            "kubelet/pods belongs to another program",
        ),
    ];
    for (command, data_dir, existing, expected) in cases {
        let dir = tree(existing);
        let error = skiff(command, dir.path(), data_dir).expect_err(existing);
        assert!(error.contains(expected), "{error}");
        assert_files(dir.path(), existing);
    }
}

#[test]
fn only_what_a_release_created_is_removed() {
    let own = "data/node-name data/node-name.tmp data/.cluster.json.tmp data/manifests-applied.new data/.snapshot-7.part \
        data/tls/cluster-ca.crt data/store/log/1 data/kubelet/folders/named data/kubelet/pods/1/pod.json data/volumes/named/file \
        data/volumes/pvc-1/file data/volumes/.trash/a/data/file data/snapshots/n_2026-01-31T120000Z_ab_17.skiff data/images/app.tar \
        run/server.lock run/containers/a/started run/protected-images.new run/kubelet.mounted logs/default_web_1/c/0.log";
    let foreign = "data/photos/1.jpg data/volumes/music/1.ogg data/snapshots/before-upgrade.skiff data/images/cat.png \
        data/old.a1b2/store/member run/other.pid logs/default_web_2/c/0.log logs/syslog kubeconfig";
    let dir = tree(&format!("{own} {foreign}"));
    let output = skiff("cleanup --data", dir.path(), "data").expect("succeeds");
    assert_files(dir.path(), foreign);
    assert!(output.contains("it has files that this node did not create (music)"), "{output}");

    let dir = tree(&format!("{own} data/lost+found/1"));
    skiff("cleanup --data", dir.path(), "data").expect("succeeds");
    assert_files(dir.path(), "data/lost+found/1");

    // The run directory of release 936b530, and a standalone store.
    let dir = tree(
        "run/containerd/containerd.pid run/netns/a data/member data/lock data/log/1 data/snapshots/1.snap",
    );
    skiff("cleanup --data", dir.path(), "data").expect("succeeds");
    assert_files(dir.path(), "");
}

#[test]
fn links_are_not_followed() {
    let dir = tree("disk/node-name disk/pvc-1/file data/node-name");
    for link in ["data/volumes", "link"] {
        std::os::unix::fs::symlink(dir.path().join("disk"), dir.path().join(link)).expect("a link");
    }
    for data_dir in ["data", "link/"] {
        let output = skiff("cleanup --data", dir.path(), data_dir).expect("succeeds");
        assert!(output.contains("disk: only the link"), "{output}");
    }
    assert_files(dir.path(), "disk/node-name disk/pvc-1/file");
}

#[test]
fn the_data_of_a_running_store_stays() {
    let existing = "data/tls/witness.key data/store/member data/store/lock";
    let dir = tree(existing);
    let lock = fs::File::open(dir.path().join("data/store/lock")).expect("opens");
    lock.lock().expect("locks");
    let error = skiff("cleanup --data", dir.path(), "data").expect_err("is running");
    assert!(error.contains("another skiff is using"), "{error}");
    assert_files(dir.path(), existing);
}

#[test]
fn a_witness_does_not_empty_the_store_of_a_server() {
    let existing = "tls/cluster-ca.key store/member";
    let dir = tree(existing);
    let mut witness = Command::new(env!("CARGO_BIN_EXE_skiff"));
    witness.args(
        "store --witness --server https://127.0.0.1:1 --token 0123456789abcdef --data-dir"
            .split(' '),
    );
    let error = witness.arg(dir.path()).output().expect("skiff starts").stderr;
    assert!(String::from_utf8_lossy(&error).contains("is the data directory of a server"));
    assert_files(dir.path(), existing);
}

#[test]
fn snapshot_prune_deletes_only_the_snapshots_of_this_cluster() {
    let name = |cluster: &str, revision: u8| {
        format!("shared/n_2026-01-31T120000Z_{cluster}_{revision}.skiff ")
    };
    let kept = [name("ab", 2), name("cd", 1), name("cd", 2)].concat() + "store/member";
    let dir = tree(&(name("ab", 1) + &kept));
    let prune = || {
        let mut skiff = Command::new(env!("CARGO_BIN_EXE_skiff"));
        skiff.args(
            "snapshot prune --snapshot-retention 1 --snapshot-dir shared --data-dir .".split(' '),
        );
        skiff.current_dir(&dir).output().expect("skiff starts").status.success()
    };
    assert!(!prune() && files(dir.path()).len() == 5, "without a server, the cluster is unknown");
    let member = r#"{"format": 1, "name": "n", "member_id": 1, "cluster_id": 171}"#;
    fs::write(dir.path().join("store/member"), member).expect("writes");
    assert!(prune());
    assert_files(dir.path(), &kept);
}

mod as_root {
    use super::*;

    #[test]
    fn a_disk_is_emptied_only_if_it_is_the_data_directory() {
        let dir = tree("data/hidden inner/kept");
        let script = r#"mount -t tmpfs disk data; mkdir data/volumes; touch data/node-name; mount --bind inner data/volumes
            clean() { "$0" cleanup --data --disable-agent --node-name n --data-dir "$PWD/data" --run-dir "$PWD/run" --log-dir "$PWD/logs" \
                --write-kubeconfig "$PWD/kubeconfig"; }
            clean | grep 'volumes is mounted there'; test -e data/node-name
            umount data/volumes; clean; test -z "$(ls -A data)""#;
        let mut shell = Command::new("unshare");
        shell
            .args(["--mount", "sh", "-ec", script, env!("CARGO_BIN_EXE_skiff")])
            .env("SKIFF_CONFIG_FILE", "/nonexistent");
        assert!(shell.current_dir(&dir).status().expect("unshare starts").success());
        assert_files(dir.path(), "data/hidden inner/kept");
    }
}
