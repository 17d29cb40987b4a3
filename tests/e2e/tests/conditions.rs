//! Built-in components that cannot do their job, in `skiff status` and in the Node's conditions.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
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

struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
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

#[test]
fn a_server_reports_keys_and_a_virtual_ip_that_it_cannot_maintain() {
    // The address is on none of the host's networks.
    let flags = ["--disable-agent", "--api-virtual-ip", "203.0.113.9"];
    let cluster = Cluster::start_with("server-keys", &flags);
    let data = cluster.path("data").display().to_string();
    cluster.skiff(&["cert", "rotate-ca", "--data-dir", &data]);
    let [keys, ca, moved] =
        ["data/encryption", "data/tls/store-ca.crt", "moved"].map(|name| cluster.path(name));
    write(&keys, "not a directory");
    let mut enable = cluster.command();
    enable
        .args(["secrets-encrypt", "enable", "--data-dir", &data])
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let enable = Background(enable.spawn().expect("starts"));
    expect_status(&cluster, &["SecretsEncryptionFailing", "VirtualIPUnavailable"]);
    drop(enable);
    fs::remove_file(keys).expect("removes");

    fs::rename(&ca, &moved).and_then(|()| fs::create_dir(&ca)).expect("a directory in its place");
    cluster.skiff(&["cert", "rotate-ca", "--finish", "--data-dir", &data]);
    kill(Pid::from_raw(cluster.server_pid() as i32), Signal::SIGHUP).expect("asks for a renewal");
    expect_status(&cluster, &["CARotationFailing", "CertificateRenewalFailing", "store-ca.crt"]);
    fs::remove_dir(&ca).and_then(|()| fs::rename(&moved, &ca)).expect("restores it");
    eventually("all but the virtual IP to recover", TIMEOUT, || {
        let status = expect_status(&cluster, &["VirtualIPUnavailable"]);
        if status.contains("Failing") { Err(status) } else { Ok(()) }
    });
}

#[test]
fn a_node_without_cluster_dns_stays_ready_and_gets_no_pod_that_needs_it() {
    let host = Host::new("no-dns");
    let other =
        host.command("busybox").args(["httpd", "-f", "-p", "253", "-h", "/proc/self/ns"]).spawn();
    let other = Background(other.expect("httpd starts"));
    eventually("the port to be taken", TIMEOUT, || {
        let sockets = String::from_utf8_lossy(&host.run("ss", &["-ltn"]).stdout).into_owned();
        if sockets.contains(":253 ") { Ok(()) } else { Err(sockets) }
    });
    let cluster = Cluster::start_on(host, folder(), &[]);
    expect_status(&cluster, &["The node is Ready.", "cannot serve cluster DNS", "port 253"]);
    cluster.skiff(&["run", "web", "--image=skiff.local/absent", "--image-pull-policy=Never"]);
    cluster.wait_described(&["pod", "web"], "had no working cluster DNS");
    drop(other);
    cluster.wait_field(&["pod", "web"], "{.spec.nodeName}", "node-1", TIMEOUT);
    expect_status(&cluster, &[]);

    // A Ready node, at whose address no kubelet listens.
    let node = serde_json::json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "status": {
        "conditions": [{"type": "Ready", "status": "True"}],
        "addresses": [{"type": "InternalIP", "address": cluster.host.address}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 10299}},
    }});
    cluster.apply(&node.to_string());
    expect_status(&cluster, &["Node n2 does not respond to the API server"]);
}
