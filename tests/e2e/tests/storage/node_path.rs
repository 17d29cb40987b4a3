//! A StorageClass with a disk of its own, and clones.

use std::fs;
use std::os::unix::fs::MetadataExt;

use skiff_e2e::cluster::Cluster;

use super::mounts::Tmpfs;
use super::persistent::{MOUNTED, claim, uses};
use super::trash::{app, prints, run};
use super::{SOON, pod, read, running};

fn class(name: &str, parameters: &str) -> String {
    format!(
        "{{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {{name: {name}}}, provisioner: skiff.dev/local, \
         volumeBindingMode: WaitForFirstConsumer, parameters: {{{parameters}}}}}\n---\n"
    )
}

fn clone(name: &str, class: &str) -> String {
    let source = "dataSource: {kind: PersistentVolumeClaim, name: original}";
    claim(name, "ReadWriteOnce", &format!(", storageClassName: {class}, {source}"))
        + &pod(name, MOUNTED, &uses(name))
}

pub fn a_class_has_its_own_disk_and_claims_are_cloned(cluster: &Cluster) {
    let path = cluster.path("hdd");
    let parameters = format!("nodePath: {}, pathPattern: '${{pvc.name}}'", path.display());
    cluster.apply(
        &(class("hdd", &parameters) + &app("original", "hdd") + &clone("copy", "skiff-local")),
    );
    cluster.wait_described(&["pod", "original"], "didn't have the StorageClass's nodePath");
    cluster.wait_described(&["pvc", "copy"], r#"cannot clone claim "original": it is not bound"#);
    run(cluster, "delete pod copy");

    let disk = Tmpfs::new(path.clone(), "size=8m");
    // A new class makes the node check its directories at once.
    cluster.apply(&class("other", ""));
    running(cluster, "original");
    let script = "echo rows >/data/kept && head -c 5000000 /dev/zero >/data/large";
    cluster.skiff(&["exec", "original", "--", "sh", "-c", script]);
    let volumes = path.join("skiff-volumes");
    assert!(volumes.join("original/kept").exists());
    assert_eq!(fs::metadata(&volumes).expect("exists").mode() & 0o777, 0o700);

    cluster.apply(&(clone("copy", "skiff-local") + &clone("beside", "hdd")));
    cluster.wait_described(&["pvc", "beside"], "has too little free space");
    cluster.wait_field(&["pvc", "beside"], "{.status.phase}", "Pending", SOON);
    running(cluster, "copy");
    disk.mount(&["-o", "remount,size=32m"]);
    running(cluster, "beside");
    assert_eq!([read(cluster, "copy"), read(cluster, "beside")], ["rows", "rows"]);

    // The volume keeps its directory without its class.
    cluster.skiff(&["exec", "original", "--", "sh", "-c", "echo later >/data/kept"]);
    run(cluster, "delete sc/hdd sc/other pod/original pvc/original");
    prints(cluster, "volume trash", "default/original");
    assert_eq!(fs::read_dir(volumes.join(".trash")).expect("lists").count(), 1);
    assert_eq!(read(cluster, "copy"), "rows");
    run(cluster, "volume undelete original --to copy --restart-pods");
    prints(cluster, "exec copy -- cat /data/kept", "later");
    run(cluster, "delete pod,pvc copy beside");
    prints(cluster, "volume trash", "default/beside");
}
