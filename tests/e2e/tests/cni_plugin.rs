//! The built-in CNI plugin on a node: the programs that it needs, chained plugins and bandwidth limits.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);
const READY: &str = r#"{.status.conditions[?(@.type=="Ready")].status}"#;

fn start_pod(cluster: &Cluster, name: &str, annotations: Value, mut spec: Value, port: u16) {
    spec["terminationGracePeriodSeconds"] = 1.into();
    spec["containers"] = json!([{"name": "web", "image": "skiff.local/demo-web:1",
        "ports": [{"containerPort": 8080, "hostPort": port}]}]);
    let metadata = json!({"name": name, "annotations": annotations});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
    cluster.apply(&pod.to_string());
    cluster.wait_field(&["pod", name], READY, "True", SOON);
    responds(cluster, port);
}

fn responds(cluster: &Cluster, port: u16) {
    let url = format!("http://{}:{port}/", cluster.host.address);
    eventually("the host port", SOON, || cluster.http(&url, None));
}

fn on_host(cluster: &Cluster, script: &str) -> String {
    let output = cluster.host.run("sh", &["-c", script]);
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_node_needs_only_nft_and_is_not_ready_without_it() {
    let mut cluster = Cluster::with_images("nft");
    start_pod(&cluster, "old", json!({}), json!({}), 18081);
    cluster.stop_server();
    let bin = cluster.path("bin");
    let hide = "rm -f ip ip*tables* xtables* conntrack tc bridge";
    let script = format!(
        "mkdir {0} && cd {0} && ln -s /usr/sbin/* . && ln -sf /usr/bin/* . && {hide}",
        bin.display()
    );
    on_host(&cluster, &script);
    cluster.env.push(("PATH".into(), bin.display().to_string()));
    cluster.start_server();
    cluster.wait_ready();
    let is_only_in_nftables = || {
        let rules = on_host(&cluster, "nft list ruleset");
        let has_all = ["masquerade fully-random comment", "dport 18081"]
            .iter()
            .all(|rule| rules.contains(rule));
        if has_all && !rules.contains("SKIFF-") { Ok(()) } else { Err(rules) }
    };
    eventually("the rules to move", SOON, is_only_in_nftables);
    responds(&cluster, 18081);
    start_pod(&cluster, "new", json!({}), json!({}), 18082);

    fs::rename(bin.join("nft"), bin.join("hidden")).expect("renamed");
    on_host(&cluster, "nft flush ruleset");
    cluster.wait_field(&["node", "node-1"], READY, "False", SOON);
    cluster.wait_described(&["node", "node-1"], "the rules need iptables or nft");
    fs::rename(bin.join("hidden"), bin.join("nft")).expect("renamed");
    cluster.wait_field(&["node", "node-1"], READY, "True", SOON);
    eventually("the rules to return", SOON, is_only_in_nftables);
    responds(&cluster, 18082);
}

#[test]
fn chained_plugins_stay_and_bandwidth_is_limited_once() {
    let mut cluster = Cluster::with_images("chain");
    let path = cluster.path("data/cni/net.d/10-skiff.conflist");
    let read =
        || -> Value { serde_json::from_slice(&fs::read(&path).expect("read")).expect("JSON") };
    let limits =
        json!({"kubernetes.io/ingress-bandwidth": "3M", "kubernetes.io/egress-bandwidth": "5M"});
    let check_limits = |cluster: &Cluster, name: &str, port| {
        start_pod(cluster, name, limits.clone(), json!({}), port);
        let qdiscs = on_host(cluster, "tc qdisc");
        let counts = ["tbf", "rate 3Mbit", "rate 5Mbit"].map(|text| qdiscs.matches(text).count());
        assert_eq!(counts, [2, 1, 1], "{qdiscs}");
        cluster.skiff(&["delete", "pod", name]);
        eventually("the limits to go", SOON, || match on_host(cluster, "tc qdisc") {
            qdiscs if qdiscs.contains("tbf") => Err(qdiscs),
            _ => Ok(()),
        });
    };
    check_limits(&cluster, "plain", 18081);

    cluster.stop_server();
    let upstream = json!({"type": "bandwidth", "capabilities": {"bandwidth": true}});
    let mut list = read();
    let mtu = list["plugins"][0]["mtu"].clone();
    list["plugins"][0]["mtu"] = 1300.into();
    list["plugins"] = json!([list["plugins"][0], upstream]);
    fs::write(&path, list.to_string()).expect("written");
    cluster.start_server();
    cluster.wait_ready();
    eventually("skiff's entry to be updated", SOON, || match read() {
        list if list["plugins"][0]["mtu"] == mtu => Ok(()),
        list => Err(list.to_string()),
    });
    assert_eq!(read()["plugins"][1], upstream);
    // An installer that formats the file in its own way sees no further change.
    let compact = read().to_string();
    fs::write(&path, &compact).expect("written");
    check_limits(&cluster, "chained", 18082);
    assert_eq!(fs::read_to_string(&path).expect("read"), compact);

    // Another plugin comes first, as Multus does, and this one has no such capability. It also ignores DEL.
    let mut list = read();
    list["plugins"] = json!([list["plugins"][0]]);
    list["plugins"][0]["type"] = "delegate".into();
    let delegate = cluster.path("data/cni/bin/delegate");
    let script = "#!/bin/sh\n[ $CNI_COMMAND = DEL ] || exec \"${0%/*}/skiff-bridge\"\n";
    fs::write(&delegate, script).expect("written");
    fs::set_permissions(&delegate, fs::Permissions::from_mode(0o755)).expect("executable");
    fs::write(path.with_file_name("00-other.conflist"), list.to_string()).expect("written");
    start_pod(&cluster, "unlimited", limits.clone(), json!({}), 18083);
    cluster.wait_described(&["pod", "unlimited"], "BandwidthNotLimited");
    let address = cluster.skiff(&["get", "pod", "unlimited", "-o", "jsonpath={.status.podIP}"]);
    let lease = cluster.path("data/cni/networks/skiff").join(address.trim());
    assert!(lease.is_file());
    cluster.skiff(&["delete", "pod", "unlimited"]);
    eventually("the lease to go", SOON, || {
        if lease.exists() { Err("it is left".to_owned()) } else { Ok(()) }
    });
    start_pod(&cluster, "host", limits.clone(), json!({"hostNetwork": true}), 8080);
    cluster.wait_described(&["pod", "host"], "not limited: it uses the host's network");
}
