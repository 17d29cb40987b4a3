//! Kubernetes behaviour of workloads and storage, checked with short shell scripts: each `## ` block
//! in `conformance/` is a case. `CONFORMANCE=CronJob` runs those whose title has the word.

use std::collections::VecDeque;
use std::process::Stdio;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use skiff_e2e::cluster::{Cluster, binary};

/// What all tables are written with.
const PRELUDE: &str = include_str!("conformance/prelude.sh");
const TABLES: [&str; 3] = [
    include_str!("conformance/apps.sh"),
    include_str!("conformance/workloads.sh"),
    include_str!("conformance/storage.sh"),
];
/// Most of them wait for pods.
const AT_ONCE: usize = 6;
/// Those of CronJobs wait for two minutes to begin.
const PATIENCE_SECONDS: &str = "300";

struct Case {
    name: &'static str,
    /// What the cases of its table share.
    shared: &'static str,
    script: &'static str,
}

fn cases(table: &'static str) -> impl Iterator<Item = Case> {
    let mut blocks = table.split("\n## ");
    let shared = blocks.next().unwrap_or_default();
    let cases = blocks.filter_map(|block| block.split_once('\n'));
    cases.map(move |(name, script)| Case { name, shared, script })
}

/// What went wrong, if something did.
fn run(cluster: &Cluster, case: &Case, number: usize) -> Option<String> {
    let namespace = format!("case-{number}");
    cluster.skiff(&["create", "namespace", &namespace]);
    // Pods are rejected until the namespace has its service account.
    cluster.skiff(&["-n", &namespace, "wait", "--for=create", "serviceaccount/default"]);
    let mut command = cluster.host.command("timeout");
    let script = format!("{PRELUDE}\n{}\n{}", case.shared, case.script);
    command.args([PATIENCE_SECONDS, "bash", "-c", &script]);
    command.env("SKIFF", binary()).env("KUBECONFIG", cluster.path("kubeconfig"));
    command.env("NS", &namespace).env("STATE", cluster.path(&namespace));
    let done = command.stdin(Stdio::null()).output().expect("bash starts");
    let failed = (!done.status.success()).then(|| {
        let seen = cluster.skiff(&["-n", &namespace, "get", "all,events"]);
        format!("{}: {}\n{seen}", done.status, String::from_utf8_lossy(&done.stderr))
    });
    cluster.skiff(&["delete", "namespace", &namespace, "--wait=false"]);
    failed
}

#[test]
fn workloads_and_storage_conform() {
    let word = std::env::var("CONFORMANCE").unwrap_or_default();
    let cases = TABLES.into_iter().flat_map(cases).filter(|case| case.name.contains(&word));
    let cases: VecDeque<Case> = cases.collect();
    assert!(!cases.is_empty(), "no case has {word:?} in its name");
    let cluster = Cluster::with_images("conform");
    let (left, failures) = (Mutex::new((0, cases)), Mutex::new(Vec::new()));
    let next = || {
        let mut left = left.lock().expect("whole");
        left.0 += 1;
        Some((left.0, left.1.pop_front()?))
    };
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                while let Some((number, case)) = next() {
                    let begin = Instant::now();
                    let failed = run(&cluster, &case, number);
                    let sign = if failed.is_some() { "FAILED" } else { "ok" };
                    let took = Duration::from_secs(begin.elapsed().as_secs());
                    eprintln!("{sign:<6} {took:>5?}  {}", case.name);
                    let failed = failed.map(|why| format!("## {}\n{why}", case.name));
                    failures.lock().expect("whole").extend(failed);
                }
            });
        }
    });
    let failures = failures.into_inner().expect("whole");
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
}
