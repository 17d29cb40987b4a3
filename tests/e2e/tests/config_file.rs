//! `--config` and `SKIFF_CONFIG_FILE` on `server`, `agent`, `check` and `cleanup`.

use std::process::Output;

use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;

const VARIABLE: &str = "SKIFF_CONFIG_FILE";

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[test]
fn an_agent_joins_and_is_cleaned_up_with_only_a_file() {
    let mut machines = Machines::start(0, &["--service-cidr", "10.77.0.0/16"]);
    let token = machines.server.skiff(&["token", "create"]);
    let agent = machines.new_agent(1, "");
    let (dir, file) = (agent.dir.path().display(), agent.dir.path().join("config.yaml"));
    let keys = format!(
        "server: {}\ntoken: {token}node-name: from-file\nnode-label: [source=file]\n\
         data-dir: {dir}/data\nrun-dir: {dir}/run\nlog-dir: {dir}/pods\n",
        agent.server
    );
    std::fs::write(&file, keys).expect("writes");
    let skiff = || agent.host.command(&binary().display().to_string());
    let log = std::fs::File::create(agent.dir.path().join("agent.log")).expect("a log file");
    let mut command = skiff();
    command.args(["agent", "--node-label", "source=flag"]).env(VARIABLE, &file).stderr(log);
    let mut process = command.spawn().expect("the agent starts");
    let joined = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        machines.wait_node("from-file", "True");
        machines.server.skiff(&[
            "get",
            "node",
            "from-file",
            "-o",
            "jsonpath={.metadata.labels.source}",
        ])
    }));
    process.kill().and_then(|()| process.wait()).expect("the agent ends");
    assert_eq!(joined.expect("the node is ready"), "flag");

    let mut cleanup = skiff();
    cleanup.args(["cleanup", "--data", "--server", &agent.server, "--token", "x", "--config"]);
    cleanup.arg(&file).arg("--write-kubeconfig").arg(agent.dir.path().join("kubeconfig"));
    let cleaned = cleanup.output().expect("cleanup starts");
    assert!(cleaned.status.success(), "{}", text(&cleaned));
    assert!(!agent.dir.path().join("data").exists());
    let addresses = text(&agent.host.run("ip", &["address"]));
    assert!(!addresses.contains("10.77.0.10"), "the cluster DNS address is left: {addresses}");

    // The variable also applies to a server.
    let file = machines.server.path("config.yaml");
    std::fs::write(&file, "max-pods: 17\n").expect("writes");
    let server: &mut Cluster = &mut machines.server;
    server.stop_server();
    server.env.push((VARIABLE.to_owned(), file.display().to_string()));
    server.start_server();
    server.wait_field(&["node", "node-1"], "{.status.capacity.pods}", "17", skiff_e2e::TIMEOUT);
}

#[test]
fn only_a_file_from_the_variable_may_be_missing() {
    let (host, dir) = (Host::new("config"), folder());
    let file = dir.path().join("config.yaml");
    let run = |args: &[&str]| {
        let mut command = host.command(&binary().display().to_string());
        command.args(args).arg("--data-dir").arg(dir.path().join("data"));
        text(&command.env(VARIABLE, &file).output().expect("skiff starts"))
    };
    let expect = |args: &[&str], expected: &str| {
        let output = run(args);
        assert!(output.contains(expected), "{args:?}: {output}");
    };
    expect(&["agent"], "an agent needs the URL of a server");
    expect(&["check"], "port 6443 is free");
    expect(&["agent", "--config", &file.display().to_string()], "No such file");

    std::fs::write(&file, "# https-listen-port: 7443\n").expect("writes");
    expect(&["check"], "port 6443 is free");

    std::fs::write(&file, "https-listen-port: 7443\ndisable: ingress\n").expect("writes");
    let report = run(&["check"]);
    assert!(report.contains("port 7443 is free") && !report.contains("port 80 "), "{report}");
    expect(&["agent"], "the key https-listen-port applies only to servers");

    std::fs::write(&file, format!("admission-control-config-file: {}", file.display()))
        .expect("writes");
    expect(&["check"], "invalid --admission-control-config-file");

    let runtimes =
        "{runtime-handler: [a=/missing, b=io.containerd.missing.v1], default-runtime: a}";
    std::fs::write(&file, runtimes).expect("writes");
    let report = run(&["check"]);
    assert!(
        report.contains("missing  runtime a") && report.contains("warning  runtime b"),
        "{report}"
    );
}

#[test]
fn cleanup_rejects_another_data_directory() {
    let mut cluster = Cluster::start("typo");
    cluster.stop_server();
    let data = cluster.path("data").display().to_string();
    let flags = cluster.server_flags().into_iter();
    let flags = flags.map(|flag| if flag == data { flag + "-typo" } else { flag });
    let output = text(&cluster.command().arg("cleanup").args(flags).output().expect("starts"));
    assert!(output.contains(&format!("use --data-dir {data}\n")), "{output}");
    assert!(cluster.clean_up().status.success());
}

#[test]
fn check_fails_without_the_memory_controller_and_br_netfilter() {
    let script = "mount -t tmpfs none /proc/sys/net/bridge && mount -t tmpfs none /sys/fs/cgroup && \
        echo cpu pids >/sys/fs/cgroup/cgroup.controllers && $0 check";
    let args = ["-m", "sh", "-c", script, &binary().display().to_string()];
    let report = text(&Host::new("kernel").run("unshare", &args));
    for expected in ["missing  memory cgroup", "missing  br_netfilter", "2 checks failed"] {
        assert!(report.contains(expected), "{report}");
    }
}

#[test]
fn a_kubeconfig_of_other_clusters_is_neither_overwritten_nor_removed() {
    let other = "{apiVersion: v1, kind: Config, clusters: [{name: work, cluster: {server: 'https://work.test'}}]}";
    let write =
        |dir: &std::path::Path| std::fs::write(dir.join("kubeconfig"), other).expect("writes");
    let mut cluster = Cluster::start_in("kubeconfig", &["--disable-agent"], write);
    assert_eq!(std::fs::read_to_string(cluster.path("kubeconfig.old-1")).expect("exists"), other);
    cluster.skiff(&["config", "set-cluster", "home", "--server=https://home.test"]);
    assert!(cluster.clean_up().status.success());
    assert!(cluster.path("kubeconfig").exists() && !cluster.path("data").exists());
}
