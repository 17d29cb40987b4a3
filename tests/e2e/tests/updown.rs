//! `./dev up`, `./dev show` and `./dev down`. `updown.sh` runs each scenario on a temporary host.

use std::process::{Command, Stdio};

use skiff_e2e::cluster::{binary, root};

fn run(scenario: &str) {
    let mut script = Command::new(root().join("tests/e2e/updown.sh"));
    let status = script.arg(scenario).env("SKIFF_BIN", binary()).stdin(Stdio::null()).status();
    assert!(status.expect("updown.sh starts").success(), "updown.sh {scenario} failed");
}

#[test]
fn the_demo_runs_and_down_removes_only_what_up_created() {
    run("demo");
}

#[test]
fn another_skiff_is_reported_and_left_unchanged() {
    run("refusals");
}

#[test]
fn a_failed_up_and_reboots_lose_no_data() {
    run("reboots");
}

#[test]
fn a_cluster_of_an_earlier_release_is_continued_and_removed() {
    run("legacy");
}
