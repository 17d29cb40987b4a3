//! The API's virtual IP follows the servers that work.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::store::lan::Lan;

const TIMEOUT: Duration = Duration::from_secs(120);
const ADDRESS: &str = "198.19.77.100";

fn start(lan: &Lan, at: usize, more: &[&str]) -> Cluster {
    let name = format!("node-{}", at + 1);
    let flags = ["--disable-agent", "--node-name", &name];
    let flags: Vec<String> = flags.iter().chain(more).map(|flag| (*flag).to_owned()).collect();
    Cluster::start_on(Host::on(lan, at), folder(), &flags)
}

/// The servers whose hosts have the address.
fn holders(servers: &[Cluster]) -> Vec<usize> {
    let holds = |at: &usize| {
        let shown = servers[*at].host.run("ip", &["-o", "address"]);
        String::from_utf8_lossy(&shown.stdout).contains(ADDRESS)
    };
    (0..servers.len()).filter(holds).collect()
}

fn wait_for_no_holder(servers: &[Cluster]) {
    eventually("no holder", TIMEOUT, || match &holders(servers)[..] {
        [] => Ok(()),
        all => Err(format!("the holders are {all:?}")),
    });
}

#[test]
fn one_server_with_a_quorum_holds_the_virtual_ip() {
    let lan = Lan::new(4);
    let client = Host::on(&lan, 3);
    let mut servers = vec![start(&lan, 0, &[])];
    let token = servers[0].skiff(&["token", "create", "--role", "server"]);
    let first = format!("https://{}:6443", lan.address(0));
    // Only the second server has the flag. The first is older, and the third joins through the address.
    let flags = ["--server", &first, "--token", token.trim(), "--api-virtual-ip", ADDRESS];
    servers.push(start(&lan, 1, &flags));
    let url = format!("https://{ADDRESS}:6443");
    eventually("the address in the join command", TIMEOUT, || {
        let done = servers[0].try_skiff(&["token", "create", "--print-join-command"]);
        let command = String::from_utf8_lossy(&done.stdout);
        if command.contains(&url) { Ok(()) } else { Err(format!("{done:?}")) }
    });
    servers.push(start(&lan, 2, &["--server", &url, "--token", token.trim()]));
    eventually("three voters", TIMEOUT, || {
        let status =
            String::from_utf8_lossy(&servers[0].try_skiff(&["status"]).stdout).into_owned();
        if status.contains("can tolerate 1 ") { Ok(()) } else { Err(status) }
    });

    let [data, kubeconfig] =
        ["data", "user"].map(|name| servers[0].path(name).display().to_string());
    let user = ["--user", "jane", "--group", "system:masters"];
    servers[0]
        .skiff(&[&["kubeconfig", "--data-dir", &data, "-o", &kubeconfig][..], &user].concat());
    assert!(std::fs::read_to_string(&kubeconfig).expect("a kubeconfig").contains(&url));
    let program = binary().display().to_string();
    let holder = |servers: &[Cluster], failed: Option<usize>| {
        eventually("one holder that serves the API", TIMEOUT, || {
            let holder = match holders(servers)[..] {
                [holder] if Some(holder) != failed => holder,
                ref all => return Err(format!("the holders are {all:?}")),
            };
            let done = client.run(&program, &["--kubeconfig", &kubeconfig, "get", "namespaces"]);
            if done.status.success() { Ok(holder) } else { Err(format!("{done:?}")) }
        })
    };

    let paused = holder(&servers, None);
    let [data, snapshot] =
        ["data", "snapshot"].map(|name| servers[1].path(name).display().to_string());
    servers[1].skiff(&["snapshot", "save", &snapshot, "--data-dir", &data]);

    let pid = Pid::from_raw(servers[paused].server_pid() as i32);
    kill(pid, Signal::SIGSTOP).expect("pauses");
    holder(&servers, Some(paused));
    kill(pid, Signal::SIGCONT).expect("resumes");

    let killed = holder(&servers, None);
    servers[killed].kill_server();
    let last = holder(&servers, Some(killed));

    lan.isolate(last);
    wait_for_no_holder(&servers);
    lan.heal();
    holder(&servers, Some(killed));

    // The restored certificate already has the address, and the server that set it has lost its flag.
    servers.iter_mut().for_each(Cluster::kill_server);
    // The kernel keeps the address of a killed holder until it expires.
    wait_for_no_holder(&servers);
    std::fs::remove_dir_all(&data).expect("removes the data directory");
    servers[1].skiff(&["snapshot", "restore", &snapshot, "--data-dir", &data]);
    servers[1].extra = ["--disable-agent", "--node-name", "node-2"].map(str::to_owned).into();
    servers[1].start_server();
    assert_eq!(holder(&servers, None), 1);
}
