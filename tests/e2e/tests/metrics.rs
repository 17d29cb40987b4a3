//! Scraping a node: who may read what on the kubelet's port, and what the metrics contain.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::process::Child;

use serde_json::{Value, json};
use skiff_e2e::cluster::Cluster;
use skiff_e2e::{TIMEOUT, eventually, programs};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};

/// The role has those rules of the `prometheus` Helm chart that these scrapes use.
const MANIFEST: &str = r#"apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules:
- {apiGroups: [""], resources: [nodes, nodes/metrics, services, endpoints, pods], verbs: [get, list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list, watch]}
- {nonResourceURLs: [/metrics], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: default}]
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  serviceAccountName: prometheus
  terminationGracePeriodSeconds: 0
  initContainers: [{name: init, image: "skiff.local/demo-web:1", command: [cat, /dev/null]}]
  volumes: [{name: disk, emptyDir: {}}, {name: memory, emptyDir: {medium: Memory}}]
  containers:
  - name: app
    image: skiff.local/demo-web:1
    resources: {requests: {cpu: 10m}, limits: {cpu: 500m, memory: 64Mi}}
    volumeMounts: [{name: disk, mountPath: /disk}, {name: memory, mountPath: /memory}]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
"#;

/// A cluster with a running pod, whose token and CA are copied to the files `token` and `ca.crt`.
fn start(purpose: &str) -> Cluster {
    let cluster = Cluster::with_images(purpose);
    cluster.apply(MANIFEST);
    cluster.wait_field(&["pod", "web"], "{.status.containerStatuses[0].ready}", "true", TIMEOUT);
    for name in ["token", "ca.crt"] {
        let path = format!("/var/run/secrets/kubernetes.io/serviceaccount/{name}");
        let content = cluster.skiff(&["exec", "web", "--", "cat", &path]);
        std::fs::write(cluster.path(name), content).expect("write");
    }
    cluster
}

/// Requests a path on the kubelet's port. Returns the status code, and the headers with the body.
fn kubelet(cluster: &Cluster, path: &str, args: &[&str]) -> (u16, String) {
    let mut curl = cluster.host.command("curl");
    curl.args(["-sSi", "--noproxy", "*", "--max-time", "60", "-w", "\n%{http_code}", "--cacert"]);
    curl.arg(cluster.path("ca.crt")).args(args);
    let output = curl.arg(format!("https://{}:10250{path}", cluster.host.address)).output();
    let output = output.expect("curl starts");
    let text = String::from_utf8_lossy(&output.stdout);
    let (response, code) = text.rsplit_once('\n').expect("a status code");
    let error = String::from_utf8_lossy(&output.stderr);
    (code.parse().expect("a status code"), format!("{response}{error}"))
}

#[test]
fn a_node_serves_its_metrics_to_authorized_clients() {
    let cluster = start("metrics");
    a_metrics_token_reads_only_metrics(&cluster);
    a_certificate_works_until_it_is_revoked(&cluster);
    the_pages_describe_the_pod(&cluster);
    the_summary_has_disk_usage(&cluster);
    the_cri_socket_describes_the_pod(&cluster);
}

