//! An `nft` that hangs is killed, reported and run again. Needs root, iproute2 and nftables.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_host::file::{self, Survives};
use skiff_host::program::set_default_timeout;
use skiff_proto::resource::NETWORK_POLICIES;
use skiff_proxy::Mode;
use skiff_test_support::rerun;
use skiff_test_support::wait::block_until;

use crate::lab::{Lab, RESPONSE_TIMEOUT};
use crate::node_health::get;
use crate::plan::{service, slice};
use crate::policies::services::{deny, is_open, one_and_two, put};
use crate::ways::TARGET;

/// Files beside the script decide what it does with a transaction. The sleep outlasts `eventually`.
const FAKE_NFT: &str = r#"#!/bin/sh
PATH=${PATH#*:}
if [ "$1" = -f ]; then
    [ -e "$0.hang" ] && sleep 90
    rm "$0.apply-and-hang-once" 2>/dev/null && nft "$@" && sleep 90
fi
exec nft "$@"
"#;
const TIMEOUT: Duration = Duration::from_millis(500);
pub const HEALTH_PORT: u16 = 30999;

/// Runs the current test again with the fake `nft`. Returns true in that process.
fn with_fake_nft() -> bool {
    if !rerun::is_child() {
        let dir = tempfile::tempdir().unwrap();
        file::replace(&dir.path().join("nft"), FAKE_NFT.as_bytes(), 0o755, Survives::Restart)
            .unwrap();
        let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
        rerun::assert_passes(rerun::command(&[]).env("PATH", path));
    }
    rerun::is_child()
}

/// Turns on a fault of the fake `nft`, and shortens the timeout until it is dropped.
struct Fault(PathBuf);

impl Fault {
    fn start(name: &str) -> Self {
        let dir = std::env::split_paths(&std::env::var_os("PATH").unwrap()).next().unwrap();
        let flag = dir.join(format!("nft.{name}"));
        set_default_timeout(TIMEOUT);
        std::fs::write(&flag, "").unwrap();
        Self(flag)
    }

    fn wait_until_triggered(self) {
        block_until("nft has run", || !self.0.exists());
    }
}

impl Drop for Fault {
    fn drop(&mut self) {
        file::remove(&self.0).unwrap();
        set_default_timeout(RESPONSE_TIMEOUT);
    }
}

/// Each affinity timeout needs a chain of its own, which only `nft` can add.
fn sticky_service(name: &str, cluster_ip: &str, seconds: u32) -> [Value; 2] {
    let spec = json!({"clusterIP": cluster_ip, "ports": [{"name": "http", "port": 80}],
        "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": seconds}}});
    [slice(name, TARGET, &["10.42.0.5@n1"]), service(name, spec)]
}

pub fn has_health_status(lab: &Lab, status: &str) -> bool {
    get(lab, HEALTH_PORT, "/healthz").split(' ').nth(1) == Some(status)
}

#[test]
fn the_proxy_reports_a_hung_nft_and_recovers() {
    if !with_fake_nft() {
        return;
    }
    let (lab, api) = (Lab::new(), FakeApi::new());
    let spec = json!({"type": "LoadBalancer", "clusterIP": "10.43.0.10", "externalTrafficPolicy": "Local",
        "healthCheckNodePort": HEALTH_PORT, "ports": [{"name": "http", "port": 80, "nodePort": 30080}]});
    put(&api, &[service("web", spec), slice("web", TARGET, &["10.42.0.5@n1"])]);
    let _proxy = lab.start(&api, Mode::Nftables);
    block_until("the node is healthy", || has_health_status(&lab, "200"));

    let fault = Fault::start("hang");
    put(&api, &sticky_service("first", "10.43.0.11", 100));
    block_until("the health check fails", || has_health_status(&lab, "503"));
    assert!(get(&lab, 10256, "/livez").starts_with("HTTP/1.1 503"));
    let problem = lab.problem.borrow().clone();
    assert!(problem.is_some_and(|problem| problem.contains("nft did not finish")));
    drop(fault);
    block_until("the node is healthy again", || has_health_status(&lab, "200"));
    block_until("the problem is cleared", || lab.problem.borrow().is_none());
    block_until("the Service responds", || is_open(&lab.two, "10.43.0.11:80"));

    let fault = Fault::start("apply-and-hang-once");
    put(&api, &sticky_service("second", "10.43.0.12", 200));
    fault.wait_until_triggered();
    block_until("the second Service responds", || is_open(&lab.two, "10.43.0.12:80"));
}

#[test]
fn network_policies_report_a_hung_nft_and_recover() {
    if !with_fake_nft() {
        return;
    }
    let (lab, api) = (Lab::new(), FakeApi::new());
    put(&api, &one_and_two());
    let (_policies, gate, ready) = lab.enforce(&api);
    ready.recv_timeout(RESPONSE_TIMEOUT).unwrap();
    let is_reachable = || is_open(&lab.two, "10.42.0.5:8080");

    let fault = Fault::start("hang");
    put(&api, &[deny("shop/deny")]);
    let message = format!("nft did not finish within {TIMEOUT:?} and was killed");
    block_until("the node reports it", || gate.error().as_ref() == Some(&message));
    drop(fault);
    block_until("the report is cleared", || gate.error().is_none());
    assert!(!is_reachable());

    let fault = Fault::start("apply-and-hang-once");
    let pods = json!([{"podSelector": {}}]);
    let spec = json!({"podSelector": {}, "ingress": [{"from": pods}], "egress": [{"to": pods}]});
    put(&api, &[crate::policies::policy("shop/allow", spec)]);
    fault.wait_until_triggered();
    block_until("the policy is in force", is_reachable);
    api.remove(&NETWORK_POLICIES, "shop", "allow");
    block_until("the next change is applied", || !is_reachable() && gate.error().is_none());
}
