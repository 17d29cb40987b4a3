//! Volumes on mounts of the host: shared ones, private ones, and a disk that is full.

use std::path::PathBuf;
use std::process::Command;

use skiff_e2e::cluster::Cluster;

use super::persistent::{MOUNTED, claim, uses};
use super::{pod, running};

/// A tmpfs of the host, unmounted with all that is below it when dropped.
pub struct Tmpfs(PathBuf);

impl Tmpfs {
    pub fn new(path: PathBuf, options: &str) -> Self {
        std::fs::create_dir_all(&path).expect("a folder");
        let this = Self(path);
        this.mount(&["-t", "tmpfs", "-o", options, "tmpfs"]);
        this
    }

    pub fn mount(&self, args: &[&str]) {
        let done = Command::new("mount").args(args).arg(&self.0).output().expect("mount starts");
        assert!(done.status.success(), "{done:?}");
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

pub fn mounts_propagate_or_are_refused(cluster: &Cluster) {
    let shared = Tmpfs::new(cluster.path("shared-mount"), "shared");
    let private = Tmpfs::new(cluster.path("private-mount"), "private");
    let on = |name: &str, host: &Tmpfs, propagation: &str| {
        let container = format!(
            "securityContext: {{privileged: true}}, \
             volumeMounts: [{{name: v, mountPath: /host, mountPropagation: {propagation}}}]"
        );
        pod(name, &container, &format!("{{name: v, hostPath: {{path: {}}}}}", host.0.display()))
    };
    let pods = [
        on("sends", &shared, "Bidirectional"),
        on("receives", &shared, "HostToContainer"),
        on("refused", &private, "Bidirectional"),
    ];
    cluster.apply(&pods.concat());
    for name in ["sends", "receives"] {
        running(cluster, name);
    }
    for name in ["sends", "receives"] {
        let at = format!("/host/{name}");
        let script = format!("mkdir {at} && mount -t tmpfs tmpfs {at} && touch {at}/file");
        cluster.skiff(&["exec", name, "--", "sh", "-c", &script]);
    }
    assert!(shared.0.join("sends/file").exists(), "the host sees the mount");
    cluster.skiff(&["exec", "receives", "--", "test", "-e", "/host/sends/file"]);
    assert!(!shared.0.join("receives/file").exists(), "that mount stays in its container");
    cluster.wait_described(&["pod", "refused"], "private-mount\" but it is not a shared mount");
    cluster.skiff(&["delete", "pod", "sends", "receives", "refused"]);
}

/// Also for a sub path, and for a mount that is read-only by itself.
pub fn a_class_says_how_its_folders_are_mounted(cluster: &Cluster) {
    let mounts = "command: [sleep, '1000'], securityContext: {runAsUser: 999}, \
                  volumeMounts: [{name: v, mountPath: /data}, \
                  {name: v, mountPath: /sub, subPath: x/y}, {name: v, mountPath: /ro, readOnly: true}]";
    for (name, options) in [("flags", "noexec, nosuid, nodev, noatime"), ("odd", "discard")] {
        cluster.apply(&format!(
            r#"apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: {name}}}
provisioner: skiff.dev/local
volumeBindingMode: WaitForFirstConsumer
mountOptions: [{options}]
parameters: {{mode: "0750", owner: "999:999"}}
---
{}{}"#,
            claim(name, "ReadWriteOnce", &format!(", storageClassName: {name}")),
            pod(name, mounts, &uses(name)),
        ));
    }
    running(cluster, "flags");
    cluster.skiff(&["exec", "flags", "--", "touch", "/sub/file"]);
    let table = cluster.skiff(&["exec", "flags", "--", "cat", "/proc/mounts"]);
    for (path, access) in [(" /data ", "rw"), (" /sub ", "rw"), (" /ro ", "ro")] {
        let line = table.lines().find(|line| line.contains(path)).expect("it is mounted");
        assert!(line.contains(&format!(" {access},nosuid,nodev,noexec,noatime")), "{line}");
    }
    cluster.wait_described(
        &["pod", "odd"],
        r#"mount option "discard" is not supported for a directory"#,
    );
    cluster.skiff(&["delete", "pod,pvc,sc", "flags", "odd"]);
}

/// The pod waits, it and its claim say why, and it starts when there is room. No other volume may be there.
pub fn a_full_disk_is_told(cluster: &Cluster) {
    // Its one inode is its root.
    let disk = Tmpfs::new(cluster.path("data/volumes"), "nr_inodes=1");
    cluster.apply(&(claim("full", "ReadWriteOnce", "") + &pod("full", MOUNTED, &uses("full"))));
    for kind in ["pod", "pvc"] {
        cluster.wait_described(&[kind, "full"], "no space left on device: free up space");
    }
    disk.mount(&["-o", "remount,nr_inodes=100"]);
    running(cluster, "full");
    let volume = cluster.skiff(&["get", "pvc", "full", "-o", "jsonpath={.spec.volumeName}"]);
    cluster.skiff(&["delete", "pod/full", "pvc/full"]);
    cluster.skiff(&["wait", "pv", &volume, "--for=delete", "--timeout=120s"]);
}
