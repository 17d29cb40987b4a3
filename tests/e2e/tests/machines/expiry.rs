//! Machines whose certificates have expired, and CAs that expire. The tests sign the existing keys
//! again with other dates, instead of waiting.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use skiff_e2e::cluster::{Cluster, folder};
use skiff_e2e::host::Host;
use skiff_e2e::machines::{Agent, Machines};
use skiff_e2e::store::lan::Lan;
use skiff_e2e::{eventually, kubectl};
use skiff_kit::pki::signing::{Asked, Key, Usage};
use skiff_kit::pki::{Ca, Request};

use super::recovery::{join_control_plane, start_control_plane};
use super::witness::{Witness, members};

const SOON: Duration = Duration::from_secs(120);
const DAY: Duration = Duration::from_secs(24 * 3600);

fn expired_certificate(server: &Cluster, key: &Path, user: &str, group: Option<&str>) -> String {
    let ca = Ca::load_or_create(&server.path("data/tls"), "cluster-ca").expect("a CA");
    let organization = group.map(str::to_owned);
    let names = Request { common_name: user.into(), organization, ..Request::default() };
    let request = Key::load_or_create(key).expect("a key").ask(&names).expect("a request");
    let asked = Asked::read(&request).expect("a request");
    ca.sign(&asked, &names, Usage::Client, Duration::ZERO).expect("a certificate")
}

fn stop_and_expire(agent: &mut Agent, server: &Cluster) {
    agent.kill();
    let dir = agent.dir.path().join("data/agent");
    let key = dir.join("node.key");
    let pem = expired_certificate(server, &key, "system:node:node-2", Some("system:nodes"));
    fs::write(dir.join("client.crt"), pem).expect("writes");
}

fn wait_for_text(words: &str, count: usize, text: impl Fn() -> String) {
    eventually(words, SOON, || {
        let text = text();
        if text.matches(words).count() >= count { Ok(()) } else { Err(text) }
    });
}

/// The server reaches the kubelet only through a tunnel that the agent has authenticated.
fn wait_for_kubelet(server: &Cluster) {
    eventually("the kubelet to respond", SOON, || {
        let done = server.try_skiff(&["get", "--raw", "/api/v1/nodes/node-2/proxy/healthz"]);
        let error = String::from_utf8_lossy(&done.stderr).into_owned();
        if done.status.success() { Ok(()) } else { Err(error) }
    });
}

#[test]
fn an_agent_renews_its_expired_certificate_unless_its_node_was_deleted() {
    const RENEWED: &str = "renewed this node's expired certificate";
    let mut machines = Machines::start(1, &[]);
    let (server, agent) = (&mut machines.server, &mut machines.agents[0]);
    agent.token.clear();

    stop_and_expire(agent, server);
    agent.start();
    wait_for_text(RENEWED, 1, || agent.log());
    wait_for_kubelet(server);

    // The agent runs without a server, and misses the start of a CA rotation.
    stop_and_expire(agent, server);
    server.fails(&["cert", "rotate-ca", "--timeout", "0s"]);
    server.stop_server();
    agent.start();
    wait_for_text("cannot renew certificates", 1, || agent.log());
    server.start_server();
    server.wait_ready();
    wait_for_text(RENEWED, 2, || agent.log());
    server.skiff(&["cert", "rotate-ca", "--timeout", "2m"]);
    server.skiff(&["cert", "rotate-ca", "--finish"]);
    wait_for_kubelet(server);

    stop_and_expire(agent, server);
    server.skiff(&["delete", "node", "node-2"]);
    agent.start();
    let error = agent.last_words();
    assert!(error.contains("is revoked") && error.contains("skiff token create"), "{error}");
}

