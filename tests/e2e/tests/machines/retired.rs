//! A machine that is stopped, but keeps serving, must not serve old routes.

use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;
use skiff_e2e::traffic::Target;
use skiff_e2e::{TIMEOUT, eventually};

use super::recovery::join_control_plane;
use super::witness::members;

#[test]
fn a_stopped_server_and_a_stopped_agent_follow_the_cluster() {
    let mut machines = Machines::start_on(Lan::new(4), 0, &["--keep-serving"]);
    let others = [1, 2].map(|at| join_control_plane(&machines.server, &machines.lan, at));
    members(&machines.server, 3);
    let mut agent = machines.new_agent(3, machines.server.skiff(&["token", "create"]).trim());
    agent.extra.push("--keep-serving".into());
    agent.start();
    machines.wait_node(&agent.name, "True");
    for component in ["dns", "ingress"] {
        let ready = format!("ready component=\"{component}\"");
        eventually(&ready, TIMEOUT, || {
            agent.log().contains(&ready).then_some(()).ok_or(agent.log())
        });
    }

    agent.stop();
    machines.server.stop_server();
    let targets = [&agent.host, &machines.server.host]
        .map(|host| Target { netns: host.name.clone(), address: host.address.clone() });
    let manifest = others[0].path("edge.yaml");
    std::fs::write(&manifest, targets[0].start_backend()).expect("writes");
    // The other servers may be electing a leader.
    eventually("the new objects", TIMEOUT, || {
        let applied = others[0].try_skiff(&["apply", "-f", &manifest.display().to_string()]);
        applied.status.success().then_some(()).ok_or(format!("{applied:?}"))
    });
    for target in targets {
        eventually("the new route and name", TIMEOUT, || target.check());
    }

    // Without its Node, the agent can no longer follow the cluster.
    others[0].skiff(&["delete", "node", &agent.name]);
    eventually("the agent's ports to close", TIMEOUT, || {
        let listening =
            String::from_utf8_lossy(&agent.host.run("ss", &["-Htln"]).stdout).into_owned();
        if listening.contains(":10254 ") { Err(listening) } else { Ok(()) }
    });
}
