//! Static pods, device plugins and the manifests directory, with a real server and containerd.

use std::path::Path;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::{TIMEOUT, eventually};
use skiff_test_support::device_plugin;

fn write(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().expect("a parent")).expect("the directory");
    std::fs::write(path, text).expect("writes");
}

fn exists(cluster: &Cluster, object: &[&str]) -> bool {
    !cluster.skiff(&[&["get", "--ignore-not-found", "-o", "name"], object].concat()).is_empty()
}

fn wait_gone(cluster: &Cluster, object: &[&str]) {
    eventually(&format!("{object:?} is gone"), TIMEOUT, || {
        if exists(cluster, object) { Err("it exists".into()) } else { Ok(()) }
    });
}

const STATIC_POD: &str = r#"apiVersion: v1
kind: Pod
metadata: {name: static, labels: {app: static}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: "skiff.local/demo-web:1"
    command: [sh, -c, "echo started; sleep 3600"]
"#;

const POLICY: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {app: static}}}
";

#[test]
fn a_static_pod_has_logs_exec_and_events_through_its_mirror_pod() {
    let mut cluster = Cluster::with_images("static");
    // With a policy, a pod starts only once the policy controller has recognized it.
    cluster.apply(POLICY);
    let file = cluster.path("data/kubelet/pod-manifests/static.yaml");
    write(&file, STATIC_POD);
    let pod = ["pod", "static-node-1"];
    cluster.wait_field(
        &pod,
        "{.status.phase} {.metadata.ownerReferences[0].kind}",
        "Running Node",
        TIMEOUT,
    );
    eventually("the log", TIMEOUT, || match cluster.skiff(&["logs", pod[1]]) {
        log if log == "started\n" => Ok(()),
        log => Err(log),
    });
    cluster.wait_described(&pod, "Container started");
    cluster.skiff(&["exec", pod[1], "--", "sh", "-c", "echo first > /dev/shm/run"]);
    // Charts that are written for kubeadm select the empty value.
    let role = "node-role.kubernetes.io/control-plane=";
    cluster.skiff(&["label", "node", "node-1", "--overwrite", role]);

    cluster.stop_server();
    cluster.start_server();
    cluster.wait_ready();
    eventually("exec in the same container", TIMEOUT, || {
        let done = cluster.try_skiff(&["exec", pod[1], "--", "cat", "/dev/shm/run"]);
        if done.stdout == b"first\n" { Ok(()) } else { Err(format!("{done:?}")) }
    });

    std::fs::remove_file(file).expect("removes");
    wait_gone(&cluster, &pod);
    assert!(exists(&cluster, &["nodes", "--selector", role]));
}

const DEVICE_POD: &str = r#"apiVersion: v1
kind: Pod
metadata: {name: user}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: "skiff.local/demo-web:1"
    resources: {limits: {example.com/widget: 1}}
    volumeMounts: [{name: plugins, mountPath: /var/lib/kubelet/device-plugins}]
  volumes:
  - {name: plugins, hostPath: {path: /var/lib/kubelet/device-plugins, type: Directory}}
"#;

#[test]
fn a_pod_is_scheduled_once_a_plugin_offers_its_device() {
    let cluster = Cluster::with_images("devices");
    cluster.apply(DEVICE_POD);
    cluster.wait_described(&["pod", "user"], "Insufficient example.com/widget");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dir = cluster.path("data/kubelet/device-plugins");
    let _plugin = runtime.block_on(device_plugin::Plugin::start(&dir, &["a"]));
    cluster.wait_field(&["pod", "user"], "{.status.phase}", "Running", TIMEOUT);
    let script = "test -c /dev/widget-a && : < /dev/widget-a && test -S /var/lib/kubelet/device-plugins/kubelet.sock && echo $WIDGETS";
    assert_eq!(cluster.skiff(&["exec", "user", "--", "sh", "-c", script]), "a\n");

    for method in ["List", "GetAllocatableResources"] {
        let socket = cluster.path("data/kubelet/pod-resources/kubelet.sock");
        let script = format!(
            "head -c5 /dev/zero | curl -s --noproxy '*' --http2-prior-knowledge --data-binary @- \
             --unix-socket {socket:?} http://localhost/v1.PodResourcesLister/{method}"
        );
        let reply = cluster.host.run("sh", &["-c", &script]);
        assert!(reply.stdout.ends_with(b"\x0a\x12example.com/widget\x12\x01a"), "{reply:?}");
    }
}

const CRD: &str = r#"apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
"#;

const WIDGET: &str =
    "apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: small, namespace: shop}\nsize: 1\n";

const DATA: &str = r#"{apiVersion: v1, kind: Namespace, metadata: {name: db}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: owner}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: owned},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: scratch, annotations: {skiff.dev/prune: "true"}},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
"#;

