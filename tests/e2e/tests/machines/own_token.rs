//! Joining with secrets that were chosen before any machine started.

use skiff_e2e::cluster::folder;
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;

use super::recovery::start_control_plane;
use super::witness::{Witness, members};

const TOKEN: &str = "our-own-secret-for-servers";
const AGENT_TOKEN: &str = "our-own-secret-for-agents";

#[test]
fn machines_join_with_secrets_of_ones_own_until_they_are_deleted() {
    let lan = Lan::new(5);
    lan.add_gateway();
    let secrets = ["--token", TOKEN, "--agent-token", AGENT_TOKEN];
    let server = start_control_plane(&lan, 0, &secrets);
    let mut machines = Machines { agents: Vec::new(), server, lan };
    let mut agent = machines.new_agent(1, AGENT_TOKEN);
    let url = agent.server.clone();
    agent.start();
    machines.wait_node(&agent.name, "True");

    // The agents' secret admits no member of the store.
    let mut witness = Witness { host: Host::on(&machines.lan, 2), dir: folder(), process: None };
    witness.start(&url, AGENT_TOKEN);
    witness.process.take().expect("runs").wait().expect("ends");
    assert!(witness.log().contains("is for agents"), "{}", witness.log());

    // A deleted token stays deleted, and a machine does not send a secret that the server cannot prove.
    machines.server.skiff(&["token", "delete", AGENT_TOKEN]);
    machines.server.stop_server();
    machines.server.start_server();
    machines.server.wait_ready();
    let mut late = machines.new_agent(3, AGENT_TOKEN);
    late.start();

    let second =
        start_control_plane(&machines.lan, 4, &[&["--server", &url], &secrets[..]].concat());
    witness.start(&url, TOKEN);
    members(&second, 3);
    assert!(!witness.dir.path().join("data/tls/cluster-ca.key").exists());
    assert!(late.last_words().contains("did not prove that it knows the token"));
    let logs = [machines.server.log(), second.log(), agent.log(), witness.log()].concat();
    assert!(
        logs.contains("ignoring --agent-token: token") && !logs.contains("our-own-secret"),
        "{logs}"
    );
}
