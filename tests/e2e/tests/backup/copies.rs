//! Restores, undo and `why` find the newest copy of a claim's data.

use std::fs;
use std::process::Command;

use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::{TIMEOUT, eventually};

use super::{SmallDisk, backup, fails, first_output, shell, text, wait_ready};

/// A claim of this class, and its pod, which prefers a node.
fn app(name: &str, class: &str, node: &str) -> String {
    format!(
        "---
{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}, labels: {{team: a}}}},
 spec: {{storageClassName: {class}, accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}}}
---
{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{terminationGracePeriodSeconds: 0,
 affinity: {{nodeAffinity: {{preferredDuringSchedulingIgnoredDuringExecution: [{{weight: 100,
   preference: {{matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]}}}}]}}}},
 volumes: [{{name: data, persistentVolumeClaim: {{claimName: {name}}}}}],
 containers: [{{name: c, image: 'skiff.local/demo-web:1', volumeMounts: [{{name: data, mountPath: /data}}]}}]}}}}
"
    )
}

fn class(name: &str, fields: &str) -> String {
    format!(
        "{{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {{name: {name}}},
          provisioner: skiff.dev/local, volumeBindingMode: WaitForFirstConsumer, {fields}}}"
    )
}

fn enter_namespace(cluster: &Cluster, name: &str) {
    cluster.skiff(&["create", "namespace", name]);
    cluster.skiff(&["config", "set-context", "--current", "--namespace", name]);
    cluster.wait_field(&["serviceaccount", "default"], "{.metadata.name}", "default", TIMEOUT);
}

fn wait_for_output(cluster: &Cluster, command: &str, expected: &str) -> String {
    eventually(expected, TIMEOUT, || {
        let done = cluster.try_skiff(&Vec::from_iter(command.split(' ')));
        let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        if output.contains(expected) { Ok(output) } else { Err(output) }
    })
}

#[test]
fn a_namespace_restore_does_not_cost_the_later_writes_in_the_trash() {
    let disk = SmallDisk::new(64);
    let cluster = Cluster::with_images("copies");
    cluster.apply(&class("small", &format!("parameters: {{nodePath: {}}}", text(disk.path()))));
    enter_namespace(&cluster, "shop");
    cluster.apply(&app("db", "small", "node-1"));
    wait_ready(&cluster, "db");
    shell(
        &cluster,
        "db",
        "dd if=/dev/urandom of=/data/rows bs=1M count=30; echo monday >/data/day",
    );
    backup(&cluster, "create one").expect("succeeds");
    shell(&cluster, "db", "echo tuesday >/data/day");
    cluster.skiff(&["delete", "namespace", "shop"]);
    let listed = wait_for_output(&cluster, "volume copies shop/db", "Trash (Deleted)");
    assert!(listed.find("Trash") < listed.find("Backup"), "{listed}");
    let undo = cluster.fails(&["history", "namespace/shop", "--undo"]);
    assert!(undo.contains("backup restore one") && undo.contains("--newest"), "{undo}");
    assert!(cluster.fails(&["--as=jane", "volume", "copies"]).contains("jane"));

    fails(&cluster, "restore one -n shop", "may erase the newest data of claim shop/db");
    cluster.fails(&["get", "namespace", "shop"]);
    backup(&cluster, "restore one -n shop --newest").expect("succeeds");
    assert_eq!(first_output(&cluster, "db", &["cat", "/data/day"]), "tuesday\n");
}

#[test]
fn undo_brings_a_claim_back_with_its_data() {
    let cluster = Cluster::with_images("copies");
    cluster.apply(&class("kept", "reclaimPolicy: Retain"));
    for (name, class) in [("trashed", "skiff-local"), ("retained", "kept")] {
        cluster.apply(&app(name, class, "node-1"));
        wait_ready(&cluster, name);
        shell(&cluster, name, "echo rows >/data/file");
        cluster.skiff(&["delete", &format!("pod/{name}"), &format!("pvc/{name}")]);
        for object in [format!("pvc/{name}"), format!("pod/{name}")] {
            let command = eventually("an undo", TIMEOUT, || {
                let done = cluster.try_skiff(&["history", &object, "--undo"]);
                let command = String::from_utf8_lossy(&done.stdout).into_owned();
                let is_ready = done.status.success() && !command.contains(" delete ");
                if is_ready { Ok(command) } else { Err(format!("{done:?}")) }
            });
            let mut shell = cluster.host.command("sh");
            shell.args(["-ec", &format!("skiff() {{ \"$0\" \"$@\"; }}; {command}")]).arg(binary());
            let done =
                shell.env("KUBECONFIG", cluster.path("kubeconfig")).output().expect("sh starts");
            assert!(done.status.success(), "{command}: {done:?}");
        }
        assert_eq!(first_output(&cluster, name, &["cat", "/data/file"]), "rows\n");
        cluster.wait_field(&["pvc", name], "{.metadata.labels.team}", "a", TIMEOUT);
    }
}

