//! Claims with real containers: what a StatefulSet's pod has written is there after the pod, the
//! scale and the server have gone and come back, and goes with the claim.

mod kube_scheduler;
mod mounts;
mod node_path;
mod persistent;
mod pods;
mod power_cut;
mod refused;
mod trash;

use std::time::Duration;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);

const DATABASE: &str = r#"apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: c, image: "skiff.local/demo-web:1", volumeMounts: [{name: data, mountPath: /data}]}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;

#[test]
fn data_outlives_pods_and_goes_with_its_claim() {
    let mut cluster = Cluster::with_images("storage");
    each_member_has_a_volume(&cluster);
    data_outlives(&mut cluster);
    a_claim_in_use_stays(&cluster);
    a_folder_of_the_host_is_kept(&cluster);
    persistent::claims_go_when_the_policy_says_so(&cluster);
}

#[test]
fn a_full_disk_is_reported_and_pods_over_their_limit_are_evicted() {
    let cluster = Cluster::with_images("storage");
    pods::fill_the_disk(&cluster);
    mounts::a_full_disk_is_told(&cluster);
    pods::are_evicted(&cluster);
}

#[test]
fn volumes_are_expanded_reused_and_backed_by_disks() {
    let cluster = Cluster::with_images("storage");
    persistent::a_claim_grows(&cluster);
    persistent::one_pod_alone_has_a_claim(&cluster);
    persistent::a_volume_is_emptied_for_the_next_claim(&cluster);
    persistent::a_disk_is_a_device(&cluster);
    persistent::a_disk_has_a_file_system(&cluster);
}

#[test]
fn ephemeral_volumes_images_and_mount_options() {
    let cluster = Cluster::with_images("storage");
    pods::an_ephemeral_volume_goes_with_its_pod(&cluster);
    pods::an_image_is_a_volume(&cluster);
    mounts::mounts_propagate_or_are_refused(&cluster);
    mounts::a_class_says_how_its_folders_are_mounted(&cluster);
    node_path::a_class_has_its_own_disk_and_claims_are_cloned(&cluster);
}

#[test]
fn storage_classes_and_unusable_volumes() {
    let cluster = Cluster::with_images("storage");
    refused::claims_that_nobody_can_serve(&cluster);
    refused::the_newest_default_is_taken(&cluster);
    refused::retained_data_is_of_no_new_claim(&cluster);
    refused::a_volume_that_is_gone_is_not_made_anew(&cluster);
    refused::a_disk_that_is_not_there_is_named(&cluster);
}

/// A pod of one container that waits, with its volumes.
fn pod(name: &str, container: &str, volumes: &str) -> String {
    format!(
        r#"apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {{name: c, image: "skiff.local/demo-web:1", {container}}}
  volumes: [{volumes}]
---
"#
    )
}

fn running(cluster: &Cluster, pod: &str) {
    cluster.wait_field(&["pod", pod], "{.status.phase}", "Running", SOON);
}

fn ready(cluster: &Cluster, count: &str) {
    cluster.wait_field(&["statefulset", "db"], "{.status.readyReplicas}", count, SOON);
}

fn folders(cluster: &Cluster) -> usize {
    let entries = std::fs::read_dir(cluster.path("data/volumes")).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name() != ".trash").count()
}

fn read(cluster: &Cluster, pod: &str) -> String {
    cluster.skiff(&["exec", pod, "--", "cat", "/data/kept"]).trim().to_owned()
}

fn each_member_has_a_volume(cluster: &Cluster) {
    cluster.apply(DATABASE);
    ready(cluster, "2");
    let path = "jsonpath={.items[*].status.phase} {.items[*].spec.storageClassName}";
    let claims = cluster.skiff(&["get", "pvc", "data-db-0", "data-db-1", "-o", path]);
    assert_eq!(claims, "Bound Bound skiff-local skiff-local");
    assert_eq!(folders(cluster), 2);
    for pod in ["db-0", "db-1"] {
        cluster.skiff(&["exec", pod, "--", "sh", "-c", &format!("echo of {pod} > /data/kept")]);
    }
}

fn data_outlives(cluster: &mut Cluster) {
    let uid = |cluster: &Cluster| {
        let pod = ["get", "pod", "db-1", "--ignore-not-found", "-o", "jsonpath={.metadata.uid}"];
        cluster.skiff(&pod)
    };
    let before = uid(cluster);
    cluster.skiff(&["delete", "pod", "db-1"]);
    eventually("another db-1", SOON, || match uid(cluster) {
        now if now.is_empty() || now == before => Err(now),
        _ => Ok(()),
    });
    ready(cluster, "2");
    assert_eq!(read(cluster, "db-1"), "of db-1");
    cluster.skiff(&["scale", "statefulset/db", "--replicas", "1"]);
    eventually("db-1 is gone", SOON, || match uid(cluster) {
        gone if gone.is_empty() => Ok(()),
        still => Err(still),
    });
    cluster.kill_server();
    cluster.start_server();
    cluster.wait_ready();
    cluster.skiff(&["scale", "statefulset/db", "--replicas", "2"]);
    ready(cluster, "2");
    assert_eq!(
        (read(cluster, "db-0"), read(cluster, "db-1")),
        ("of db-0".into(), "of db-1".into())
    );
}

fn a_claim_in_use_stays(cluster: &Cluster) {
    cluster.skiff(&["delete", "pvc", "data-db-0", "data-db-1", "--wait=false"]);
    let shown = cluster.skiff(&["get", "pvc", "data-db-0", "--no-headers"]);
    assert!(shown.contains("Terminating"), "{shown}");
    assert_eq!(read(cluster, "db-0"), "of db-0");
    cluster.skiff(&["delete", "statefulset/db"]);
    eventually("neither claims, volumes nor folders are left", SOON, || {
        let left = cluster.skiff(&["get", "pvc,pv", "-o", "name"]);
        match folders(cluster) {
            0 if left.is_empty() => Ok(()),
            folders => Err(format!("{folders} folders, {left}")),
        }
    });
}

/// A volume that an administrator made: it is matched, read only here, and never emptied.
fn a_folder_of_the_host_is_kept(cluster: &Cluster) {
    let folder = cluster.path("shared");
    std::fs::create_dir_all(&folder).expect("a folder");
    std::fs::write(folder.join("kept"), "of the host").expect("writes");
    cluster.apply(&format!(
        r#"apiVersion: v1
kind: PersistentVolume
metadata: {{name: shared}}
spec:
  capacity: {{storage: 1Gi}}
  accessModes: [ReadOnlyMany]
  storageClassName: ""
  hostPath: {{path: {}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: shared}}
spec: {{accessModes: [ReadOnlyMany], storageClassName: "", resources: {{requests: {{storage: 1Mi}}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: reader}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {{name: c, image: "skiff.local/demo-web:1", volumeMounts: [{{name: v, mountPath: /data}}]}}
  volumes: [{{name: v, persistentVolumeClaim: {{claimName: shared, readOnly: true}}}}]
"#,
        folder.display()
    ));
    cluster.wait_field(&["pod", "reader"], "{.status.phase}", "Running", SOON);
    assert_eq!(read(cluster, "reader"), "of the host");
    let said = cluster.fails(&["exec", "reader", "--", "touch", "/data/new"]);
    assert!(said.contains("Read-only file system"), "{said}");
    cluster.skiff(&["delete", "pod/reader", "pvc/shared"]);
    cluster.wait_field(&["pv", "shared"], "{.status.phase}", "Released", SOON);
    assert!(folder.join("kept").exists());
}
