//! Bad input: one clear error that names the object and the field; the process goes on.

use skiff_e2e::cluster::{Cluster, binary};

const GOOD: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: good}\ndata: {a: b}\n";

#[test]
fn each_fault_is_one_clear_error() {
    let cluster = Cluster::start_with("bad", &["--disable-agent"]);
    let said = |manifest: &str| cluster.apply_fails(manifest);

    let text = said("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x}\ndta: {a: b}\n");
    assert!(text.contains("unknown field \"dta\""), "{text}");

    let text = said(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: x}\nspec: {replicas: three, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: i}]}}}\n",
    );
    assert!(text.contains("spec.replicas") && text.contains("int32"), "{text}");

    let misnamed = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: Not_A_Label}\n";
    let text = said(misnamed);
    assert!(
        text.starts_with("The ConfigMap \"Not_A_Label\" is invalid: metadata.name: "),
        "{text}"
    );
    assert!(text.contains("RFC 1123 subdomain"), "{text}");
    // Of several, kubectl tells each as the server does.
    let text = said(&format!("{misnamed}---\n{misnamed}"));
    assert_eq!(
        text.matches("Error from server (Invalid): error when creating").count(),
        2,
        "{text}"
    );

    let text = said("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: x, namespace: nowhere}\n");
    assert!(text.contains("namespaces \"nowhere\" not found"), "{text}");

    let text = said("apiVersion: v1\nkind: Widget\nmetadata: {name: x}\n");
    assert!(text.contains("no matches for kind \"Widget\" in version \"v1\""), "{text}");

    two_documents_one_broken(&cluster);
    immutable_fields(&cluster);

    // After all of that, the server still serves.
    assert!(
        cluster
            .apply("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: last}\n")
            .contains("configmap/last created")
    );
}

fn two_documents_one_broken(cluster: &Cluster) {
    let text = cluster.apply_fails(&format!("{GOOD}---\nkind: [broken\n"));
    assert!(text.contains("document 2"), "{text}");
    let there = cluster.skiff(&["get", "configmap", "good", "-o", "jsonpath={.data.a}"]);
    assert_eq!(there, "b", "the good document was applied");
}

fn immutable_fields(cluster: &Cluster) {
    let service = |ip: &str| {
        format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: s}}\nspec: {{clusterIP: {ip}, ports: [{{port: 80}}]}}\n"
        )
    };
    cluster.apply(&service("10.43.0.99"));
    let text = cluster.apply_fails(&service("10.43.0.98"));
    assert!(text.starts_with("The Service \"s\" is invalid: "), "{text}");
    assert!(
        text.contains("spec.clusterIPs[0]") && text.contains("may not change once set"),
        "{text}"
    );
}

#[test]
fn a_port_already_taken_is_named_with_its_flag() {
    let cluster = Cluster::start_with("port", &["--disable-agent"]);
    let mut second = cluster.host.command(binary().to_str().expect("UTF-8"));
    second.arg("server").arg("--disable-agent");
    for name in ["data", "run", "log"] {
        let flag = format!("--{name}-dir");
        second.arg(flag).arg(cluster.path(&format!("second-{name}")));
    }
    second.arg("--write-kubeconfig").arg(cluster.path("second-kubeconfig"));
    let done = second.output().expect("starts");
    let text = String::from_utf8_lossy(&done.stderr).into_owned();
    assert!(!done.status.success());
    let said: Vec<&str> = text.lines().filter(|line| line.starts_with("error: ")).collect();
    assert_eq!(said.len(), 1, "one error: {text}");
    let who = format!("listen on 127.0.0.1:2379: process {} (", cluster.server_pid());
    let mend = "is using port 2379. Stop it first, or choose another port with --store-listen-port";
    assert!(said[0].contains(&who) && said[0].contains(mend), "{text}");
}

#[test]
fn a_data_folder_in_use_is_refused() {
    let cluster = Cluster::start_with("lock", &["--disable-agent"]);
    let mut second = cluster.host.command(binary().to_str().expect("UTF-8"));
    second.args([
        "server",
        "--disable-agent",
        "--store-listen-port",
        "12379",
        "--https-listen-port",
        "16443",
    ]);
    second.arg("--data-dir").arg(cluster.path("data"));
    second.arg("--run-dir").arg(cluster.path("second-run"));
    second.arg("--write-kubeconfig").arg(cluster.path("second-kubeconfig"));
    let done = second.output().expect("starts");
    let text = String::from_utf8_lossy(&done.stderr).into_owned();
    assert!(!done.status.success());
    let who = format!(
        "another skiff is using the data directory {}: process ",
        cluster.path("data").display()
    );
    assert!(text.contains(&who), "{text}");
}

