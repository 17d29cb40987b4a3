//! An agent's many watches use further connections, and every connection has keepalive.

use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;

use super::{SOON, all_ready};

/// More than the connection with the heartbeats takes.
const CONFIG_MAPS: usize = 200;

/// The lines of `ss` for skiff's established TCP connections on a host.
fn connections(host: &Host, filter: &[&str]) -> Vec<String> {
    let output = host.run("ss", &[&["-Htnop", "state", "established"], filter].concat());
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().filter(|line| line.contains("((\"skiff")).map(str::to_owned).collect()
}

fn wait_for_api_connections(agent: &Host, expected: usize) {
    eventually(&format!("{expected} connections to the API server"), SOON, || {
        let found = connections(agent, &["dport", "=", ":6443"]);
        if found.len() == expected { Ok(()) } else { Err(found.join("\n")) }
    });
}

fn reader_pod() -> String {
    let source = |n| format!("{{configMap: {{name: part-{n}, optional: true}}}}");
    let sources = (0..CONFIG_MAPS).map(source).collect::<Vec<_>>().join(", ");
    format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: reader}}
spec:
  nodeName: node-2
  terminationGracePeriodSeconds: 0
  volumes: [{{name: parts, projected: {{sources: [{sources}]}}}}]
  containers:
  - name: main
    image: skiff.local/demo-web:1
    command: [sleep, '3600']
    volumeMounts: [{{name: parts, mountPath: /parts}}]
"
    )
}

fn config_map(n: usize) -> String {
    format!(
        "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: part-{n}}}, data: {{f{n}: x}}}}\n---\n"
    )
}

#[test]
fn many_watches_use_another_connection_that_closes_with_them_and_survives_a_restart() {
    let mut machines = Machines::start(1, &[]);
    // One for requests and watches, and the tunnel.
    wait_for_api_connections(&machines.agents[0].host, 2);
    machines.server.apply(&reader_pod());
    all_ready(&machines.server, &["reader"]);
    wait_for_api_connections(&machines.agents[0].host, 3);
    machines.server.skiff(&["delete", "pod", "reader"]);
    wait_for_api_connections(&machines.agents[0].host, 2);

    machines.server.apply(&reader_pod());
    all_ready(&machines.server, &["reader"]);
    machines.server.kill_server();
    machines.server.start_server();
    machines.server.wait_ready();
    machines.server.apply(&(0..CONFIG_MAPS).map(config_map).collect::<String>());
    eventually("a file from each ConfigMap", SOON, || {
        let listing = machines.server.try_skiff(&["exec", "reader", "--", "ls", "/parts"]);
        let files = String::from_utf8_lossy(&listing.stdout).lines().count();
        if files == CONFIG_MAPS { Ok(()) } else { Err(format!("{files} files: {listing:?}")) }
    });

    for host in [&machines.server.host, &machines.agents[0].host] {
        eventually("keepalive on every connection", SOON, || {
            let found = connections(host, &[]);
            let all_have_it = found.iter().all(|line| line.contains("timer:(keepalive"));
            if all_have_it && !found.is_empty() { Ok(()) } else { Err(found.join("\n")) }
        });
    }
}
