//! Tests every cell of the access table in `matrix.md` against a running cluster.

use std::collections::BTreeMap;

use skiff_e2e::eventually;
use skiff_kit::pki::signing::{Asked, Usage};
use skiff_kit::pki::{LEAF_LIFETIME, Request};

use super::lab::{Credentials, Lab, TIMEOUT};
use super::probes::{Members, Probe, WITNESS_HOST, join_member};

const IMPERSONATOR: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: impersonator}
rules: [{apiGroups: [''], resources: [users, groups], verbs: [impersonate]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: impersonator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: impersonator}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: impersonator}]
";

/// The rows of the table under the heading "Access table", header first, without the separator.
fn table() -> Vec<Vec<String>> {
    let page = include_str!("matrix.md");
    let (_, section) = page.split_once("## Access table").expect("the heading");
    let lines = section.lines().skip_while(|line| !line.starts_with('|'));
    let rows = lines.take_while(|line| line.starts_with('|')).filter(|line| !line.contains("---"));
    let cells = |row: &str| row.trim_matches('|').split('|').map(|c| c.trim().into()).collect();
    rows.map(cells).collect()
}

#[test]
fn every_identity_has_the_documented_access() {
    let mut lab = Lab::start();
    let (identities, members) = set_up(&mut lab);
    let table = table();
    let (header, rows) = table.split_first().expect("a table");
    let mut documented: Vec<_> = header[2..].iter().map(String::as_str).collect();
    documented.sort_unstable();
    assert_eq!(documented, identities.keys().copied().collect::<Vec<_>>());
    assert_eq!(rows.len(), super::probes::COUNT, "the table has one row per probe");

    let mut differences = Vec::new();
    for row in rows {
        let (port, operation) = (&row[0], &row[1]);
        assert_eq!(row.len(), header.len(), "{port}, {operation}");
        for (identity, expected) in header.iter().zip(row).skip(2) {
            let who = &identities[identity.as_str()];
            let probe = Probe { lab: &lab, members: &members, identity, who };
            let actual = match probe.run(port, operation) {
                Ok(true) => "yes".to_owned(),
                Ok(false) => "-".to_owned(),
                Err(error) => error,
            };
            if actual != *expected {
                differences
                    .push(format!("{port}, {operation}, {identity}: {actual}, not {expected}"));
            }
        }
    }
    assert!(differences.is_empty(), "matrix.md differs:\n{}", differences.join("\n"));
}

/// Starts a witness and a standalone scheduler, and creates one identity per column.
fn set_up(lab: &mut Lab) -> (BTreeMap<&'static str, Credentials>, Members) {
    // The witness runs on this node's host, which must not block the node's renewal.
    let node = lab.join_node("node-2", WITNESS_HOST);
    let revoked = lab.join_node("node-3", 2);
    lab.server.skiff(&["delete", "node", "node-3"]);
    eventually("the revocation", TIMEOUT, || {
        let (code, body) = lab.curl(0, &revoked, &format!("{}/version", lab.api()), &[]);
        if code == 401 { Ok(()) } else { Err(body) }
    });
    let (removed_id, removed) = removed_witness(lab);
    let seat = start_witness(lab);
    start_scheduler(lab);
    lab.server.apply(IMPERSONATOR);
    lab.server.skiff(&["create", "ingress", "shop", "--rule", "shop.test/*=shop:80"]);

    let witness_key = std::fs::read_to_string(lab.server.path("keys/witness.key")).expect("a key");
    let witness = |file: &str| {
        Credentials::certificate(seat["files"][file].as_str().expect("PEM"), &witness_key)
    };
    let user = |name: &str| {
        let request = Request { common_name: name.into(), ..Request::default() };
        let issued = lab.ca("cluster-ca").issue(&request, LEAF_LIFETIME).expect("a certificate");
        Credentials::certificate(&issued.cert_pem, &issued.key_pem)
    };
    let impersonating = |name: &str, group: &str| Credentials {
        headers: vec![("impersonate-user", name.into()), ("impersonate-group", group.into())],
        // Its key is the one that the renewal probe sends.
        ..sign(lab, "as node", "cluster-ca", Usage::Client, &subject("impersonator", None))
    };
    let token = lab.server.skiff(&["create", "token", "default"]);
    let bearer = vec![("authorization", format!("Bearer {}", token.trim()))];
    // These two have the contents that earlier releases gave them.
    let other_key = subject("system:node:node-2", Some("system:nodes"));
    let old_witness = Request {
        dns_names: vec!["witness".into()],
        ips: vec![lab.hosts[WITNESS_HOST].address.parse().expect("an address")],
        ..subject("skiff-store-peer", None)
    };
    let identities = BTreeMap::from([
        ("anonymous", Credentials::default()),
        ("agent token", lab.bootstrap_token("agent")),
        ("witness token", lab.bootstrap_token("witness")),
        ("server token", lab.bootstrap_token("server")),
        ("node", node),
        ("revoked node", revoked),
        ("node, other key", sign(lab, "node, other key", "cluster-ca", Usage::Client, &other_key)),
        ("service account", Credentials { headers: bearer, ..Credentials::default() }),
        ("user", user("jane")),
        ("as node", impersonating("system:node:ghost", "system:nodes")),
        ("as witness", impersonating("system:witness:witness", "system:authenticated")),
        ("admin", lab.server_certificate("admin")),
        ("controllers", user("system:kube-controller-manager")),
        ("scheduler", user("system:kube-scheduler")),
        ("proxy", user("system:kube-proxy")),
        ("ingress", user("system:ingress")),
        ("DNS", user("system:dns")),
        ("API server", lab.server_certificate("apiserver")),
        ("aggregator", user("system:skiff:aggregator")),
        ("store client", lab.server_certificate("store-client")),
        ("store server", lab.server_certificate("store-server")),
        ("store peer", lab.server_certificate("store-peer")),
        ("witness client", witness("client.crt")),
        ("witness peer", witness("peer.crt")),
        ("old witness peer", sign(lab, "witness", "store-ca", Usage::Both, &old_witness)),
        ("removed witness peer", removed),
    ]);
    let listed = lab.server.skiff(&["member", "list", "--data-dir", &path(lab, "data")]);
    let server = listed.lines().find_map(|line| line.strip_prefix("node-1")).expect("the server");
    let server = server.split_whitespace().next().expect("its ID");
    let members = Members {
        cluster: seat["cluster_id"].as_u64().expect("an ID"),
        server: u64::from_str_radix(server, 16).expect("an ID"),
        witness: seat["member_id"].as_u64().expect("an ID"),
        removed: removed_id,
    };
    (identities, members)
}

