//! A kubelet with a real containerd and real namespaces, a fake API server and no pod network.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_client::{Api, DeleteOptions, Target};
use skiff_kubelet::Config;
use skiff_kubelet::network::{self, BuiltIn, Cni};
use skiff_kubelet::ports::Runtime;
use skiff_proto::resource::{EVENTS, PODS};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::support::{Host, archive};

/// Long enough for an emulated machine.
const TIMEOUT: Duration = Duration::from_secs(300);
const IMAGE: &str = "docker.io/library/layered:test";

pub struct Node {
    _kubelet: DropGuard,
    api: Arc<FakeApi>,
    pub host: Host,
}

impl Node {
    pub async fn start() -> Node {
        let host = Host::start().await;
        let tar = host.dir.join("layered.tar");
        archive::write_oci(&tar, IMAGE, &layered_image());
        host.runtime.import(&tar).await.expect("the image is imported");
        let mut config = Config::new("node-1", [127, 0, 0, 1].into());
        config.root_dir = host.dir.join("kubelet");
        config.volumes_dir = host.dir.join("volumes");
        config.log_dir = host.dir.join("logs");
        // Only the default memory threshold, because the disk of a build machine is often nearly full.
        config.eviction.hard = "memory.available<100Mi".parse().expect("a threshold");
        config.cgroup_root = format!("/{}", host.name);
        let (api, stop) = (FakeApi::new(), CancellationToken::new());
        let (ready, is_ready) = tokio::sync::oneshot::channel();
        let kubelet = skiff_kubelet::run(
            api.clone(),
            Arc::new(host.runtime.clone()),
            Arc::new(loopback_only(&host.dir)),
            config,
            None,
            stop.clone(),
            Box::new(move || ready.send(()).expect("the test waits")),
        );
        tokio::spawn(kubelet);
        is_ready.await.expect("the kubelet starts");
        Node { _kubelet: stop.drop_guard(), api, host }
    }

