//! An ordinary user's local cluster, with systemd and cgroup v2.

use std::process::Command;

use skiff_e2e::cluster::{binary, root};

#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn services_and_policies_work_without_br_netfilter() {
    let status = Command::new(root().join("tests/machine/run.sh"))
        .arg("--memory=3072")
        .arg(root().join("tests/e2e/tests/hosts/rootless.sh"))
        .arg(binary())
        .status()
        .expect("run.sh starts");
    assert!(status.success(), "{status}");
}
