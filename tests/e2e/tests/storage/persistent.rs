//! Claims and volumes after their pods: who keeps them, who gets them next, and as what.

use std::process::Command;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

use super::{DATABASE, SOON, pod, read, ready, running};

pub fn claim(name: &str, mode: &str, more: &str) -> String {
    format!(
        r#"apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{accessModes: [{mode}], resources: {{requests: {{storage: 1Mi}}}}{more}}}
---
"#
    )
}

pub fn uses(claim: &str) -> String {
    format!("{{name: v, persistentVolumeClaim: {{claimName: {claim}}}}}")
}

pub const MOUNTED: &str = "volumeMounts: [{name: v, mountPath: /data}]";

pub fn claims_go_when_the_policy_says_so(cluster: &Cluster) {
    let policy = "  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Delete}\n  replicas: 2\n";
    cluster.apply(&DATABASE.replace("  replicas: 2\n", policy));
    ready(cluster, "2");
    let claims = |expected: &str| {
        eventually(&format!("claims are {expected:?}"), SOON, || {
            let there = cluster.skiff(&["get", "pvc", "-o", "jsonpath={.items[*].metadata.name}"]);
            if there == expected { Ok(()) } else { Err(there) }
        });
    };
    claims("data-db-0 data-db-1");
    cluster.skiff(&["scale", "statefulset/db", "--replicas", "1"]);
    claims("data-db-0");
    cluster.skiff(&["delete", "statefulset/db"]);
    claims("");
}

/// With its pod, and without.
pub fn a_claim_grows(cluster: &Cluster) {
    let own_folder = "env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}], \
                      volumeMounts: [{name: v, mountPath: /data, subPathExpr: of/$(POD)}]";
    let growing = pod("growing", own_folder, &uses("grows"));
    cluster.apply(&(claim("grows", "ReadWriteOnce", "") + &growing));
    running(cluster, "growing");
    cluster.skiff(&["exec", "growing", "--", "touch", "/data/file"]);
    let volume = cluster.skiff(&["get", "pvc", "grows", "-o", "jsonpath={.spec.volumeName}"]);
    assert!(cluster.path("data/volumes").join(&volume).join("of/growing/file").exists());
    let mark = r"{.metadata.annotations.skiff\.dev/folder-made}";
    cluster.wait_field(&["pv", &volume], mark, "yes", SOON);
    let ask_for = |size: &str| {
        let more =
            format!(r#"{{"spec": {{"resources": {{"requests": {{"storage": "{size}"}}}}}}}}"#);
        cluster.skiff(&["patch", "pvc", "grows", "-p", &more]);
    };
    ask_for("900Ti");
    cluster.wait_described(&["pvc", "grows"], "cannot grow from 1Mi to 900Ti: node node-1 has");
    let status = "{.status.allocatedResources.storage},{.status.allocatedResourceStatuses.storage},{.status.conditions[*].type}";
    let failed = "900Ti,ControllerResizeInfeasible,Resizing ControllerResizeError";
    cluster.wait_field(&["pvc", "grows"], status, failed, SOON);
    let grow_to = |size: &str, used_by: &str| {
        ask_for(size);
        cluster.wait_field(&["pvc", "grows"], "{.status.capacity.storage}", size, SOON);
        cluster.wait_field(&["pvc", "grows"], status, &format!("{size},,"), SOON);
        let described = cluster.skiff(&["describe", "pvc", "grows"]);
        let users = described.lines().find_map(|line| line.strip_prefix("Used By:"));
        assert_eq!(users.map(str::trim), Some(used_by), "{described}");
    };
    grow_to("3Mi", "growing");
    cluster.skiff(&["delete", "pod/growing"]);
    grow_to("4Mi", "<none>");
    cluster.skiff(&["delete", "pvc/grows"]);
}

pub fn one_pod_alone_has_a_claim(cluster: &Cluster) {
    let claimed = claim("alone", "ReadWriteOncePod", "");
    cluster.apply(&(claimed + &pod("first", MOUNTED, &uses("alone"))));
    running(cluster, "first");
    cluster.apply(&pod("second", MOUNTED, &uses("alone")));
    let path = "{.status.conditions[?(@.type==\"PodScheduled\")].message}";
    eventually("the second waits", SOON, || {
        let said = cluster.skiff(&["get", "pod", "second", "-o", &format!("jsonpath={path}")]);
        let why = "0/1 nodes are available: 1 node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode.";
        if said.starts_with(why) { Ok(()) } else { Err(said) }
    });
    cluster.skiff(&["delete", "pod", "first"]);
    running(cluster, "second");
    cluster.skiff(&["delete", "pod/second", "pvc/alone"]);
}

pub fn a_volume_is_emptied_for_the_next_claim(cluster: &Cluster) {
    let folder = cluster.path("recycled");
    std::fs::create_dir_all(&folder).expect("a folder");
    cluster.apply(&format!(
        r#"apiVersion: v1
kind: PersistentVolume
metadata: {{name: recycled}}
spec:
  capacity: {{storage: 1Gi}}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Recycle
  storageClassName: ""
  hostPath: {{path: {}}}
---
{}{}"#,
        folder.display(),
        claim("once", "ReadWriteOnce", ", storageClassName: \"\""),
        pod("writer", MOUNTED, &uses("once")),
    ));
    running(cluster, "writer");
    cluster.skiff(&["exec", "writer", "--", "mkdir", "-p", "/data/deep/er"]);
    assert!(folder.join("deep/er").exists());
    cluster.skiff(&["delete", "pod/writer", "pvc/once"]);
    cluster.wait_field(&["pv", "recycled"], "{.status.phase}", "Available", SOON);
    assert_eq!(std::fs::read_dir(&folder).expect("it stays").count(), 0);
    cluster.skiff(&["delete", "pv", "recycled"]);
}

/// A disk of this host: a file behind a loop device.
struct Disk(String);

impl Disk {
    fn new(cluster: &Cluster, name: &str, begins: &[u8]) -> Self {
        let file = cluster.path(name);
        let mut bytes = begins.to_vec();
        bytes.resize(8 << 20, 0);
        std::fs::write(&file, bytes).expect("writes");
        let made = Command::new("losetup").args(["-f", "--show"]).arg(&file).output();
        let made = made.expect("losetup");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        Self(String::from_utf8_lossy(&made.stdout).trim().to_owned())
    }

    /// The volume of this name, and its claim.
    fn volume(&self, name: &str, mode: &str) -> String {
        let claimed = format!(", volumeMode: {mode}, storageClassName: {name}");
        format!(
            r#"apiVersion: v1
kind: PersistentVolume
metadata: {{name: {name}}}
spec:
  capacity: {{storage: 1Mi}}
  accessModes: [ReadWriteOnce]
  volumeMode: {mode}
  storageClassName: {name}
  local: {{path: {}}}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [node-1]}}]
---
{}"#,
            self.0,
            claim(name, "ReadWriteOnce", &claimed),
        )
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["-d", &self.0]).status();
    }
}