fn path(lab: &Lab, name: &str) -> String {
    lab.server.path(name).display().to_string()
}

fn subject(name: &str, group: Option<&str>) -> Request {
    Request { common_name: name.into(), organization: group.map(Into::into), ..Request::default() }
}

fn sign(lab: &Lab, key: &str, ca: &str, usage: Usage, names: &Request) -> Credentials {
    let key = lab.key(key);
    let csr = Asked::read(&key.ask(names).expect("a CSR")).expect("a CSR");
    let signed = lab.ca(ca).sign(&csr, names, usage, LEAF_LIFETIME).expect("a certificate");
    Credentials::certificate(&signed, &key.pem)
}

/// The member ID and peer certificate of a witness that the running one has replaced.
fn removed_witness(lab: &Lab) -> (u64, Credentials) {
    let (token, key) = (lab.bootstrap_token("witness"), lab.key("removed"));
    let joined = join_member(lab, &token, "witness", &key, WITNESS_HOST).expect("joins");
    let id = format!("{:x}", joined.member_id);
    lab.server.skiff(&["member", "remove", &id, "--data-dir", &path(lab, "data")]);
    (joined.member_id, Credentials::certificate(&joined.files["peer.crt"], &key.pem))
}

/// Returns the witness's `seat.json` once it votes.
fn start_witness(lab: &mut Lab) -> serde_json::Value {
    let token = lab.server.skiff(&["token", "create", "--role", "witness"]);
    let (api, dir) = (lab.api(), path(lab, "witness"));
    let flags = ["--server", &api, "--token", token.trim(), "--data-dir", &dir];
    lab.spawn(WITNESS_HOST, &[&["store", "--witness", "--name", "witness"], &flags[..]].concat());
    wait_until_ready(lab, WITNESS_HOST, "http://127.0.0.1:2379/readyz");
    let key = lab.server.path("keys/witness.key");
    std::fs::copy(format!("{dir}/tls/witness.key"), key).expect("the witness's key");
    let seat = std::fs::read(format!("{dir}/tls/seat.json")).expect("the witness's certificates");
    serde_json::from_slice(&seat).expect("JSON")
}

fn start_scheduler(lab: &mut Lab) {
    let (data, file) = (path(lab, "data"), path(lab, "scheduler.yaml"));
    let user = "system:kube-scheduler";
    lab.server.skiff(&["kubeconfig", "--user", user, "--data-dir", &data, "--output", &file]);
    lab.spawn(0, &["scheduler", "--kubeconfig", &file]);
    wait_until_ready(lab, 0, "http://127.0.0.1:10259/livez");
}

fn wait_until_ready(lab: &Lab, host: usize, url: &str) {
    eventually(url, TIMEOUT, || match lab.curl(host, &Credentials::default(), url, &[]) {
        (200, _) => Ok(()),
        (_, body) => Err(body),
    });
}