fn config_map(name: &str, value: &str) -> String {
    format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{key: {value}}}\n---\n"
    )
}

#[test]
fn manifests_are_applied_in_order_and_pruned() {
    let mut cluster = Cluster::start_in("addons", &["--disable-agent"], |dir| {
        write(&dir.join("data/manifests/a-widget.yml"), WIDGET);
        write(&dir.join("data/manifests/z/base.yaml"), CRD);
    });
    let (widget, maps) =
        (["widget", "small", "-n", "shop"], cluster.path("data/manifests/maps.yaml"));
    cluster.wait_field(&widget, "{.size}", "1", TIMEOUT);

    write(&maps, &[config_map("one", "a"), config_map("two", "a")].concat());
    cluster.wait_field(&["configmap", "two"], "{.data.key}", "a", TIMEOUT);
    let data = cluster.path("data/manifests/data.yaml");
    write(&data, DATA);
    cluster.wait_field(&["pvc", "scratch"], "{.metadata.name}", "scratch", TIMEOUT);
    let uid = |object: &str| cluster.skiff(&["get", object, "-o", "jsonpath={.metadata.uid}"]);
    let owner = format!(
        r#"{{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": "{}"}}"#,
        uid("configmap/owner")
    );
    cluster.skiff(&[
        "patch",
        "pvc",
        "owned",
        "-p",
        &format!(r#"{{"metadata": {{"ownerReferences": [{owner}]}}}}"#),
    ]);

    // The second change shows that the pass of the first has ended.
    for value in ["b", "c"] {
        write(&maps, &config_map("one", value));
        cluster.wait_field(&["configmap", "one"], "{.data.key}", value, TIMEOUT);
    }
    assert!(exists(&cluster, &["configmap", "two"]));

    cluster.stop_server();
    std::fs::remove_file(cluster.path("data/manifests/a-widget.yml")).expect("removes");
    std::fs::remove_file(&data).expect("removes");
    cluster.start_server();
    cluster.wait_ready();
    for object in [&widget[..], &["configmap", "two"], &["pvc", "scratch"]] {
        wait_gone(&cluster, object);
    }
    assert!(exists(&cluster, &["configmap", "one"]) && exists(&cluster, &["namespace", "shop"]));
    let wait_kept = |expected: &[&str]| {
        eventually("the kept objects", TIMEOUT, || {
            let status =
                String::from_utf8_lossy(&cluster.try_skiff(&["status"]).stdout).into_owned();
            let kept =
                status.lines().filter_map(|line| line.trim().strip_suffix(" (was in data.yaml)"));
            if kept.eq(expected.iter().copied()) { Ok(()) } else { Err(status) }
        });
    };
    wait_kept(&[
        "configmaps/owner -n default",
        "namespaces/db",
        "persistentvolumeclaims/owned -n default",
    ]);
    cluster.skiff(&["annotate", "namespace", "db", "skiff.dev/prune=false"]);
    cluster.skiff(&["delete", "pvc", "owned"]);
    wait_kept(&["configmaps/owner -n default"]);
    write(&data, DATA);
    wait_kept(&[]);
}

#[test]
fn errors_and_other_servers_keep_manifests_from_being_pruned() {
    let cluster = Cluster::start_with("addon-errors", &["--disable-agent"]);
    let maps = cluster.path("data/manifests/maps.yaml");
    let wait_event = |reason: &str| {
        eventually(reason, TIMEOUT, || {
            let events = cluster.skiff(&["get", "events"]);
            let found =
                events.lines().any(|line| line.contains(reason) && line.contains("maps.yaml"));
            if found { Ok(()) } else { Err(events) }
        });
    };
    let owner = r"{.metadata.annotations.manifests\.skiff\.io/node-1}";
    write(&maps, &[config_map("shared", "a"), config_map("own", "a")].concat());
    cluster.wait_field(&["configmap", "own"], owner, "maps.yaml", TIMEOUT);
    cluster.skiff(&["annotate", "configmap", "shared", "manifests.skiff.io/node-2=maps.yaml"]);

    // Errors are reported at the end of a pass, so each Event shows that nothing was pruned.
    write(&maps, "kind: [");
    wait_event("InvalidManifest");
    assert!(exists(&cluster, &["configmap", "own"]));
    write(&maps, &config_map("other", "a").replace("ConfigMap", "ConfigMpa"));
    wait_event("ApplyManifestFailed");
    assert!(exists(&cluster, &["configmap", "own"]));

    std::fs::remove_file(maps).expect("removes");
    wait_gone(&cluster, &["configmap", "own"]);
    let summary = format!("{{.metadata.name}}{owner}");
    cluster.wait_field(&["configmap", "shared"], &summary, "shared", TIMEOUT);
}
