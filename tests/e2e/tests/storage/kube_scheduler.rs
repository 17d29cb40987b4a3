//! Kubernetes' own scheduler, as a second scheduler in a pod with the standard roles.

const SCHEDULER: &str = r#"apiVersion: v1
kind: Namespace
metadata: {name: hub}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: second, namespace: hub}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: second-scheduler}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:kube-scheduler"}
subjects: [{kind: ServiceAccount, name: second, namespace: hub}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: second-volume-scheduler}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:volume-scheduler"}
subjects: [{kind: ServiceAccount, name: second, namespace: hub}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: second-authentication-reader, namespace: kube-system}
roleRef:
  {apiGroup: rbac.authorization.k8s.io, kind: Role, name: extension-apiserver-authentication-reader}
subjects: [{kind: ServiceAccount, name: second, namespace: hub}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: second, namespace: hub}
data:
  config.yaml: |
    apiVersion: kubescheduler.config.k8s.io/v1
    kind: KubeSchedulerConfiguration
    leaderElection: {leaderElect: true, resourceNamespace: hub}
    profiles: [{schedulerName: second}]
---
apiVersion: v1
kind: Pod
metadata: {name: second, namespace: hub}
spec:
  serviceAccountName: second
  terminationGracePeriodSeconds: 1
  containers:
  - name: scheduler
    image: skiff.local/demo-web:1
    command: [/kube-scheduler, --config=/config/config.yaml]
    readinessProbe: {httpGet: {path: /readyz, port: 10259, scheme: HTTPS}, periodSeconds: 1}
    volumeMounts:
    - {name: config, mountPath: /config}
    - {name: program, mountPath: /kube-scheduler, readOnly: true}
    # The program may need the host's dynamic loader.
    - {name: lib, mountPath: /lib, readOnly: true}
    - {name: lib64, mountPath: /lib64, readOnly: true}
  volumes:
  - {name: config, configMap: {name: second}}
  - {name: program, hostPath: {path: "PROGRAM", type: File}}
  - {name: lib, hostPath: {path: /lib, type: Directory}}
  - {name: lib64, hostPath: {path: "LIB64", type: Directory}}
"#;

const VOLUMES: &str = r#"apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: provisioned}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: disks}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  storageClassName: disks
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Mi}
  local: {path: "DISK"}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-1]}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: prepared}
spec: {storageClassName: disks, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;

/// `NAME` is also the name of its claim.
const POD: &str = r#"apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  schedulerName: second
  terminationGracePeriodSeconds: 1
  containers:
  - {name: c, image: "skiff.local/demo-web:1", volumeMounts: [{name: data, mountPath: /data}]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: NAME}}]
"#;

mod release_check {
    use skiff_e2e::cluster::Cluster;
    use skiff_e2e::{TIMEOUT, programs};

    use super::*;

    #[test]
    #[ignore = "needs kube-scheduler: run ./dev test --release-checks"]
    fn kube_scheduler_binds_pods_with_volumes() {
        let program = programs::path("kube-scheduler").canonicalize().expect("the program");
        let cluster = Cluster::with_images("scheduler");
        let lib64 = if std::path::Path::new("/lib64").exists() { "/lib64" } else { "/lib" };
        let manifest = SCHEDULER.replace("LIB64", lib64);
        cluster.apply(&manifest.replace("PROGRAM", &program.display().to_string()));
        let ready = "{.status.containerStatuses[0].ready}";
        cluster.wait_field(&["pod", "second", "-n", "hub"], ready, "true", TIMEOUT);

        let disk = cluster.path("disk");
        std::fs::create_dir(&disk).expect("a directory");
        cluster.apply(&VOLUMES.replace("DISK", &disk.display().to_string()));
        for name in ["provisioned", "prepared", "missing"] {
            cluster.apply(&POD.replace("NAME", name));
        }
        for name in ["provisioned", "prepared"] {
            cluster.wait_field(&["pod", name], "{.status.phase}", "Running", TIMEOUT);
            cluster.skiff(&["exec", name, "--", "sh", "-c", "echo kept > /data/note"]);
            cluster.wait_described(&["pod", name], "Successfully assigned");
        }
        assert_eq!(std::fs::read_to_string(disk.join("note")).expect("the note"), "kept\n");
        let reason = "{.status.conditions[0].reason}";
        cluster.wait_field(&["pod", "missing"], reason, "Unschedulable", TIMEOUT);

        let log = cluster.skiff(&["logs", "second", "-n", "hub"]);
        // These are about the pod without a claim, and about the scheduler's own metrics options.
        let expected = ["PostFilter", "manifest file is empty"];
        let mut errors = log.lines().filter(|line| line.starts_with('E'));
        assert!(errors.all(|line| expected.iter().any(|text| line.contains(text))), "{log}");
    }
}
