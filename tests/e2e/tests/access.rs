//! A program in a pod speaks to the API as its own service account, by what every client library
//! goes by: two variables and three files. Roles say what it may.

mod lab;
mod local_users;
mod matrix;
mod mirror_pods;
mod nodes;
mod probes;
mod untrusted;

use std::path::Path;
use std::time::Duration;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::{eventually, kubectl};

const SOON: Duration = Duration::from_secs(120);

/// Busybox's TLS is too old for the server: the host's curl is lent to the pod, and its kubectl.
const POD: &str = r#"apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  terminationGracePeriodSeconds: 1
  volumes:
  - {name: usr, hostPath: {path: /usr}}
  - {name: lib, hostPath: {path: /lib}}
  - {name: lib64, hostPath: {path: /lib64}}
  - {name: kubectl, hostPath: {path: KUBECTL}}
  containers:
  - name: main
    image: skiff.local/demo-web:1
    command: [sleep, "1000"]
    volumeMounts:
    - {name: usr, mountPath: /usr, readOnly: true}
    - {name: lib, mountPath: /lib, readOnly: true}
    - {name: lib64, mountPath: /lib64, readOnly: true}
    - {name: kubectl, mountPath: /kubectl, readOnly: true}
"#;

/// Reads a path of the API as the pod's account; the answer with its code.
fn ask(cluster: &Cluster, path: &str) -> String {
    let script = format!(
        r#"cd /var/run/secrets/kubernetes.io/serviceaccount && /usr/bin/curl -sS --max-time 10 --cacert ca.crt \
           -H "Authorization: Bearer $(cat token)" -w ' %{{http_code}}' \
           "https://$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT{path}" 2>&1"#
    );
    let done = cluster.try_skiff(&["exec", "client", "--", "sh", "-c", &script]);
    String::from_utf8_lossy(&done.stdout).into_owned()
}

#[test]
fn a_pod_reads_the_api_with_its_own_token() {
    read_the_api_from_a_pod(&kubectl::on_path().1);
}

#[test]
#[ignore = "needs a current kubectl: run ./dev test --all"]
fn a_pod_reads_the_api_with_a_current_kubectl() {
    read_the_api_from_a_pod(&kubectl::newest().1);
}

