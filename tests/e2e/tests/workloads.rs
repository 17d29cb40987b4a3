//! The examples of workloads with real containers: a StatefulSet in its order and with its names,
//! updated in parts, and a DaemonSet that follows its node; the server is killed in the middle. And pods that follow
//! metrics of somebody else's.

use std::process::Child;
use std::time::Duration;

use skiff_e2e::cluster::{Cluster, root};
use skiff_e2e::eventually;
use skiff_kit::pki::{Ca, Request};

const SOON: Duration = Duration::from_secs(120);
const NAMES: &str = "db-0 db-1 db-2";

#[test]
fn pods_in_a_row_and_a_pod_on_every_node() {
    let mut cluster = Cluster::with_images("workloads");
    for name in ["2-database.yaml", "3-collector.yaml"] {
        let example = std::fs::read_to_string(root().join("examples/shop").join(name));
        cluster
            .apply(&example.expect("an example").replace("namespace: shop", "namespace: default"));
    }
    they_come_in_order_with_their_names(&cluster);
    somebody_looks_into_a_pod(&cluster);
    a_daemon_follows_its_node(&cluster);
    a_part_is_updated(&cluster);
    the_rest_is_updated_through_a_kill(&mut cluster);
    what_was_before_comes_back(&cluster);
    they_go_from_the_end(&cluster);
}

/// One field of all pods of the set, in the order of their names.
fn of_all(cluster: &Cluster, field: &str) -> String {
    let path = format!("jsonpath={{.items[*]{field}}}");
    cluster.skiff(&["get", "pods", "-l", "app=db", "-o", &path])
}

fn rolled_out(cluster: &Cluster, what: &str) -> String {
    cluster.skiff(&["rollout", "status", what, "--timeout", "120s"])
}

fn they_come_in_order_with_their_names(cluster: &Cluster) {
    cluster.wait_field(&["statefulset", "db"], "{.status.readyReplicas}", "3", SOON);
    assert_eq!(of_all(cluster, ".metadata.name"), NAMES);
    assert_eq!(of_all(cluster, ".spec.hostname"), NAMES);
    assert_eq!(of_all(cluster, r".metadata.labels.apps\.kubernetes\.io/pod-index"), "0 1 2");
    let created = of_all(cluster, ".metadata.creationTimestamp");
    let ready = of_all(cluster, r#".status.conditions[?(@.type=="Ready")].lastTransitionTime"#);
    let [created, ready] =
        [&created, &ready].map(|times| times.split_whitespace().collect::<Vec<_>>());
    assert_eq!((created.len(), ready.len()), (3, 3), "created {created:?}, ready {ready:?}");
    // Times of one zone and width, so that their texts compare as they do.
    assert!(ready[0] <= created[1] && ready[1] <= created[2], "{ready:?}, {created:?}");
    assert_eq!(cluster.skiff(&["exec", "db-1", "--", "hostname"]).trim(), "db-1");
}

/// As `kubectl debug` does: a container beside those that run, among the processes of one of them.
fn somebody_looks_into_a_pod(cluster: &Cluster) {
    let look = r#"{"spec":{"ephemeralContainers":[{"name":"look","image":"skiff.local/demo-web:1",
        "targetContainerName":"db","command":["sh","-c","hostname; cat /proc/1/cmdline"]}]}}"#;
    cluster.skiff(&["patch", "pod", "db-1", "--subresource", "ephemeralcontainers", "-p", look]);
    let ended = "{.status.ephemeralContainerStatuses[0].state.terminated.reason}";
    cluster.wait_field(&["pod", "db-1"], ended, "Completed", SOON);
    let seen = cluster.skiff(&["logs", "db-1", "-c", "look"]);
    assert!(
        seen.starts_with("db-1\n") && seen.contains("httpd"),
        "its name and its processes: {seen}"
    );
    cluster.wait_field(&["statefulset", "db"], "{.status.readyReplicas}", "3", SOON);
}

fn a_daemon_follows_its_node(cluster: &Cluster) {
    let text = rolled_out(cluster, "daemonset/collector");
    assert!(text.contains("daemon set \"collector\" successfully rolled out"), "{text}");
    let scheduled = |wanted: &str| {
        let path = "{.status.desiredNumberScheduled}/{.status.numberAvailable}";
        cluster.wait_field(&["daemonset", "collector"], path, wanted, SOON);
    };
    scheduled("1/1");
    let disk = r#"{"spec":{"template":{"spec":{"nodeSelector":{"disk":"ssd"}}}}}"#;
    cluster.skiff(&["patch", "daemonset", "collector", "-p", disk]);
    scheduled("0/");
    eventually("its pod is gone", SOON, || {
        let pods = cluster.skiff(&["get", "pods", "-l", "app=collector", "-o", "name"]);
        if pods.is_empty() { Ok(()) } else { Err(pods) }
    });
    cluster.skiff(&["label", "node", "node-1", "disk=ssd"]);
    scheduled("1/1");
}

