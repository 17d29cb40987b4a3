//! Nodes copy imported images from each other.

use std::process::Command;

use serde_json::json;
use skiff_e2e::images::{WEB_1, WEB_2};
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;

use super::{CLOSED_KUBELET_PORT, create_pod, list, run_pod};

#[test]
fn an_agent_that_joins_later_runs_imported_images() {
    let machines = Machines::start_on(Lan::new(2), 0, &[]);
    let cluster = &machines.server;
    cluster.image(&["remove", WEB_2]);
    let mut agent = machines.new_agent(1, cluster.skiff(&["token", "create"]).trim());
    assert!(agent.host.run("nft", &[CLOSED_KUBELET_PORT]).status.success());
    // Pulls fail at once, instead of waiting for a name server.
    for host in [&cluster.host, &agent.host] {
        let rules = "add table inet no_dns; add chain inet no_dns out { type filter hook output priority 0; }; \
            add rule inet no_dns out udp dport 53 reject";
        assert!(host.run("nft", &[rules]).status.success());
    }
    let preloaded = agent.dir.path().join("data/images");
    std::fs::create_dir_all(&preloaded).expect("a directory");
    let script = "import lzma, sys; sys.stdout.buffer.write(lzma.compress(open(sys.argv[1], 'rb').read(), preset=0))";
    let xz = Command::new("python3")
        .args(["-c", script])
        .arg(cluster.path("images/demo-web-2.tar"))
        .output();
    std::fs::write(preloaded.join("web.tar.xz"), xz.expect("python3 starts").stdout)
        .expect("writes");
    agent.start();
    machines.wait_node("node-2", "True");

    let fails = |node: &str, image: &str, policy: &str, event: &str| {
        let name = policy.to_lowercase();
        create_pod(
            cluster,
            &name,
            image,
            json!({"nodeName": node}),
            json!({"imagePullPolicy": policy}),
        );
        cluster.wait_described(&["pod", &name], event);
        cluster.skiff(&["delete", "pod", &name]);
    };
    fails("node-2", WEB_1, "Always", "Failed to pull image");
    fails("node-2", WEB_1, "Never", "ErrImageNeverPull");
    run_pod(cluster, "late", WEB_1, json!({"nodeName": "node-2"}));
    cluster.wait_described(&["pod", "late"], &format!("pulled image {WEB_1:?} from node node-1"));

    // An agent is a source only after an administrator has labeled it.
    fails("node-1", WEB_2, "IfNotPresent", "Failed to pull image");
    let as_agent = ["--as=system:node:node-2", "--as-group=system:nodes"];
    let trusted = "node-restriction.kubernetes.io/image-source=true";
    for label in [trusted, "node-role.kubernetes.io/control-plane=true"] {
        let error = cluster.fails(&[&as_agent[..], &["label", "node", "node-2", label]].concat());
        assert!(error.contains("not allowed to modify labels"), "{error}");
    }
    cluster.skiff(&["label", "node", "node-2", trusted]);
    run_pod(cluster, "back", WEB_2, json!({"nodeName": "node-1"}));
    assert_eq!(list(cluster), [format!("{WEB_1} yes no"), format!("{WEB_2} no yes")]);

    let path = format!("/api/v1/nodes/node-1/images?image={WEB_2}");
    for user in [&as_agent[..], &["--as=jane"]] {
        let error = cluster.fails(&[user, &["get", "--raw", &path]].concat());
        assert!(error.contains("Forbidden"), "{error}");
    }
}
