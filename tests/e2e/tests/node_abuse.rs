//! What a pod may do to its node: floods, names, fields and deletions. Whatever it is, the server stays small, and
//! the others run.

use std::time::Duration;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);
/// What a flood of a gigabyte may add to the server's memory.
const MORE_MEMORY_KB: u64 = 64 << 10;

#[test]
fn a_pod_cannot_take_its_node_down() {
    let cluster = Cluster::with_images("abuse");
    let before = peak_memory_kb(&cluster);
    a_flood_in_the_termination_message(&cluster);
    a_flood_in_the_log(&cluster);
    a_flood_in_its_own_hosts_file(&cluster);
    an_endless_answer_to_a_probe(&cluster);
    let more = peak_memory_kb(&cluster) - before;
    assert!(more < MORE_MEMORY_KB, "the floods took {more} KiB of the server's memory");
}

#[test]
fn unusual_pod_specs() {
    let cluster = Cluster::with_images("abuse");
    the_longest_name(&cluster);
    fields_that_this_node_does_not_do(&cluster);
    a_filter_for_system_calls(&cluster);
    a_finished_init_container(&cluster);
}

#[test]
fn a_deleted_node_and_its_lease_are_recreated() {
    a_deleted_node_and_its_leases(&Cluster::start("abuse"));
}

#[test]
fn the_server_starts_although_a_pod_took_its_ports() {
    let mut cluster = Cluster::with_images("abuse");
    a_port_taken_while_the_server_was_away(&mut cluster);
}

#[test]
fn a_panic_over_one_pod_spares_the_others() {
    let mut cluster = Cluster::with_images("abuse");
    a_panic_over_one_pod(&mut cluster);
}

fn pod(name: &str, spec: &str) -> String {
    let spec = spec.replace('\n', "\n  ");
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  terminationGracePeriodSeconds: 1\n  {spec}\n"
    )
}

fn shell(name: &str, script: &str, more: &str) -> String {
    let script = script.replace('\n', "; ");
    pod(
        name,
        &format!(
            "restartPolicy: Never\ncontainers:\n- name: main\n  image: skiff.local/demo-web:1\n  command: [sh, -c, {script:?}]\n{more}"
        ),
    )
}

