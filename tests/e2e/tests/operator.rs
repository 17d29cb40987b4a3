//! A kube-rs operator, `examples/operator.rs`, runs in a pod with its own service account.

use std::time::Duration;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);

const DEFINITION: &str = r#"apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: greetings.operator.skiff.example}
spec:
  group: operator.skiff.example
  scope: Namespaced
  names: {kind: Greeting, plural: greetings}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, required: [message], properties: {message: {type: string}}}
          status: {type: object, properties: {state: {type: string}, observedGeneration: {type: integer}}}
"#;

/// The program is lent to the pod with the host's C library. Its account may do nothing yet.
const OPERATOR: &str = r#"apiVersion: v1
kind: ServiceAccount
metadata: {name: operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: operator}
rules:
- {apiGroups: [operator.skiff.example], resources: [greetings], verbs: [list, watch, patch]}
- {apiGroups: [operator.skiff.example], resources: [greetings/status], verbs: [patch]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      serviceAccountName: operator
      terminationGracePeriodSeconds: 1
      volumes:
      - {name: lib, hostPath: {path: /lib}}
      - {name: lib64, hostPath: {path: /lib64}}
      - {name: operator, hostPath: {path: PROGRAM}}
      containers:
      - name: main
        image: skiff.local/demo-web:1
        command: [/operator]
        volumeMounts:
        - {name: lib, mountPath: /lib, readOnly: true}
        - {name: lib64, mountPath: /lib64, readOnly: true}
        - {name: operator, mountPath: /operator, readOnly: true}
"#;

fn resource(message: &str) -> String {
    format!(
        "{{apiVersion: operator.skiff.example/v1, kind: Greeting, metadata: {{name: a}}, spec: {{message: {message}}}}}"
    )
}

#[test]
fn an_operator_reconciles_in_a_pod() {
    let program = skiff_e2e::cluster::built_program("examples/operator");
    let cluster = Cluster::with_images("operator");
    let skiff = |line: &str| cluster.skiff(&line.split(' ').collect::<Vec<_>>());
    let logged = |words: &str| {
        eventually(&format!("{words:?} in the operator's log"), SOON, || {
            let log = cluster.try_skiff(&["logs", "deployment/operator"]);
            let log = String::from_utf8_lossy(&[log.stdout, log.stderr].concat()).into_owned();
            if log.contains(words) { Ok(()) } else { Err(log) }
        });
    };
    let reaches = |wanted: &str| {
        let status = "{.status.state} {.status.observedGeneration}";
        cluster.wait_field(&["greeting", "a"], status, wanted, SOON);
    };
    cluster.apply(DEFINITION);
    skiff("wait --for=condition=Established crd/greetings.operator.skiff.example");
    cluster.apply(&resource("first"));

    // It is refused as its own account, and gets to work once it has its role.
    cluster.apply(&OPERATOR.replace("PROGRAM", &program.to_string_lossy()));
    logged("system:serviceaccount:default:operator");
    skiff("create rolebinding operator --role=operator --serviceaccount=default:operator");
    reaches("Ready 1");
    let finalizers = "get greeting a -o jsonpath={.metadata.finalizers[*]}";
    assert_eq!(skiff(finalizers), "operator.skiff.example/finalizer");

    // A change reaches it through its watch.
    cluster.apply(&resource("second"));
    reaches("Ready 2");
    logged(r#"message: "second""#);

    // What is deleted while it is away waits for it.
    skiff("scale deployment/operator --replicas=0");
    eventually("the operator's pod is gone", SOON, || match skiff("get pods -o name") {
        left if left.is_empty() => Ok(()),
        left => Err(left),
    });
    skiff("delete greeting a --wait=false");
    assert_ne!(skiff("get greeting a -o jsonpath={.metadata.deletionTimestamp}"), "");
    skiff("scale deployment/operator --replicas=1");
    skiff("wait --for=delete greeting/a --timeout=120s");
    logged("cleaning up a");
}
