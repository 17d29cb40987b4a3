//! What `skiff why` and `skiff trace` say about packets that a node drops, and that it drops no allowed ones.

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;
use skiff_e2e::machines::Machines;

use super::{SOON, all_ready, field, from_pod, pod};

const LABEL: &str = "skiff.dev/pod-routing=allowed";

fn output(cluster: &Cluster, args: &[&str]) -> String {
    String::from_utf8_lossy(&cluster.try_skiff(args).stdout).into_owned()
}

#[test]
fn the_source_address_check_is_named_with_its_label() {
    let cluster = Cluster::with_images("filtered");
    let capability = "securityContext: {capabilities: {add: [NET_ADMIN]}}\n    readinessProbe";
    cluster.apply(
        &(pod("client", "node-1") + &pod("vpn", "node-1").replace("readinessProbe", capability)),
    );
    all_ready(&cluster, &["client", "vpn"]);
    let gateway = field(&cluster, &["pod", "vpn"], "{.status.podIP}");
    eventually("ordinary traffic", SOON, || {
        from_pod(&cluster, "client", &format!("http://{gateway}:8080/name"))
    });
    let why = output(&cluster, &["why"]);
    assert!(!why.contains(LABEL), "the pods' own broadcasts do not count: {why}");

    cluster.skiff(&["exec", "vpn", "--", "ip", "addr", "add", "100.64.0.2/32", "dev", "lo"]);
    let route = cluster.host.run("ip", &["route", "add", "100.64.0.0/24", "via", &gateway]);
    assert!(route.status.success(), "{route:?}");
    let trace = output(&cluster, &["trace", "100.64.0.2:8080", "--from", "pod/client", "--live"]);
    assert!(trace.contains("pod default/vpn") && trace.contains(LABEL), "{trace}");
    let why = output(&cluster, &["why", "pod/vpn"]);
    assert!(why.contains("source address check") && why.contains(LABEL), "{why}");

    cluster.skiff(&["label", "namespace", "default", LABEL]);
    eventually("the routed address", SOON, || {
        from_pod(&cluster, "client", "http://100.64.0.2:8080/name")
    });
    let why = output(&cluster, &["why", "pod/vpn"]);
    assert!(!why.contains(LABEL), "{why}");
}

#[test]
fn a_pods_address_is_published_before_it_starts_and_no_policy_is_blamed() {
    let machines = Machines::start(1, &[]);
    let cluster = &machines.server;
    cluster.apply(&pod("db", "node-2"));
    cluster.apply(
        "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: db}, spec: {
  podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: report}}}]}]}}",
    );
    all_ready(cluster, &["db"]);
    let address = field(cluster, &["pod", "db"], "{.status.podIP}");
    cluster.apply(&format!(
        "{{apiVersion: batch/v1, kind: Job, metadata: {{name: report}}, spec: {{completions: 9, parallelism: 3, backoffLimit: 0,
  template: {{metadata: {{labels: {{app: report}}}}, spec: {{nodeName: node-1, restartPolicy: Never,
    containers: [{{name: c, image: 'skiff.local/demo-web:1', command: [wget, -qO-, 'http://{address}:8080/name']}}]}}}}}}}}"
    ));
    cluster.wait_field(&["job", "report"], "{.status.succeeded}", "9", SOON);
    let why = output(cluster, &["why"]);
    assert!(!why.contains("blocks connections"), "{why}");
}