#[test]
fn a_stranded_directory_and_a_lost_node_need_one_command() {
    let mut machines = Machines::start(1, &[]);
    let cluster = &mut machines.server;
    cluster.apply(&app("db", "skiff-local", "node-1"));
    wait_ready(cluster, "db");
    shell(cluster, "db", "echo monday >/data/day");
    cluster.skiff(&["delete", "pod/db"]);
    let data = text(&cluster.path("data"));
    let snapshot = text(&cluster.path("saved.skiff"));
    cluster.skiff(&["snapshot", "save", &snapshot, "--data-dir", &data]);
    cluster.skiff(&["volume", "move", "db", "--to", "node-2"]);
    cluster.apply(&app("db", "skiff-local", "node-1"));
    first_output(cluster, "db", &["sh", "-c", "echo tuesday >/data/day"]);
    cluster.skiff(&["delete", "pod/db"]);

    cluster.stop_server();
    for dir in ["data/store", "data/tls"] {
        fs::remove_dir_all(cluster.path(dir)).expect("removes");
    }
    cluster.skiff(&["snapshot", "restore", &snapshot, "--data-dir", &data, "--name=node-1"]);
    cluster.start_server();
    cluster.wait_ready();
    cluster.apply(&app("db", "skiff-local", "node-1"));
    let why = wait_for_output(cluster, "why pod/db", "on node node-2");
    assert!(why.contains("--lost-claims"), "{why}");
    assert!(!cluster.try_skiff(&["status"]).status.success());
    cluster.skiff(&["backup", "restore", "--lost-claims", "--data-dir", &data]);
    assert_eq!(first_output(cluster, "db", &["cat", "/data/day"]), "tuesday\n");

    backup(cluster, "create one").expect("succeeds");
    machines.agents[0].clean_up();
    fails(cluster, "restore --lost-claims", "delete node node-2");
    cluster.skiff(&["delete", "node", "node-2"]);
    wait_for_output(cluster, "why pvc/db", "the backup one");
    wait_for_output(cluster, "status", "backup restore --lost-claims --dir");
    backup(cluster, "restore --lost-claims").expect("succeeds");
    assert_eq!(first_output(cluster, "db", &["cat", "/data/day"]), "tuesday\n");
    assert!(!cluster.skiff(&["status"]).contains("no data"));

    // Files need neither root nor a directory of their own.
    let disk = SmallDisk::new(8);
    let home = folder();
    let script = r#"cp -r "$1" backups && cp "$2" skiff && ln -s "$3" link && chown -R nobody . "$3" &&
        setpriv --reuid nobody --regid nogroup --clear-groups \
            ./skiff backup restore one --dir backups --claim default/db --to-dir link"#;
    let mut restore = Command::new("sh");
    restore.args(["-c", script, "sh"]).arg(cluster.path("backups")).arg(binary()).arg(disk.path());
    let done = restore.current_dir(home.path()).output().expect("sh starts");
    assert!(done.status.success(), "{done:?}");
    assert_eq!(fs::read_to_string(disk.path().join("day")).expect("reads"), "tuesday\n");
}

#[test]
fn a_copied_server_deletes_no_backup_of_its_original() {
    let place = folder();
    let flags = "--disable-agent,--backup-schedule=@every 2s,--backup-keep-last=1,--backup-keep-daily=0,\
                 --backup-keep-weekly=0,--backup-keep-monthly=0";
    let mut flags = Vec::from_iter(flags.split(',').map(str::to_owned));
    flags.push(format!("--backup-dir={}", text(place.path())));
    let names = || {
        let files = fs::read_dir(place.path()).expect("lists").flatten();
        let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
        Vec::from_iter(names.filter(|name| name.ends_with(".backup")))
    };
    let wait_for_other_than = |known: &[String]| {
        eventually("a new backup", TIMEOUT, || {
            names()
                .into_iter()
                .find(|name| !known.contains(name))
                .ok_or_else(|| format!("{known:?}"))
        })
    };
    // Without its state, the schedule does not pause after a start.
    let restart = |cluster: &mut Cluster| {
        fs::remove_file(cluster.path("data/backups.json")).expect("removes");
        cluster.start_server();
    };
    let mut original = Cluster::start_on(Host::new("original"), folder(), &flags);
    wait_for_other_than(&[]);
    original.stop_server();
    let copies = [folder(), folder()];
    for copy in &copies {
        let mut cp = Command::new("cp");
        assert!(
            cp.arg("-a")
                .arg(original.path("data"))
                .arg(copy.path())
                .status()
                .expect("cp starts")
                .success()
        );
        fs::remove_file(copy.path().join("data/backups.json")).expect("removes");
    }
    // A copy of a whole disk has no sign of being one, until the original makes another backup.
    fs::remove_file(copies[1].path().join("data/store/backup-id.json")).expect("removes");

    for (is_disk_copy, dir) in [false, true].into_iter().zip(copies) {
        if is_disk_copy {
            let known = names();
            restart(&mut original);
            wait_for_other_than(&known);
            original.stop_server();
        }
        let before = names();
        let mut copy = Cluster::start_on(Host::new("copy"), dir, &flags);
        // Its retention has run once its second backup exists.
        let first = wait_for_other_than(&before);
        wait_for_other_than(&[&before[..], &[first]].concat());
        copy.stop_server();
        let after = names();
        assert!(before.iter().all(|name| after.contains(name)), "{before:?} became {after:?}");
    }
}
