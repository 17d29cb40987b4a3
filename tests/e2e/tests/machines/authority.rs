//! Certificates that end while requests run, and another authority for a cluster of three servers and an agent, while a
//! client that has heard of nothing writes.

use std::fs::File;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;

use super::servers::join;
use super::{all_ready, field, pod};

const SOON: Duration = Duration::from_secs(120);

fn output(cluster: &Cluster, args: &[&str]) -> (bool, String) {
    let done = cluster.try_skiff(args);
    let said = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    (done.status.success(), said)
}

/// Writes until `happens` is over, with a kubeconfig of before; returns how many writes there were, and what failed.
fn while_alice_writes(cluster: &Cluster, happens: impl FnOnce()) -> (usize, Vec<String>) {
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut failures = Vec::new();
            for n in 0.. {
                if done.load(Ordering::Relaxed) {
                    return (n, failures);
                }
                if let Err(why) = as_alice(cluster, &["create", "configmap", &format!("w-{n}")]) {
                    failures.push(why);
                }
            }
            unreachable!("it ends with what happens")
        });
        happens();
        done.store(true, Ordering::Relaxed);
        writer.join().expect("writes")
    })
}

fn as_alice(cluster: &Cluster, args: &[&str]) -> Result<String, String> {
    let kubeconfig = cluster.path("alice").display().to_string();
    let (well, said) = output(cluster, &[&["--kubeconfig", &kubeconfig], args].concat());
    if well { Ok(said) } else { Err(said) }
}

fn root_ca(cluster: &Cluster) -> String {
    field(cluster, &["configmap", "kube-root-ca.crt"], r"{.data.ca\.crt}")
}

#[test]
fn the_cluster_gets_another_authority_while_it_works() {
    let mut machines = Machines::start_on(Lan::new(4), 0, &[]);
    let server_token = machines.server.skiff(&["token", "create", "--role", "server"]);
    let mut second = join(&machines, 1, server_token.trim());
    let mut third = join(&machines, 2, server_token.trim());
    let token = machines.server.skiff(&["token", "create"]).trim().to_owned();
    let mut agent = machines.new_agent(3, &token);
    agent.start();
    machines.wait_node("node-4", "True");
    agent.import_images();
    machines.server.apply(&pod("far", "node-4"));
    all_ready(&machines.server, &["far"]);
    let data = machines.server.path("data").display().to_string();
    let alice = machines.server.path("alice").display().to_string();
    let who = ["kubeconfig", "--user", "alice", "--group", "system:masters", "-o", &alice];
    machines.server.skiff(&[&who[..], &["--data-dir", &data]].concat());
    let before = root_ca(&machines.server);

    let (writes, failures) = while_alice_writes(&machines.server, || {
        // A machine that is away would be locked out.
        agent.kill();
        let (well, said) = output(&machines.server, &["cert", "rotate-ca", "--timeout", "5s"]);
        assert!(!well && said.contains("node node-4, which has no certificate"), "{said}");
        let (well, said) = output(&machines.server, &["cert", "rotate-ca", "--finish"]);
        assert!(
            !well && said.contains("finishing the CA rotation would lock out node node-4"),
            "{said}"
        );
        agent.start();
        let (well, said) = output(&second, &["cert", "rotate-ca"]);
        assert!(well && said.contains("all servers and nodes have new certificates"), "{said}");
    });
    assert!(failures.is_empty() && writes > 1, "of {writes} writes failed {failures:?}");
    eprintln!("{writes} writes while everybody got new certificates");

    let data_of_third = third.path("data").display().to_string();
    let (_, listed) = output(&third, &["cert", "list", "--data-dir", &data_of_third]);
    assert!(listed.contains("cluster-ca (previous)") && listed.contains("store-ca (previous)"));
    assert!(listed.contains("rotate-ca --finish"), "{listed}");
    eventually("pods to trust both", SOON, || match root_ca(&machines.server) {
        both if both.contains(before.trim()) && both.len() > before.len() => Ok(()),
        other => Err(other),
    });
    assert!(machines.server.skiff(&["logs", "far"]).contains("serving\n"));
    as_alice(&machines.server, &["get", "nodes"]).expect("old ones are trusted");
    // With a token that names the authority before.
    assert!(agent.clean_up().status.success());
    machines.server.skiff(&["delete", "node", "node-4"]);
    agent.start();
    machines.wait_node("node-4", "True");

    let (well, said) = output(&machines.server, &["cert", "rotate-ca", "--finish"]);
    assert!(
        well && said.contains("is trusted now: kubeconfigs and tokens from before the rotation"),
        "{said}"
    );
    eventually("alice to be a stranger", SOON, || {
        match as_alice(&machines.server, &["get", "nodes"]) {
            Ok(_) => Err("her certificate still counts".to_owned()),
            Err(_) => Ok(()),
        }
    });
    let said = as_alice(&machines.server, &["get", "nodes"]).expect_err("a stranger");
    assert!(said.contains("Unauthorized") && said.contains("skiff kubeconfig"), "{said}");
    eventually("pods to trust the new one alone", SOON, || {
        let now = root_ca(&machines.server);
        if now.matches("BEGIN").count() == 1 && now != before { Ok(()) } else { Err(now) }
    });
    // All of them start again as what they are, and elect a leader with their new certificates.
    for server in [&mut machines.server, &mut second, &mut third] {
        server.kill_server();
        server.start_server();
        server.wait_ready();
    }
    agent.kill();
    agent.start();
    machines.wait_node("node-4", "True");
    agent.import_images();
    machines.server.apply(&pod("late", "node-4"));
    all_ready(&machines.server, &["late"]);
    assert!(third.skiff(&["logs", "late"]).contains("serving\n"));
    for server in [&mut third, &mut second] {
        assert!(server.clean_up().status.success());
    }
    assert!(agent.clean_up().status.success());
}

