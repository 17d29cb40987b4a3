//! Static pods and their mirror pods, with a fake runtime and a fake API server.

use serde_json::Value;
use skiff_proto::resource::{NODES, PODS};
use skiff_proto::static_pod::MIRROR;
use tokio_util::sync::CancellationToken;

use crate::fakes::{Node, condition, eventually};

const NAME: &str = "web-node-1";

fn write(node: &Node, text: &str) {
    let dir = node.config.static_pod_dir();
    std::fs::create_dir_all(&dir).expect("the directory");
    std::fs::write(dir.join("web.yaml"), text).expect("writes");
}

fn manifest(container: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: web}}\nspec:\n  containers: [{{name: {container}, image: \"app:1\", imagePullPolicy: IfNotPresent}}]\n"
    )
}

async fn until_mirrored(node: &Node, container: &str) -> Value {
    let is_ready = |pod: &Value| {
        pod["spec"]["containers"][0]["name"] == container && condition(pod, "Ready") == "True"
    };
    node.until(NAME, "ready", |pod| pod.is_some_and(is_ready)).await;
    node.pod(NAME).expect("the mirror pod")
}

#[tokio::test]
async fn a_static_pod_follows_its_file_and_not_its_mirror_pod() {
    let node = Node::start().await;
    write(&node, &manifest("old"));
    let mirror = until_mirrored(&node, "old").await;
    let metadata = &mirror["metadata"];
    assert_eq!(metadata["annotations"][MIRROR], *node.runtime.configs("old")[0].pod.uid);
    let owner = node.api.value(&NODES, "", "node-1");
    assert_eq!(metadata["ownerReferences"][0]["uid"], owner["metadata"]["uid"]);

    node.delete(NAME, 30).await;
    let is_new = |pod: &Value| pod["metadata"]["uid"] != metadata["uid"];
    node.until(NAME, "recreated", |pod| pod.is_some_and(is_new)).await;
    until_mirrored(&node, "old").await;

    write(&node, "kind: [");
    node.until_event("InvalidStaticPod").await;
    assert_eq!(node.runtime.running(), ["old#0"]);

    write(&node, &manifest("new"));
    until_mirrored(&node, "new").await;
    assert_eq!(node.runtime.running(), ["new#0"]);

    std::fs::remove_file(node.config.static_pod_dir().join("web.yaml")).expect("removes");
    node.until_gone(NAME).await;
    assert!(node.runtime.is_empty() && node.network.is_empty());
}

#[tokio::test]
async fn a_static_pod_survives_a_restart_and_needs_no_api_server() {
    let mut node = Node::start().await;
    write(&node, &manifest("old"));
    let mirror = until_mirrored(&node, "old").await;
    node.stop_kubelet().await;
    node.start_kubelet().await;
    std::fs::write(node.config.static_pod_dir().join("other.yaml"), "kind: [").expect("writes");
    node.until_event("InvalidStaticPod").await;
    assert_eq!(node.runtime.running(), ["old#0"]);
    assert_eq!(node.pod(NAME).expect("it stays")["metadata"]["uid"], mirror["metadata"]["uid"]);

    node.stop_kubelet().await;
    write(&node, &manifest("new"));
    node.api.hold(Some(&PODS));
    let shutdown = CancellationToken::new();
    let _stop = shutdown.clone().drop_guard();
    let (api, runtime, network) = (node.api.clone(), node.runtime.clone(), node.network.clone());
    let config = node.config.clone();
    tokio::spawn(skiff_kubelet::run(
        api,
        runtime,
        network,
        config,
        None,
        shutdown,
        Box::new(|| ()),
    ));
    eventually(|| node.runtime.running() == ["new#0"]).await;

    node.api.hold(None);
    until_mirrored(&node, "new").await;
}

#[tokio::test]
async fn a_directory_that_is_unreadable_at_startup_stops_no_pod() {
    let mut node = Node::start().await;
    write(&node, &manifest("old"));
    let mirror = until_mirrored(&node, "old").await;
    node.stop_kubelet().await;
    let dir = node.config.static_pod_dir();
    let moved = dir.with_extension("moved");
    std::fs::rename(&dir, &moved).expect("moves");
    std::fs::write(moved.join("other.yaml"), "kind: [").expect("writes");
    // The link dangles at first, so that one rename makes the whole directory appear.
    let target = dir.with_extension("target");
    std::os::unix::fs::symlink(&target, &dir).expect("a link");
    node.start_kubelet().await;
    node.until_event("cannot read").await;

    std::fs::rename(&moved, &target).expect("moves");
    node.until_event("other.yaml").await;
    assert_eq!(node.runtime.running(), ["old#0"]);
    assert_eq!(node.runtime.configs("old").len(), 1);
    assert_eq!(node.pod(NAME).expect("it stays")["metadata"]["uid"], mirror["metadata"]["uid"]);
}

#[tokio::test]
async fn a_missing_directory_stops_no_pod_until_it_is_created_empty() {
    let node = Node::start().await;
    write(&node, &manifest("old"));
    until_mirrored(&node, "old").await;
    let dir = node.config.static_pod_dir();
    std::fs::rename(&dir, dir.with_extension("moved")).expect("moves");
    node.until_event("the directory is missing").await;
    assert_eq!(node.runtime.running(), ["old#0"]);

    std::fs::create_dir(&dir).expect("a directory");
    node.until_gone(NAME).await;
}
