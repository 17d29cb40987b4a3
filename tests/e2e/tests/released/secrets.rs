//! Secrets that a release encrypted open with its key files, and only with them.

use std::path::Path;

use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::host::Host;

use super::data::{assert_complete, create_throwaway_cas, restore, start};
use super::{recorded, unpack};

fn unpack_keys(sample: &Path, data: &Path) {
    unpack(&sample.with_file_name("secrets-keys.tar.gz"), data);
}

fn assert_readable_and_encrypted(cluster: &Cluster, sample: &Path) {
    assert_complete(cluster, &sample.with_file_name("secrets.json"));
    let data = cluster.path("data").display().to_string();
    let status = cluster.skiff(&["secrets-encrypt", "status", "--data-dir", &data]);
    assert!(status.contains("1 with the active key, 0 with other keys, 0 unencrypted"), "{status}");
}

/// A server does not start without the key. With it, the same directory opens whole.
fn assert_opens_only_with_key(sample: &Path, prepare: impl FnOnce(&Path)) {
    let (host, dir) = (Host::new("released-key"), folder());
    let data = dir.path().join("data");
    prepare(&data);
    let flags = ["--disable-agent", "--disable=controllers,scheduler"].map(String::from);
    let mut server = host.command("timeout");
    server.arg("180").arg(binary()).arg("server").args(&flags);
    server.args(["--node-name", "node-1", "--node-ip", &host.address]);
    for (flag, name) in
        [("data-dir", "data"), ("run-dir", "run"), ("write-kubeconfig", "kubeconfig")]
    {
        server.arg(format!("--{flag}")).arg(dir.path().join(name));
    }
    let output = server.output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains("cannot decrypt Secrets") && log.contains(".key is missing"), "{log}");

    unpack_keys(sample, &data);
    assert_readable_and_encrypted(&Cluster::start_on(host, dir, &flags), sample);
}

#[test]
fn data_directories_open_only_with_their_key() {
    for archive in recorded("secrets.tar.gz") {
        assert_opens_only_with_key(&archive, |data| {
            unpack(&archive, data);
            create_throwaway_cas(data);
        });
    }
}

#[test]
fn plain_snapshots_open_only_with_their_key() {
    for snapshot in recorded("secrets-snapshot.skiff") {
        assert_opens_only_with_key(&snapshot, |data| {
            let warnings = restore(&snapshot, data, None);
            assert!(warnings.contains("but not their encryption keys"), "{warnings}");
        });
    }
}

#[test]
fn snapshots_with_a_passphrase_contain_their_key() {
    for snapshot in recorded("secrets-encrypted.skiff") {
        let cluster =
            start("segments", |data| assert_eq!(restore(&snapshot, data, Some("released\n")), ""));
        assert_readable_and_encrypted(&cluster, &snapshot);
    }
}
