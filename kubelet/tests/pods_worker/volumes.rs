//! Pods with volumes: config maps, claims, images, and limits of size.

use serde_json::json;
use skiff_proto::resource::{CONFIG_MAPS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};

use crate::fakes::{Node, condition, container, eventually, one};

#[tokio::test]
async fn a_deleted_config_map_holds_up_no_restart_and_no_other_volume() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["volumes"] = json!(["gone", "stays"].map(|name| {
        node.configure(name, ("mode", "old"));
        json!({"name": name, "configMap": {"name": name}})
    }));
    spec["containers"][0]["volumeMounts"] =
        json!([{"name": "stays", "mountPath": "/stays"}, {"name": "gone", "mountPath": "/gone"}]);
    node.bind("web", spec);
    node.until_ready("web").await;
    node.api.remove(&CONFIG_MAPS, "default", "gone");
    node.configure("stays", ("mode", "new"));
    node.until_event("FailedMount").await;
    node.runtime.crash("c", 1);
    node.until("web", "restarted", |pod| {
        pod.is_some_and(|p| container(p, 0)["restartCount"] == 1 && condition(p, "Ready") == "True")
    })
    .await;
    let file = node.runtime.configs("c")[0].mounts[0].host_path.join("mode");
    assert_eq!(std::fs::read_to_string(file).expect("reads"), "new");
}

#[tokio::test]
async fn a_missing_config_map_is_named_and_waited_for() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["volumes"] = json!([{"name": "cfg", "configMap": {"name": "late"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "cfg", "mountPath": "/cfg"}]);
    node.bind("web", spec);
    node.until_event(
        "FailedMount MountVolume.SetUp failed for volume \"cfg\" : configmap \"late\" not found",
    )
    .await;
    node.configure("late", ("a", "b"));
    node.until_ready("web").await;
}

#[tokio::test]
async fn a_pod_that_fills_its_volume_is_evicted() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["volumes"] = json!([{"name": "cache", "emptyDir": {"sizeLimit": "1Mi"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "cache", "mountPath": "/cache"}]);
    node.bind("greedy", spec.clone());
    node.bind("modest", spec);
    node.until_ready("greedy").await;
    node.until_ready("modest").await;
    let folder = |pod: &str| {
        let uid = node.pod(pod).expect("the pod")["metadata"]["uid"].as_str().map(str::to_owned);
        node.pod_dir(&uid.expect("a uid")).join("volumes/kubernetes.io~empty-dir/cache")
    };
    std::fs::write(folder("greedy").join("file"), vec![1; 3 << 20]).expect("writes");
    std::fs::write(folder("modest").join("file"), vec![1; 100 << 10]).expect("writes");
    let why = "Usage of EmptyDir volume \"cache\" exceeds the limit \"1Mi\". ";
    node.until("greedy", "evicted", |pod| {
        pod.is_some_and(|p| {
            let status = &p["status"];
            (&status["phase"], &status["reason"]) == (&json!("Failed"), &json!("Evicted"))
                && status["message"] == why
        })
    })
    .await;
    node.until_event(&format!("Evicted {why}")).await;
    // What it wrote goes with it, though the pod is still in the API.
    eventually(|| !folder("greedy").exists()).await;
    assert!(!folder("greedy").exists() && folder("modest").exists());
    assert_eq!(node.pod("modest").expect("the pod")["status"]["phase"], "Running");
}

/// A claim with its volume, which is a folder of this host.
fn claim(node: &Node, name: &str, access_mode: &str, folder: &std::path::Path) {
    let spec = |more: serde_json::Value| {
        let mut spec = json!({"accessModes": [access_mode], "capacity": {"storage": "1Gi"}});
        spec.as_object_mut().expect("an object").extend(more.as_object().expect("one").clone());
        spec
    };
    node.api.put(
        &PERSISTENT_VOLUME_CLAIMS,
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "namespace": "default"},
            "spec": spec(json!({"volumeName": name})), "status": {"phase": "Bound"}}),
    );
    let claim = node.api.value(&PERSISTENT_VOLUME_CLAIMS, "default", name);
    let kept = json!({"namespace": "default", "name": name, "uid": claim["metadata"]["uid"]});
    node.api.put(
        &PERSISTENT_VOLUMES,
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
            "spec": spec(json!({"claimRef": kept, "hostPath": {"path": folder}}))}),
    );
}

#[tokio::test]
async fn a_claim_for_one_pod_is_free_when_that_pod_has_ended() {
    let mut node = Node::start().await;
    claim(&node, "data", "ReadWriteOncePod", std::path::Path::new("/tmp"));
    let uses = |args: serde_json::Value| {
        let mut spec = one(args);
        spec["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        spec["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        spec["restartPolicy"] = "Never".into();
        spec
    };
    node.bind("first", uses(json!(["run"])));
    node.until_ready("first").await;
    // The next kubelet knows who had what, also of pods that are gone from the API meanwhile.
    node.stop_kubelet().await;
    node.start_kubelet().await;
    node.bind("second", uses(json!(["run"])));
    node.until_event(
        "FailedMount MountVolume.SetUp failed for volume \"v\" : volume uses the ReadWriteOncePod access mode and is already in use by another pod",
    )
    .await;
    node.runtime.crash("c", 0);
    node.until("first", "Succeeded", |pod| {
        pod.is_some_and(|p| p["status"]["phase"] == "Succeeded")
    })
    .await;
    node.until_ready("second").await;
}

#[tokio::test]
async fn an_image_is_a_volume_for_as_long_as_its_pod() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["volumes"] = json!([{"name": "files", "image": {"reference": "app:1"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "files", "mountPath": "/files"},
        {"name": "files", "mountPath": "/one", "subPath": "file"}]);
    node.bind("web", spec);
    node.until_ready("web").await;
    let uid = node.pod("web").expect("the pod")["metadata"]["uid"].clone();
    let uid = uid.as_str().expect("a uid");
    let mounts = &node.runtime.configs("c")[0].mounts;
    assert!(mounts[0].read_only && mounts[0].host_path.join("file").exists(), "{mounts:?}");
    assert!(mounts[1].read_only && mounts[1].host_path.is_file(), "{mounts:?}");
    node.delete("web", 1).await;
    node.until_gone("web").await;
    let released = format!("release images of {uid}");
    eventually(|| node.runtime.calls().contains(&released) && !node.pod_dir(uid).exists()).await;
    assert!(node.runtime.layer.path().join("file").exists());
}

#[tokio::test]
async fn the_error_of_a_pull_erases_nothing_from_the_trash() {
    let mut node = Node::start().await;
    node.stop_kubelet().await;
    let data = node.config.volumes_dir.join(".trash/abcd1234/data");
    std::fs::create_dir_all(&data).expect("a directory");
    std::fs::write(data.join("file"), vec![1; 1 << 20]).expect("writes");
    node.config.eviction.image_dir = Some(node.config.volumes_dir.clone());
    node.start_kubelet().await;
    node.bind("web", json!({"containers": [{"name": "c", "image": "missing-too-large:1"}]}));
    node.until_event("BackOff Back-off pulling image").await;
    assert!(data.join("file").exists());
}
