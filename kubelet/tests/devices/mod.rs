//! Device plugins, from registration to the container, with a fake runtime.

use serde_json::{Value, json};
use skiff_proto::resource::NODES;
use skiff_test_support::device_plugin::{Plugin, RESOURCE, register};

use crate::fakes::{Node, eventually};

/// Binds a pod whose only container has the pod's name.
fn bind(node: &Node, name: &str, widgets: u32) {
    let resources = json!({"limits": {RESOURCE: widgets.to_string()}});
    let container = json!({"name": name, "image": "app:1", "resources": resources});
    node.bind(name, json!({"containers": [container], "terminationGracePeriodSeconds": 1}));
}

/// The IDs that the latest container of this name got.
fn widgets(node: &Node, container: &str) -> String {
    let config = node.runtime.configs(container).pop().expect("the container");
    let ids = config.env.iter().find_map(|variable| variable.strip_prefix("WIDGETS="));
    ids.expect("the plugin's variable").to_owned()
}

async fn until_advertised(node: &Node, capacity: &str, allocatable: &str) {
    eventually(|| {
        let status = &node.api.value(&NODES, "", "node-1")["status"];
        status["capacity"][RESOURCE] == capacity && status["allocatable"][RESOURCE] == allocatable
    })
    .await;
}

#[tokio::test]
async fn pods_get_healthy_devices_until_none_are_left() {
    let node = Node::start().await;
    let dir = node.config.device_plugin_dir();
    let plugin = Plugin::start(&dir, &["a", "b", "c"]).await;
    until_advertised(&node, "3", "3").await;
    plugin.fail("c");
    until_advertised(&node, "3", "2").await;

    bind(&node, "first", 1);
    node.until_ready("first").await;
    assert_eq!(plugin.calls(), ["Allocate b", "PreStartContainer b"]);
    let config = &node.runtime.configs("first")[0];
    let device = &config.devices[0];
    assert_eq!((&*device.container_path, &*device.access), ("/dev/widget-b", "rw"));
    assert_eq!((device.kind, device.major, device.minor), ('c', 1, 5));
    assert!(config.mounts.iter().any(|mount| mount.host_path == dir && mount.read_only));

    bind(&node, "greedy", 2);
    let is_rejected = |pod: Option<&Value>| {
        pod.is_some_and(|p| p["status"]["reason"] == "UnexpectedAdmissionError")
    };
    node.until("greedy", "rejected", is_rejected).await;
    node.until_event("unavailable for example.com/widget. Requested: 2, Available: 1").await;

    node.delete("first", 1).await;
    node.until_gone("first").await;
    bind(&node, "second", 2);
    node.until_ready("second").await;
    assert_eq!(widgets(&node, "second"), "a,b");

    drop(plugin);
    until_advertised(&node, "3", "0").await;
}

#[tokio::test]
async fn allocations_survive_a_reboot_and_pods_wait_for_the_plugin() {
    let mut node = Node::start().await;
    let dir = node.config.device_plugin_dir();
    let plugin = Plugin::start(&dir, &["a", "b"]).await;
    bind(&node, "old", 1);
    node.until_ready("old").await;
    assert_eq!(widgets(&node, "old"), "b");

    node.stop_kubelet().await;
    drop(plugin);
    node.runtime.forget_everything();
    bind(&node, "new", 1);
    node.start_kubelet().await;
    until_advertised(&node, "0", "0").await;
    assert!(node.runtime.running().is_empty());

    let plugin = Plugin::start(&dir, &["a", "b"]).await;
    eventually(|| node.runtime.running().len() == 2).await;
    assert_eq!([widgets(&node, "old"), widgets(&node, "new")], ["b", "a"]);
    assert!(!plugin.calls().contains(&"Allocate b".to_owned()), "{:?}", plugin.calls());
}

#[tokio::test]
async fn invalid_registrations_are_rejected() {
    let node = Node::start().await;
    let dir = node.config.device_plugin_dir();
    let _plugin = Plugin::start(&dir, &["a"]).await;
    for (version, resource, endpoint, expected) in [
        ("v1alpha", RESOURCE, "widget.sock", "\"v1alpha\" is not supported by kubelet"),
        ("v1beta1", "cpu", "widget.sock", "the ResourceName \"cpu\" is invalid"),
        ("v1beta1", RESOURCE, "../widget.sock", "not a path inside the device plugin directory"),
    ] {
        let error = register(&dir, version, resource, endpoint).await.expect_err(expected);
        assert!(error.message().contains(expected), "{error}");
    }
    until_advertised(&node, "1", "1").await;
}

#[tokio::test]
async fn the_sockets_of_another_kubelet_stay() {
    let (first, mut second) = (Node::start().await, Node::start().await);
    let dir = first.config.device_plugin_dir();
    let _plugin = Plugin::start(&dir, &["a"]).await;
    until_advertised(&first, "1", "1").await;
    let bystander = dir.join("bystander.sock");
    let _listener = std::os::unix::net::UnixListener::bind(&bystander).expect("a socket");
    second.stop_kubelet().await;
    second.config.device_plugin_path = Some(dir);
    second.start_kubelet().await;
    second.bind("later", json!({"containers": [{"name": "c", "image": "app:1"}]}));
    second.until_ready("later").await;
    assert!(bystander.exists());
}

#[tokio::test]
async fn a_resource_that_is_added_to_the_capacity_by_hand_is_allocatable_until_it_is_removed() {
    let node = Node::start().await;
    let status = skiff_client::Target::one(&NODES, "", "node-1").subresource("status");
    for count in ["4", "2"] {
        node.api.edit(&status, |node| node["status"]["capacity"][RESOURCE] = json!(count));
        until_advertised(&node, count, count).await;
    }
    node.api.edit(&status, |node| {
        node["status"]["capacity"].as_object_mut().expect("a map").remove(RESOURCE);
    });
    eventually(|| {
        node.api.value(&NODES, "", "node-1")["status"]["allocatable"][RESOURCE].is_null()
    })
    .await;
}