fn peak_memory_kb(cluster: &Cluster) -> u64 {
    let status = format!("/proc/{}/status", cluster.server_pid());
    let status = std::fs::read_to_string(status).expect("the server runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("VmHWM");
    line.trim().trim_end_matches(" kB").trim().parse().expect("a number")
}

fn message(cluster: &Cluster, name: &str) -> String {
    cluster.wait_field(&["pod", name], "{.status.phase}", "Failed", SOON);
    let path = "jsonpath={.status.containerStatuses[0].state.terminated.message}";
    cluster.skiff(&["get", "pod", name, "-o", path])
}

fn a_flood_in_the_termination_message(cluster: &Cluster) {
    // A gigabyte in the file, most of which no disk has to hold.
    let script = "dd if=/dev/zero of=/dev/termination-log bs=1 count=1 seek=1073741823\nprintf 'the end' >> /dev/termination-log\nexit 1";
    cluster.apply(&shell("message", script, ""));
    let said = message(cluster, "message");
    assert!(said.ends_with("the end") && said.len() == 4096, "{} bytes", said.len());
    cluster.skiff(&["delete", "pod", "message"]);
}

fn a_flood_in_the_log(cluster: &Cluster) {
    let script = "head -c 100000000 /dev/zero | tr '\\0' x\nprintf 'the end'\nexit 1";
    cluster.apply(&shell("long-line", script, "  terminationMessagePolicy: FallbackToLogsOnError"));
    let said = message(cluster, "long-line");
    assert!(said.ends_with("xxxthe end") && said.len() == 2048, "{} bytes", said.len());
    let last = cluster.skiff(&["logs", "long-line", "--tail=1"]);
    assert!(last.trim_end().ends_with("the end") && last.len() < 20_000, "{} bytes", last.len());
    cluster.skiff(&["delete", "pod", "long-line"]);
}

fn a_flood_in_its_own_hosts_file(cluster: &Cluster) {
    let script = "dd if=/dev/zero of=/etc/hosts bs=1 count=1 seek=3221225472\nexit 1";
    let manifest =
        shell("hosts", script, "").replace("restartPolicy: Never", "restartPolicy: Always");
    cluster.apply(&manifest);
    let restarts = "{.status.containerStatuses[0].restartCount}";
    cluster.wait_field(&["pod", "hosts"], restarts, "1", SOON);
    cluster.skiff(&["delete", "pod", "hosts"]);
}

fn an_endless_answer_to_a_probe(cluster: &Cluster) {
    let script = "mkdir -p /tmp/w/cgi-bin && cd /tmp/w\nprintf '#!/bin/sh\\necho Content-Type: text/plain\\necho\\ncat /dev/zero\\n' > cgi-bin/x\nchmod +x cgi-bin/x\nexec httpd -f -p 9000 -h /tmp/w";
    let probe = "  readinessProbe: {httpGet: {port: 9000, path: /cgi-bin/x}, periodSeconds: 1}\n  livenessProbe: {httpGet: {port: 9000, path: /cgi-bin/x}, periodSeconds: 1, failureThreshold: 30}";
    cluster.apply(&shell("endless", script, probe));
    cluster.wait_field(&["pod", "endless"], "{.status.containerStatuses[0].ready}", "true", SOON);
    std::thread::sleep(Duration::from_secs(3));
    cluster.wait_field(&["pod", "endless"], "{.status.containerStatuses[0].ready}", "true", SOON);
    cluster.skiff(&["delete", "pod", "endless"]);
}

fn the_longest_name(cluster: &Cluster) {
    let name = "long".to_owned() + &"n".repeat(249);
    cluster.apply(&shell(&name, "hostname\nsleep 1000", ""));
    cluster.wait_field(&["pod", &name], "{.status.phase}", "Running", SOON);
    eventually("the log", SOON, || {
        let log = cluster.skiff(&["logs", &name]);
        if log.trim_end() == &name[..63] { Ok(()) } else { Err(log) }
    });
    cluster.skiff(&["delete", "pod", &name]);
    let left = || {
        let folders = ["pods", "data/kubelet/pods"].map(|folder| cluster.path(folder));
        let entries =
            folders.iter().flat_map(|folder| std::fs::read_dir(folder).expect("a folder"));
        entries.flatten().map(|entry| entry.path().display().to_string()).collect::<Vec<_>>()
    };
    eventually("nothing is left on the disk", SOON, || {
        let left = left();
        if left.is_empty() { Ok(()) } else { Err(left.join(" ")) }
    });
}

fn fields_that_this_node_does_not_do(cluster: &Cluster) {
    cluster.apply(&shell("windows", "sleep 1000", "os: {name: windows}"));
    cluster.wait_field(&["pod", "windows"], "{.status.reason}", "PodOSNotSupported", SOON);
    let sysctl = "securityContext: {sysctls: [{name: vm.swappiness, value: '10'}]}";
    cluster.apply(&shell("sysctl", "sleep 1000", sysctl));
    cluster.wait_field(&["pod", "sysctl"], "{.status.reason}", "SysctlForbidden", SOON);
    for name in ["windows", "sysctl"] {
        cluster.skiff(&["delete", "pod", name]);
    }
}

fn a_filter_for_system_calls(cluster: &Cluster) {
    let filtered = "  securityContext: {seccompProfile: {type: RuntimeDefault}}";
    // 2: filtered. And what programs need goes on: a pipe, a fork, a file, the network.
    let script = "grep Seccomp: /proc/self/status | tr -d '\\t'\nmkdir /tmp/d && ls /tmp\nunshare -n true || echo refused\nwget -qO- http://127.0.0.1:1/ || true\nsleep 1000";
    cluster.apply(&shell("filtered", script, filtered));
    cluster.wait_field(&["pod", "filtered"], "{.status.phase}", "Running", SOON);
    eventually("the log", SOON, || {
        let log = cluster.skiff(&["logs", "filtered"]);
        let all = ["Seccomp:2", "\nd\n", "refused"];
        if all.iter().all(|line| log.contains(line)) { Ok(()) } else { Err(log) }
    });
    cluster.skiff(&["delete", "pod", "filtered"]);
}

fn a_finished_init_container(cluster: &Cluster) {
    cluster.apply(&pod(
        "initialised",
        "initContainers:\n- name: first\n  image: skiff.local/demo-web:1\n  command: ['true']\ncontainers:\n- name: main\n  image: skiff.local/demo-web:1\n  command: [sleep, '1000']",
    ));
    cluster.wait_field(&["pod", "initialised"], "{.status.phase}", "Running", SOON);
    let code = "{.status.initContainerStatuses[0].state.terminated.exitCode}";
    cluster.wait_field(&["pod", "initialised"], code, "0", SOON);
    let shown = cluster.skiff(&["get", "pod", "initialised", "--no-headers"]);
    assert!(shown.contains(" Running "), "{shown}");
    cluster.skiff(&["delete", "pod", "initialised"]);
}

fn a_deleted_node_and_its_leases(cluster: &Cluster) {
    let uid = || {
        let found = cluster.try_skiff(&["get", "node", "node-1", "-o", "jsonpath={.metadata.uid}"]);
        String::from_utf8_lossy(&found.stdout).into_owned()
    };
    let before = uid();
    cluster.skiff(&["delete", "node", "node-1"]);
    eventually("the Node is back", SOON, || {
        let now = uid();
        if !now.is_empty() && now != before { Ok(()) } else { Err(now) }
    });
    let ready = "{.status.conditions[?(@.type==\"Ready\")].status}";
    cluster.wait_field(&["node", "node-1"], ready, "True", SOON);
    cluster.skiff(&["delete", "namespace", "kube-node-lease"]);
    let lease = ["-n", "kube-node-lease", "get", "lease", "node-1", "-o", "name"];
    eventually("the lease is back", SOON, || {
        let found = cluster.try_skiff(&lease);
        match found.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&found.stderr).into_owned()),
        }
    });
    // Longer than a node without a Lease is thought to live.
    std::thread::sleep(Duration::from_secs(45));
    cluster.wait_field(&["node", "node-1"], ready, "True", Duration::from_secs(1));
}