/// Requests are encoded by hand, because neither Debian nor conda-forge has crictl.
fn the_cri_socket_describes_the_pod(cluster: &Cluster) {
    let (socket, file) = (cluster.path("run/cri.sock"), cluster.path("request"));
    assert_eq!(socket.metadata().expect("a socket").mode() & 0o777, 0o600);
    let field = |n: u8, value: &str| {
        format!("{}{}{value}", (n << 3 | 2) as char, value.len() as u8 as char)
    };
    let check = |method: &str, request: &str, wanted: &str, is_expected: bool| {
        std::fs::write(&file, [&[0, 0, 0, 0, request.len() as u8], request.as_bytes()].concat())
            .expect("write");
        let mut curl = cluster.host.command("curl");
        curl.args(["-si", "--noproxy", "*", "--http2-prior-knowledge", "--unix-socket"])
            .arg(&socket);
        curl.args(["--data-binary", &format!("@{}", file.display())]);
        let package = if method.contains('.') { "containerd.services" } else { "runtime.v1" };
        curl.args(["-H", "Content-Type: application/grpc", "-H", "Host: /run/skiff/cri.sock"]);
        let output = curl.arg(format!("http://localhost/{package}.{method}")).output();
        let text = String::from_utf8_lossy(&output.expect("curl starts").stdout).into_owned();
        assert_eq!(text.contains(wanted), is_expected, "{method}: {wanted} in {text}");
    };
    let id = cluster.skiff(&[
        "get",
        "pod",
        "web",
        "-ojsonpath={.status.containerStatuses[0].containerID}",
    ]);
    let id = id.trim().trim_start_matches("containerd://");
    for name in ["app", "init"] {
        let label = field(1, "io.kubernetes.container.name") + &field(2, name);
        check("RuntimeService/ListContainers", &field(1, &field(4, &label)), id, name == "app");
    }
    let verbose = field(1, &id[..8]) + "\x10\x01";
    for wanted in ["/app/0.log", r#"cri.sandbox-name":"web"#, r#"v2.group":""#] {
        check("RuntimeService/ContainerStatus", &verbose, wanted, true);
    }
    // The shim's group is the sandbox, not the container.
    check("RuntimeService/ContainerStatus", &verbose, &format!(r#"v2.group":"{id}"#), false);
    check("RuntimeService/PodSandboxStatus", &verbose, "grpc-status: 5", true);
    check("RuntimeService/ListPodSandbox", "", &field(1, "web"), true);
    check("RuntimeService/ListContainerStats", "", id, true);
    check("RuntimeService/StopContainer", "", "read-only", true);
    check("containers.v1.Containers/List", "", id, true);
    for method in
        ["containers.v1.Containers/Delete", "tasks.v1.Tasks/Exec", "content.v1.Content/Write"]
    {
        check(method, "", "read-only", true);
    }
    check("ImageService/ListImages", "", &field(2, "skiff.local/demo-web:1"), true);

    // Security agents block a shim while they look up its containers.
    let bundle = cluster.path("run/containerd/io.containerd.runtime.v2.task/skiff").join(id);
    let signal_shim = |name: &str| {
        let script = format!("kill -{name} $(ps -o ppid= -p $(cat {bundle:?}/init.pid))");
        assert!(cluster.host.run("sh", &["-c", &script]).status.success());
    };
    signal_shim("STOP");
    let is_running = field(1, &field(2, "\x08\x01"));
    let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        check("RuntimeService/ListContainers", &is_running, id, true);
        check("RuntimeService/ContainerStatus", &field(1, id), "/app/0.log", true);
    }));
    // The cleanup needs the shim, also after a failure.
    signal_shim("CONT");
    checked.expect("the CRI answers without the shim");
}

fn a_metrics_token_reads_only_metrics(cluster: &Cluster) {
    let bearer = |token: &str| format!("Authorization: Bearer {}", token.trim());
    let scraper = bearer(&std::fs::read_to_string(cluster.path("token")).expect("a token"));
    let check = |header: &str, path: &str, expected: u16| {
        for version in ["--http1.1", "--http2"] {
            let (code, response) = kubelet(cluster, path, &[version, "--path-as-is", "-H", header]);
            assert_eq!(code, expected, "{version} {path}: {response}");
            let (code, head) = kubelet(cluster, path, &[version, "--path-as-is", "-IH", header]);
            assert!(code == expected && !head.contains("curl:"), "HEAD {version} {path}: {head}");
        }
    };
    for path in ["/metrics", "/metrics/cadvisor", "/metrics/probes", "/metrics/slis"] {
        check(&scraper, path, 200);
    }
    for path in ["/logs/pods/", "/pods", "/stats/summary", "/healthz", "/a-new-route"] {
        check(&scraper, path, 403);
    }
    check(&scraper, "/metrics/../logs/pods/", 404);
    assert_eq!(kubelet(cluster, "/metrics", &["-XPOST", "-H", &scraper]).0, 405);
    for method in ["Exec", "Logs"] {
        let args = ["--http2", "-XPOST", "-H", "Content-Type: application/grpc", "-H", &scraper];
        let (_, response) = kubelet(cluster, &format!("/skiff.node.v1.Node/{method}"), &args);
        assert!(response.contains("grpc-status: 7\r"), "{response}");
    }

    check("Accept: */*", "/metrics", 401);
    check(&bearer("invalid"), "/metrics", 401);
    let token = cluster.skiff(&["create", "token", "prometheus", "--audience", "other"]);
    check(&bearer(&token), "/metrics", 401);
    check(&bearer(&cluster.skiff(&["create", "token", "default"])), "/metrics", 403);
}

fn a_certificate_works_until_it_is_revoked(cluster: &Cluster) {
    let ca = Ca::load_or_create(&cluster.path("data/tls"), "cluster-ca").expect("the CA");
    let organization = Some("system:masters".into());
    let request = Request { common_name: "jane".into(), organization, ..Request::default() };
    let issued = ca.issue(&request, LEAF_LIFETIME).expect("a certificate");
    let path = cluster.path("jane.pem").display().to_string();
    std::fs::write(&path, [&*issued.cert_pem, &issued.key_pem].concat()).expect("write");
    let (code, response) = kubelet(cluster, "/pods", &["--cert", &path]);
    assert_eq!(code, 200, "{response}");
    cluster.skiff(&["cert", "revoke", "jane"]);
    eventually("the revocation", TIMEOUT, || {
        match kubelet(cluster, "/healthz", &["--cert", &path]) {
            (403, _) => Ok(()),
            (_, response) => Err(response),
        }
    });
}

