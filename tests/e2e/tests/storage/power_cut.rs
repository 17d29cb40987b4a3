//! Cuts the power after each kind of write. The node must come back by itself, with all that it has
//! reported as done.

use std::path::{Path, PathBuf};
use std::process::Command;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::machines::Machines;
use skiff_e2e::{TIMEOUT, eventually};

use super::trash::{app, prints, run};

/// ext4's `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH` drops everything that is not on disk.
const SHUT_DOWN: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";

/// A data directory on its own file system, which writes nothing by itself for ten minutes.
pub struct Disk {
    dir: PathBuf,
}

impl Disk {
    pub fn new(dir: &Path) -> Self {
        let disk = Self { dir: dir.to_owned() };
        disk.sh("truncate -s 1G disk && mkfs.ext4 -q disk && mkdir -p data && mount -o loop,commit=600,noauto_da_alloc disk data");
        disk
    }

    pub fn sh(&self, script: &str) {
        let done = Command::new("sh")
            .args(["-ec", script, "sh", SHUT_DOWN])
            .current_dir(&self.dir)
            .output();
        let done = done.expect("a shell");
        assert!(done.status.success(), "{script}: {}", String::from_utf8_lossy(&done.stderr));
    }

    fn stop_writing(&self) {
        self.sh("python3 -c \"$1\" data");
    }

    /// Mounts a copy, because another mount namespace may keep the old file system alive.
    fn mount_again(&self) {
        self.sh("umount --lazy data; cp --sparse=always disk copy; mv copy disk; mount -o loop,commit=600,noauto_da_alloc disk data");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.dir.join("data"), nix::mount::MntFlags::MNT_DETACH);
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

fn cut_power(cluster: &mut Cluster, disk: &Disk) {
    disk.stop_writing();
    cluster.lose_power();
    disk.mount_again();
    cluster.start_server();
    cluster.wait_ready();
}

const SETTINGS: &str =
    "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {color: green}}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers:
  - name: c
    image: skiff.local/demo-web:1
    ports: [{containerPort: 8080, hostPort: 8080}]
    volumeMounts: [{name: settings, mountPath: /settings}]
  volumes: [{name: settings, configMap: {name: settings}}]
";

#[test]
fn a_server_comes_back_after_each_kind_of_write() {
    let mut disks = Vec::new();
    let mut cluster = Cluster::start_in("power", &[], |dir| disks.push(Disk::new(dir)));
    let (disk, data) = (&disks[0], cluster.path("data").display().to_string());
    cut_power(&mut cluster, disk);

    cluster.import_images();
    cut_power(&mut cluster, disk);

    std::fs::write(cluster.path("settings.yaml"), SETTINGS).expect("writes");
    disk.sh("cp settings.yaml data/manifests/; sync data/manifests/settings.yaml data/manifests");
    cluster.apply(&app("db", "skiff-local"));
    for pod in ["web", "db"] {
        super::running(&cluster, pod);
    }
    run(&cluster, "exec db -- dd if=/etc/hostname of=/data/rows conv=fsync");
    let saved = run(&cluster, &format!("snapshot save --data-dir {data}"));
    cut_power(&mut cluster, disk);
    prints(&cluster, "exec web -- cat /settings/color", "green");
    prints(&cluster, "exec web -- cat /etc/resolv.conf", "nameserver");
    prints(
        &cluster,
        "exec web -- cat /var/run/secrets/kubernetes.io/serviceaccount/namespace",
        "default",
    );
    eventually("the host port", TIMEOUT, || cluster.http("http://127.0.0.1:8080/", None));
    prints(&cluster, "exec db -- cat /data/rows", "db\n");
    let snapshot =
        saved.lines().next().and_then(|line| line.split(' ').next_back()).expect("a path");
    run(&cluster, &format!("snapshot status {snapshot}"));

    run(&cluster, "delete pod,pvc db");
    prints(&cluster, "get pv", "No resources found");
    cut_power(&mut cluster, disk);

    prints(&cluster, "volume undelete default/db", "Undeleted");
    cut_power(&mut cluster, disk);
    cluster.apply(&app("db", "skiff-local"));
    prints(&cluster, "exec db -- cat /data/rows", "db\n");

    // containerd syncs its record of a blob, but not the blob's name.
    let blobs = cluster.path("data/containerd/io.containerd.content.v1.content/blobs/sha256");
    let lost: Vec<_> =
        std::fs::read_dir(blobs).expect("lists").map(|blob| blob.expect("a blob").path()).collect();
    lost.iter().for_each(|blob| std::fs::remove_file(blob).expect("removes"));
    cluster.import_images();
    cut_power(&mut cluster, disk);
    prints(&cluster, "exec web -- cat /settings/color", "green");
    // This archive does not name its layer by digest.
    disk.sh("set -- $(tar -xOf images/demo-web-2.tar layer.tar | sha256sum); test -s data/containerd/*content/blobs/sha256/$1");
}

#[test]
fn an_agent_runs_its_pods_after_a_power_cut_without_a_server() {
    let mut disks = Vec::new();
    let mut machines = Machines::start_on(skiff_e2e::store::lan::Lan::new(2), 0, &[]);
    let token = run(&machines.server, "token create");
    let mut agent = machines.new_agent(1, token.trim());
    disks.push(Disk::new(agent.dir.path()));
    agent.start();
    machines.wait_node(&agent.name, "True");
    agent.import_images();
    machines
        .server
        .apply(&SETTINGS.replace("spec:\n", &format!("spec:\n  nodeName: {}\n", agent.name)));
    super::running(&machines.server, "web");
    // It writes its cache before it exits.
    agent.stop();
    machines.server.stop_server();

    disks[0].stop_writing();
    skiff_e2e::reboot::end_processes(agent.dir.path());
    disks[0].mount_again();
    agent.start();
    let url = format!("http://{}:8080/", agent.host.address);
    eventually("the host port", TIMEOUT, || machines.server.http(&url, None));
}

#[test]
fn a_finished_pod_keeps_its_log_after_a_power_cut() {
    let mut disks = Vec::new();
    let mut cluster = Cluster::start_in("power-log", &[], |dir| {
        let disk = Disk::new(dir);
        disk.sh("mkdir data/logs && ln -s data/logs pods");
        disks.push(disk);
    });
    cluster.import_images();
    run(
        &cluster,
        "run job --image skiff.local/demo-web:1 --restart Never --command -- echo result",
    );
    let records = cluster.path("data/kubelet/exit-records");
    eventually("the pod's release", TIMEOUT, || {
        let count = |dir: &Path| std::fs::read_dir(dir).map_or(0, Iterator::count);
        let counts = (count(&records), count(&cluster.path("data/kubelet/pods")));
        (counts == (1, 0)).then_some(()).ok_or(format!("{counts:?} exit records and pods"))
    });
    cut_power(&mut cluster, &disks[0]);
    prints(&cluster, "logs job", "result");
}
