//! Regression tests for published vulnerabilities of the kubelet and containerd. See SECURITY.md.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::json;
use skiff_kubelet::ports::{ExecIo, Runtime};

use crate::fakes::{Node, container, one};
use crate::support::Host;

#[track_caller]
fn assert_private(dir: &Path) {
    let mode = fs::metadata(dir).expect("the directory exists").permissions().mode();
    assert_eq!(mode & 0o007, 0, "{} has mode {mode:o}", dir.display());
}

#[tokio::test]
async fn local_users_cannot_reach_the_volumes_of_pods() {
    let mut node = Node::start().await;
    assert_private(&node.config.root_dir);
    node.stop_kubelet().await;
    // As earlier releases created it.
    fs::set_permissions(&node.config.root_dir, Permissions::from_mode(0o755)).expect("chmod");
    node.start_kubelet().await;
    assert_private(&node.config.root_dir);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_users_cannot_reach_images_or_shared_memory() {
    let host = Host::start().await;
    assert_private(&Host::supervisor_config(&host.dir).root);
    assert_private(&Host::config(&host.dir).state_dir.join("containers"));
}

#[tokio::test]
async fn the_hosts_file_and_the_termination_log_count_as_ephemeral_storage() {
    let node = Node::start().await;
    let files = [("hosts", "/etc/hosts"), ("message", "/dev/termination-log")];
    for (name, path) in files {
        let mut spec = one(json!(["run"]));
        spec["containers"][0]["name"] = name.into();
        spec["containers"][0]["resources"] = json!({"limits": {"ephemeral-storage": "1Mi"}});
        node.bind(name, spec);
        node.until_ready(name).await;
        let mounts = &node.runtime.configs(name)[0].mounts;
        let mount = mounts.iter().find(|mount| mount.container_path == path).expect("a mount");
        fs::write(&mount.host_path, vec![b'\n'; 2 << 20]).expect("written");
    }
    for (name, _) in files {
        node.until(name, "evicted", |pod| pod.is_some_and(|p| p["status"]["reason"] == "Evicted"))
            .await;
    }
}

#[tokio::test]
async fn an_empty_seccomp_profile_path_does_not_mean_unconfined() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["securityContext"] =
        json!({"seccompProfile": {"type": "Localhost", "localhostProfile": ""}});
    node.bind("web", spec);
    node.until("web", "rejected", |pod| {
        let message = pod.and_then(|pod| container(pod, 0)["state"]["waiting"]["message"].as_str());
        message.is_some_and(|message| message.contains("cannot load seccomp profile"))
    })
    .await;
    assert!(node.runtime.configs("c").is_empty());
}

#[tokio::test]
async fn containers_of_one_image_do_not_share_variables() {
    let node = Node::start().await;
    for name in ["first", "second"] {
        let mut spec = one(json!(["run"]));
        spec["containers"][0]["name"] = name.into();
        spec["containers"][0]["env"] = json!([{"name": name, "value": "secret"}]);
        node.bind(name, spec);
        node.until_ready(name).await;
        let mut env = node.runtime.configs(name)[0].env.clone();
        env.retain(|variable| variable.ends_with("=secret"));
        assert_eq!(env, [format!("{name}=secret")]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exec_ends_although_a_child_holds_its_output_open() {
    let host = Host::start().await;
    let (_, id) = host.run("background", &["sleep", "1000"]).await;
    // The shim's timeout, which ends that exec, must not truncate the output for a slow client.
    let (stdout, mut chunks) = tokio::sync::mpsc::channel(1);
    stdout.try_send("".into()).expect("fills the channel");
    let io = ExecIo {
        stdin: None,
        stderr: stdout.clone(),
        stdout,
        resize: None,
        tty: false,
        timeout: None,
        purpose: skiff_kubelet::ports::ExecPurpose::Client,
    };
    let slow = ["sh", "-c", "echo; sleep 0.1; head -c 119999 /dev/zero"].map(str::to_owned);
    let read_late = async {
        let output = host.exec(&id, &["sh", "-c", "sleep 1000 & sleep 0.5; echo done"], None).await;
        assert_eq!(output, ("done\n".to_owned(), 0));
        let mut bytes = 0;
        while let Some(chunk) = chunks.recv().await {
            bytes += bytes::Bytes::len(&chunk);
        }
        bytes
    };
    assert_eq!(tokio::join!(host.runtime.exec(&id, &slow, io), read_late).1, 120_000);
    assert_eq!(fs::read_dir(host.dir.join("run/exec")).expect("a directory").count(), 0);
}

#[tokio::test]
async fn a_container_cannot_write_to_volumes_that_the_kubelet_updates() {
    let node = Node::start().await;
    node.configure("settings", ("mode", "fast"));
    for (name, source) in [
        ("configmap", json!({"name": "v", "configMap": {"name": "settings"}})),
        ("secret", json!({"name": "v", "secret": {"secretName": "none", "optional": true}})),
        ("downward", json!({"name": "v", "downwardAPI": {"items": []}})),
        ("projected", json!({"name": "v", "projected": {"sources": []}})),
    ] {
        let mount = json!({"name": "v", "mountPath": "/v", "readOnly": false});
        let container = json!({"name": name, "image": "app:1", "volumeMounts": [mount]});
        node.bind(name, json!({"containers": [container], "volumes": [source]}));
        node.until_ready(name).await;
        let mount = &node.runtime.configs(name)[0].mounts[0];
        assert!(mount.container_path == "/v" && mount.read_only, "{mount:?}");
    }
}
