//! A kubelet with open-iscsi, against the Linux kernel's target in a virtual machine.

use std::fs;
use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use skiff_proto::csi::{ISCSI_ATTACHER, attachment_name, iscsi_handle};
use skiff_proto::resource::{
    NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, SECRETS, VOLUME_ATTACHMENTS,
};
use skiff_test_support::rerun;

use crate::fakes::{Node, eventually, one};

mod release_check {
    use super::*;

    #[test]
    #[ignore = "needs the test machine: run ./dev test --release-checks"]
    fn iscsi() {
        if !rerun::is_child() {
            return boot();
        }
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let mut node = Node::start().await;
            secret(&node, "chap", "--hidden session");
            secret(&node, "wrong", "hidden-and-wrong");
            pods_share_a_session(&mut node).await;
            failures_leave_nothing_behind(&node).await;
            a_mounted_lun_stays_in_use(&node).await;
        });
    }
}

fn boot() {
    let guest = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/iscsi/guest.sh");
    // If the host stalls the CPU that sent a login request, a second CPU can handle the response
    // first. The kernel then rejects the next request with "Login/Text in progress".
    rerun::assert_passes(&mut rerun::in_machine(&["--cpus=1", guest]));
}

fn secret(node: &Node, name: &str, password: &str) {
    let data = [
        ("discovery.sendtargets.auth.username", "finder"),
        ("discovery.sendtargets.auth.password", "hidden-discovery"),
        ("node.session.auth.username", "user"),
        ("node.session.auth.password", password),
        ("node.session.auth.username_in", "target"),
        ("node.session.auth.password_in", "hidden-mutual"),
    ];
    let data = Value::from_iter(data.map(|(key, value)| (key, BASE64_STANDARD.encode(value))));
    let secret = json!({"apiVersion": "v1", "kind": "Secret",
        "metadata": {"name": name, "namespace": "default"}, "data": data});
    node.api.put(&SECRETS, secret);
}

fn source(mut changes: Value) -> Value {
    let mut source = json!({"targetPortal": "127.0.0.1", "iqn": "iqn.2026-01.test:disks", "lun": 0,
        "iscsiInterface": "default", "initiatorName": "iqn.2026-01.test:pod",
        "chapAuthDiscovery": true, "chapAuthSession": true, "secretRef": {"name": "chap"}});
    source.as_object_mut().expect("an object").append(changes.as_object_mut().expect("an object"));
    source
}

fn pod(node: &Node, name: &str, mut volume: Value) {
    let mut spec = one(json!(["run"]));
    volume["name"] = json!("v");
    spec["volumes"] = json!([volume]);
    let (field, path) = match name {
        "raw" => ("volumeDevices", "devicePath"),
        _ => ("volumeMounts", "mountPath"),
    };
    spec["containers"][0][field] = json!([{"name": "v", path: "/v"}]);
    spec["securityContext"] = json!({"fsGroup": 7});
    node.bind(name, spec);
}

/// Creates a pod, a claim and a PersistentVolume. Returns the attachment that the pod waits for.
fn pod_with_claim(node: &Node, name: &str, mode: &str, source: &Value) -> Value {
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"volumeName": name}, "status": {"phase": "Bound"}});
    node.api.put(&PERSISTENT_VOLUME_CLAIMS, claim);
    let claim = node.api.value(&PERSISTENT_VOLUME_CLAIMS, "default", name);
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
        "spec": {"iscsi": source, "volumeMode": mode, "claimRef": claim["metadata"]}});
    node.api.put(&PERSISTENT_VOLUMES, volume);
    pod(node, name, json!({"persistentVolumeClaim": {"claimName": name}}));
    let handle = iscsi_handle(&serde_json::from_value(source.clone()).expect("a source"));
    json!({"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment",
        "metadata": {"name": attachment_name(&handle, "node-1")}, "status": {"attached": true},
        "spec": {"attacher": ISCSI_ATTACHER, "nodeName": "node-1", "source": {"persistentVolumeName": name}}})
}