#[test]
fn a_chain_that_cannot_be_undone() {
    let conf = |subnet: &str| {
        format!(
            r#"{{"cniVersion":"1.0.0","name":"own","plugins":[{{"type":"bridge","bridge":"own0","isGateway":true,"ipMasq":true,"ipam":{{"type":"host-local","ranges":[[{{"subnet":"{subnet}"}}]]}}}}]}}"#
        )
    };
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("10-own.conflist");
    std::fs::write(&file, conf("10.77.0.5/24")).expect("a configuration");
    let flag = dir.path().display().to_string();
    let mut cluster = Cluster::start_with("chain", &["--cni-conf-dir", &flag]);
    cluster.import_images();
    cluster.apply(&shell("stuck", "sleep 1000", ""));
    cluster.wait_described(&["pod", "stuck"], "FailedCreatePodSandBox");
    cluster.skiff(&["delete", "pod", "stuck", "--timeout=60s"]);
    cluster.apply(&shell("mended", "sleep 1000", ""));
    std::fs::write(&file, conf("10.77.0.0/24")).expect("a configuration");
    cluster.wait_field(&["pod", "mended"], "{.status.phase}", "Running", SOON);
    // No configuration is no network, and told at once; one that is there again, too.
    let ready = "{.status.conditions[?(@.type==\"Ready\")].status}";
    let parked = dir.path().join("parked");
    std::fs::rename(&file, &parked).expect("moved");
    cluster.wait_field(&["node", "node-1"], ready, "False", SOON);
    std::fs::rename(&parked, &file).expect("moved");
    cluster.wait_field(&["node", "node-1"], ready, "True", SOON);
    let done = cluster.clean_up();
    let said = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(done.status.success() && said.contains("removed  data directory"), "{said}");
}

fn a_port_taken_while_the_server_was_away(cluster: &mut Cluster) {
    for port in [6443, 10250] {
        let script = format!("until httpd -f -p {port}; do sleep 0.1; done");
        let name = format!("takes-{port}");
        cluster.apply(&shell(&name, &script, "hostNetwork: true"));
        cluster.wait_field(&["pod", &name], "{.status.phase}", "Running", SOON);
    }
    cluster.stop_server();
    for port in [6443, 10250] {
        eventually("the pod has the port", SOON, || {
            cluster
                .http(&format!("http://127.0.0.1:{port}/"), None)
                .or_else(|why| if why.contains("404") { Ok(String::new()) } else { Err(why) })
        });
    }
    cluster.start_server();
    cluster.wait_ready();
    let told = "default_takes-6443_";
    assert!(cluster.log().contains(told), "{}", cluster.log());
    cluster.skiff(&["delete", "pod", "takes-6443", "takes-10250"]);
}

fn a_panic_over_one_pod(cluster: &mut Cluster) {
    cluster.apply(&shell("good", "sleep 1000", ""));
    cluster.apply(&shell("bad", "sleep 1000", ""));
    cluster.wait_field(&["pod", "bad"], "{.status.phase}", "Running", SOON);
    for part in ["kubelet", "kubelet-status", "kubelet-volume", "kubelet-logs", "kubelet-exec"] {
        cluster.stop_server();
        cluster.env = vec![("SKIFF_DRILL_PANIC".to_owned(), format!("{part}:default/bad"))];
        cluster.start_server();
        cluster.wait_ready();
        let name = format!("after-{part}");
        cluster.apply(&shell(&name, "sleep 1000", ""));
        cluster.wait_field(&["pod", &name], "{.status.phase}", "Running", SOON);
        assert_eq!(cluster.skiff(&["exec", "good", "--", "echo", "well"]), "well\n");
        match part {
            // Before the next start: telling it takes a moment, for its backtrace.
            "kubelet" => skiff_e2e::eventually("the panic is told", SOON, || {
                let told = cluster.log().contains("drill: kubelet at default/bad");
                if told { Ok(()) } else { Err(cluster.log()) }
            }),
            "kubelet-logs" => drop(cluster.fails(&["logs", "bad"])),
            "kubelet-exec" => drop(cluster.fails(&["exec", "bad", "--", "true"])),
            _ => {}
        }
    }
    cluster.stop_server();
    cluster.env.clear();
    cluster.start_server();
    cluster.wait_ready();
    assert_eq!(cluster.skiff(&["exec", "bad", "--", "echo", "well"]), "well\n");
}
