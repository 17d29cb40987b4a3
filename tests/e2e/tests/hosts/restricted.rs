//! Real programs under the Restricted Pod Security Standard, with AppArmor and each OCI runtime.
//! Their processes control each other with signals.

use std::process::Command;

use skiff_e2e::cluster::{Cluster, root};
use skiff_e2e::{TIMEOUT, eventually};
use skiff_test_support::rerun;

const POSTGRES: &str = "/usr/lib/postgresql/17/bin/postgres";
const READY: &str = r#"{.status.conditions[?(@.type=="Ready")].status}"#;

#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn nginx_reloads_and_postgresql_shuts_down_cleanly() {
    if !rerun::is_child() {
        return rerun::assert_passes(&mut rerun::in_machine(&[]));
    }
    let mut cluster = Cluster::start("restricted");
    import(&cluster, "hosts/nginx_image.py", "/usr/sbin/nginx");
    import(&cluster, "backup/postgres_image.py", POSTGRES);
    let enforce = "pod-security.kubernetes.io/enforce=restricted";
    cluster.skiff(&["label", "namespace", "default", enforce]);
    for runtime in ["runc", "crun"] {
        cluster.apply(&format!(
            "{{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {{name: {runtime}}}, \
              handler: {runtime}}}"
        ));
        nginx_reloads(&cluster, runtime);
        postgresql_shuts_down_cleanly(&cluster, runtime);
    }
    an_upgrade_corrects_the_profile_of_running_containers(&mut cluster);
}

fn import(cluster: &Cluster, script: &str, program: &str) {
    let archive = cluster.path("image.tar");
    let mut build = Command::new("python3");
    build.arg("-B").arg(root().join("tests/e2e/tests").join(script)).arg(program).arg(&archive);
    assert!(build.status().expect("python3 starts").success());
    cluster.image(&["import", &archive.display().to_string()]);
}

/// Starts the pod `PROGRAM-RUNTIME`, waits until it is ready, and returns its name.
fn start(cluster: &Cluster, program: &str, runtime: &str, container: &str) -> String {
    let name = format!("{program}-{runtime}");
    cluster.apply(&format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  runtimeClassName: {runtime}
  securityContext:
    runAsNonRoot: true
    runAsUser: 999
    runAsGroup: 999
    seccompProfile: {{type: RuntimeDefault}}
  volumes: [{{name: tmp, emptyDir: {{}}}}]
  containers:
  - name: main
    image: skiff.local/{program}:1
    securityContext: {{allowPrivilegeEscalation: false, capabilities: {{drop: [ALL]}}}}
    resources: {{limits: {{memory: 256Mi}}}}
    volumeMounts: [{{name: tmp, mountPath: /tmp}}]
    {container}
"
    ));
    cluster.wait_field(&["pod", &name], READY, "True", TIMEOUT);
    name
}

fn shell(cluster: &Cluster, pod: &str, script: &str) -> String {
    cluster.skiff(&["exec", pod, "--", "sh", "-ec", script]).trim().to_owned()
}

fn nginx_reloads(cluster: &Cluster, runtime: &str) {
    let probe = "readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}";
    let pod = start(cluster, "nginx", runtime, probe);
    let label = shell(cluster, &pod, "cat /proc/1/attr/current");
    assert!(label.contains("skiff-default"), "{label}");
    let address = cluster.skiff(&["get", "pod", &pod, "-o", "jsonpath={.status.podIP}"]);
    let response = || cluster.http(&format!("http://{address}:8080/"), None);
    assert_eq!(response().as_deref(), Ok("first"));
    shell(cluster, &pod, "echo 'return 200 second;' >/tmp/response.conf; nginx -s reload");
    eventually("the new configuration", TIMEOUT, || match response()?.as_str() {
        "second" => Ok(()),
        other => Err(other.to_owned()),
    });
}

fn postgresql_shuts_down_cleanly(cluster: &Cluster, runtime: &str) {
    let container = "env: [{name: PGDATA, value: /tmp/data}]
    command:
    - sh
    - -ec
    - test -e $PGDATA || initdb -A trust --locale=C -N; exec postgres -k /tmp -h 0.0.0.0
    readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1}";
    let pod = start(cluster, "postgres", runtime, container);
    let query = |sql: &str| {
        eventually(sql, TIMEOUT, || {
            let done = cluster.try_skiff(&["exec", &pod, "--", "psql", "-h127.0.0.1", "-Atc", sql]);
            if done.status.success() { Ok(done.stdout) } else { Err(format!("{done:?}")) }
        })
    };
    query("create table if not exists kept as select 42");

    // The server has to signal each of its processes. The end of the container may end this exec.
    cluster.try_skiff(&["exec", &pod, "--", "sh", "-c", "kill -INT 1"]);
    let exit_code = "{.status.containerStatuses[0].lastState.terminated.exitCode}";
    cluster.wait_field(&["pod", &pod], exit_code, "0", TIMEOUT);
    assert_eq!(query("select * from kept"), b"42\n");
    let log = cluster.skiff(&["logs", &pod]);
    assert!(log.contains("database system was shut down at"), "{log}");
    cluster.skiff(&["delete", "pod", &pod]);
}

/// Version 0.1.3 loaded a profile without the rules for stacked labels.
fn an_upgrade_corrects_the_profile_of_running_containers(cluster: &mut Cluster) {
    let rules = std::fs::read_to_string(root().join("kubelet/src/host/apparmor/default.profile"));
    let rules = rules.expect("the profile");
    let earlier: Vec<&str> = rules.lines().filter(|line| !line.contains("//&")).collect();
    let file = cluster.path("earlier.profile");
    std::fs::write(&file, format!("abi <abi/3.0>,\n{}\n", earlier.join("\n"))).expect("a file");
    let loaded = Command::new("apparmor_parser").args(["-r", "--skip-cache"]).arg(file).status();
    assert!(loaded.expect("the parser starts").success());
    let signal = ["exec", "nginx-crun", "--", "sh", "-c", "kill -0 1"];
    assert!(cluster.fails(&signal).contains("Permission denied"));

    cluster.stop_server();
    cluster.start_server();
    eventually("a signal inside the container", TIMEOUT, || {
        let done = cluster.try_skiff(&signal);
        if done.status.success() { Ok(()) } else { Err(format!("{done:?}")) }
    });
    let restarts = "jsonpath={.status.containerStatuses[0].restartCount}";
    assert_eq!(cluster.skiff(&["get", "pod", "nginx-crun", "-o", restarts]), "0");
}