    /// Creates a pod with one idle container. The arguments are merged into its spec and container.
    pub fn create(&self, name: &str, spec: Value, container: Value) {
        let merge = |mut base: Value, more: Value| {
            for (key, value) in more.as_object().expect("an object") {
                base[key] = value.clone();
            }
            base
        };
        let idle = json!({"name": "c", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sleep", "3000"]});
        let base = json!({"nodeName": "node-1", "restartPolicy": "Never", "containers": [merge(idle, container)]});
        let metadata = json!({"name": name, "namespace": "default", "generation": 1});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": merge(base, spec)});
        self.api.put(&PODS, pod);
    }

    pub fn edit(&self, name: &str, change: impl Fn(&mut Value)) {
        self.api.edit(&Target::one(&PODS, "default", name), change);
    }

    pub fn pod(&self, name: &str) -> Value {
        self.api.value(&PODS, "default", name)
    }

    /// Waits for the container to reach `state`, such as `running`, and returns its status.
    pub async fn wait_for(&self, name: &str, state: &str) -> Value {
        let status = || self.pod(name)["status"]["containerStatuses"][0].clone();
        self.wait_until(name, || status()["state"][state].is_object()).await;
        status()
    }

    pub async fn wait_until(&self, name: &str, holds: impl Fn() -> bool) {
        // The fake's own wait has a deadline that is too short for emulation.
        let wait = async {
            while !holds() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        if tokio::time::timeout(TIMEOUT, wait).await.is_err() {
            let events: Vec<_> =
                self.api.all(&EVENTS).iter().map(|e| e["message"].to_string()).collect();
            panic!("timed out waiting for {name}: {:#}\n{events:#?}", self.pod(name)["status"]);
        }
    }

    /// The words that a script prints in the pod, separated by single spaces.
    pub async fn shell(&self, name: &str, script: &str) -> String {
        let status = self.wait_for(name, "running").await;
        let id = status["containerID"].as_str().expect("an ID").trim_start_matches("containerd://");
        let script = format!("exec 2>&1; {script}");
        let (output, _) = self.host.exec(id, &["sh", "-c", &script], None).await;
        output.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    pub async fn delete(&self, name: &str) {
        let options = DeleteOptions { grace_period_seconds: Some(1), ..Default::default() };
        self.api.delete(&Target::one(&PODS, "default", name), &options).await.expect("deleted");
        self.wait_until(name, || self.pod(name).is_null()).await;
    }

    pub fn uid(&self, name: &str) -> String {
        self.pod(name)["metadata"]["uid"].as_str().expect("a UID").to_owned()
    }

    /// The directory of a cgroup below the node's, on either cgroup version.
    pub fn cgroup(&self, controller: &str, group: &str) -> PathBuf {
        let tree = Path::new("/sys/fs/cgroup").join(if is_cgroup_v2() { "" } else { controller });
        tree.join(&self.host.name).join("kubepods").join(group)
    }
}

pub fn is_cgroup_v2() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// Its one plugin returns an address and changes nothing.
fn loopback_only(dir: &Path) -> Cni {
    let conf_dir = dir.join("net.d");
    fs::create_dir_all(&conf_dir).expect("a directory");
    let conf = r#"{"cniVersion": "1.0.0", "name": "none", "plugins": [{"type": "none"}]}"#;
    fs::write(conf_dir.join("10-none.conflist"), conf).expect("a file");
    fs::write(conf_dir.join("none"), "").expect("a file");
    fs::set_permissions(conf_dir.join("none"), fs::Permissions::from_mode(0o755)).expect("a mode");
    Cni::new(network::Config {
        bin_dirs: vec![conf_dir.clone()],
        conf_dir,
        built_in: Some(BuiltIn {
            kind: "none",
            restore: |_, _| Ok(None),
            no_shaping: "no shaping",
            answer: |_, _| {
                Ok(Some(json!({"cniVersion": "1.0.0", "ips": [{"address": "192.0.2.2/24"}]})))
            },
        }),
        netns_dir: dir.join("netns"),
        cache_dir: dir.join("cni"),
        prefers_ipv6: false,
    })
}

/// busybox, with a `VOLUME` that user `app` owns, and an `/etc/passwd` that links into a lower layer.
fn layered_image() -> archive::ImageFiles {
    use tar::EntryType::{Directory, Regular, Symlink};
    let layer = |entries: &[(tar::EntryType, &str, u64, &str)]| {
        let mut tar = tar::Builder::new(Vec::new());
        for &(kind, path, owner, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(0o755);
            header.set_uid(owner);
            header.set_gid(owner);
            header.set_size(if kind == Regular { content.len() as u64 } else { 0 });
            let appended = match kind {
                Symlink => tar.append_link(&mut header, path, content),
                _ => tar.append_data(&mut header, path, content.as_bytes()),
            };
            appended.expect("in memory");
        }
        tar.into_inner().expect("in memory")
    };
    let data = layer(&[
        (Regular, "users", 0, "root:x:0:0::/:/bin/sh\napp:x:1000:2000::/:/bin/sh\n"),
        (Directory, "cache/", 1000, ""),
        (Regular, "cache/seed", 1000, "seeded\n"),
        (Symlink, "cache/link", 1000, "seed"),
        (Directory, "data/", 0, ""),
        (Symlink, "alias", 0, "/data"),
    ]);
    let link = layer(&[(Directory, "etc/", 0, ""), (Symlink, "etc/passwd", 0, "../users")]);
    let mut image = archive::busybox();
    image.layers.extend([data, link]);
    image.config["rootfs"]["diff_ids"] = image.layers.iter().map(|l| archive::digest(l)).collect();
    image.config["config"]["User"] = "app".into();
    image.config["config"]["Volumes"] = json!({"/cache": {}, "/data/db": {}, "/alias/log": {}});
    image
}