#[test]
fn nobody_anonymous_is_let_in() {
    let cluster = Cluster::start_with("anon", &["--disable-agent", "--disable-anonymous-auth"]);
    let health =
        cluster.host.run("curl", &["-sk", "-w", "%{http_code}", "https://127.0.0.1:6443/healthz"]);
    assert!(health.stdout.ends_with(b"401"), "{health:?}");
    let text = std::fs::read_to_string(cluster.path("kubeconfig")).expect("reads");
    // What stands deeper than `user:` is its certificate and key.
    let mut lines: Vec<_> = text.lines().collect();
    let user = lines.iter().position(|line| line.trim() == "user:").expect("a user");
    let end = lines[user + 1..].iter().position(|line| !line.starts_with("    "));
    lines.splice(user..end.map_or(lines.len(), |n| user + 1 + n), ["  user: {}"]);
    let without = lines.join("\n");
    std::fs::write(cluster.path("anonymous"), without).expect("writes");
    let path = cluster.path("anonymous").display().to_string();
    let text = cluster.fails(&["--kubeconfig", &path, "get", "pods"]);
    assert!(text.contains("Unauthorized"), "{text}");
}

#[test]
fn kubeconfigs_take_a_bare_file_name_and_report_what_they_cannot_do() {
    let cluster = Cluster::start_with("kubeconfig", &["--disable-agent"]);
    let skiff = |line: &str| {
        let output = cluster.command().args(line.split(' ')).current_dir(&cluster.dir).output();
        let output = output.expect("skiff starts");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert_eq!(skiff("kubeconfig --data-dir data --user jane -o jane.yaml"), (true, String::new()));
    // The fabric8 Java client cannot read an elliptic curve key in PKCS #8.
    for name in ["kubeconfig", "jane.yaml"] {
        let config = skiff_client::Kubeconfig::load(&cluster.path(name)).expect("a kubeconfig");
        let key = config.to_endpoint("").expect("a context").key_pem;
        assert!(key.starts_with("-----BEGIN EC PRIVATE KEY-----"), "{name}");
    }
    let (ok, error) = skiff("kubeconfig --data-dir data --user jane --group a --group b");
    assert!(!ok && error.contains("only one group"), "{error}");
    assert!(skiff("config set-cluster skiff --proxy-url http://127.0.0.1:1").0);
    assert!(skiff("get namespaces").1.contains("proxy: tunnel error"));
}

#[test]
fn check_accepts_the_ports_of_a_running_server_only() {
    let cluster = Cluster::start_with("check", &["--disable-agent"]);
    let report = cluster.skiff(&["check"]);
    let own = format!("port 6443 is used by skiff, pid {}", cluster.server_pid());
    assert!(report.contains(&own) && report.contains("this host can run skiff"), "{report}");

    let mut other = cluster.host.command("busybox");
    let mut other = other.args(["httpd", "-f", "-p", "80"]).spawn().expect("httpd starts");
    let report = skiff_e2e::eventually("httpd", std::time::Duration::from_secs(60), || {
        let report = String::from_utf8_lossy(&cluster.try_skiff(&["check"]).stdout).into_owned();
        if report.contains("port 80 is free") { Err(report) } else { Ok(report) }
    });
    other.kill().and_then(|()| other.wait()).expect("httpd ends");
    assert!(report.contains("missing  port 80 ") && report.contains("1 check failed"), "{report}");
}

/// `skiff check | head -1`: nobody is bothered with a panic.
#[test]
fn a_reader_that_goes_away_ends_a_command_quietly() {
    use std::os::unix::process::ExitStatusExt;
    // The check binds skiff's ports.
    let host = skiff_e2e::host::Host::new("pipe");
    let mut command = host.command(binary().to_str().expect("UTF-8"));
    command.arg("check").stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
    let mut child = command.spawn().expect("starts");
    drop(child.stdout.take());
    let done = child.wait_with_output().expect("ends");
    assert_eq!(String::from_utf8_lossy(&done.stderr), "");
    assert_eq!(done.status.signal(), Some(nix::sys::signal::Signal::SIGPIPE as i32));
}

#[test]
fn the_server_goes_on_whatever_it_is_sent() {
    /// Of the whole server, debug build, after all of it.
    const MAX_RESIDENT_KIB: u64 = 256 << 10;
    let cluster = Cluster::start_with("wire", &["--disable-agent"]);
    let mut script = cluster.host.command("python3");
    script.arg(skiff_e2e::cluster::root().join("tests/e2e/tests/python/bad_input.py"));
    script.arg(&cluster.host.address).arg(cluster.path("data").join("tls"));
    let done = script.output().expect("python3 starts");
    let text = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success(), "{text}{}", String::from_utf8_lossy(&done.stderr));
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.server_pid()));
    let status = status.expect("the server runs");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    assert!(peak.is_some_and(|kib| kib < MAX_RESIDENT_KIB), "at most {peak:?} KiB resident");
}
