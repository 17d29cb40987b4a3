//! The commands that skiff prints act on the same cluster or data, in a shell that has other defaults.

use std::fs;
use std::process::Output;

use skiff_e2e::cluster::{Cluster, binary};

/// Its only cluster is a closed port of the test's own host.
const OTHER_KUBECONFIG: &str = "
current-context: other
contexts: [{name: other, context: {cluster: other, namespace: elsewhere}}]
clusters: [{name: other, cluster: {server: 'https://127.0.0.1:1'}}]
";

/// Runs a script in a directory of the cluster's, where the default kubeconfig is the other one.
fn shell(cluster: &Cluster, dir: &str, script: &str) -> Output {
    let path = std::env::var("PATH").expect("PATH");
    let mut shell = cluster.host.command("sh");
    shell.args(["-ec", script]).current_dir(cluster.path(dir));
    shell.env("PATH", format!("{}:{path}", cluster.path("bin").display()));
    shell.env("KUBECONFIG", cluster.path("other")).output().expect("sh starts")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

/// What a script prints in the cluster's directory.
fn printed(cluster: &Cluster, script: &str) -> String {
    text(&shell(cluster, "", script))
}

/// Runs a printed command in another directory.
#[track_caller]
fn paste(cluster: &Cluster, command: &str) -> String {
    let output = shell(cluster, "bin", command);
    assert!(output.status.success(), "{command}: {}", text(&output));
    text(&output)
}

#[track_caller]
fn in_backticks<'a>(text: &'a str, words: &str) -> &'a str {
    text.split('`').skip(1).step_by(2).find(|command| command.contains(words)).expect(text)
}

#[test]
fn printed_commands_keep_their_target() {
    let mut cluster = Cluster::start_with("printed", &["--disable-agent"]);
    fs::create_dir(cluster.path("bin")).expect("a directory");
    let program = binary().canonicalize().expect("the binary");
    std::os::unix::fs::symlink(program, cluster.path("bin/skiff")).expect("a link");
    fs::write(cluster.path("other"), OTHER_KUBECONFIG).expect("a file");
    fs::copy(cluster.path("kubeconfig"), cluster.path("it's mine")).expect("a copy");
    let context = cluster.skiff(&["config", "current-context"]);

    for (index, skiff) in [
        r#"skiff --kubeconfig "it's mine""#.to_owned(),
        "KUBECONFIG=kubeconfig skiff".to_owned(),
        "KUBECONFIG=kubeconfig:other skiff".to_owned(),
        format!("KUBECONFIG=other:kubeconfig skiff --context {}", context.trim()),
    ]
    .iter()
    .enumerate()
    {
        each_kind_of_change_is_undone(&cluster, skiff, &format!("settings-{index}"));
    }
    a_fix_keeps_the_identity(&cluster);
    an_undo_command_outlasts_the_current_context(&cluster);
    hints_keep_the_cluster_or_the_directory(&cluster);

    cluster.stop_server();
    fs::rename(cluster.path("data/store"), cluster.path("store")).expect("a directory");
    cluster.start_server();
    let error = cluster.wait_failure();
    let cleanup = in_backticks(&error, "cleanup --data");
    for (flag, name) in [("--data-dir", "data"), ("--write-kubeconfig", "kubeconfig")] {
        assert!(cleanup.contains(&format!("{flag} {}", cluster.path(name).display())), "{error}");
    }
    fs::rename(cluster.path("store"), cluster.path("data/store")).expect("a directory");
}

/// Waits until the latest recorded change is the one whose undo command has `words`.
fn undo_command(cluster: &Cluster, skiff: &str, name: &str, words: &str) -> String {
    skiff_e2e::eventually("the change to be recorded", skiff_e2e::TIMEOUT, || {
        let command = printed(cluster, &format!("{skiff} history configmap/{name} --undo"));
        if command.contains(words) { Ok(command) } else { Err(command) }
    })
}

/// `skiff` is a command line that selects the cluster.
fn each_kind_of_change_is_undone(cluster: &Cluster, skiff: &str, name: &str) {
    let undo = |words| paste(cluster, &undo_command(cluster, skiff, name, words));
    let value = || cluster.skiff(&["get", "configmap", name, "-o=jsonpath={.data.a}"]);
    // Text that looks like a command stays as it is.
    let original = "run `skiff status` or $(skiff why)";
    cluster.skiff(&["create", "configmap", name, &format!("--from-literal=a={original}")]);
    cluster.skiff(&["patch", "configmap", name, "-p", r#"{"data":{"a":"changed"}}"#]);
    undo(" patch ");
    assert_eq!(value(), original);
    cluster.skiff(&["delete", "configmap", name]);
    undo(" create ");
    assert_eq!(value(), original);
    undo(" delete ");
    assert!(cluster.fails(&["get", "configmap", name]).contains("NotFound"));
}

fn a_fix_keeps_the_identity(cluster: &Cluster) {
    cluster.apply(
        "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {paused: true, \
         selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, \
         spec: {containers: [{name: web, image: web}]}}}}",
    );
    let why =
        "KUBECONFIG=kubeconfig skiff --as 'jane doe' --as-group system:masters why deployment/web";
    let wait_for = |script: &str, words: &str| {
        skiff_e2e::eventually(words, skiff_e2e::TIMEOUT, || {
            let output = printed(cluster, script);
            if output.contains(words) { Ok(output) } else { Err(output) }
        })
    };
    paste(cluster, in_backticks(&wait_for(why, "rollout resume"), "rollout resume"));
    wait_for("KUBECONFIG=kubeconfig skiff history deployment/web", "jane doe");
}

fn an_undo_command_outlasts_the_current_context(cluster: &Cluster) {
    cluster.skiff(&["create", "configmap", "later"]);
    fs::copy(cluster.path("kubeconfig"), cluster.path("growing")).expect("a copy");
    let skiff = "KUBECONFIG=growing skiff";
    let undo = undo_command(cluster, skiff, "later", " delete ");
    let switch =
        format!("{skiff} config set-context new --cluster none; {skiff} config use-context new");
    assert!(shell(cluster, "", &switch).status.success());
    paste(cluster, &undo);
    assert!(cluster.fails(&["get", "configmap", "later"]).contains("NotFound"));
}

fn hints_keep_the_cluster_or_the_directory(cluster: &Cluster) {
    let error = printed(cluster, "KUBECONFIG=kubeconfig skiff volume undelete absent");
    assert!(paste(cluster, in_backticks(&error, "volume trash")).contains("No volumes found"));
    let error =
        printed(cluster, "mkdir 'my backups'; skiff backup verify absent --dir 'my backups'");
    assert!(paste(cluster, in_backticks(&error, "backup list")).contains("my backups"));
    let error = printed(cluster, "XDG_STATE_HOME=/absent skiff cluster nodes --name dev");
    assert_eq!(in_backticks(&error, "list"), "XDG_STATE_HOME=/absent skiff cluster list");
}
