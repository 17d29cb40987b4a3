//! A webhook server, `server.py`, runs in a pod on an agent. It mutates, validates and converts.

use std::process::Command;
use std::time::Duration;

use serde_json::json;
use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;
use skiff_e2e::machines::Machines;
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};

const TIMEOUT: Duration = Duration::from_secs(120);

/// The pod borrows the host's Python.
const SERVER: &str = r#"apiVersion: apps/v1
kind: Deployment
metadata: {name: hook}
spec:
  selector: {matchLabels: {app: hook}}
  template:
    metadata: {labels: {app: hook}}
    spec:
      nodeName: node-2
      terminationGracePeriodSeconds: 1
      volumes:
      - {name: usr, hostPath: {path: /usr}}
      - {name: lib, hostPath: {path: /lib}}
      - {name: lib64, hostPath: {path: /lib64}}
      - {name: hook, secret: {secretName: hook}}
      containers:
      - name: main
        image: skiff.local/demo-web:1
        command: [/usr/bin/python3, /hook/server.py]
        readinessProbe: {tcpSocket: {port: 8443}, periodSeconds: 1}
        volumeMounts:
        - {name: usr, mountPath: /usr, readOnly: true}
        - {name: lib, mountPath: /lib, readOnly: true}
        - {name: lib64, mountPath: /lib64, readOnly: true}
        - {name: hook, mountPath: /hook}
---
apiVersion: v1
kind: Service
metadata: {name: hook}
spec:
  selector: {app: hook}
  ports: [{port: 443, targetPort: 8443}]
"#;

const CONFIGURATION: &str = r#"apiVersion: admissionregistration.k8s.io/v1
kind: KIND
metadata: {name: hook}
webhooks:
- name: hook.skiff.example
  clientConfig: {service: {namespace: default, name: hook, path: PATH}, caBundle: "BUNDLE"}
  rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}]
  matchConditions: [{name: colored, expression: "has(object.data) && has(object.data.color)"}]
  admissionReviewVersions: [v1]
  sideEffects: None
"#;

const CRD: &str = r#"apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: timers.skiff.example}
spec:
  group: skiff.example
  scope: Namespaced
  names: {kind: Timer, plural: timers}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig: {service: {namespace: default, name: hook, path: /convert}, caBundle: "BUNDLE"}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {seconds: {type: integer}}}}}}
  - name: v2
    served: true
    storage: false
    schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {millis: {type: integer}}}}}}
"#;

/// Starts the webhook server, and returns its `caBundle`.
fn deploy(cluster: &Cluster) -> String {
    let ca = Ca::load_or_create(cluster.dir.path(), "hook").expect("a CA");
    let names = Request { dns_names: vec!["hook.default.svc".into()], ..Request::default() };
    let identity = ca.issue(&names, LEAF_LIFETIME).expect("a certificate");
    let script = include_str!("server.py");
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "hook"},
        "stringData": {"server.py": script, "tls.crt": identity.cert_pem, "tls.key": identity.key_pem}});
    cluster.apply(&secret.to_string());
    cluster.apply(SERVER);
    let path = cluster.path("bundle.pem");
    std::fs::write(&path, &ca.cert_pem).expect("the bundle is written");
    let encoded = Command::new("base64").arg("-w0").arg(path).output().expect("base64 starts");
    String::from_utf8_lossy(&encoded.stdout).into_owned()
}

fn create(name: &str, color: &str) -> [String; 4] {
    ["create".into(), "configmap".into(), name.into(), format!("--from-literal=color={color}")]
}

#[test]
fn a_webhook_in_a_pod_mutates_validates_and_converts() {
    let mut machines = Machines::start(1, &[]);
    let cluster = &mut machines.server;
    let bundle = deploy(cluster);
    for (kind, path) in [
        ("MutatingWebhookConfiguration", "/mutate"),
        ("ValidatingWebhookConfiguration", "/validate"),
    ] {
        let manifest = CONFIGURATION.replace("KIND", kind).replace("PATH", path);
        cluster.apply(&manifest.replace("BUNDLE", &bundle));
    }
    cluster.apply(&CRD.replace("BUNDLE", &bundle));
    cluster.skiff(&["wait", "--for=condition=Established", "crd/timers.skiff.example"]);

    eventually("the webhook to admit a ConfigMap", TIMEOUT, || {
        let done = cluster.try_skiff(&create("a", "blue").each_ref().map(String::as_str));
        let error = String::from_utf8_lossy(&done.stderr).into_owned();
        if done.status.success() { Ok(()) } else { Err(error) }
    });
    assert_eq!(cluster.skiff(&["get", "configmap", "a", "-o", "jsonpath={.data.mutated}"]), "yes");
    let error = cluster.fails(&create("b", "red").each_ref().map(String::as_str));
    assert!(error.contains("denied the request: red is not allowed"), "{error}");

    cluster.apply(
        "{apiVersion: skiff.example/v2, kind: Timer, metadata: {name: a}, spec: {millis: 3000}}",
    );
    cluster.wait_field(&["timers.v1.skiff.example", "a"], "{.spec.seconds}", "3", TIMEOUT);

    // The controllers start while the converter is down, and bring it back.
    cluster.skiff(&["scale", "deployment/hook", "--replicas=0"]);
    cluster.wait_field(&["pods"], "{.items[*].metadata.name}", "", TIMEOUT);
    let error = cluster.fails(&create("c", "blue").each_ref().map(String::as_str));
    assert!(error.contains("failed calling webhook"), "{error}");
    cluster.kill_server();
    cluster.start_server();
    cluster.wait_ready();
    cluster.skiff(&["scale", "deployment/hook", "--replicas=1"]);
    cluster.wait_field(&["timers.v2.skiff.example", "a"], "{.spec.millis}", "3000", TIMEOUT);
}
