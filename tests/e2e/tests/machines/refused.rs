//! Machines that cannot join: each says once why, and what to do. What may get better by itself is tried again, quietly.

use std::time::Duration;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;
use skiff_e2e::machines::{Agent, Machines};
use skiff_e2e::store::lan::Lan;

const SOON: Duration = Duration::from_secs(120);
/// Of retries, the first ones of which come quickly.
const A_WHILE: Duration = Duration::from_secs(5);

fn ip(agent: &Agent, args: &str) -> bool {
    agent.host.run("ip", &args.split(' ').collect::<Vec<_>>()).status.success()
}

#[test]
fn who_cannot_join_hears_why_and_joins_once_it_is_mended() {
    let machines = Machines::start_on(Lan::new(2), 0, &[]);
    let token = machines.server.skiff(&["token", "create"]).trim().to_owned();
    let mut agent = machines.new_agent(1, &token);
    let url = std::mem::take(&mut agent.server);
    let closed = url.replace(":6443", ":6444");
    for (server, words) in [
        (closed.as_str(), "check that `skiff server` is running there and listens on that port"),
        ("https://server.invalid:6443", "the name does not resolve: use the server's IP address"),
        ("https://203.0.113.1:6443", "this host has no route to that address"),
    ] {
        if server.contains("203.0.113") {
            assert!(ip(&agent, "route del default"));
        }
        server.clone_into(&mut agent.server);
        agent.start();
        eventually(words, SOON, || match agent.log() {
            log if log.contains(words) => Ok(()),
            log => Err(log),
        });
        std::thread::sleep(A_WHILE);
        let log = agent.log();
        assert_eq!(log.matches("cannot join yet").count(), 1, "{log}");
        agent.kill();
        std::fs::remove_file(agent.dir.path().join("agent.log")).expect("a log");
    }

    // A network of its own where the cluster's pods are.
    // Without the kernel's dummy links the one that there is gets a second address.
    let has_link = ip(&agent, "link add lan2 type dummy") && ip(&agent, "link set lan2 up");
    let at = if has_link { "10.42.7.1/24 dev lan2" } else { "10.42.7.1/24 dev eth0" };
    assert!(ip(&agent, &format!("addr add {at}")));
    agent.server = url;
    agent.start();
    let said = agent.last_words();
    let why = "this host's network 10.42.7.0/24";
    assert!(said.contains(why) && said.contains("--cluster-cidr 10.42.0.0/16"), "{said}");
    assert!(ip(&agent, &format!("addr del {at}")));
    agent.start();
    machines.wait_node(&agent.name, "True");
    let log = agent.log();
    assert!(log.contains("route to the server"), "{log}");

    // Its data folder is of this cluster now, and it is sent to another one.
    agent.kill();
    let other = Cluster::start("another");
    other.skiff(&["token", "create"]).trim().clone_into(&mut agent.token);
    agent.start();
    let said = agent.last_words();
    assert!(
        said.contains("the token is for another cluster") && said.contains("cleanup --data"),
        "{said}"
    );
}
