//! What happens to pods and claims while a backup runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::{TIMEOUT, eventually};

use super::{backup, fails, hold, shell, text, volume_dir, wait_ready};

/// A hook that creates `/data/in` and waits for `/data/go`.
const GATE: &str = r#"'["sh", "-c", "echo >/data/in; until [ -e /data/go ]; do sleep 0.1; done"]'"#;

/// A claim and its pod. `container` has more fields of the container.
pub fn app(name: &str, annotations: &str, container: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}},
  spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}}}
---\n{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, annotations: {{{annotations}}}}},
  spec: {{terminationGracePeriodSeconds: 0, volumes: [{{name: v, persistentVolumeClaim: {{claimName: {name}}}}}],
    containers: [{{name: c, image: 'skiff.local/demo-web:1', volumeMounts: [{{name: v, mountPath: /data}}], {container}}}]}}}}\n"
    )
}

fn wait_for_file(path: &Path) {
    eventually("a hook to run", TIMEOUT, || fs::metadata(path).map_err(|error| error.to_string()));
}

#[test]
fn a_frozen_pod_starts_no_container_and_a_hook_is_never_skipped() {
    let cluster = Cluster::with_images("backup");
    let waits = "envFrom: [{configMapRef: {name: later}}], command: [sh, -c, 'echo >/data/started; exec sleep 9999']";
    cluster
        .apply(&(app("app", "skiff.dev/backup-freeze: 'true'", waits) + &app("other", "", waits)));
    for pod in ["app", "other"] {
        cluster.wait_described(&["pod", pod], "CreateContainerConfigError");
    }
    let hook = ["skiff.dev/backup-hook-timeout=1s", r#"skiff.dev/backup-pre-hook=["true"]"#];
    cluster.skiff(&[&["annotate", "pod/other"], &hook[..]].concat());
    fails(&cluster, "create one", "the hook's container \"c\" is not running");
    let status = cluster.try_skiff(&["status"]);
    assert!(
        String::from_utf8_lossy(&status.stdout).contains("Backups on node-1 are failing"),
        "{status:?}"
    );
    assert!(!status.status.success());

    let client = hold(&cluster);
    cluster.skiff(&["create", "configmap", "later"]);
    // The other pod shows when this one would have started.
    wait_ready(&cluster, "other");
    cluster.skiff(&["delete", "pod/other"]);
    cluster.apply(&app("other", "", waits));
    wait_ready(&cluster, "other");
    assert!(!volume_dir(&cluster, "app").join("started").exists());
    drop(client);
    wait_ready(&cluster, "app");
    backup(&cluster, "create one").expect("succeeds");
    assert!(!cluster.skiff(&["status"]).contains("failing"));
}

#[test]
fn a_deleted_claim_is_left_out_and_veleros_hooks_run() {
    let cluster = Cluster::with_images("backup");
    cluster.apply(&(app("a", "", "") + &app("b", "", "")));
    ["a", "b"].into_iter().for_each(|pod| wait_ready(&cluster, pod));
    // Volumes with hooks or a freeze are copied in the order of their names.
    let mut claims = ["a", "b"].map(|claim| (volume_dir(&cluster, claim), claim));
    claims.sort();
    let [(dir, first), (deleted_dir, last)] = claims;
    let hooks = format!(
        "pre.hook.backup.velero.io/command: {GATE}, pre.hook.backup.velero.io/timeout: 10m, \
         post.hook.backup.velero.io/command: 'false', post.hook.backup.velero.io/on-error: Continue"
    );
    cluster.apply(&(app(first, &hooks, "") + &app(last, "skiff.dev/backup-freeze: 'true'", "")));
    let output = std::thread::scope(|scope| {
        let running = scope.spawn(|| backup(&cluster, "create one"));
        wait_for_file(&dir.join("in"));
        cluster.skiff(&["delete", "pod,pvc", last]);
        eventually("the volume to go", TIMEOUT, || {
            if deleted_dir.exists() { Err("it exists".into()) } else { Ok(()) }
        });
        fs::write(dir.join("go"), "").expect("writes");
        running.join().expect("no panic").expect("succeeds")
    });
    for expected in [
        &format!("claim default/{last} was deleted during"),
        "the post-hook exited with status 1",
        "Volumes: 1. Warnings: 2",
    ] {
        assert!(output.contains(expected), "{output}");
    }
}

struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
    }
}

#[test]
fn a_pod_resumes_once_its_volume_is_reflinked_and_its_disk_is_not_filled() {
    let script = "truncate -s 400M disk; mkfs.xfs -q -m reflink=1 disk; mkdir -p data/volumes; mount -o loop disk data/volumes";
    let cluster = Cluster::start_in("backup", &[], |dir| {
        assert!(
            Command::new("sh")
                .args(["-ec", script])
                .current_dir(dir)
                .status()
                .expect("a shell")
                .success()
        );
    });
    let _mounted = Mounted(cluster.path("data/volumes"));
    cluster.import_images();
    let annotations = format!(
        "skiff.dev/backup-freeze: 'true', skiff.dev/backup-post-hook: {GATE}, skiff.dev/backup-hook-timeout: 10m"
    );
    cluster.apply(&app("app", &annotations, ""));
    wait_ready(&cluster, "app");
    let dir = volume_dir(&cluster, "app");
    shell(
        &cluster,
        "app",
        "echo frozen >/data/file; busybox head -c 30000000 /dev/urandom >/data/large",
    );
    let output = std::thread::scope(|scope| {
        let running = scope.spawn(|| backup(&cluster, "create one"));
        wait_for_file(&dir.join("in"));
        let stored =
            Command::new("find").arg(cluster.path("backups")).args(["-size", "+1M"]).output();
        shell(&cluster, "app", "echo later >/data/file; echo >/data/go");
        assert_eq!(stored.expect("find runs").stdout, b"");
        running.join().expect("no panic").expect("succeeds")
    });
    assert!(!output.contains("Warning"), "{output}");
    backup(
        &cluster,
        &format!("restore one --claim default/app --to-dir {}", text(&cluster.path("files"))),
    )
    .expect("succeeds");
    assert_eq!(fs::read_to_string(cluster.path("files/file")).expect("reads"), "frozen\n");
    assert!(fs::read(cluster.path("files/large")).ok() == fs::read(dir.join("large")).ok());
    eventually("the copy to be removed", TIMEOUT, || {
        match cluster.path("data/volumes/.trash").read_dir().map(Iterator::count) {
            Ok(0) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });

    // On the disk of the volumes, a backup stops before pods would be evicted, and frees what it has written.
    let stat = nix::sys::statvfs::statvfs(&dir).expect("a file system");
    let filler = (stat.blocks_available() - stat.blocks() / 7) * stat.fragment_size();
    let shared = cluster.path("data/volumes/backups");
    assert!(
        Command::new("fallocate")
            .arg(format!("-l{filler}"))
            .arg(shared.with_extension("filler"))
            .status()
            .expect("runs")
            .success()
    );
    let error = cluster.fails(&[
        "backup",
        "create",
        "--dir",
        &text(&shared),
        "--data-dir",
        &text(&cluster.path("data")),
    ]);
    assert!(error.contains("MiB for the pods on this disk"), "{error}");
    assert_eq!(
        Command::new("find").arg(shared).args(["-size", "+1M"]).output().expect("find runs").stdout,
        b""
    );
}