#[test]
fn a_witness_renews_its_expired_certificate_unless_it_was_removed() {
    let lan = Lan::new(3);
    lan.add_gateway();
    let first = start_control_plane(&lan, 0, &[]);
    let mut second = join_control_plane(&first, &lan, 1);
    members(&first, 2);
    let url = format!("https://{}:6443", lan.address(0));
    let mut witness = Witness { host: Host::on(&lan, 2), dir: folder(), process: None };
    witness.start(&url, first.skiff(&["token", "create", "--role", "witness"]).trim());
    witness.wait_for_its_vote();
    members(&first, 3);
    let stop_and_expire = |witness: &mut Witness| {
        witness.kill();
        let dir = witness.dir.path().join("data/tls");
        let mut seat: Value =
            serde_json::from_slice(&fs::read(dir.join("seat.json")).expect("reads")).expect("JSON");
        seat["files"]["client.crt"] =
            expired_certificate(&first, &dir.join("witness.key"), "system:witness:witness", None)
                .into();
        fs::write(dir.join("seat.json"), seat.to_string()).expect("writes");
    };

    stop_and_expire(&mut witness);
    witness.start(&url, "");
    wait_for_text("renewed this witness's expired certificates", 1, || witness.log());
    witness.wait_for_its_vote();

    stop_and_expire(&mut witness);
    let data = first.path("data").display().to_string();
    first.skiff(&["member", "remove", "witness", "--data-dir", &data]);
    witness.start(&url, "");
    wait_for_text("skiff token create --role witness", 1, || witness.log());
    assert!(witness.log().contains("the store has no member witness"), "{}", witness.log());
    second.kill_server();
}

fn set_end_of_ca(cluster: &Cluster, name: &str, end: SystemTime) {
    let path = cluster.path("data/tls").join(name);
    let key = fs::read_to_string(path.with_extension("key")).expect("reads");
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, format!("skiff {name}"));
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_before = (end - 3650 * DAY).into();
    params.not_after = end.into();
    let ca = params.self_signed(&rcgen::KeyPair::from_pem(&key).expect("a key")).expect("a CA");
    fs::write(path.with_extension("crt"), ca.pem()).expect("writes");
}

fn output(cluster: &Cluster, args: &[&str]) -> String {
    String::from_utf8_lossy(&cluster.try_skiff(args).stdout).into_owned()
}

/// The error of the real kubectl with the server's kubeconfig.
fn kubectl_error(cluster: &Cluster) -> Option<String> {
    let mut command = cluster.host.command(&kubectl::on_path().1.display().to_string());
    command.arg("--kubeconfig").arg(cluster.path("kubeconfig"));
    command.arg("--cache-dir").arg(cluster.path("kubectl-cache")).args(["get", "namespaces"]);
    let done = command.output().expect("kubectl runs");
    (!done.status.success()).then(|| String::from_utf8_lossy(&done.stderr).into_owned())
}

#[test]
fn a_ca_warns_in_its_last_year_and_can_be_rotated_after_its_expiry() {
    let mut cluster = Cluster::start_with("ca-expiry", &["--disable-agent"]);
    assert!(!cluster.skiff(&["status"]).contains("expir"));

    cluster.stop_server();
    set_end_of_ca(&cluster, "store-ca", SystemTime::now() + 300 * DAY);
    cluster.start_server();
    cluster.wait_ready();
    let warning = "The store CA expires at";
    for command in [&["status"][..], &["why"], &["get", "events"]] {
        wait_for_text(warning, 1, || output(&cluster, command));
        assert!(cluster.skiff(command).contains("cert rotate-ca"));
    }
    assert!(cluster.log().contains(warning));
    let metrics = cluster.skiff(&["get", "--raw", "/metrics"]);
    assert!(metrics.contains("skiff_certificate_expiring{certificate=\"store-ca\"} 1"));
    assert!(metrics.contains("skiff_certificate_expiring{certificate=\"cluster-ca\"} 0"));

    // It expires while the server runs.
    cluster.stop_server();
    set_end_of_ca(&cluster, "cluster-ca", SystemTime::now() + Duration::from_secs(5));
    cluster.start_server();
    cluster.wait_ready();
    wait_for_text("The cluster CA expired at", 1, || output(&cluster, &["status"]));
    cluster.fails(&["status"]);
    cluster.fails(&["why"]);
    eventually("kubectl to reject the CA", SOON, || match kubectl_error(&cluster) {
        Some(error) if error.contains("expired") => Ok(()),
        other => Err(format!("{other:?}")),
    });

    cluster.skiff(&["cert", "rotate-ca"]);
    eventually("kubectl to work", SOON, || kubectl_error(&cluster).map_or(Ok(()), Err));
    wait_for_text("The previous cluster CA expired at", 1, || output(&cluster, &["status"]));
    cluster.skiff(&["status"]);
    cluster.skiff(&["cert", "rotate-ca", "--finish"]);
    eventually("the warnings to end", SOON, || {
        let status = cluster.skiff(&["status"]);
        if status.contains("expir") { Err(status) } else { Ok(()) }
    });
    assert_eq!(kubectl_error(&cluster), None);
}
