//! Local clusters on a host with systemd, cgroup v2 and AppArmor.

use std::process::Command;

use skiff_e2e::cluster::{binary, root};
use skiff_test_support::rerun;

#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn a_users_services_and_policies_work_without_br_netfilter() {
    let status = Command::new(root().join("tests/machine/run.sh"))
        .arg("--memory=3072")
        .arg(root().join("tests/e2e/tests/hosts/rootless.sh"))
        .arg(binary())
        .status()
        .expect("run.sh starts");
    assert!(status.success(), "{status}");
}

#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn roots_pods_are_confined_by_apparmor() {
    if !rerun::is_child() {
        return rerun::assert_passes(&mut rerun::in_machine(&[]));
    }
    let script = r#"python3 "$1/deploy/demo/image.py" /tmp/images
        "$0" image import /tmp/images/*.tar
        "$0" run label --image skiff.local/demo-web:1 --restart Never --command -- cat /proc/self/attr/current
        "$0" wait pod/label --for jsonpath={.status.phase}=Succeeded --timeout 5m
        "$0" logs label"#;
    let mut run = Command::new(binary());
    run.args(["cluster", "run", "--timeout", "10m", "--", "sh", "-ec", script]);
    let output = run.arg(binary()).arg(root()).output().expect("skiff starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("skiff-default (enforce)"), "{output:?}");
}