fn read_the_api_from_a_pod(kubectl: &Path) {
    let cluster = Cluster::with_images("access");
    let kubectl = kubectl.canonicalize().expect("a file");
    cluster.apply(&POD.replace("KUBECTL", &kubectl.to_string_lossy()));
    cluster.wait_field(&["pod", "client"], "{.status.phase}", "Running", SOON);
    let files = "cd /var/run/secrets/kubernetes.io/serviceaccount && cat namespace && grep -c BEGIN ca.crt && grep -o '\\.' token | wc -l";
    let files = cluster.skiff(&["exec", "client", "--", "sh", "-c", files]);
    assert_eq!(files, "default1\n2\n", "namespace, one authority, a token of three parts");

    // Service accounts may read the keys that their tokens are signed with, and no objects.
    let keys = ask(&cluster, "/openid/v1/jwks");
    assert!(keys.contains("\"alg\":\"ES256\""), "{keys}");
    let refused = ask(&cluster, "/api/v1/namespaces/default/pods");
    let why = r#"cannot list resource \"pods\" in API group \"\" in the namespace \"default\""#;
    assert!(refused.contains(why) && refused.ends_with("403"), "{refused}");
    cluster.skiff(&[
        "create",
        "rolebinding",
        "viewer",
        "--clusterrole=view",
        "--serviceaccount=default:default",
    ]);
    let pods = ask(&cluster, "/api/v1/namespaces/default/pods");
    assert!(pods.contains("\"PodList\"") && pods.ends_with("200"), "{pods}");
    let secrets = ask(&cluster, "/api/v1/namespaces/default/secrets");
    assert!(secrets.ends_with("403"), "{secrets}");

    // Without a kubeconfig, client-go finds the API, the token and the namespace by itself.
    let client_go = |what| ["exec", "client", "--", "/kubectl", "get", what, "-o", "name"];
    assert_eq!(cluster.skiff(&client_go("pods")), "pod/client\n");
    let refused = cluster.fails(&client_go("secrets"));
    assert!(
        refused.contains(r#""system:serviceaccount:default:default" cannot list"#),
        "{refused}"
    );

    let token = cluster.skiff(&["create", "token", "default", "--duration=10m"]);
    assert_eq!(token.matches('.').count(), 2, "{token}");
    assert_eq!(cluster.skiff(&["auth", "can-i", "delete", "nodes"]), "yes\n");
    assert!(cluster.skiff(&["auth", "whoami"]).contains("system:masters"));

    // The token ends with its pod.
    cluster.skiff(&["delete", "pod", "client"]);
    eventually("the pod is gone", SOON, || {
        let left = cluster.skiff(&["get", "pods", "--no-headers"]);
        if left.contains("client") { Err(left) } else { Ok(()) }
    });
}

#[test]
fn a_secret_gets_a_lasting_token_and_goes_with_its_account() {
    let cluster = Cluster::start_with("lasting", &["--disable-agent"]);
    cluster.apply(
        "apiVersion: v1
kind: Secret
metadata: {name: robot, annotations: {kubernetes.io/service-account.name: robot}}
type: kubernetes.io/service-account-token
",
    );
    cluster.skiff(&["create", "serviceaccount", "robot"]);
    cluster.wait_field(&["secret", "robot"], "{.data.namespace}", "ZGVmYXVsdA==", SOON);
    let decoded = "go-template={{.data.token | base64decode}}";
    let token = cluster.skiff(&["get", "secret", "robot", "-o", decoded]);
    let review = format!(
        "{{apiVersion: authentication.k8s.io/v1, kind: TokenReview, spec: {{token: {token}}}}}"
    );
    let file = cluster.path("review.yaml");
    std::fs::write(&file, &review).expect("written");
    let user = ["create", "-f", &file.to_string_lossy(), "-o", "jsonpath={.status.user.username}"];
    assert_eq!(cluster.skiff(&user), "system:serviceaccount:default:robot");

    cluster.skiff(&["patch", "secret", "robot", "-p", r#"{"data": {"token": null}}"#]);
    cluster.skiff(&["wait", "secret/robot", "--for=jsonpath={.data.token}"]);
    assert_eq!(cluster.skiff(&user), "", "the replaced token");
    let new_token = cluster.skiff(&["get", "secret", "robot", "-o", decoded]);
    std::fs::write(&file, review.replace(&token, &new_token)).expect("written");
    assert_eq!(cluster.skiff(&user), "system:serviceaccount:default:robot");

    cluster.skiff(&["delete", "serviceaccount", "robot"]);
    cluster.skiff(&["wait", "secret/robot", "--for=delete"]);
    assert_eq!(cluster.skiff(&user), "");
}

#[test]
fn a_dry_run_of_an_approval_gives_no_certificate() {
    let cluster = Cluster::start_with("dry", &["--disable-agent"]);
    let request =
        "openssl req -new -newkey ed25519 -nodes -keyout /dev/null -subj /CN=ghost | base64 -w0";
    let request = std::process::Command::new("sh").args(["-c", request]).output().expect("runs");
    let csr = serde_json::json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"name": "ghost"},
        "spec": {"request": String::from_utf8_lossy(&request.stdout), "usages": ["client auth"],
                 "signerName": "kubernetes.io/kube-apiserver-client"},
        "status": {"conditions": [{"type": "Approved", "status": "True"}]},
    });
    let file = cluster.path("ghost.json");
    std::fs::write(&file, csr.to_string()).expect("written");
    let file = file.to_string_lossy();
    cluster.skiff(&["create", "-f", &file]);
    let approve = |query: &str| {
        let path = "/apis/certificates.k8s.io/v1/certificatesigningrequests/ghost/approval";
        cluster.skiff(&["replace", "--raw", &format!("{path}{query}"), "-f", &file])
    };
    let tried = approve("?dryRun=All");
    assert!(tried.contains("Approved") && !tried.contains(r#""certificate":"#), "{tried}");
    assert!(approve("").contains(r#""certificate":"#));
}
