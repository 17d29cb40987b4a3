//! Data in a format from a future release gets a clear error and is left untouched.

use std::path::Path;
use std::process::Command;

use skiff_e2e::cluster::{binary, folder};
use skiff_e2e::host::Host;

use super::{recorded, run, unpack};

/// The names, modification times and contents of everything in a directory.
fn fingerprint(dir: &Path) -> String {
    let script = "find . -printf '%p %T@\\n' -type f -exec sha256sum {} ';' | sort";
    run(Command::new("sh").args(["-c", script]).current_dir(dir))
}

/// Runs skiff with `./` replaced by `dir`, which must be the same afterwards.
fn assert_rejected(host: &Host, dir: &Path, arguments: &str) {
    let before = fingerprint(dir);
    let arguments = arguments.replace("./", &format!("{}/", dir.display()));
    let mut command = host.command("timeout");
    command.arg("60").arg(binary()).args(arguments.split(' ')).current_dir(dir);
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{arguments}: {error}");
    assert!(error.contains("format 2") && error.contains("newer"), "{arguments}: {error}");
    assert_eq!(fingerprint(dir), before, "{arguments}");
}

#[test]
fn a_newer_data_directory_is_rejected() {
    let (host, dir) = (Host::new("newer-store"), folder());
    unpack(&recorded("segments.tar.gz")[0], &dir.path().join("data"));
    std::fs::write(dir.path().join("data/store/member"), r#"{"format": 2, "id": "changed"}"#)
        .unwrap();
    let server =
        "server --disable-agent --data-dir ./data --run-dir ./run --write-kubeconfig ./config";
    assert_rejected(&host, dir.path(), server);
    assert_rejected(&host, dir.path(), "store --data-dir ./data/store");
}

#[test]
fn a_newer_offline_cache_is_rejected() {
    let (host, dir) = (Host::new("newer-cache"), folder());
    unpack(&recorded("agent-cache.tar.gz")[0], &dir.path().join("data"));
    std::fs::write(dir.path().join("data/agent/kept/format"), "2\n").unwrap();
    let agent =
        "agent --server https://127.0.0.1:6443 --data-dir ./data --run-dir ./run --log-dir ./logs";
    assert_rejected(&host, dir.path(), agent);
}

#[test]
fn newer_snapshots_are_rejected() {
    let (host, dir) = (Host::new("newer-snapshot"), folder());
    let manifest = br#"{"format": 2, "parts": []}"#;
    let length = (manifest.len() as u32).to_le_bytes();
    let newer_manifest = [b"SKIFFBK1", &length[..], manifest].concat();
    for start in [b"SKIFFBK2", b"SKIFFSN2", b"SKIFFEN2", &newer_manifest[..]] {
        std::fs::write(dir.path().join("snapshot"), [start, &[7; 100]].concat()).unwrap();
        assert_rejected(&host, dir.path(), "snapshot status snapshot");
        assert_rejected(&host, dir.path(), "snapshot restore snapshot --data-dir ./data");
    }
}
