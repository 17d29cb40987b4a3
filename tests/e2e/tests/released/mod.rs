//! The compatibility promises, checked against what each release recorded in `tests/releases/`.
#![allow(clippy::unwrap_used)]

mod clones;
mod data;
mod mixed_volumes;
mod newer;
mod nodes;
mod protos;
mod release_check;
mod resource_claims;
mod secrets;
mod volumes;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use skiff_e2e::cluster::{Cluster, root};
use skiff_e2e::eventually;

const LAST_RELEASE: &str = "212f12a8";

/// `$SKIFF_RELEASE_BIN`, or else a build of the last release from the Git history.
pub fn last_release_binary() -> PathBuf {
    std::env::var_os("SKIFF_RELEASE_BIN").map(PathBuf::from).unwrap_or_else(|| {
        run(Command::new(root().join("tests/releases/build.sh")).arg(LAST_RELEASE))
            .trim_end()
            .into()
    })
}

/// The file of this name from every release that has one.
fn recorded(name: &str) -> Vec<PathBuf> {
    let releases = std::fs::read_dir(root().join("tests/releases")).unwrap();
    let files = releases.map(|release| release.unwrap().path().join(name));
    let mut files: Vec<_> = files.filter(|file| file.is_file()).collect();
    assert!(!files.is_empty(), "no release has {name}");
    files.sort();
    files
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn unpack(archive: &Path, into: &Path) {
    std::fs::create_dir_all(into).unwrap();
    run(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(into));
}

/// Release 936b530 accepts these forms. The flag parser does not know them, so `commands.txt` omits them.
#[test]
fn flag_values_after_a_space_keep_their_meaning() {
    let cluster = Cluster::start_with("spaced", &["--disable-agent"]);
    let skiff = |line: &str| cluster.skiff(&line.split(' ').collect::<Vec<_>>());
    let manifest = cluster.path("typo.yaml").display().to_string();
    std::fs::write(&manifest, "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, dtaa: {}}")
        .unwrap();
    for verb in ["apply", "create"] {
        let output = skiff(&format!("{verb} --dry-run server --validate ignore -f {manifest}"));
        assert_eq!(output, "configmap/a created (server dry run)\n");
    }
    assert_eq!(skiff("create configmap --dry-run server"), "configmap/server created (dry run)\n");

    assert!(!skiff("api-resources --namespaced false -o name").contains("configmaps"));

    skiff("create deployment web --image web");
    let replica_sets = || Some(skiff("get replicasets -o name")).filter(|names| !names.is_empty());
    let limit = Duration::from_secs(60);
    let orphan = eventually("a ReplicaSet", limit, || replica_sets().ok_or_else(String::new));
    assert!(!skiff("describe deployment web --show-events false").contains("Events:"));
    skiff("delete deployment web --cascade orphan --wait true");
    assert_eq!(skiff("get replicasets -o jsonpath={..ownerReferences}"), "");
    assert_eq!(replica_sets(), Some(orphan));
}
