//! An application whose three tiers find each other by Service name: what one web pod writes to the
//! store, any other later reads from a replica. The images are built locally.

use std::process::Command;
use std::time::Duration;

use skiff_e2e::cluster::{Cluster, root};
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);

#[test]
fn an_application_finds_its_tiers_by_name() {
    let cluster = Cluster::start("names");
    let script = root().join("tests/e2e/tests/names/images.py");
    let built = Command::new("python3").arg(script).arg(cluster.path("images")).output();
    let built = built.expect("python3 starts");
    let why = String::from_utf8_lossy(&built.stderr);
    assert!(built.status.success(), "images.py (deploy/install.sh --test): {why}");
    for archive in String::from_utf8_lossy(&built.stdout).lines() {
        cluster.image(&["import", archive]);
    }
    cluster.apply(include_str!("board.yaml"));
    for (name, replicas) in [("store", "1"), ("cache", "2"), ("web", "3")] {
        cluster.wait_field(&["deployment", name], "{.status.readyReplicas}", replicas, SOON);
    }
    let port = ["get", "service", "web", "-o", "jsonpath={.spec.ports[0].nodePort}"];
    let page = format!("http://{}:{}/board.sh", cluster.host.address, cluster.skiff(&port));
    let said = |query: &str, expected: &str| {
        eventually(query, SOON, || match cluster.http(&format!("{page}?{query}"), None)? {
            answer if answer.trim() == expected => Ok(()),
            answer => Err(answer),
        });
    };
    said("cmd=set&key=notice&value=closed%20today", "OK");
    // Several times: other web pods ask other replicas.
    for _ in 0..10 {
        said("cmd=get&key=notice", "closed today");
    }
}