/// Asserts that the page has no duplicate series, and a positive sample for each of `expected`,
/// which is a metric's name followed by parts of its labels.
fn check_page(cluster: &Cluster, path: &str, expected: &[&str]) {
    eventually(path, TIMEOUT, || {
        let page = cluster.skiff(&["get", "--raw", path]);
        let lines = page.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let mut samples = std::collections::BTreeMap::new();
        for (series, value) in lines.map(|line| line.rsplit_once(' ').expect("a value")) {
            let value: f64 = value.parse().expect("a number");
            assert!(samples.insert(series, value).is_none(), "{series} appears twice");
        }
        let is_missing = |wanted: &&&str| {
            let (name, labels) = wanted.split_once(' ').unwrap_or((wanted, ""));
            !samples.iter().any(|(series, value)| {
                series.split('{').next() == Some(name)
                    && labels.split(' ').all(|label| series.contains(label))
                    && *value > 0.0
            })
        };
        expected
            .iter()
            .find(is_missing)
            .map_or(Ok(()), |wanted| Err(format!("no {wanted} in\n{page}")))
    });
}

fn the_pages_describe_the_pod(cluster: &Cluster) {
    let get = |path: &str| -> Value {
        let page = cluster.skiff(&["get", "--raw", &format!("/api/v1/nodes/node-1/proxy/{path}")]);
        serde_json::from_str(&page).expect("JSON")
    };
    assert_eq!(get("configz")["kubeletconfig"]["maxPods"], 110);
    let containers = json!([{"name": "app", "image": "skiff.local/demo-web:1"}]);
    assert_eq!(get("runningpods/")["items"][0]["spec"]["containers"], containers);
    let node = |path: &str| format!("/api/v1/nodes/node-1/proxy/metrics{path}");
    let cadvisor = [
        r#"container_cpu_usage_seconds_total container="app" image="skiff.local/demo-web:1" pod="web""#,
        r#"container_cpu_usage_seconds_total id="/""#,
        r#"container_cpu_cfs_periods_total container="app""#,
        r#"container_memory_working_set_bytes container="app" namespace="default""#,
        r#"container_memory_working_set_bytes container="" image="" pod="web""#,
        r#"container_spec_memory_limit_bytes container="app""#,
        r#"container_network_receive_bytes_total pod="web" interface="eth0" /pause:1""#,
        "machine_cpu_cores",
    ];
    check_page(cluster, &node("/cadvisor"), &cadvisor);
    let probes = [r#"prober_probe_total pod="web" probe_type="Readiness" result="successful""#];
    check_page(cluster, &node("/probes"), &probes);
    let kubelet = [
        r#"kubelet_node_name node="node-1""#,
        "kubelet_running_pods",
        r#"kubelet_container_log_filesystem_used_bytes container="app""#,
        r#"kubelet_terminated_containers_total "init_container" exit_code="0" "Completed""#,
        r#"kubelet_running_containers "running""#,
        "kubelet_pod_start_duration_seconds_count",
        r#"kubelet_pod_worker_duration_seconds_count "create""#,
        r#"kubelet_runtime_operations_total "start_container""#,
        r#"kubelet_cgroup_manager_duration_seconds_count "create""#,
        r#"storage_operation_duration_seconds_count "kubernetes.io/projected""#,
        r#"volume_manager_total_volumes "actual_state_of_world""#,
        "kubelet_certificate_manager_server_ttl_seconds",
        "process_resident_memory_bytes",
    ];
    check_page(cluster, &node(""), &kubelet);
    let api_server = [
        r#"apiserver_request_sli_duration_seconds_bucket scope="resource" le="1""#,
        "apiserver_client_certificate_expiration_seconds_count",
        "kubernetes_build_info",
    ];
    check_page(cluster, "/metrics", &api_server);
    check_page(cluster, "/metrics/slis", &[r#"kubernetes_healthcheck "etcd" "readyz""#]);
}

fn the_summary_has_disk_usage(cluster: &Cluster) {
    // If one of these measured the disk, the cache would hide the files that are written next.
    let path = "/api/v1/nodes/node-1/proxy/stats/summary";
    for path in [&format!("{path}?only_cpu_and_memory=true"), "/apis/metrics.k8s.io/v1beta1/pods"] {
        cluster.skiff(&["get", "--raw", path]);
    }
    let write =
        "w() { dd if=/dev/urandom of=$1/f bs=1M count=$2; }; w /tmp 1 && w /disk 2 && w /memory 4";
    cluster.skiff(&["exec", "web", "--", "sh", "-c", write]);
    eventually("the disk usage", TIMEOUT, || {
        let text = cluster.skiff(&["get", "--raw", path]);
        let summary: Value = serde_json::from_str(&text).expect("JSON");
        let (pod, app) = (&summary["pods"][0], &summary["pods"][0]["containers"][0]);
        let volumes = pod["volume"].as_array().expect("volumes");
        let volume = |name: &str| volumes.iter().find(|v| v["name"] == name).expect(name);
        let used = |stats: &Value| stats["usedBytes"].as_u64().ok_or_else(|| text.clone());
        for (stats, mib) in [
            (&app["rootfs"], 1),
            (volume("disk"), 2),
            (volume("memory"), 4),
            (&pod["ephemeral-storage"], 3),
            (&app["logs"], 0),
        ] {
            assert_eq!(used(stats)? >> 20, mib, "{text}");
        }
        assert!(
            (1 << 20..1 << 30).contains(&used(&summary["node"]["runtime"]["imageFs"])?),
            "{text}"
        );
        let memory = |key| app["memory"][key].as_u64().expect(key);
        assert_eq!(memory("availableBytes") + memory("workingSetBytes"), 64 << 20);
        Ok(())
    });
}

struct Prometheus(Child);

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The jobs are those of the `prometheus` Helm chart, but always verify the serving certificate.
#[test]
#[ignore = "needs Prometheus: run ./dev test --all"]
fn prometheus_discovers_and_scrapes_the_node_with_a_service_account_token() {
    let program = programs::path("prometheus");
    let cluster = start("prometheus");
    let tls = json!({"ca_file": cluster.path("ca.crt")});
    let authorization = json!({"credentials_file": cluster.path("token")});
    let api_server = format!("https://{}:6443", cluster.host.address);
    let job = |name: &str, role: &str, path: &str| {
        json!({
            "job_name": name, "scheme": "https", "metrics_path": path,
            "tls_config": tls, "authorization": authorization,
            "kubernetes_sd_configs": [{
                "role": role, "api_server": api_server, "tls_config": tls, "authorization": authorization,
            }],
        })
    };
    let mut api = job("apiserver", "endpointslice", "/metrics");
    api["relabel_configs"] = json!([{
        "action": "keep", "regex": "default;kubernetes;https",
        "source_labels": [
            "__meta_kubernetes_namespace", "__meta_kubernetes_service_name",
            "__meta_kubernetes_endpointslice_port_name",
        ],
    }]);
    let jobs = [
        api,
        job("kubelet", "node", "/metrics"),
        job("cadvisor", "node", "/metrics/cadvisor"),
        job("probes", "node", "/metrics/probes"),
    ];
    let config = json!({"global": {"scrape_interval": "2s"}, "scrape_configs": jobs});
    std::fs::write(cluster.path("prometheus.yaml"), config.to_string()).expect("write");
    let mut command = cluster.host.command(&program.to_string_lossy());
    command.arg("--config.file").arg(cluster.path("prometheus.yaml"));
    command.arg("--storage.tsdb.path").arg(cluster.path("tsdb"));
    command.args(["--web.listen-address", "127.0.0.1:9090"]);
    command.stderr(File::create(cluster.path("prometheus.log")).expect("a log file"));
    let _prometheus = Prometheus(command.spawn().expect("Prometheus starts"));

    let get = |path: &str, args: &[&str]| {
        let url = format!("http://127.0.0.1:9090/api/v1/{path}");
        let output = cluster.host.run("curl", &[&["-s", "--noproxy", "*", &url], args].concat());
        serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default()
    };
    for query in [
        "sum(up) == 4",
        r#"irate(container_cpu_usage_seconds_total{image!="",pod="web"}[5m])"#,
        r#"container_spec_memory_limit_bytes{container="app"} == 64 * 2^20"#,
        r#"kubelet_running_pods{instance="node-1"} == 1"#,
        r#"prober_probe_total{pod="web",result="successful"} > 0"#,
        r#"apiserver_request_sli_duration_seconds_bucket{verb="LIST",scope="cluster",le=~"30(\\.0)?"}"#,
    ] {
        eventually(query, TIMEOUT, || {
            let response = get("query", &["--data-urlencode", &format!("query={query}")]);
            if !response["data"]["result"][0].is_null() {
                return Ok(());
            }
            let log = std::fs::read_to_string(cluster.path("prometheus.log")).unwrap_or_default();
            Err(format!("{response}\n{}\n{log}", get("targets?state=active", &[])))
        });
    }
}