fn a_part_is_updated(cluster: &Cluster) {
    let partition =
        r#"{"spec":{"updateStrategy":{"type":"RollingUpdate","rollingUpdate":{"partition":2}}}}"#;
    cluster.skiff(&["patch", "statefulset", "db", "-p", partition]);
    cluster.skiff(&["set", "image", "statefulset/db", "db=skiff.local/demo-web:2"]);
    let text = rolled_out(cluster, "statefulset/db");
    assert!(text.contains("partitioned roll out complete: 1 new pods"), "{text}");
    let images = of_all(cluster, ".spec.containers[0].image").replace("skiff.local/demo-web:", "");
    assert_eq!(images, "1 1 2");
}

fn the_rest_is_updated_through_a_kill(cluster: &mut Cluster) {
    let all = r#"{"spec":{"updateStrategy":{"rollingUpdate":{"partition":0}}}}"#;
    cluster.skiff(&["patch", "statefulset", "db", "-p", all]);
    eventually("db-1 is being replaced", SOON, || {
        let images = of_all(cluster, ".spec.containers[0].image");
        let images = images.replace("skiff.local/demo-web:", "");
        if images == "1 1 2" { Err(images) } else { Ok(()) }
    });
    cluster.kill_server();
    cluster.start_server();
    cluster.wait_ready();
    rolled_out(cluster, "statefulset/db");
    assert_eq!(of_all(cluster, ".metadata.name"), NAMES);
    let images = of_all(cluster, ".spec.containers[0].image").replace("skiff.local/demo-web:", "");
    assert_eq!(images, "2 2 2");
    let revisions = "{.status.currentRevision}";
    let update = cluster.skiff(&["get", "sts", "db", "-o", "jsonpath={.status.updateRevision}"]);
    cluster.wait_field(&["statefulset", "db"], revisions, &update, SOON);
}

fn what_was_before_comes_back(cluster: &Cluster) {
    let history = cluster.skiff(&["rollout", "history", "statefulset/db"]);
    assert!(history.contains("\n1 ") && history.contains("\n2 "), "{history}");
    cluster.skiff(&["rollout", "undo", "statefulset/db"]);
    rolled_out(cluster, "statefulset/db");
    let images = of_all(cluster, ".spec.containers[0].image").replace("skiff.local/demo-web:", "");
    assert_eq!(images, "1 1 1");
}

