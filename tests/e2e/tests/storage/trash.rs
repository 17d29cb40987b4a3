//! Deleted volumes that are brought back, and disks that are not mounted.

use std::path::{Path, PathBuf};
use std::process::Command;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::machines::Machines;
use skiff_e2e::{TIMEOUT, eventually};

/// Like a database, it initializes an empty volume.
fn shop(node: &str) -> String {
    format!(
        r#"{{apiVersion: v1, kind: Namespace, metadata: {{name: shop}}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: db, namespace: shop}}
spec:
  selector: {{matchLabels: {{app: db}}}}
  template:
    metadata: {{labels: {{app: db}}}}
    spec:
      nodeSelector: {{kubernetes.io/hostname: {node}}}
      terminationGracePeriodSeconds: 1
      containers:
      - name: c
        image: skiff.local/demo-web:1
        command: [sh, -c, "test -e /data/rows || echo none >/data/rows; exec sleep 3600"]
        volumeMounts: [{{name: data, mountPath: /data, subPath: db}}]
  volumeClaimTemplates:
  - metadata: {{name: data}}
    spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}
"#
    )
}

/// A claim and a pod with the same name.
pub fn app(name: &str, class: &str) -> String {
    let claim = format!(
        "{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}}, spec: {{storageClassName: {class}, \
         accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}}}\n---\n"
    );
    let volume = format!("{{name: v, persistentVolumeClaim: {{claimName: {name}}}}}");
    claim + &super::pod(name, "volumeMounts: [{name: v, mountPath: /data}]", &volume)
}

/// Waits until a command prints `text`, and returns its output.
pub fn prints(cluster: &Cluster, command: &str, text: &str) -> String {
    eventually(&format!("{text:?} from {command}"), TIMEOUT, || {
        let done = cluster.try_skiff(&command.split(' ').collect::<Vec<_>>());
        let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        if output.contains(text) { Ok(output) } else { Err(output) }
    })
}

pub fn run(cluster: &Cluster, command: &str) -> String {
    cluster.skiff(&command.split(' ').collect::<Vec<_>>())
}

fn fails(cluster: &Cluster, command: &str, text: &str) {
    let error = cluster.fails(&command.split(' ').collect::<Vec<_>>());
    assert!(error.contains(text), "{command}: {error}");
}

fn wait_rows(cluster: &Cluster, rows: &str) {
    prints(cluster, "-n shop exec db-0 -- cat /data/rows", rows);
}

/// Deletes the namespace, and applies it again with its pod on `node`.
fn delete_and_apply_again(cluster: &Cluster, node: &str) {
    run(cluster, "delete namespace shop");
    prints(cluster, "volume trash", "shop/data-db-0");
    prints(cluster, "get pv", "No resources found");
    fails(cluster, "volume undelete shop/data-db-0", "namespaces \"shop\" not found");
    cluster.apply(&shop(node));
    wait_rows(cluster, "none");
}

#[test]
fn a_deleted_namespace_gets_its_data_back_on_any_node() {
    let machines = Machines::start(1, &[]);
    let cluster = &machines.server;
    cluster.apply(&shop("node-1"));
    wait_rows(cluster, "none");
    cluster.skiff(&["-n", "shop", "exec", "db-0", "--", "sh", "-c", "echo orders >/data/rows"]);

    for node in ["node-1", "node-2"] {
        delete_and_apply_again(cluster, node);
        fails(
            cluster,
            "volume undelete shop/data-db-0",
            "in use by pod shop/db-0, so nothing was changed",
        );
        assert_eq!(run(cluster, "volume trash").lines().count(), 2);
        wait_rows(cluster, "none");

        let output = run(cluster, "-n shop volume undelete data-db-0 --restart-pods");
        assert!(
            output.starts_with(&format!("Undeleted claim shop/data-db-0 on node {node}\n")),
            "{output}"
        );
        wait_rows(cluster, "orders");
        fails(
            cluster,
            "volume undelete shop/data-db-0 --restart-pods",
            "the trash has no volume of claim",
        );
        let listed = run(cluster, "volume trash");
        let replaced = output.split_whitespace().last().expect("an ID");
        assert!(
            listed.lines().count() == 2 && listed.contains(replaced) && listed.contains("Replaced"),
            "{listed}"
        );
        assert_eq!(run(cluster, "-n default volume purge --all"), "");
        fails(cluster, &format!("-n default volume purge {replaced}"), "not in the namespace");
        fails(cluster, "-n default volume move shop/data-db-0 --to node-1", "not in the namespace");
        run(cluster, &format!("volume purge {replaced}"));
        assert_eq!(run(cluster, "volume trash"), "");
    }

    run(cluster, "-n shop create rolebinding jane --clusterrole=admin --user=jane");
    run(cluster, "create clusterrole nodes --verb=get,list --resource=nodes,nodes/proxy");
    run(cluster, "create clusterrolebinding jane --clusterrole=nodes --user=jane");
    prints(cluster, "--as=jane volume trash", "cannot create resource \"nodes/volumes\"");

    run(cluster, "delete namespace shop");
    prints(cluster, "volume trash", "node-2");
    run(cluster, "volume undelete shop/data-db-0 --to default/rescued");
    cluster.apply(&app("rescued", "skiff-local"));
    prints(cluster, "exec rescued -- cat /data/db/rows", "orders");
}

