//! Data directories and snapshots written by a release open with all of their objects.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use skiff_e2e::cluster::{Cluster, binary};

use super::{recorded, run, unpack};

/// Without controllers and a scheduler, nothing changes the stored objects.
pub fn start(engine: &str, prepare: impl FnOnce(&Path)) -> Cluster {
    let flags = ["--disable-agent", "--disable=controllers,scheduler", "--store-engine", engine];
    Cluster::start_in("released", &flags, |dir| prepare(&dir.join("data")))
}

/// Creates CAs under the file names and in the encoding that the releases use. Returns the
/// cluster CA's certificate.
pub fn create_throwaway_cas(data: &Path) -> String {
    let tls = data.join("tls");
    std::fs::create_dir_all(&tls).unwrap();
    for name in ["cluster-ca", "store-ca"] {
        let arguments = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj /CN={name} \
             -addext keyUsage=keyCertSign,cRLSign,digitalSignature -keyout {name}.key -out {name}.crt"
        );
        run(Command::new("openssl").args(arguments.split(' ')).current_dir(&tls));
    }
    // Earlier releases did not record that the store has this key.
    if data.join("store/has-keys").exists() {
        let arguments =
            "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out service-account.key";
        run(Command::new("openssl").args(arguments.split(' ')).current_dir(&tls));
    }
    std::fs::read_to_string(tls.join("cluster-ca.crt")).unwrap()
}

/// A later release may add fields with defaults, but must keep every stored value.
pub fn assert_contains(actual: &Value, stored: &Value, path: &str) {
    match (actual, stored) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, field) in fields {
                assert_contains(&actual[name], field, &format!("{path}.{name}"));
            }
        }
        (Value::Array(actual), Value::Array(stored)) if actual.len() == stored.len() => {
            for (index, (actual, stored)) in actual.iter().zip(stored).enumerate() {
                assert_contains(actual, stored, &format!("{path}[{index}]"));
            }
        }
        _ => assert_eq!(actual, stored, "{path}"),
    }
}

pub fn assert_complete(cluster: &Cluster, expected: &Path) {
    let stored: Value = serde_json::from_slice(&std::fs::read(expected).unwrap()).unwrap();
    let mut kinds: Vec<_> = stored["items"].as_array().unwrap().iter().map(kind).collect();
    kinds.dedup();
    assert!(kinds.len() >= 7, "{kinds:?}");
    let actual = cluster.skiff(&["-n", "released", "get", &kinds.join(","), "-o", "json"]);
    let actual: Value = serde_json::from_str(&actual).unwrap();
    assert_contains(&actual["items"], &stored["items"], &expected.display().to_string());

    // Allocations are stored beside the objects.
    let service = ["create", "service", "nodeport", "second", "--tcp=80", "--node-port=30123"];
    let rejected = cluster.fails(&service);
    assert!(rejected.contains("already allocated"), "{rejected}");
    cluster.skiff(&["-n", "released", "label", "configmap", "settings", "upgraded=yes"]);
}

fn kind(object: &Value) -> String {
    object["kind"].as_str().unwrap().to_lowercase()
}

fn data_directories_open(engine: &str) {
    for archive in recorded(&format!("{engine}.tar.gz")) {
        let mut ca = String::new();
        let cluster = start(engine, |data| {
            unpack(&archive, data);
            ca = create_throwaway_cas(data);
        });
        assert_complete(&cluster, &archive.with_file_name(format!("{engine}.json")));
        let mut open = Command::new("find");
        // sled chooses the modes of its new files, in a private directory.
        let skipped = if engine == "sled" { "*/engine/*" } else { "" };
        open.arg(cluster.path("data")).args(["-perm", "/go=rw", "!", "-path", skipped]);
        assert_eq!(run(&mut open), "", "other users can read or write these");
        let snapshots = std::fs::read_dir(cluster.path("data/snapshots")).unwrap();
        let names = snapshots.map(|file| file.unwrap().file_name().into_string().unwrap());
        assert_eq!(names.filter(|name| name.ends_with("_upgrade.skiff")).count(), 1);
        let published = "jsonpath={.clusters[0].cluster.certificate-authority-data}";
        let published = cluster.skiff(&["config", "view", "--raw", "-o", published]);
        let decode = format!("echo {published} | base64 -d");
        assert_eq!(run(Command::new("sh").args(["-c", &decode])).trim(), ca.trim());
    }
}

#[test]
fn data_directories_of_the_default_engine_open() {
    data_directories_open("segments");
}

#[test]
fn data_directories_of_sled_open() {
    data_directories_open("sled");
}

/// Returns the warnings, except the one that every snapshot of a release gets.
pub fn restore(snapshot: &Path, data: &Path, passphrase: Option<&str>) -> String {
    let mut restore = Command::new(binary());
    restore.args(["snapshot", "restore", "--data-dir"]).arg(data).arg(snapshot);
    if let Some(passphrase) = passphrase {
        let file = data.with_file_name("passphrase");
        std::fs::write(&file, passphrase).unwrap();
        restore.arg("--passphrase-file").arg(file);
    }
    let output = restore.output().unwrap();
    let warnings = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{warnings}");
    let restored = std::fs::read_to_string(data.join("tls/placeholder.txt")).unwrap();
    assert_eq!(restored, "restored with the snapshot\n");
    let lacks_settings = |line: &&str| line.contains("without its settings");
    assert!(warnings.lines().any(|line| lacks_settings(&line)), "{warnings}");
    warnings.split_inclusive('\n').filter(|line| !lacks_settings(line)).collect()
}

fn snapshots_restore(name: &str, passphrase: Option<&str>) {
    for snapshot in recorded(name) {
        let cluster =
            start("segments", |data| assert_eq!(restore(&snapshot, data, passphrase), ""));
        assert_complete(&cluster, &snapshot.with_file_name("segments.json"));
    }
}

#[test]
fn plain_snapshots_restore() {
    snapshots_restore("snapshot.skiff", None);
}

#[test]
fn encrypted_snapshots_restore() {
    snapshots_restore("encrypted.skiff", Some("released\n"));
}
