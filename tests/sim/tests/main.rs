//! The runs of the simulator that fit into CI. `./dev sim` runs more, in an optimized build.

use std::process::Command;

/// Whether all runs passed, and the report.
fn simulate(args: &[&str]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_skiff-sim"));
    let output = command.args(args).output().expect("the simulator starts");
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

fn assert_passes(args: &[&str]) -> String {
    let (passed, report) = simulate(args);
    assert!(passed, "{report}");
    report
}

#[test]
fn fixed_seeds_pass() {
    assert_passes(&["400..405", "470..475"]);
}

#[test]
fn an_autoscaled_cluster_settles() {
    assert_passes(&["elastic-create/provider-hangs", "elastic-shrink/machine-lost"]);
}

#[test]
fn a_pod_with_an_ephemeral_volume_is_deleted_in_the_foreground() {
    assert_passes(&["ephemeral-delete/controllers-pods"]);
}

#[test]
fn a_seed_always_gives_the_same_history() {
    // Three servers, with volumes on the nodes.
    let report = assert_passes(&["418"]);
    assert!(report.contains("digest"), "{report}");
    assert_eq!(report, assert_passes(&["418"]));
}

#[test]
fn fixed_bugs_stay_fixed() {
    let files = std::fs::read_dir("regressions").expect("the directory").flatten();
    let paths: Vec<String> = files.map(|file| file.path().display().to_string()).collect();
    assert_passes(&paths.iter().map(String::as_str).collect::<Vec<_>>());
}

#[test]
fn an_invalid_plan_is_not_run() {
    let file = tempfile::Builder::new().suffix(".json").tempfile().expect("a file");
    for fields in [
        r#""nodes": 0, "steps": []"#,
        r#""nodes": 1, "steps": [], "bugs": "no-retry""#,
        r#""nodes": 1, "steps": [{"Inject": {"fault": {"Pause": {"Node": 1}}, "ms": 1}}]"#,
    ] {
        let plan = format!(r#"{{"seed": 0, "servers": 1, "standalone": false, {fields}}}"#);
        std::fs::write(&file, plan).expect("it is writable");
        assert_eq!(simulate(&[&file.path().to_string_lossy()]), (false, String::new()));
    }
}

/// Each with a systematic run that finds it, and the invariant that it breaks.
const PLANTED_BUGS: &[[&str; 3]] = &[
    ["no-fencing", "web-create/failover", "fencing"],
    ["no-uid-precondition", "parallel-update/kubelet-late", "wrong-pod-deleted"],
    ["ignored-expectations", "web-create/controllers-pods", "duplicate-pods"],
    ["stale-owner-read", "custom-recreate/controllers-widgets", "living-owner"],
    ["dropped-watch-event", "web-drain/cache", "watch"],
    ["early-finalizer-removal", "exclusive-delete/kubelet-pods", "claim-in-use"],
    ["double-counting", "job-create/crash-21", "job-count"],
    ["unrecorded-allocation", "services-create/cache", "unique-allocation"],
    ["uncharged-quota", "quota-exceed/controllers-pods", "quota"],
    ["uncharged-budget", "web-drain/controllers-pods", "budget"],
    ["early-capacity-release", "large-update/kubelet-pods", "overcommit"],
    ["forced-deletion", "ordered-update/kubelet-rejected", "pod-exclusion"],
    ["random-job-name", "cron-create/crash-6", "cron-once"],
    ["no-retry", "web-recreate/controllers-rejected", "liveness"],
    ["extra-machine", "elastic-create/controllers-late", "useless-node"],
    ["no-scaling", "elastic-create/scheduler-lost", "liveness"],
];

#[test]
fn planted_bugs_are_found() {
    for [bug, run, invariant] in PLANTED_BUGS {
        let (passed, report) = simulate(&["--no-shrink", "--bug", bug, run]);
        assert!(
            !passed && report.contains(&format!("failed: {invariant}: ")),
            "{run} does not find {bug}. To see which runs do: ./dev sim systematic --bug {bug}\n{report}"
        );
    }
}

mod release_check {
    use super::*;

    #[test]
    fn a_failure_is_shrunk_to_a_plan_that_replays_it() {
        let (_, report) = simulate(&["--bug", "uncharged-budget", "web-drain/controllers-pods"]);
        let plan = report.lines().last().expect("a plan");
        assert!(plan.contains("Drain") && plan.matches("Wait").count() < 2, "{report}");
        let file = tempfile::Builder::new().suffix(".json").tempfile().expect("a file");
        std::fs::write(&file, plan).expect("it is writable");
        assert_eq!(simulate(&["--no-shrink", &file.path().to_string_lossy()]), (false, report));
    }

    #[test]
    fn a_job_survives_a_crash_after_each_write() {
        assert_passes(&["job-create/crash"]);
    }
}
