//! Built-in components that cannot do their job, in `skiff status` and in the Node's conditions.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use skiff_e2e::cluster::{Cluster, folder};
use skiff_e2e::host::Host;
use skiff_e2e::{TIMEOUT, eventually};

/// Waits until `skiff status` prints all of `words`. It must fail if there are any.
#[track_caller]
fn expect_status(cluster: &Cluster, words: &[&str]) -> String {
    eventually(&format!("status with {words:?}"), TIMEOUT, || {
        let done = cluster.try_skiff(&["status"]);
        let output = String::from_utf8_lossy(&done.stdout).into_owned();
        let is_right = done.status.code() == Some(i32::from(!words.is_empty()))
            && words.iter().all(|word| output.contains(word));
        if is_right { Ok(output) } else { Err(output) }
    })
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
    fs::write(path, text).expect("writes");
}

#[test]
fn failing_components_are_node_conditions_until_they_recover_or_are_disabled() {
    let (host, dir) = (Host::new("failing"), folder());
    let [manifest, archive, program] = ["data/manifests/bad.yaml", "data/images/bad.tar", "nodes"]
        .map(|name| dir.path().join(name));
    write(&manifest, "kind: [");
    write(&archive, "not an archive");
    write(&program, "#!/bin/sh\necho no quota >&2; exit 1\n");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("executable");
    let flags = ["--node-group", "1:2:g", "--node-group-command", &program.display().to_string()]
        .map(str::to_owned);
    let mut cluster = Cluster::start_on(host, dir, &flags);

    let kinds = ["ClusterAutoscalerFailing", "ImageImportFailing", "ManifestsFailing"];
    let lines = kinds.map(|kind| format!("Node node-1 has a failing component ({kind})"));
    let words =
        [&*lines[0], &lines[1], &lines[2], "no quota", "bad.tar", "bad.yaml", "The node is Ready."];
    let status = expect_status(&cluster, &words);
    assert!(!status.contains("Server node-1"), "{status}");
    let why = cluster.try_skiff(&["why", "node/node-1"]);
    let output = String::from_utf8_lossy(&why.stdout);
    assert!(!why.status.success() && kinds.iter().all(|kind| output.contains(kind)), "{output}");

    fs::remove_file(manifest).expect("removes");
    cluster.wait_described(&["node", "node-1"], "The condition ManifestsFailing has cleared");
    cluster.stop_server();
    fs::remove_file(archive).expect("removes");
    cluster.extra.clear();
    cluster.start_server();
    expect_status(&cluster, &[]);
}

#[test]
fn a_server_without_a_kubelet_reports_its_failing_components() {
    let cluster = Cluster::start_with("no-kubelet", &["--disable-agent"]);
    expect_status(&cluster, &[]);
    cluster.fails(&["get", "-n", "kube-system", "configmap", "skiff-server-conditions"]);
    let manifest = cluster.path("data/manifests/bad.yaml");
    write(&manifest, "kind: [");
    expect_status(
        &cluster,
        &["Server node-1 has a failing component (ManifestsFailing)", "bad.yaml"],
    );
    fs::remove_file(manifest).expect("removes");
    expect_status(&cluster, &[]);

    let ready = "{type: Ready, status: 'False', message: container runtime is down}";
    let node = format!(
        "{{apiVersion: v1, kind: Node, metadata: {{name: n2}}, status: {{conditions: [{ready}]}}}}"
    );
    cluster.apply(&node);
    expect_status(&cluster, &["Node n2 is not ready", "container runtime is down", "Fix: "]);
}
