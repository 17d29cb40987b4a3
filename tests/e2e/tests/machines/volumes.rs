//! A pod that moves to another node. A volume that both nodes reach follows it, and a local one needs `skiff volume move`.

use std::path::Path;
use std::process::Stdio;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;
use skiff_e2e::machines::Machines;

use super::SOON;

/// The hosts of this test have one file system, so a host path stands for a file server.
/// `kubelet/tests/nfs.rs` moves a pod with a real one.
fn claims(cluster: &Cluster) -> String {
    format!(
        r#"apiVersion: v1
kind: PersistentVolume
metadata: {{name: shared}}
spec:
  capacity: {{storage: 1Mi}}
  accessModes: [ReadWriteMany]
  hostPath: {{path: {}, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: shared}}
spec: {{accessModes: [ReadWriteMany], storageClassName: "", resources: {{requests: {{storage: 1Mi}}}}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: local}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}
---
"#,
        cluster.path("shared").display()
    )
}

/// A pod with the claim of its name.
fn pod(name: &str, node: &str) -> String {
    format!(
        r#"apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  nodeSelector: {{kubernetes.io/hostname: {node}}}
  terminationGracePeriodSeconds: 0
  containers:
  - {{name: c, image: "skiff.local/demo-web:1", volumeMounts: [{{name: v, mountPath: /data}}]}}
  volumes: [{{name: v, persistentVolumeClaim: {{claimName: {name}}}}}]
---
"#
    )
}

#[test]
fn a_shared_volume_follows_its_pod_and_a_local_one_does_not() {
    let machines = Machines::start(1, &[]);
    let cluster = &machines.server;
    let both = |node: &str| pod("shared", node) + &pod("local", node);
    let running = |pod: &str| cluster.wait_field(&["pod", pod], "{.status.phase}", "Running", SOON);
    cluster.apply(&(claims(cluster) + &both("node-2")));
    running("local");
    running("shared");
    cluster.skiff(&["exec", "shared", "--", "sh", "-c", "echo -n kept > /data/file"]);
    // An agent has no rights but a node's.
    let volume = cluster.skiff(&["get", "pvc", "local", "-o", "jsonpath={.spec.volumeName}"]);
    let mark = r"{.metadata.annotations.skiff\.dev/folder-made}";
    cluster.wait_field(&["pv", &volume], mark, "yes", SOON);

    cluster.skiff(&["delete", "pod", "shared", "local"]);
    cluster.apply(&both("node-1"));
    running("shared");
    assert_eq!(cluster.skiff(&["exec", "shared", "--", "cat", "/data/file"]), "kept");
    cluster.wait_described(&["pod", "local"], "didn't match PersistentVolume's node affinity");
    cluster.skiff(&["delete", "pod/shared", "pod/local", "pvc/shared", "pvc/local", "pv/shared"]);
    cluster.skiff(&["wait", "pv", &volume, "--for=delete", "--timeout=120s"]);
}

/// Its container appends to both claims until it is killed, and ignores SIGTERM while `/data/slow` exists.
const WRITER: &str = r#"apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 600
      containers:
      - name: c
        image: skiff.local/demo-web:1
        command: [sh, -c]
        args:
        - |
          trap 'echo stopping > /data/state; while [ -e /data/slow ]; do sleep 0.1; done; echo stop >> /data/log; exit' TERM
          echo start >> /data/log; echo start >> /logs/log; echo running > /data/state
          while true; do sleep 0.1; done
        volumeMounts: [{name: data, mountPath: /data}, {name: logs, mountPath: /logs}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
  - metadata: {name: logs}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;

fn wait_content(path: &Path, expected: &str) {
    eventually("the pod to write", SOON, || match std::fs::read_to_string(path) {
        Ok(text) if text == expected => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn a_move_that_is_killed_changes_nothing_and_a_complete_one_takes_the_pod_along() {
    let machines = Machines::start(1, &[]);
    let cluster = &machines.server;
    cluster.skiff(&["cordon", "node-1"]);
    cluster.apply(WRITER);
    cluster.wait_field(&["pod", "db-0"], "{.status.phase}", "Running", SOON);
    cluster.skiff(&["uncordon", "node-1"]);
    cluster.wait_field(&["node", "node-1"], "{.spec.taints}", "", SOON);
    let get = |object: &str, path: &str| {
        cluster.skiff(&["get", object, "-o", &format!("jsonpath={path}")])
    };
    let (volume, claim) =
        (get("pvc/data-db-0", "{.spec.volumeName}"), get("pvc/data-db-0", "{.metadata}"));
    let source = machines.agents[0].dir.path().join("data/volumes").join(&volume);
    let target = cluster.path("data/volumes").join(&volume);
    wait_content(&source.join("state"), "running\n");

    let command = ["volume", "move", "--to=node-1", "data-db-0", "logs-db-0", "--restart-pods"];
    let fails = |args: &[&str], words: &str| {
        let error = cluster.fails(args);
        assert!(error.contains(words), "{error}");
    };
    fails(&command[..4], "its claim logs-db-0 is not available there");
    fails(&command[..5], "add --restart-pods");
    let elsewhere = r#"{"spec":{"nodeAffinity":null}}"#;
    fails(&["patch", "pv", &volume, "--type=merge", "-p", elsewhere], "immutable");
    std::fs::create_dir_all(&target).expect("creates");
    fails(&command, "already exists");
    std::fs::remove_dir(&target).expect("is empty");

    std::fs::write(source.join("slow"), "").expect("writes");
    let mut killed = cluster.command().args(command).stderr(Stdio::null()).spawn().expect("starts");
    wait_content(&source.join("state"), "stopping\n");
    fails(&command, "another move of the volume is in progress");
    killed.kill().and_then(|()| killed.wait()).expect("ends");
    std::fs::remove_file(source.join("slow")).expect("removes");
    wait_content(&source.join("state"), "running\n");

    cluster.skiff(&["cordon", "node-2"]);
    let output = cluster.skiff(&command);
    assert!(
        output.contains("Moved claim default/data-db-0 from node node-2 to node node-1"),
        "{output}"
    );
    wait_content(&target.join("log"), "start\nstop\nstart\nstop\nstart\n");
    assert_eq!(get("pod/db-0", "{.spec.nodeName}"), "node-1");
    assert_eq!(get("pvc/data-db-0", "{.metadata}"), claim);
    assert_eq!(cluster.skiff(&["volume", "trash"]).matches(" Moved ").count(), 2);
    assert!(!source.exists());
    assert!(cluster.skiff(&command).contains("is already on node node-1"));
    fails(&["volume", "undelete", "data-db-0"], "the trash has no volume");
}