pub fn a_disk_is_a_device(cluster: &Cluster) {
    let disk = Disk::new(cluster, "raw", b"raw");
    let devices = "volumeDevices: [{name: v, devicePath: /dev/disk}]";
    cluster.apply(&(disk.volume("raw", "Block") + &pod("raw", devices, &uses("raw"))));
    running(cluster, "raw");
    let read = ["exec", "raw", "--", "dd", "if=/dev/disk", "bs=3", "count=1"];
    assert!(cluster.skiff(&read).starts_with("raw"));
    cluster.skiff(&["delete", "pod/raw", "pvc/raw", "pv/raw"]);
}

/// Made once, and never where there is something else.
pub fn a_disk_has_a_file_system(cluster: &Cluster) {
    let (blank, used) = (Disk::new(cluster, "blank", b""), Disk::new(cluster, "used", b"raw"));
    let pods = pod("blank", MOUNTED, &uses("blank")) + &pod("used", MOUNTED, &uses("used"));
    let volumes = blank.volume("blank", "Filesystem") + &used.volume("used", "Filesystem");
    cluster.apply(&(volumes + &pods));
    running(cluster, "blank");
    let script = "echo kept > /data/kept; grep ' /data ' /proc/mounts";
    let mounted = cluster.skiff(&["exec", "blank", "--", "sh", "-c", script]);
    assert!(mounted.starts_with(&format!("{} /data ext4 ", blank.0)), "{mounted}");
    cluster.wait_described(&["pod", "used"], "is not blank, so it was not formatted");
    cluster.skiff(&["delete", "pod", "blank", "used"]);
    cluster.apply(&pod("blank", MOUNTED, &uses("blank")));
    running(cluster, "blank");
    assert_eq!(read(cluster, "blank"), "kept");
    cluster.skiff(&["delete", "pod/blank", "pvc/blank", "pvc/used", "pv/blank", "pv/used"]);
    assert!(std::fs::read(cluster.path("used")).expect("reads").starts_with(b"raw\0"));
}
