//! Helm takes a release of `chart/` through its life. It runs in a pod, by client-go's in-cluster
//! configuration, with a service account that is the administrator of one namespace.

use std::time::Duration;

use serde_json::Value;
use skiff_e2e::cluster::{Cluster, root};
use skiff_e2e::programs;

const SOON: Duration = Duration::from_secs(120);

const HELM: &str = r#"apiVersion: v1
kind: ServiceAccount
metadata: {name: helm}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: helm}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: admin}
subjects: [{kind: ServiceAccount, name: helm, namespace: default}]
---
apiVersion: v1
kind: Pod
metadata: {name: helm}
spec:
  serviceAccountName: helm
  terminationGracePeriodSeconds: 1
  volumes:
  - {name: helm, hostPath: {path: PROGRAM}}
  - {name: chart, hostPath: {path: CHART}}
  containers:
  - name: main
    image: skiff.local/demo-web:1
    command: [sleep, "1000"]
    volumeMounts:
    - {name: helm, mountPath: /helm, readOnly: true}
    - {name: chart, mountPath: /chart, readOnly: true}
"#;

fn in_pod(line: &str) -> Vec<&str> {
    ["exec", "helm", "--", "/helm"].into_iter().chain(line.split(' ')).collect()
}

#[test]
#[ignore = "needs Helm: run ./dev test --all"]
fn helm_installs_upgrades_rolls_back_and_uninstalls() {
    let program = programs::path("helm").canonicalize().expect("a file");
    let chart = root().join("tests/e2e/tests/helm/chart");
    let cluster = Cluster::with_images("helm");
    let manifest = HELM.replace("PROGRAM", &program.to_string_lossy());
    cluster.apply(&manifest.replace("CHART", &chart.to_string_lossy()));
    cluster.wait_field(&["pod", "helm"], "{.status.phase}", "Running", SOON);
    let helm = |line: &str| cluster.skiff(&in_pod(line));
    let skiff = |line: &str| cluster.skiff(&line.split(' ').collect::<Vec<_>>());
    // Looked at once, without patience: to wait is Helm's job.
    let serving = || {
        let greeting = "{.spec.template.spec.containers[0].env[0].value}";
        let counts = "{.status.updatedReplicas},{.status.readyReplicas}";
        skiff(&format!("get deployment web -o jsonpath={greeting},{counts}"))
    };

    helm("install web /chart --wait --timeout 120s");
    assert_eq!(serving(), "hello,1,1");
    assert_eq!(skiff("logs job/web-hook"), "before hello\n");
    let tested = helm("test web --logs --timeout 120s");
    assert!(tested.contains("Succeeded") && tested.contains("(version 1)"), "{tested}");

    helm("upgrade web /chart --set greeting=salut,replicas=2 --wait --timeout 120s");
    assert_eq!(serving(), "salut,2,2");
    assert_eq!(skiff("logs job/web-hook"), "before salut\n");
    assert_eq!(
        skiff("get configmap web-upgraded -o jsonpath={.data.found}"),
        skiff("get service web -o jsonpath={.spec.clusterIP}"),
        "a template looks an object up"
    );

    let failing = "upgrade web /chart --set greeting=never,hookExitCode=1 --wait --timeout 120s";
    let why = cluster.fails(&in_pod(failing));
    assert!(why.contains("pre-upgrade hooks failed") && !why.contains("deadline"), "{why}");
    assert_eq!(serving(), "salut,2,2");

    helm("rollback web 1 --wait --timeout 120s");
    assert_eq!(serving(), "hello,1,1");
    assert_eq!(skiff("logs job/web-hook"), "before hello\n");
    assert_eq!(skiff("get configmap web-upgraded --ignore-not-found"), "");
    let history: Vec<Value> = serde_json::from_str(&helm("history web -o json")).expect("a list");
    let states: Vec<&Value> = history.iter().map(|revision| &revision["status"]).collect();
    assert_eq!(states, ["superseded", "superseded", "failed", "deployed"]);

    let refused = cluster.fails(&in_pod("list --namespace kube-system"));
    assert!(refused.contains(r#""system:serviceaccount:default:helm" cannot list"#), "{refused}");

    helm("uninstall web --wait --timeout 120s");
    assert_eq!(skiff("get deployment/web service/web --ignore-not-found"), "");
    assert_eq!(skiff("get secrets -l owner=helm -o name"), "");
}