/// A bind mount from the same file system, which has no device number of its own.
struct Disk {
    source: PathBuf,
    point: PathBuf,
}

impl Disk {
    fn new(dir: &Path, name: &str, point: &str) -> Self {
        let disk = Self { source: dir.join(name), point: dir.join(point) };
        for dir in [&disk.source, &disk.point] {
            std::fs::create_dir_all(dir).expect("a directory");
        }
        disk.mount();
        disk
    }

    fn mount(&self) {
        let status = Command::new("mount").arg("--bind").args([&self.source, &self.point]).status();
        assert!(status.expect("mount starts").success());
    }

    fn unmount(&self) {
        let _ = nix::mount::umount2(&self.point, nix::mount::MntFlags::MNT_DETACH);
    }

    fn assert_nothing_is_below(&self) {
        assert_eq!(
            std::fs::read_dir(&self.point).expect("lists").count(),
            0,
            "{}",
            self.point.display()
        );
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.unmount();
    }
}

const MISSING: &str = "which is not mounted: mount it";

#[test]
fn volumes_and_backups_wait_for_their_disks() {
    let cluster = Cluster::with_images("disks");
    let places = [("a", "data/volumes"), ("b", "data/snapshots"), ("c", "backups"), ("d", "host")];
    let mut disks =
        Vec::from(places.map(|(name, point)| Disk::new(cluster.dir.path(), name, point)));
    let [data, backups, host] =
        ["data", "backups", "host"].map(|name| cluster.path(name).display().to_string());
    cluster.apply(&format!(
        "{{apiVersion: v1, kind: PersistentVolume, metadata: {{name: host}}, spec: {{storageClassName: host, \
         capacity: {{storage: 1Mi}}, accessModes: [ReadWriteOnce], hostPath: {{path: {host}}}}}}}\n---\n{}{}",
        app("old", "skiff-local"),
        app("host", "host")
    ));
    for pod in ["old", "host"] {
        super::running(&cluster, pod);
    }
    run(&cluster, "exec old -- touch /data/file");
    let (save, back_up) = (
        format!("snapshot save --data-dir {data}"),
        format!("backup create --data-dir {data} --dir {backups}"),
    );
    for command in [&save, &back_up] {
        run(&cluster, command);
    }
    run(&cluster, "delete pod old host");
    disks.push(Disk::new(cluster.dir.path(), "e", "data/manifests/team"));
    let manifest = "{apiVersion: v1, kind: ConfigMap, metadata: {name: team}}";
    std::fs::write(cluster.path("data/manifests/team/a.yaml"), manifest).expect("writes");
    // A mount causes no inotify event.
    let touch =
        || std::fs::write(cluster.path("data/manifests/b.yaml"), manifest.replace("team", "b"));
    touch().expect("writes");
    prints(&cluster, "get configmaps", "team");

    disks.iter().for_each(Disk::unmount);
    touch().expect("writes");
    prints(&cluster, "get events", "manifests/team is on the disk at");
    for command in [&save, &back_up, &format!("snapshot list --data-dir {data}"), "volume trash"] {
        fails(&cluster, command, MISSING);
    }
    disks[2].mount();
    fails(&cluster, &format!("{back_up} without-volumes"), MISSING);
    disks[2].unmount();
    cluster.apply(&(app("new", "skiff-local") + &app("host", "host")));
    for pod in ["new", "host"] {
        cluster.wait_described(&["pod", pod], MISSING);
    }
    let old = run(&cluster, "get pvc old -o jsonpath={.spec.volumeName}");
    run(&cluster, "delete pvc old");
    cluster.wait_described(&["pv", &old], MISSING);
    disks.iter().for_each(Disk::assert_nothing_is_below);

    disks.iter().for_each(Disk::mount);
    for pod in ["new", "host"] {
        super::running(&cluster, pod);
    }
    prints(&cluster, "volume trash", "default/old");
}

