//! A pod that moves to another node: a volume that both nodes reach follows it, a folder of the first does not.

use skiff_e2e::cluster::Cluster;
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