#[test]
fn status_warns_about_a_backup_from_before_the_rotation() {
    let cluster = Cluster::start("rotation-backup");
    let data = cluster.path("data").display().to_string();
    let save = || cluster.skiff(&["snapshot", "save", "--data-dir", &data]);
    let status = || output(&cluster, &["status"]).1;
    save();
    cluster.skiff(&["cert", "rotate-ca"]);
    assert!(!status().contains("predates the CA rotation"), "the previous CA is still trusted");
    cluster.skiff(&["cert", "rotate-ca", "--finish"]);
    eventually("the warning", SOON, || {
        let status = status();
        status.contains("the last backup predates the CA rotation").then_some(()).ok_or(status)
    });
    // The record counts in seconds.
    std::thread::sleep(Duration::from_secs(1));
    save();
    let status = status();
    assert!(status.contains("Last backup: ") && !status.contains("predates"), "{status}");
}

#[test]
fn the_exchange_is_for_administrators() {
    let cluster = Cluster::start("authority");
    let data = cluster.path("data").display().to_string();
    let bob = cluster.path("bob").display().to_string();
    cluster.skiff(&["kubeconfig", "--user", "bob", "-o", &bob, "--data-dir", &data]);
    let (well, said) = output(&cluster, &["--kubeconfig", &bob, "cert", "rotate-ca"]);
    assert!(!well && said.contains("only members of the group system:masters"), "{said}");
    let (well, said) = output(&cluster, &["cert", "rotate-ca", "--finish"]);
    assert!(!well && said.contains("no CA rotation is in progress"), "{said}");
}

/// The first ones have ended, and the second ones are replaced, when this is over: no request fails, no watch ends.
#[test]
fn certificates_of_a_minute_are_renewed_under_load() {
    const LONG_ENOUGH: Duration = Duration::from_secs(90);
    let machines = Machines::start(1, &["--cluster-signing-duration", "1m"]);
    let cluster = &machines.server;
    cluster.apply(&pod("far", "node-2"));
    all_ready(cluster, &["far"]);
    let watched = cluster.path("watched");
    let mut watch = cluster.command();
    watch.args(["get", "configmaps", "-w", "-o", "name"]);
    watch.stdout(File::create(&watched).expect("a file"));
    let mut watching = watch.spawn().expect("starts");
    let (begin, mut written) = (Instant::now(), 0);
    while begin.elapsed() < LONG_ENOUGH {
        cluster.skiff(&["create", "configmap", &format!("written-{written}")]);
        assert_eq!(cluster.skiff(&["exec", "far", "--", "cat", "/srv/name"]), "far");
        written += 1;
    }
    eventually("the watch to have seen them all", SOON, || {
        let seen = std::fs::read_to_string(&watched).expect("reads");
        let seen = seen.matches("/written-").count();
        if seen == written { Ok(()) } else { Err(format!("{seen} of {written}")) }
    });
    assert!(watching.try_wait().expect("asks").is_none(), "the watch ended");
    watching.kill().expect("kills");
    watching.wait().expect("ends");
    let log = machines.agents[0].log();
    // Every 40 seconds, and not without end.
    let renewals = log.matches("renewed this node's certificates").count();
    assert!((2..=6).contains(&renewals), "{log}");
    let renewals = cluster.log().matches("renewed this server's certificates").count();
    assert!((2..=12).contains(&renewals), "the server's: {renewals}");
    eprintln!("{written} writes and as many calls of a node, none failed");
}
