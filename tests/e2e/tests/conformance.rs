//! Kubernetes behaviour of workloads and storage, checked with short shell scripts: each `## ` block
//! in `conformance/` is a case. The cases of a test share one cluster. The part of a title before
//! the colon selects the test.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::Mutex;

use skiff_e2e::cluster::{Cluster, binary};

/// What all tables are written with.
const PRELUDE: &str = include_str!("conformance/prelude.sh");
const TABLES: [&str; 3] = [
    include_str!("conformance/apps.sh"),
    include_str!("conformance/workloads.sh"),
    include_str!("conformance/storage.sh"),
];
/// Most of them wait for pods.
const AT_ONCE: usize = 4;
/// Ends a case that hangs.
const PATIENCE_SECONDS: &str = "300";

struct Case {
    name: &'static str,
    /// What the cases of its table share.
    shared: &'static str,
    script: &'static str,
}

impl Case {
    fn topic(&self) -> &'static str {
        self.name.split_once(':').map_or(self.name, |(topic, _)| topic)
    }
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
    cluster.skiff(&[
        "-n",
        &namespace,
        "wait",
        "--for=create",
        "serviceaccount/default",
        "--timeout=120s",
    ]);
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

/// Defines a test for each list of topics.
macro_rules! tests {
    ($($name:ident: $topics:expr,)*) => {
        const TOPICS: &[&[&str]] = &[$(&$topics),*];
        $(#[test]
        fn $name() {
            check(&$topics);
        })*
    };
}

tests! {
    cron_jobs: ["CronJob"],
    daemon_sets: ["DaemonSet", "ControllerRevision"],
    deployments: ["Deployment"],
    jobs: ["Job"],
    replica_sets: ["ReplicaSet", "ReplicationController"],
    stateful_sets: ["StatefulSet"],
    budgets_preemption_and_quotas: ["PodDisruptionBudget", "Workloads"],
    config_map_and_secret_volumes: ["ConfigMap", "ConfigMap volume", "Secret", "Secret volume"],
    downward_api_volumes: ["Downward API volume", "Projected downward API"],
    projected_volumes: ["Projected volume", "Projected ConfigMap", "Projected Secret"],
    other_volumes_and_storage_apis: [
        "EmptyDir", "subPath", "Inline CSI volume", "CSIDriver", "CSINode", "CSIStorageCapacity",
        "PersistentVolume", "StorageClass", "VolumeAttachment", "VolumeAttributesClass",
    ],
}

#[test]
fn every_case_belongs_to_a_test() {
    let listed: BTreeSet<_> = TOPICS.concat().into_iter().collect();
    let used: BTreeSet<_> = TABLES.into_iter().flat_map(cases).map(|case| case.topic()).collect();
    assert_eq!(listed, used);
}

fn check(topics: &[&str]) {
    let cases = TABLES.into_iter().flat_map(cases).filter(|case| topics.contains(&case.topic()));
    let cluster = Cluster::with_images("conform");
    let (left, failures) = (Mutex::new(cases.enumerate()), Mutex::new(Vec::new()));
    let next = || left.lock().expect("whole").next();
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                while let Some((number, case)) = next() {
                    let failed = run(&cluster, &case, number);
                    eprintln!(
                        "{:<6} {}",
                        if failed.is_some() { "FAILED" } else { "ok" },
                        case.name
                    );
                    let failed = failed.map(|why| format!("## {}\n{why}", case.name));
                    failures.lock().expect("whole").extend(failed);
                }
            });
        }
    });
    let failures = failures.into_inner().expect("whole");
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));
}
