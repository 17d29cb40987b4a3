//! Faults between nodes. `status`, `why` and `trace` find each at once, and clear after the repair.

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;

use super::{SOON, all_ready, field, pod, service};

const ANNOTATION: &str = r"{.metadata.annotations.skiff\.dev/path-warning}";
const TRACE: &str = "trace svc/far --from pod/near";
/// The pod `near` is on node-2, and `far` on node-3.
const COMMANDS: [&str; 6] =
    ["status", "why node/node-2", "why node/node-3", "why pod/near", "why service/far", TRACE];

/// Replaces the host's test rule.
fn filter(host: &Host, hook: &str, rule: &str) {
    let script = format!(
        "add table inet skiff_test; delete table inet skiff_test
        table inet skiff_test {{ chain test {{ type filter hook {hook} priority 0; {rule}; }}; }}"
    );
    let done = host.run("nft", &[&script]);
    assert!(done.status.success(), "{script}: {done:?}");
}

fn run(cluster: &Cluster, command: &str) -> (Option<i32>, String) {
    let done = cluster.try_skiff(&Vec::from_iter(command.split(' ')));
    (done.status.code(), String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned())
}

#[track_caller]
fn expect(cluster: &Cluster, command: &str, code: i32, words: &[&str]) -> String {
    let (found, output) = run(cluster, command);
    let has_words = words.iter().all(|words| output.contains(words));
    assert!(found == Some(code) && has_words, "{command} exited with {found:?}: {output}");
    output
}

#[track_caller]
fn expect_healthy(cluster: &Cluster) {
    for command in COMMANDS {
        let output = expect(cluster, command, 0, &[]);
        assert!(!output.to_lowercase().contains("not checked"), "{command}: {output}");
    }
}

#[track_caller]
fn expect_fault(cluster: &Cluster, words: &[&str]) {
    std::thread::scope(|scope| {
        for command in COMMANDS {
            scope.spawn(move || {
                expect(cluster, command, 1, &[words, &["node-2", "node-3"]].concat())
            });
        }
    });
}

#[test]
fn commands_name_a_broken_path_between_nodes() {
    let lan = Lan::new(3);
    lan.add_ipv6();
    let flags = ["--cluster-cidr", "10.42.0.0/16,fd00:42::/56"];
    let machines = Machines::start_on(lan, 2, &flags);
    let (cluster, far) = (&machines.server, &machines.agents[1].host);
    cluster.apply(&(pod("near", "node-2") + &pod("far", "node-3") + &service("far")));
    cluster.skiff(&["create", "clusterrole", "read", "--verb=get,list", "--resource=nodes"]);
    cluster.skiff(&["create", "clusterrolebinding", "read", "--clusterrole=read", "--user=guest"]);
    all_ready(cluster, &["near", "far"]);
    eventually("the Service's rules", SOON, || match run(cluster, TRACE) {
        (Some(0), output) if output.contains("full-size packets reach node node-3") => Ok(()),
        (_, output) => Err(output),
    });
    expect_healthy(cluster);
    let forbidden = "the paths from node node-3 to other nodes (nodes/trace): forbidden";
    expect(cluster, "why node/node-3 --as=guest", 3, &[forbidden]);

    // This firewall drops every probe, but forwards the traffic of pods.
    filter(far, "input", "iifname skiff-vxlan drop");
    expect(cluster, "why node/node-2", 0, &["the paths between nodes"]);
    expect(cluster, TRACE, 0, &["full-size packets reach node node-3"]);

    filter(far, "prerouting", "iifname skiff-vxlan meta nfproto ipv6 drop");
    expect(cluster, "why node/node-2", 1, &["No IPv6 packets pass"]);

    // In one direction only. The tunnel adds 50 bytes.
    filter(far, "output", "udp dport 8472 meta length > 1400 drop");
    expect_fault(cluster, &["the largest that passes has 1350 bytes", "--pod-mtu 1350"]);
    expect(cluster, &format!("{TRACE} --live"), 1, &["the probe succeeded, because it is small"]);

    filter(far, "input", "udp dport 8472 drop");
    expect_fault(cluster, &["UDP port 8472"]);
    let survey = expect(cluster, "why -A", 1, &["Node node-3 cannot reach the pods on the nodes"]);
    assert!(!survey.contains("Node node-2 cannot reach"), "{survey}");

    filter(far, "input", "accept");
    machines.lan.part(1, 2);
    expect_fault(cluster, &["UDP port 8472"]);
    expect(cluster, "why node/node-1", 0, &["the paths between nodes"]);
    expect(cluster, "trace svc/far --from node/node-1", 0, &[]);

    // A lasting fault is published, also for users who cannot request a check.
    eventually("the stored report", SOON, || match run(cluster, "why node/node-3 --as=guest") {
        (Some(1), output) if output.contains("last report") && output.contains(forbidden) => Ok(()),
        (_, output) => Err(output),
    });
    cluster.wait_described(&["node", "node-3"], "NodePathBroken");
    assert!(machines.agents[1].log().contains("UDP port 8472"));

    machines.lan.heal();
    expect_healthy(cluster);
    for node in ["node-1", "node-2", "node-3"] {
        eventually("the annotation to clear", SOON, || {
            let annotation = field(cluster, &["node", node], ANNOTATION);
            if annotation.is_empty() { Ok(()) } else { Err(annotation) }
        });
    }
}
