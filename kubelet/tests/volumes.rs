//! The node's own persistent volumes, over honest fakes of runtime, network and API. Needs root.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::{Api, Target};
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS};
use skiff_proto::storage::{FOLDER_MADE, LOCAL, LOCAL_FOLDER, LOCAL_NODE, RECYCLING};

use crate::fakes::Node;

const PATIENCE: Duration = Duration::from_secs(50);

/// A bound claim and its volume of `skiff-local`. Returns where the folder will be.
fn claim(node: &Node, name: &str) -> PathBuf {
    let claim = json!({"metadata": {"name": name, "namespace": "default"},
                       "spec": {"volumeName": name}, "status": {"phase": "Bound"}});
    let claim = node.api.put(&PERSISTENT_VOLUME_CLAIMS, claim);
    let spec = json!({"claimRef": {"namespace": "default", "name": name, "uid": claim.uid()},
                      "persistentVolumeReclaimPolicy": "Delete",
                      "csi": {"driver": LOCAL, "volumeHandle": name}});
    node.api.put(&PERSISTENT_VOLUMES, json!({"metadata": metadata(name), "spec": spec}));
    node.config.volumes_dir.join(name)
}

fn metadata(name: &str) -> Value {
    json!({"name": name, "labels": {LOCAL_NODE: "node-1"}, "finalizers": [LOCAL_FOLDER]})
}

fn uses(claim: &str) -> Value {
    json!({"containers": [{"name": "c", "image": "app:1", "args": ["run"],
               "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
           "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]})
}

async fn delete_volume(node: &Node, name: &str) {
    let target = Target::one(&PERSISTENT_VOLUMES, "", name);
    node.api.delete(&target, &Default::default()).await.expect("deletes");
}

async fn until_volume(node: &Node, name: &str, what: &str, holds: impl Fn(&Value) -> bool) {
    let shown = node.api.until(what, |api| holds(&api.value(&PERSISTENT_VOLUMES, "", name)));
    let waited = tokio::time::timeout(PATIENCE, shown).await;
    waited.unwrap_or_else(|_| panic!("{name} never was {what}: {:#?}", node.events()));
}

#[tokio::test]
async fn a_folder_stays_until_a_pod_deleted_by_force_has_ended() {
    let mut node = Node::start().await;
    let folder = claim(&node, "data");
    node.bind("db", uses("data"));
    node.until_ready("db").await;
    let uid =
        node.pod("db").expect("the pod")["metadata"]["uid"].as_str().expect("a uid").to_owned();
    node.runtime.keeps_sandboxes(true);
    node.api.remove(&PODS, "default", "db");
    delete_volume(&node, "data").await;
    node.until_event("VolumeInUse waiting for a pod on node node-1 to terminate").await;
    assert!(folder.exists());
    // The next kubelet finds the pod as an orphan that it cannot remove, beside one that it can.
    node.stop_kubelet().await;
    fs::create_dir(node.pod_dir("stray")).expect("creates");
    node.start_kubelet().await;
    let swept = async {
        while node.pod_dir("stray").exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, swept).await.expect("orphans are swept");
    assert!(node.pod_dir(&uid).exists() && folder.exists());
    node.stop_kubelet().await;
    node.runtime.keeps_sandboxes(false);
    node.start_kubelet().await;
    until_volume(&node, "data", "gone", Value::is_null).await;
    assert!(!folder.exists() && node.runtime.is_empty());
}

#[tokio::test]
async fn a_host_that_has_lost_everything_makes_no_empty_folder() {
    let mut node = Node::start().await;
    let folder = claim(&node, "data");
    node.bind("db", uses("data"));
    node.until_ready("db").await;
    let is_marked = |volume: &Value| volume["metadata"]["annotations"][FOLDER_MADE] == "yes";
    until_volume(&node, "data", "marked", is_marked).await;
    node.stop_kubelet().await;
    node.runtime.forget_everything();
    skiff_host::mounts::unmount_below(&node.config.root_dir).expect("unmounts");
    for lost in [&node.config.root_dir, &node.config.volumes_dir] {
        fs::remove_dir_all(lost).expect("removes");
    }
    node.start_kubelet().await;
    node.until_event("VolumeLost the volume's directory").await;
    assert!(!folder.exists() && node.runtime.running().is_empty());
}

#[tokio::test]
async fn what_cannot_be_reclaimed_is_told_and_holds_up_no_other() {
    let node = Node::start().await;
    let (stuck, free) = (claim(&node, "stuck"), claim(&node, "free"));
    for folder in [&stuck, &free] {
        fs::create_dir_all(folder).expect("creates");
    }
    skiff_host::mounts::tmpfs(&stuck, None, 0o755, None).expect("mounts");
    delete_volume(&node, "stuck").await;
    node.until_event("stuck: something is mounted on it").await;
    assert!(node.events().iter().any(|event| event.starts_with("VolumeFailedDelete remove /")));

    let mut recycled = json!({"metadata": metadata("recycled"),
                              "spec": {"hostPath": {"path": node.config.volumes_dir}}});
    recycled["metadata"]["annotations"] = json!({RECYCLING: "yes"});
    node.api.put(&PERSISTENT_VOLUMES, recycled);
    node.until_event("VolumeFailedRecycle empty /").await;

    delete_volume(&node, "free").await;
    until_volume(&node, "free", "gone", Value::is_null).await;
    assert!(stuck.exists() && !free.exists());
}

#[tokio::test]
async fn a_volume_is_not_recycled_while_its_disk_is_missing() {
    let node = Node::start().await;
    let disk = node.config.volumes_dir.with_file_name("disk");
    fs::create_dir(&disk).and_then(|()| node.config.disks().expect(&disk)).expect("a mount point");
    let mut recycled =
        json!({"metadata": metadata("recycled"), "spec": {"hostPath": {"path": disk}}});
    recycled["metadata"]["annotations"] = json!({RECYCLING: "yes"});
    node.api.put(&PERSISTENT_VOLUMES, recycled);
    node.until_event("which is not mounted").await;
}
