//! An administrator saves the firewall's rules, which include skiff's, and restores them after the cluster has changed.
//!
//! The states and the ways to restore are random. A failure prints `SKIFF_SEED`, which repeats it.

use std::time::{Duration, SystemTime};

use skiff_e2e::cluster::Cluster;
use skiff_e2e::{TIMEOUT, eventually, images};

const NODE_PORT: u16 = 30080;
const HOST_PORT: u16 = 8081;
/// Far less than any periodic repair would take to come round twice, with room for a busy machine.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(25);
const CURL_REFUSED: i32 = 7;

/// Each restores what `save` has written.
const RESTORES: [&str; 4] = [
    "iptables-restore <iptables.rules",
    "iptables-restore --noflush <iptables.rules",
    "(echo flush ruleset; cat nft.rules) | nft -f -",
    // nft 1.0 cannot declare the Service maps again while they exist.
    "(sed -n '/^table ip6* skiff-proxy {$/{s/^/delete /;s/ {$//;p}' nft.rules; cat nft.rules) | nft -f -",
];

#[derive(Debug, Clone, Copy, PartialEq)]
struct State {
    /// The pod behind the node port, if there is such a Service.
    selected: Option<&'static str>,
    /// The pod that has the host port.
    host_port: Option<&'static str>,
    /// A NetworkPolicy isolates pod `a`.
    has_policy: bool,
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % limit
    }

    /// Any of `all` but `current`.
    fn other<T: Copy + PartialEq>(&mut self, all: [T; 3], current: T) -> T {
        let others: Vec<T> = all.into_iter().filter(|one| *one != current).collect();
        others[self.below(others.len())]
    }

    /// A state in which every saved rule is wrong.
    fn next_state(&mut self, state: State) -> State {
        State {
            selected: self.other([None, Some("a"), Some("b")], state.selected),
            host_port: self.other([None, Some("c"), Some("d")], state.host_port),
            has_policy: !state.has_policy,
        }
    }
}

fn pod(name: &str, ports: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, labels: {{app: {name}}}}},
  spec: {{terminationGracePeriodSeconds: 1, containers: [{{name: web, image: '{}', ports: [{ports}],
  env: [{{name: POD_NAME, value: {name}}}, {{name: GREETING, value: from}}]}}]}}}}",
        images::WEB_1
    )
}

fn apply(cluster: &Cluster, state: State) {
    // With a grace period, this returns only after the node has freed the host port.
    cluster.skiff(&["delete", "--ignore-not-found", "pod/c", "pod/d", "networkpolicy/deny"]);
    if let Some(name) = state.host_port {
        cluster.apply(&pod(name, &format!("{{containerPort: 8080, hostPort: {HOST_PORT}}}")));
    }
    match state.selected {
        Some(app) => cluster.apply(&format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: web}}, spec: {{type: NodePort,
  selector: {{app: {app}}}, ports: [{{port: 80, targetPort: 8080, nodePort: {NODE_PORT}}}]}}}}"
        )),
        None => cluster.skiff(&["delete", "--ignore-not-found", "service/web"]),
    };
    if state.has_policy {
        cluster.apply(
            "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny},
  spec: {podSelector: {matchLabels: {app: a}}}}",
        );
    }
}

/// A port that leads to no pod must refuse connections.
fn expect_at(cluster: &Cluster, port: u16, pod: Option<&str>) -> Result<(), String> {
    let url = format!("http://{}:{port}/", cluster.host.address);
    let done = cluster.host.run("curl", &["-sSv", "--noproxy", "*", "-m", "2", &url]);
    let is_right = match pod {
        Some(pod) => String::from_utf8_lossy(&done.stdout).contains(&format!("from {pod} ")),
        None => {
            done.status.code() == Some(CURL_REFUSED)
                && String::from_utf8_lossy(&done.stderr).contains("Connection refused")
        }
    };
    if is_right { Ok(()) } else { Err(format!("port {port} should lead to {pod:?}: {done:?}")) }
}

fn check(cluster: &Cluster, state: State) -> Result<(), String> {
    expect_at(cluster, NODE_PORT, state.selected)?;
    expect_at(cluster, HOST_PORT, state.host_port)?;
    let script = "timeout 2 nslookup -type=a a.default.svc.cluster.local >/dev/null && echo resolved; \
        timeout 2 wget -qO- http://a/";
    let done = cluster.try_skiff(&["exec", "b", "--", "sh", "-c", script]);
    let output = String::from_utf8_lossy(&done.stdout);
    if output.contains("resolved") && output.contains("from a ") != state.has_policy {
        return Ok(());
    }
    Err(format!("from pod b to Service a, in {state:?}: {done:?}"))
}

fn shell(cluster: &Cluster, script: &str) {
    let mut command = cluster.host.command("sh");
    let done = command.args(["-ec", script]).current_dir(cluster.dir.path()).output().expect("sh");
    assert!(done.status.success(), "{script}: {done:?}");
}

fn saved_rules_are_corrected(mode: &str) {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_nanos() as u64;
    let seed = std::env::var("SKIFF_SEED").map_or(now, |seed| seed.parse().expect("a number"));
    eprintln!("SKIFF_SEED={seed}");
    let mut random = Random(seed);
    let mut cluster = Cluster::start_with("saved-rules", &["--proxy-mode", mode]);
    cluster.import_images();
    cluster.apply(&pod("a", ""));
    cluster.apply(&pod("b", ""));
    cluster.skiff(&["expose", "pod", "a", "--port=80", "--target-port=8080"]);
    let mut state = State { selected: Some("a"), host_port: Some("c"), has_policy: true };
    apply(&cluster, state);
    eventually("the first state", TIMEOUT, || check(&cluster, state));

    let first = random.below(RESTORES.len());
    let during_stop = random.below(RESTORES.len());
    for round in 0..RESTORES.len() {
        shell(&cluster, "iptables-save >iptables.rules; nft list ruleset >nft.rules");
        state = random.next_state(state);
        apply(&cluster, state);
        eventually("the next state", TIMEOUT, || check(&cluster, state));
        let restore = RESTORES[(first + round) % RESTORES.len()];
        eprintln!("{restore}, to reach {state:?}");
        if round == during_stop {
            cluster.stop_server();
            shell(&cluster, restore);
            cluster.start_server();
            cluster.wait_ready();
        } else {
            shell(&cluster, restore);
        }
        let limit = if round == during_stop { TIMEOUT } else { REPAIR_TIMEOUT };
        eventually("the repair", limit, || check(&cluster, state));
    }
    assert!(cluster.try_skiff(&["status"]).status.success());
}

#[test]
fn in_nftables_mode() {
    saved_rules_are_corrected("nftables");
}

#[test]
fn in_iptables_mode() {
    saved_rules_are_corrected("iptables");
}

#[test]
fn in_userspace_mode() {
    saved_rules_are_corrected("userspace");
}
