//! Files that the kubelet writes for containers and for log collectors.

use std::fs;
use std::path::Path;

use serde_json::json;
use skiff_client::Target;
use skiff_kubelet::ports::Mount;
use skiff_proto::resource::PODS;

use crate::fakes::{Node, eventually, one};

fn mount(node: &Node, path: &str) -> Mount {
    let mut mounts = node.runtime.configs("c").remove(0).mounts.into_iter();
    mounts.find(|mount| mount.container_path == path).expect("mounted")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[tokio::test]
async fn resolv_conf_is_written_once_per_sandbox() {
    let mut node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["containers"][0]["securityContext"] = json!({"readOnlyRootFilesystem": true});
    spec["dnsConfig"] = json!({"options": [{"name": "ndots", "value": "2"}]});
    node.bind("web", spec);
    node.until_ready("web").await;
    node.until_event("MissingClusterDNS pod: \"web_default(").await;
    let paths = ["/etc/resolv.conf", "/etc/hostname", "/etc/hosts"];
    assert_eq!(paths.map(|path| mount(&node, path).read_only), [true, true, false]);

    let file = mount(&node, "/etc/resolv.conf").host_path;
    fs::write(&file, "# edited\n").expect("writes");
    node.runtime.crash("c", 1);
    node.until("web", "restarted", |pod| {
        pod.is_some_and(|p| p["status"]["containerStatuses"][0]["restartCount"] == 1)
    })
    .await;
    assert_eq!(read(&file), "# edited\n");

    node.stop_kubelet().await;
    node.runtime.forget_everything();
    node.start_kubelet().await;
    eventually(|| read(&file).contains("ndots:2")).await;
}

#[tokio::test]
async fn an_unmounted_secret_or_config_map_need_not_exist() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["volumes"] = json!([
        {"name": "tls", "secret": {"secretName": "absent"}},
        {"name": "extra", "configMap": {"name": "absent"}},
    ]);
    node.bind("web", spec);
    node.until_ready("web").await;
}

#[tokio::test]
async fn a_resize_updates_downward_api_files() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["containers"][0]["resources"] = json!({"requests": {"cpu": "10m"}});
    spec["containers"][0]["volumeMounts"] = json!([{"name": "info", "mountPath": "/info"}]);
    let cpu = json!({"containerName": "c", "resource": "requests.cpu", "divisor": "1m"});
    let items = json!([{"path": "cpu", "resourceFieldRef": cpu}]);
    spec["volumes"] = json!([{"name": "info", "downwardAPI": {"items": items}}]);
    node.bind("web", spec);
    node.until_ready("web").await;
    let file = mount(&node, "/info").host_path.join("cpu");
    assert_eq!(read(&file), "10");
    node.api.edit(&Target::one(&PODS, "default", "web"), |pod| {
        pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "20m".into();
    });
    eventually(|| read(&file) == "20").await;
}

#[tokio::test]
async fn logs_are_linked_for_collectors_until_they_are_deleted() {
    let mut node = Node::start().await;
    node.stop_kubelet().await;
    node.config.log_dir.push("pods");
    node.start_kubelet().await;
    let directory = node.config.log_dir.with_file_name("containers");
    let links = || -> Vec<_> {
        fs::read_dir(&directory).into_iter().flatten().flatten().map(|link| link.path()).collect()
    };
    node.bind("web", one(json!(["run"])));
    node.until_ready("web").await;
    eventually(|| !links().is_empty()).await;
    let link = directory.join("web_default_c-container2.log");
    assert_eq!(fs::read_link(&link).expect("a link"), node.runtime.configs("c")[0].log_path);

    // The fake runtime writes no logs, so the first link is dangling.
    node.runtime.crash("c", 1);
    eventually(|| links() == [directory.join("web_default_c-container3.log")]).await;
    node.delete("web", 1).await;
    eventually(|| links().is_empty()).await;
}