fn they_go_from_the_end(cluster: &Cluster) {
    cluster.skiff(&["scale", "statefulset/db", "--replicas", "1"]);
    eventually("db-0 alone", SOON, || {
        let names = of_all(cluster, ".metadata.name");
        if names == "db-0" { Ok(()) } else { Err(names) }
    });
    cluster.skiff(&["delete", "statefulset/db", "daemonset/collector"]);
    eventually("no pod is left, and no revision", SOON, || {
        let left = cluster.skiff(&["get", "pods,controllerrevisions", "-o", "name"]);
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
}

/// Ended with the test.
struct Adapter(Child);

impl Drop for Adapter {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

const ADAPTER_PORT: &str = "6500";

/// A program on the host that has metrics, with its APIServices.
fn start_adapter(cluster: &Cluster) -> Adapter {
    let get =
        ["-n", "kube-system", "get", "cm", "extension-apiserver-authentication", "-o", "json"];
    let authentication = cluster.skiff(&get);
    let write = |name: &str, text: &str| std::fs::write(cluster.path(name), text).expect("writes");
    write("authentication.json", &authentication);
    let ca = Ca::load_or_create(&cluster.path("adapter-ca"), "adapter").expect("a CA");
    let names = Request { dns_names: vec!["adapter.default.svc".into()], ..Request::default() };
    let identity = ca.issue(&names, Duration::from_secs(3600)).expect("issues");
    write("adapter.crt", &identity.cert_pem);
    write("adapter.key", &identity.key_pem);
    let mut command = cluster.host.command("python3");
    let script = root().join("tests/e2e/tests/python/adapter.py");
    command.arg(script).arg(cluster.dir.path()).args([&cluster.host.address, ADAPTER_PORT]);
    let adapter = Adapter(command.spawn().expect("python3 starts"));
    // As JSON the text has no line breaks of its own, and YAML reads it.
    let bundle = serde_json::json!({ "bundle": ca.cert_pem }).to_string();
    write("bundle.json", &bundle);
    let encode = "import base64,json,sys; print(base64.b64encode(json.load(open(sys.argv[1]))['bundle'].encode()).decode())";
    let path = cluster.path("bundle.json").display().to_string();
    let bundle = cluster.host.run("python3", &["-c", encode, &path]);
    let bundle = String::from_utf8_lossy(&bundle.stdout).trim().to_owned();
    let service = |version: &str, group: &str| {
        format!(
            "---\n{{apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {{name: {version}.{group}}}, spec: {{group: {group}, version: {version}, \
             groupPriorityMinimum: 100, versionPriority: 100, caBundle: {bundle}, service: {{namespace: default, name: adapter}}}}}}\n"
        )
    };
    cluster.apply(&format!(
        "{}{}---\n{{apiVersion: v1, kind: Service, metadata: {{name: adapter}}, spec: {{ports: [{{port: 443, targetPort: {ADAPTER_PORT}}}]}}}}\n\
         ---\n{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {{name: adapter, labels: {{kubernetes.io/service-name: adapter}}}}, \
         addressType: IPv4, ports: [{{name: '', port: {ADAPTER_PORT}}}], endpoints: [{{addresses: [{}]}}]}}\n",
        service("v1beta2", "custom.metrics.k8s.io"),
        service("v1beta1", "external.metrics.k8s.io"),
        cluster.host.address
    ));
    adapter
}

#[test]
fn pods_follow_what_others_measure() {
    let cluster = Cluster::with_images("metrics");
    let values = |text: &str| std::fs::write(cluster.path("values.json"), text).expect("writes");
    values(r#"{"of-pods-0/load": 30, "load": 20, "queuename=a": 30}"#);
    let _adapter = start_adapter(&cluster);
    for name in ["v1beta2.custom.metrics.k8s.io", "v1beta1.external.metrics.k8s.io"] {
        let path = r#"{.status.conditions[?(@.type=="Available")].reason}"#;
        cluster.wait_field(&["apiservice", name], path, "Passed", SOON);
    }
    let groups = cluster.skiff(&["get", "--raw", "/apis"]);
    assert!(groups.contains("external.metrics.k8s.io/v1beta1"), "{groups}");
    let resources = cluster.skiff(&["get", "--raw", "/apis/custom.metrics.k8s.io/v1beta2"]);
    assert!(resources.contains("pods/load"), "{resources}");
    let metrics = [
        (
            "of-pods",
            "type: Pods, pods: {metric: {name: load}, target: {type: AverageValue, averageValue: 10}}",
        ),
        (
            "of-object",
            "type: Object, object: {describedObject: {apiVersion: v1, kind: Service, name: adapter}, \
             metric: {name: load}, target: {type: AverageValue, averageValue: 10}}",
        ),
        (
            "external",
            "type: External, external: {metric: {name: queue, selector: {matchLabels: {name: a}}}, \
             target: {type: AverageValue, averageValue: 10}}",
        ),
    ];
    for (name, metric) in metrics {
        cluster.apply(&format!(
            "{{apiVersion: apps/v1, kind: StatefulSet, metadata: {{name: {name}}}, spec: {{serviceName: x, podManagementPolicy: Parallel, \
             selector: {{matchLabels: {{app: {name}}}}}, template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{terminationGracePeriodSeconds: 0, \
             containers: [{{name: c, image: 'skiff.local/demo-web:1'}}]}}}}}}}}\n"
        ));
        cluster.wait_field(&["sts", name], "{.status.readyReplicas}", "1", SOON);
        cluster.apply(&format!(
            "{{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {{name: {name}}}, spec: {{maxReplicas: 5, \
             scaleTargetRef: {{apiVersion: apps/v1, kind: StatefulSet, name: {name}}}, \
             behavior: {{scaleDown: {{stabilizationWindowSeconds: 0}}}}, metrics: [{{{metric}}}]}}}}\n"
        ));
    }
    for (name, pods) in [("of-pods", "3"), ("of-object", "2"), ("external", "3")] {
        cluster.wait_field(&["sts", name], "{.spec.replicas}", pods, SOON);
    }
    values(
        r#"{"of-pods-0/load": 1, "of-pods-1/load": 1, "of-pods-2/load": 1, "load": 1, "queuename=a": 1}"#,
    );
    for (name, _) in metrics {
        cluster.wait_field(&["sts", name], "{.spec.replicas}", "1", SOON);
    }
}