#[test]
fn a_server_does_not_start_without_its_disks() {
    // It is dropped last.
    let mut disks = Vec::new();
    let mut cluster = Cluster::start_in("disks", &["--disable-agent"], |dir| {
        disks.extend([Disk::new(dir, "a", "data"), Disk::new(dir, "b", "data/containerd")]);
    });
    run(&cluster, "create configmap kept");
    cluster.stop_server();
    for disk in disks.iter().rev() {
        disk.unmount();
        cluster.start_server();
        let log = cluster.wait_failure();
        assert!(log.contains(&format!("the disk at {}, {MISSING}", disk.point.display())), "{log}");
        disk.assert_nothing_is_below();
    }
    assert!(!cluster.clean_up().status.success());

    // The inner disk is given up, as the error describes.
    disks[0].mount();
    std::fs::write(cluster.path("data/mount-points"), "").expect("writes");
    cluster.start_server();
    cluster.wait_ready();
    run(&cluster, "get configmap kept");
    assert!(cluster.clean_up().status.success());
    disks[0].assert_nothing_is_below();
    disks.clear();
}

#[test]
fn a_storage_class_sets_the_time_in_the_trash() {
    let cluster = Cluster::start_with("trash-time", &["--volume-trash-retention", "0"]);
    cluster.import_images();
    let class = |name: &str| {
        format!(
            "{{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {{name: {name}}}, provisioner: skiff.dev/local, \
             volumeBindingMode: WaitForFirstConsumer, parameters: {{trashRetention: {name}}}}}\n---\n"
        )
    };
    let apps = [("long", "72h"), ("short", "1s"), ("erased", "skiff-local"), ("typo", "3days")];
    cluster.apply(
        &(["72h", "1s", "3days"].map(class).concat()
            + &apps.map(|(name, class)| app(name, class)).concat()),
    );
    cluster.wait_described(&["pvc", "typo"], "trashRetention \"3days\" must be a duration");
    for pod in ["long", "short", "erased"] {
        super::running(&cluster, pod);
        run(&cluster, &format!("exec {pod} -- touch /data/file"));
    }
    run(&cluster, "delete pod,pvc --all");
    prints(&cluster, "get pv", "No resources found");
    eventually("only one entry", TIMEOUT, || match run(&cluster, "volume trash") {
        listed
            if listed.lines().count() == 2
                && listed.contains("default/long")
                && listed.contains("2d23h") =>
        {
            Ok(())
        }
        listed => Err(listed),
    });
}

#[test]
fn the_trash_causes_neither_disk_pressure_nor_a_pending_claim() {
    let mut disks = Vec::new();
    let flags = ["--eviction-hard", "nodefs.available<400Mi"];
    let mut cluster = Cluster::start_in("trash-space", &flags, |dir| {
        disks.push(super::power_cut::Disk::new(dir))
    });
    cluster.import_images();
    let delete_large_volume = |cluster: &Cluster| {
        cluster.apply(&app("large", "skiff-local"));
        super::running(cluster, "large");
        disks[0].sh("fallocate -l 300M $(echo data/volumes/pvc-*)/file");
        run(cluster, "delete pod,pvc large");
        prints(cluster, "get pv", "No resources found");
        prints(cluster, "volume trash", "default/large");
    };
    // The disk of 1 GiB has about 550 MiB free now.
    delete_large_volume(&cluster);
    cluster.stop_server();
    disks[0].sh("fallocate -l 300M data/other");
    cluster.start_server();
    cluster.wait_ready();
    // The Node is still Ready from before the restart, so this also waits for the kubelet.
    prints(&cluster, "volume trash", "No volumes found");
    assert!(
        !cluster.log().contains("eviction threshold met")
            && !cluster.log().contains("DiskPressure")
    );
    disks[0].sh("rm data/other");

    delete_large_volume(&cluster);
    // A restart reports the free space at once.
    cluster.stop_server();
    cluster.start_server();
    cluster.wait_ready();
    run(&cluster, "create namespace other");
    prints(&cluster, "-n other get serviceaccounts", "default");
    let claim = app("new", "skiff-local").replace("1Mi", "700Mi");
    cluster.apply(&claim.replace("{name: new}", "{name: new, namespace: other}"));
    cluster.wait_field(&["pod", "new", "-n", "other"], "{.status.phase}", "Running", TIMEOUT);
    assert!(
        run(&cluster, "volume trash").contains("default/large"),
        "an empty claim needs no space"
    );
    disks[0].sh("fallocate -l 300M $(echo data/volumes/pvc-*)/file");
    prints(&cluster, "volume trash", "No volumes found");
}
