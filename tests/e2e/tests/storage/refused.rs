//! What cannot be had is said once and clearly, on the claim and on the pod, and nothing else suffers.

use skiff_e2e::cluster::Cluster;

use super::persistent::{MOUNTED, uses};
use super::{SOON, pod, read, running};

fn claim(name: &str, class: &str, size: &str) -> String {
    format!(
        r#"apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec: {{accessModes: [ReadWriteOnce], {class} resources: {{requests: {{storage: {size}}}}}}}
---
"#
    )
}

pub fn claims_that_nobody_can_serve(cluster: &Cluster) {
    let objects = [
        claim("huge", "", "900Ti"),
        pod("of-huge", MOUNTED, &uses("huge")),
        claim("classless", "storageClassName: nowhere,", "1Mi"),
        pod("of-classless", MOUNTED, &uses("classless")),
    ];
    cluster.apply(&objects.concat());
    cluster
        .wait_described(&["pvc", "huge"], "no node has 900Ti free for a volume of skiff.dev/local");
    cluster.wait_described(&["pod", "of-huge"], "did not have enough free storage");
    cluster.wait_described(
        &["pvc", "classless"],
        r#"storageclass.storage.k8s.io "nowhere" not found"#,
    );
    cluster.wait_described(&["pod", "of-classless"], "unbound immediate PersistentVolumeClaims");
    let why =
        r#"persistentvolumeclaim "classless": storageclass.storage.k8s.io "nowhere" not found"#;
    cluster.wait_described(&["pod", "of-classless"], why);
    let phases = "jsonpath={.items[*].status.phase}";
    assert_eq!(
        cluster.skiff(&["get", "pvc", "huge", "classless", "-o", phases]),
        "Pending Pending"
    );
    cluster.skiff(&["delete", "pod/of-huge", "pod/of-classless", "pvc/huge", "pvc/classless"]);
    let said = cluster.apply_fails(&claim("empty", "", "0"));
    assert!(said.contains("must be greater than zero"), "{said}");
}

/// Of two default classes the newest counts.
pub fn the_newest_default_is_taken(cluster: &Cluster) {
    cluster.apply(
        r#"apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: newer, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: skiff.dev/local
volumeBindingMode: WaitForFirstConsumer
parameters: {pathPattern: "${pvc.namespace}_${pvc.name}", mode: "0750", owner: "1000:1000"}
"#,
    );
    cluster.apply(&(claim("named", "", "2Mi") + &pod("named", MOUNTED, &uses("named"))));
    running(cluster, "named");
    let class = "jsonpath={.spec.storageClassName}";
    assert_eq!(cluster.skiff(&["get", "pvc", "named", "-o", class]), "newer");
    assert!(cluster.path("data/volumes/default_named").is_dir());
    let script = "stat -c '%u:%g %a' /data";
    let shown = cluster.skiff(&["exec", "named", "--", "sh", "-c", script]);
    assert_eq!(shown.trim(), "1000:1000 750");
    let less = r#"{"spec": {"resources": {"requests": {"storage": "1Mi"}}}}"#;
    let said = cluster.fails(&["patch", "pvc", "named", "-p", less]);
    assert!(said.contains("field can not be less than status.capacity"), "{said}");
    cluster.skiff(&["delete", "pod/named", "pvc/named", "sc/newer"]);
}

/// Two classes give a claim of one name the same folder. The first retains it, the second would delete it.
pub fn retained_data_is_of_no_new_claim(cluster: &Cluster) {
    for (name, policy) in [("retains", "Retain"), ("deletes", "Delete")] {
        cluster.apply(&format!(
            r#"apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: {name}}}
provisioner: skiff.dev/local
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: {policy}
parameters: {{pathPattern: "${{pvc.name}}"}}
"#
        ));
    }
    let begin = |class: &str| {
        let claimed = claim("again", &format!("storageClassName: {class},"), "1Mi");
        cluster.apply(&(claimed + &pod("again", MOUNTED, &uses("again"))));
        cluster.wait_field(&["pvc", "again"], "{.status.phase}", "Bound", SOON);
        cluster.skiff(&["get", "pvc", "again", "-o", "jsonpath={.spec.volumeName}"])
    };
    let end = |volume: &str| {
        cluster.skiff(&["delete", "pod/again", "pvc/again"]);
        cluster.skiff(&["delete", "pv", volume, "--ignore-not-found"]);
    };
    let file = cluster.path("data/volumes/again/kept");
    let first = begin("retains");
    running(cluster, "again");
    std::fs::write(&file, "retained").expect("writes");
    end(&first);

    let second = begin("deletes");
    for kind in ["pod", "pvc"] {
        cluster
            .wait_described(&[kind, "again"], &format!("does not belong to volume {second}: move"));
    }
    end(&second);
    assert!(file.exists(), "the second volume has removed what the first retained");

    let third = begin("deletes");
    cluster.skiff(&["annotate", "pv", &third, "skiff.dev/adopt-folder=yes"]);
    running(cluster, "again");
    assert_eq!(read(cluster, "again"), "retained");
    end(&third);
    assert!(!file.exists());
    cluster.skiff(&["delete", "sc", "retains", "deletes"]);
}

/// Somebody has removed a volume by hand, or its disk is not mounted: no pod starts on an empty folder.
pub fn a_volume_that_is_gone_is_not_made_anew(cluster: &Cluster) {
    cluster.apply(&(claim("lost", "", "1Mi") + &pod("lost", MOUNTED, &uses("lost"))));
    running(cluster, "lost");
    cluster.skiff(&["exec", "lost", "--", "sh", "-c", "echo mine > /data/kept"]);
    let name = cluster.skiff(&["get", "pvc", "lost", "-o", "jsonpath={.spec.volumeName}"]);
    let (folder, away) = (cluster.path("data/volumes").join(name), cluster.path("away"));
    cluster.skiff(&["delete", "pod", "lost"]);
    std::fs::rename(&folder, &away).expect("moves");
    cluster.apply(&pod("lost", MOUNTED, &uses("lost")));
    cluster.wait_described(&["pod", "lost"], "is missing on this node: mount its disk");
    cluster.wait_described(&["pvc", "lost"], "is missing on this node: mount its disk");
    std::fs::rename(&away, &folder).expect("moves back");
    running(cluster, "lost");
    assert_eq!(read(cluster, "lost"), "mine");
    cluster.skiff(&["delete", "pod/lost", "pvc/lost"]);
}

/// A disk that is not there, and a path that leads elsewhere.
pub fn a_disk_that_is_not_there_is_named(cluster: &Cluster) {
    let volume = |path: &str| {
        format!(
            r#"apiVersion: v1
kind: PersistentVolume
metadata: {{name: absent}}
spec:
  capacity: {{storage: 1Mi}}
  accessModes: [ReadWriteOnce]
  storageClassName: absent
  local: {{path: {path}}}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{{key: kubernetes.io/hostname, operator: Exists}}]
---
"#
        )
    };
    let said = cluster.apply_fails(&volume("/srv/../etc"));
    assert!(said.contains("must not contain '..'"), "{said}");
    let claimed = claim("absent", "storageClassName: absent,", "1Mi");
    cluster.apply(&(volume("/dev/nobody") + &claimed + &pod("absent", MOUNTED, &uses("absent"))));
    cluster.wait_described(&["pod", "absent"], r#"path "/dev/nobody" does not exist"#);
    cluster.skiff(&["delete", "pod/absent", "pvc/absent", "pv/absent"]);
}
