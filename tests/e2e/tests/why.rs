//! `skiff why` on one cluster that has all the faults and healthy set-ups of `why/cases.txt`.

use std::process::{Child, Command};

use serde_json::{Value, json};
use skiff_e2e::cluster::{Cluster, folder, root};
use skiff_e2e::host::Host;
use skiff_e2e::{TIMEOUT, eventually, images};

const PRELUDE: &str = "
{apiVersion: v1, kind: List, items: [
  {apiVersion: v1, kind: Namespace, metadata: {name: bad}},
  {apiVersion: v1, kind: Namespace, metadata: {name: good}},
  {apiVersion: v1, kind: Namespace, metadata: {name: limited}},
  {apiVersion: v1, kind: Namespace, metadata: {name: defaults}},
  {apiVersion: v1, kind: Namespace, metadata: {name: strict, labels: {pod-security.kubernetes.io/enforce: restricted}}},
  {apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: databases.a.test},
   spec: {group: a.test, scope: Namespaced, names: {kind: Database, plural: databases}, versions: [{name: v1, served: true,
     storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}]}";

fn merge(base: &mut Value, patch: Value) {
    match patch {
        Value::Object(fields) => {
            fields.into_iter().for_each(|(key, value)| merge(&mut base[key], value))
        }
        other => *base = other,
    }
}

/// Expands an object of the table.
fn object(line: &str, namespace: &str) -> Value {
    let mut words = line.trim().splitn(3, ' ');
    let [kind, name, fields] = [(); 3].map(|()| words.next().unwrap_or("{}"));
    let (namespace, name) = name.split_once('/').unwrap_or((namespace, name));
    let mut fields: serde_json::Map<_, _> = serde_saphyr::from_str(fields).expect(line);
    let mut take = |key: &str, mut default: Value| {
        fields.remove(key).into_iter().for_each(|patch| merge(&mut default, patch));
        default
    };
    let container =
        take("c", json!({"name": "app", "image": images::WEB_1, "imagePullPolicy": "Never"}));
    let restart = if matches!(kind, "Pod" | "Job" | "CronJob") { "Never" } else { "Always" };
    let pod = take(
        "p",
        json!({"containers": [container], "restartPolicy": restart, "terminationGracePeriodSeconds": 1}),
    );
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    let (selector, size) = (json!({"matchLabels": {"app": name}}), json!({"storage": "1Mi"}));
    let backend = json!({"service": {"name": take("to", json!("web")), "port": {"number": 80}}});
    let paths = json!({"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]});
    let host = take("host", json!(format!("{name}.test")));
    let (version, spec) = match kind {
        "Pod" => ("v1", pod),
        "Deployment" | "StatefulSet" | "DaemonSet" => {
            ("apps/v1", json!({"selector": selector, "template": template}))
        }
        "Job" => ("batch/v1", json!({"backoffLimit": 0, "template": template})),
        "CronJob" => (
            "batch/v1",
            json!({"schedule": "0 0 29 2 *", "jobTemplate": {"spec": {"template": template}}}),
        ),
        "Service" => {
            ("v1", json!({"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}))
        }
        "Ingress" => ("networking.k8s.io/v1", json!({"rules": [{"host": host, "http": paths}]})),
        "NetworkPolicy" => ("networking.k8s.io/v1", json!({"podSelector": selector})),
        "Gateway" => (
            "gateway.networking.k8s.io/v1",
            json!({"gatewayClassName": "skiff", "listeners": [{"name": "http", "protocol": "HTTP", "port": 80}]}),
        ),
        "HTTPRoute" => (
            "gateway.networking.k8s.io/v1",
            json!({"parentRefs": [{"name": "edge"}], "hostnames": [host]}),
        ),
        "HorizontalPodAutoscaler" => (
            "autoscaling/v2",
            json!({"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name}}),
        ),
        "PersistentVolumeClaim" => {
            ("v1", json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": size}}))
        }
        "PersistentVolume" => (
            "v1",
            json!({"accessModes": ["ReadWriteOnce"], "capacity": size, "storageClassName": name, "hostPath": {"path": "/skiff-absent"}}),
        ),
        "PodDisruptionBudget" => ("policy/v1", Value::Null),
        "EndpointSlice" => ("discovery.k8s.io/v1", Value::Null),
        "Role" | "RoleBinding" => ("rbac.authorization.k8s.io/v1", Value::Null),
        "MutatingWebhookConfiguration" => ("admissionregistration.k8s.io/v1", Value::Null),
        "Database" => ("a.test/v1", Value::Null),
        _ => ("v1", Value::Null),
    };
    let metadata = json!({"namespace": namespace, "name": name, "labels": {"app": name}});
    let mut object = json!({"apiVersion": version, "kind": kind, "metadata": metadata});
    if kind == "RoleBinding" {
        object["roleRef"] = json!({"kind": "ClusterRole", "name": "view"});
    } else if spec.is_object() {
        object["spec"] = spec;
    }
    for (key, value) in take("nginx", json!({})).as_object().expect("a map") {
        object["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{key}")] =
            value.clone();
    }
    merge(&mut object, fields.into());
    object
}

/// Each case's first line, and its objects.
fn cases(table: &str) -> Vec<(&str, Vec<Value>)> {
    let mut cases: Vec<(&str, Vec<Value>)> = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match cases.last_mut().filter(|_| line.starts_with(' ')) {
            Some((title, objects)) => objects
                .push(object(line, if title.starts_with("Healthy") { "good" } else { "bad" })),
            None => cases.push((line, Vec::new())),
        }
    }
    cases
}

/// The exit code, and all output.
fn run(cluster: &Cluster, command: &str) -> (i32, String) {
    let done = cluster.try_skiff(&command.split(' ').collect::<Vec<_>>());
    (
        done.status.code().unwrap_or(-1),
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned(),
    )
}

fn expect(cluster: &Cluster, command: &str, code: i32, text: &str) -> String {
    eventually(command, TIMEOUT, || match run(cluster, command) {
        (found, output) if found == code && output.contains(text) => Ok(output),
        (found, output) => Err(format!("exit code {found}: {output}")),
    })
}

fn has_only_root(finding: &Value, cause: &str) -> bool {
    match finding["causes"].as_array().filter(|causes| !causes.is_empty()) {
        Some(causes) => causes.iter().all(|one| has_only_root(one, cause)),
        None => finding["cause"] == cause,
    }
}

/// The output, if it is not the expected one.
fn mismatch(cluster: &Cluster, title: &str, subject: &Value) -> Option<String> {
    let (expected, meta) = (Vec::from_iter(title.split('|').map(str::trim)), &subject["metadata"]);
    let command =
        format!("why -o json -n {} {}/{}", meta["namespace"], subject["kind"], meta["name"]);
    let (code, output) = run(cluster, &command.replace('"', ""));
    let finding: Value = serde_json::from_str(&output).unwrap_or_default();
    let is_right = match expected[0] {
        "Healthy" => code == 0 && output == "null\n",
        cause => code == 1 && finding["verdict"] == "broken" && has_only_root(&finding, cause),
    };
    (!is_right || !output.contains(expected[1])).then(|| format!("{title}: {output}"))
}

struct WebServer(Child);

impl Drop for WebServer {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn start_while_port_80_is_busy() -> Cluster {
    let (host, dir) = (Host::new("why"), folder());
    let other = host.command("busybox").args(["httpd", "-f", "-h", "/proc/self/ns"]).spawn();
    let other = WebServer(other.expect("httpd starts"));
    let cluster = Cluster::start_on(host, dir, &[]);
    expect(&cluster, "status", 1, "another program is using port 80");
    expect(&cluster, "wait node/node-1 --for=condition=IngressUnavailable", 0, "");
    drop(other);
    cluster.import_images();
    expect(&cluster, "why -A", 0, "No problems found in the cluster.");
    expect(&cluster, "status", 0, "The node is Ready.");
    cluster
}

#[test]
fn every_fault_gets_its_cause_and_no_healthy_object_gets_one() {
    let table =
        std::fs::read_to_string(root().join("tests/e2e/tests/why/cases.txt")).expect("the table");
    let (mut cases, cluster) = (cases(&table), start_while_port_80_is_busy());
    cluster.apply(PRELUDE);
    for namespace in ["bad", "good"] {
        expect(&cluster, &format!("get -n {namespace} databases,serviceaccounts"), 0, "default");
    }
    // Workloads come last, so that admission and the scheduler know the rest.
    let (workloads, others): (Vec<_>, Vec<_>) =
        cases.iter().flat_map(|case| &case.1).partition(|object| {
            object["apiVersion"] == "apps/v1"
                || (object["kind"] == "Pod" && object["metadata"]["name"] != "web")
        });
    for (items, last) in [
        (others, "--for=condition=Ready pod/web"),
        (workloads, "--for=condition=Available deployment/rolled"),
    ] {
        cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string());
        expect(&cluster, &format!("wait -n bad {last}"), 0, "");
    }
    expect(&cluster, "-n bad set image deployment/rolled app=skiff.local/demo-web:9", 0, "");
    expect(&cluster, "-n bad delete configmap/held --wait=false", 0, "");
    expect(&cluster, "-n bad get pods --as=system:serviceaccount:bad:robot", 1, "Forbidden");
    expect(&cluster, "-n bad delete events --field-selector=involvedObject.kind=Ingress", 0, "");
    eventually("all cases to settle", TIMEOUT, || {
        assert!(cluster.http("http://127.0.0.1/", Some("secure.test")).is_err());
        let mut wrong = String::new();
        cases.retain(|(title, objects)| {
            let output = mismatch(&cluster, title, objects.last().expect("an object"));
            output.inspect(|output| wrong += output).is_some()
        });
        if cases.is_empty() { Ok(()) } else { Err(wrong) }
    });

    expect(
        &cluster,
        "-n bad get job/important -o jsonpath=active:{.status.active}.",
        0,
        "active:.",
    );
    expect(&cluster, "why -n good", 0, "No problems found in the namespace good.");
    let all = expect(
        &cluster,
        "why -A",
        1,
        "Affects: Deployment bad/shop, CronJob bad/nightly, Ingress bad/shop",
    );
    println!("{all}");
    assert!(all.starts_with("Secret bad/shared-token does not exist\n"));
    assert_eq!(all.matches("shared-token does not exist").count(), 1);
    expect(&cluster, "status", 1, "Node silent cannot enforce NetworkPolicies");
    expect(&cluster, "trace -n bad svc/dev", 1, "Fix: Make the program listen on all addresses");

    expect(&cluster, "why -n absent", 1, "NotFound");
    expect(&cluster, "why -n good --as=guest service/web", 3, "(nodes/trace): forbidden");
    expect(&cluster, "why -n good --as=guest service/web -o json", 3, r#""verdict": "unknown""#);
    expect(&cluster, "why -n bad --as=guest", 3, "The health of the namespace bad is unknown.");
    expect(
        &cluster,
        "get --raw /api/v1/namespaces/bad/serviceaccounts/robot/denials --as=guest",
        1,
        "Forbidden",
    );
    expect(
        &cluster,
        "-n bad create rolebinding fix --clusterrole=view --user=guest --serviceaccount=bad:robot",
        0,
        "",
    );
    assert!(
        !expect(&cluster, "why -n bad --as=guest pod/typo", 1, "secrets: forbidden")
            .contains("db-login")
    );

    // A fix clears what was recorded.
    expect(&cluster, "why -n bad pod/operator", 0, "has no problem");
    expect(
        &cluster,
        "-n bad annotate ingress/secure nginx.ingress.kubernetes.io/backend-protocol-",
        0,
        "",
    );
    expect(&cluster, "why -n bad ingress/secure", 0, "the latest responses");

    let bundle = cluster.path("bundle.tar.gz").display().to_string();
    expect(&cluster, &format!("why -n bad --bundle {bundle}"), 1, "hunter2-env");
    let content = Command::new("tar").args(["-xzOf", &bundle]).output().expect("tar starts").stdout;
    let content = String::from_utf8_lossy(&content);
    assert!(
        content.contains("name: db-login") && content.contains("disk is full, using (removed)")
    );
    // The second is in base64.
    assert_eq!(
        content.lines().find(|line| line.contains("hunter2") || line.contains("aHVudGVy")),
        None
    );
    expect(&cluster, &format!("why -n strict --bundle {bundle}"), 1, "cannot write the bundle");
}
