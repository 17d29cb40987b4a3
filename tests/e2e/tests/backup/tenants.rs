//! One namespace cannot keep the others from being backed up.

use std::fs;

use serde_json::Value;
use skiff_e2e::cluster::Cluster;
use skiff_e2e::{TIMEOUT, eventually};

use super::consistency::app;
use super::{backup, shell, text, wait_ready};

/// The pre-hook never ends, and the post-hook leaves a trace.
const STALLS: &str = r#"skiff.dev/backup-pre-hook: '["sleep", "9999"]', skiff.dev/backup-hook-timeout: 9999h,
    skiff.dev/backup-post-hook: '["sh", "-c", "echo resumed >/data/post"]'"#;

#[test]
fn stalled_hooks_and_a_misspelled_annotation_cost_only_their_own_volumes() {
    let cluster = Cluster::with_images("backup");
    let switch_to = |namespace: &str| {
        cluster.skiff(&["config", "set-context", "--current", "--namespace", namespace]);
    };
    for (namespace, names, annotations) in [
        ("slow", &["a", "b", "c"][..], STALLS),
        ("typo", &["a"], "skiff.dev/backup-frezee: 'true'"),
        ("well", &["a"], ""),
    ] {
        cluster.skiff(&["create", "namespace", namespace]);
        switch_to(namespace);
        cluster.wait_field(&["serviceaccount", "default"], "{.metadata.name}", "default", TIMEOUT);
        cluster.apply(&String::from_iter(names.iter().map(|name| app(name, annotations, ""))));
        names.iter().for_each(|name| wait_ready(&cluster, name));
    }
    shell(&cluster, "a", "echo rows >/data/file");

    let output = backup(&cluster, "create one --volume-timeout=5s --namespace-timeout=6s");
    let output = output.expect_err("is incomplete");
    for expected in ["the limit for a volume", "the limit for a namespace", "no such setting"] {
        assert!(output.contains(expected), "{output}");
    }
    let position = |text: &str| output.find(text).unwrap_or_else(|| panic!("{text}: {output}"));
    assert!(position("Data of claim well/a") < position("skipped claim slow/"), "{output}");
    let listed =
        cluster.skiff(&["backup", "list", "-o", "json", "--dir", &text(&cluster.path("backups"))]);
    let saved = serde_json::from_str::<Value>(&listed).expect("JSON")["items"][0].take();
    assert_eq!(saved["status"], "Incomplete");
    assert_eq!(saved["skippedVolumes"], 4);
    let name = saved["name"].as_str().expect("a name");
    assert!(name.starts_with("one_incomplete_") && output.contains(name), "{output}");
    let files = cluster.path("files");
    backup(&cluster, &format!("restore {name} --claim well/a --to-dir {}", text(&files)))
        .expect("restores");
    assert_eq!(fs::read_to_string(files.join("file")).expect("reads"), "rows\n");
    assert!(!cluster.try_skiff(&["status"]).status.success());

    for (namespace, count) in [("slow", 3), ("typo", 1), ("well", 0)] {
        let events = cluster.skiff(&["get", "events", "-n", namespace]);
        assert_eq!(events.matches("BackupSkipped").count(), count, "{events}");
    }
    switch_to("slow");
    eventually("the post-hook of a pod that was held", TIMEOUT, || {
        let traces = ["a", "b", "c"].map(|pod| shell(&cluster, pod, "cat /data/post; true"));
        if traces.concat().contains("resumed") { Ok(()) } else { Err(format!("{traces:?}")) }
    });
}
