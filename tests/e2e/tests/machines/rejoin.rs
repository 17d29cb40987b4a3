//! A machine is off, its Node is deleted, and it is started with a fresh token. Its pod `far` has run all the while.

use skiff_e2e::eventually;
use skiff_e2e::machines::Machines;

use super::{SOON, all_ready, everybody_reaches_everybody, field};

pub fn a_node_that_was_deleted_while_it_was_off_comes_back(machines: &mut Machines) {
    let range =
        |machines: &Machines| field(&machines.server, &["node", "node-2"], "{.spec.podCIDR}");
    let first = range(machines);

    // Another node has taken its range: its pod moves to the new one.
    machines.agents[0].kill();
    eventually("the node and the cause to be named", SOON, || {
        let said = machines.server.fails(&["logs", "far"]);
        if said.contains("node node-2: Connection refused") { Ok(()) } else { Err(said) }
    });
    machines.server.skiff(&["delete", "node", "node-2"]);
    machines.server.apply(&format!(
        "{{apiVersion: v1, kind: Node, metadata: {{name: other}}, spec: {{podCIDR: {first}, podCIDRs: [{first}]}}}}"
    ));
    join_again(machines);
    let second = range(machines);
    assert_ne!(second, first);
    eventually("an address of the new range", SOON, || {
        let ip = field(&machines.server, &["pod", "far"], "{.status.podIP}");
        if ip.starts_with(second.trim_end_matches("0/24")) { Ok(()) } else { Err(ip) }
    });
    all_ready(&machines.server, &["far"]);
    everybody_reaches_everybody(&machines.server, &["one", "far"]);

    // A lower range is free, but it keeps that of its pod. The machine has another address, too.
    let agent = &mut machines.agents[0];
    agent.kill();
    let (network, _) = agent.host.address.rsplit_once('.').expect("an address");
    for change in [
        format!("addr del {}/24 dev eth0", agent.host.address),
        format!("addr add {network}.77/24 dev eth0"),
        format!("route add default via {network}.254"),
    ] {
        let done = agent.host.run("ip", &change.split(' ').collect::<Vec<_>>());
        assert!(done.status.success(), "ip {change}: {done:?}");
    }
    machines.server.skiff(&["delete", "node", "other", "node-2"]);
    join_again(machines);
    assert_eq!(range(machines), second);
}

/// At the first start: nobody starts the agent a second time.
fn join_again(machines: &mut Machines) {
    machines.agents[0].token = machines.server.skiff(&["token", "create"]).trim().to_owned();
    machines.agents[0].start();
    machines.wait_node("node-2", "True");
    eventually("a range for the node", SOON, || {
        let range = field(&machines.server, &["node", "node-2"], "{.spec.podCIDR}");
        if range.is_empty() { Err("none yet".to_owned()) } else { Ok(()) }
    });
}
