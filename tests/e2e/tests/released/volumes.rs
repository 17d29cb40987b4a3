//! Volume backups and local clusters of a release open with all of their data.

use std::path::Path;
use std::process::Command;

use skiff_e2e::cluster::{binary, folder, root};

use super::data::{assert_complete, create_throwaway_cas, start};
use super::{recorded, run, unpack};

fn backups_restore(name: &str) {
    for archive in recorded("volume-backup.tar.gz") {
        let cluster = start("segments", |data| {
            let (backups, passphrase) =
                (data.with_file_name("backups"), data.with_file_name("passphrase"));
            unpack(&archive, &backups);
            std::fs::write(&passphrase, "released\n").unwrap();
            for verb in ["verify", "restore"] {
                let mut command = Command::new(binary());
                command.args(["backup", verb, name, "--dir"]).arg(&backups);
                if name == "encrypted" {
                    command.arg("--passphrase-file").arg(&passphrase);
                }
                if verb == "restore" {
                    command.arg("--data-dir").arg(data);
                }
                let done = command.output().unwrap();
                let warnings = String::from_utf8_lossy(&done.stderr);
                assert!(done.status.success(), "{warnings}");
                assert!(
                    verb == "verify" || warnings.contains("without its settings"),
                    "{warnings}"
                );
            }
            // The test's server has another name, and renaming would change the volume.
            std::fs::remove_file(data.join("restored-node")).unwrap();
        });
        assert_complete(&cluster, &archive.with_file_name("volume-backup.json"));
        let mut describe = Command::new(root().join("tests/releases/volume.sh"));
        let files = run(describe.arg("describe").arg(cluster.path("data/volumes/released")));
        assert_eq!(files, std::fs::read_to_string(archive.with_file_name("volume.txt")).unwrap());
        assert!(cluster.path("data/manifests/crd.yaml").is_file());
    }
}

#[test]
fn plain_volume_backups_restore() {
    backups_restore("plain");
}

#[test]
fn encrypted_volume_backups_restore() {
    backups_restore("encrypted");
}

const START: &str = r#"ip link set lo up; ip address add 198.18.254.1/32 dev lo
state=$HOME/.local/state/skiff/clusters/released
sed -i "s|/home/user|$HOME|" "$state/cluster.json"
trap '"$0" cluster delete released' EXIT
"$0" cluster start released
"$0" cluster list
"$0" wait --for 'jsonpath={.status.containerStatuses[0].restartCount}=1' --timeout 2m pod/web
"$0" wait --for condition=Ready --timeout 2m pod/web
"$0" get node server-1 -o 'jsonpath=max-pods={.status.capacity.pods}'
"$0" cluster shell server-1 --name released -- sh -c 'cat /var/lib/skiff/kubelet/pods/*/volumes/*local/*/mount/file'"#;

/// Runs a script in new namespaces, with the binary as `$0`.
pub fn run_script(script: &str, home: &Path) -> String {
    let mut shell = Command::new("unshare");
    shell
        .args(["--net", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", script])
        .arg(binary());
    run(shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", home))
}

#[test]
fn local_clusters_start_with_their_settings_pods_and_volumes() {
    for archive in recorded("local-cluster.tar.gz") {
        let home = folder();
        let state = home.path().join(".local/state/skiff/clusters/released");
        unpack(&archive, &state);
        create_throwaway_cas(&state.join("nodes/server-1/data"));
        let output = run_script(START, home.path());
        for expected in ["127.0.0.1:8080:80", "max-pods=42", "kept\n", "Deleted the cluster"] {
            assert!(output.contains(expected), "{expected}: {output}");
        }
    }
}