/// Waits for the pod, and returns the path of its volume.
async fn volume_of(node: &Node, name: &str) -> PathBuf {
    node.until_ready(name).await;
    let pod = node.pod(name).expect("a pod");
    let dir = node.pod_dir(pod["metadata"]["uid"].as_str().expect("a uid"));
    skiff_kubelet::volume::dirs(&dir).remove(0)
}

async fn delete(node: &Node, name: &str) {
    let pod = node.pod(name).expect("a pod");
    node.delete(name, 1).await;
    node.until_gone(name).await;
    eventually(|| !node.pod_dir(pod["metadata"]["uid"].as_str().expect("a uid")).exists()).await;
}

/// Waits for these numbers of sessions, disks and entries in `volumesInUse`.
fn until_counts(node: &Node, expected: [usize; 3]) -> impl Future<Output = ()> {
    eprintln!("waiting for {expected:?}");
    eventually(move || {
        let in_use = &node.api.value(&NODES, "", "node-1")["status"]["volumesInUse"];
        let in_use = in_use.as_array().map_or(0, Vec::len);
        [count("/sys/class/iscsi_session"), count("/sys/class/scsi_disk"), in_use] == expected
    })
}

fn count(dir: &str) -> usize {
    fs::read_dir(dir).expect(dir).count()
}

async fn pods_share_a_session(node: &mut Node) {
    let attachment = pod_with_claim(node, "raw", "Block", &source(json!({"lun": 1})));
    node.until_event("volume attachment is not ready").await;
    until_counts(node, [0, 0, 0]).await;
    node.api.put(&VOLUME_ATTACHMENTS, attachment);
    fs::write(volume_of(node, "raw").await, "raw data").expect("writes");
    for name in ["a", "b"] {
        pod(node, name, json!({"iscsi": source(json!({}))}));
    }
    let (a, b) = (volume_of(node, "a").await, volume_of(node, "b").await);
    assert_eq!(std::os::unix::fs::MetadataExt::gid(&a.metadata().expect("exists")), 7);
    pod(node, "other", json!({"iscsi": source(json!({"portals": ["127.0.0.2"]}))}));
    node.until_event("with different portals").await;
    delete(node, "other").await;
    delete(node, "a").await;
    fs::write(b.join("file"), "kept").expect("writes");
    until_counts(node, [1, 2, 2]).await;

    node.stop_kubelet().await;
    node.api.remove(&PODS, "default", "b");
    node.start_kubelet().await;
    until_counts(node, [1, 1, 1]).await;
    delete(node, "raw").await;
    until_counts(node, [0, 0, 0]).await;
}

async fn failures_leave_nothing_behind(node: &Node) {
    for (changes, event) in [
        (json!({"lun": 1}), "is not blank"),
        (json!({"lun": 2, "readOnly": true}), "is read-only"),
        (json!({"lun": 9}), "has no LUN 9"),
        (json!({"iqn": "iqn.2026-01.test:none"}), "does not offer"),
        (json!({"secretRef": {"name": "wrong"}}), "authorization failure"),
    ] {
        pod(node, "bad", json!({"iscsi": source(changes)}));
        node.until_event(event).await;
        delete(node, "bad").await;
        until_counts(node, [0, 0, 0]).await;
    }
    assert!(!node.events().concat().contains("hidden"), "{:#?}", node.events());
    assert!(fs::read("/tmp/disk1").expect("reads").starts_with(b"raw data"));
    eventually(|| count("/var/lib/iscsi/ifaces") + count("/var/lib/iscsi/nodes") == 0).await;
}

async fn a_mounted_lun_stays_in_use(node: &Node) {
    let source = source(json!({"portals": ["127.0.0.2"], "readOnly": true}));
    node.api.put(&VOLUME_ATTACHMENTS, pod_with_claim(node, "reader", "Filesystem", &source));
    let path = volume_of(node, "reader").await.join("file");
    assert!(fs::write(&path, "changed").is_err());
    let file = fs::File::open(&path).expect("opens");
    node.delete("reader", 1).await;
    eventually(|| !path.exists()).await;
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    until_counts(node, [2, 2, 1]).await;
    assert_eq!(std::io::read_to_string(file).expect("reads"), "kept");
    until_counts(node, [0, 0, 0]).await;
}
