//! Jobs, CronJobs, budgets and drains with real containers, and a server that is killed while a
//! Job is under way.

use std::time::Duration;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);

fn job(name: &str, spec: &str, command: &str) -> String {
    format!(
        r#"apiVersion: batch/v1
kind: Job
metadata: {{name: {name}}}
spec:
  {spec}
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
      - {{name: c, image: "skiff.local/demo-web:1", command: [sh, -c, {command:?}]}}
"#
    )
}

/// A name, for messages, and what is tried.
type Story = (&'static str, fn(&mut Cluster));

#[test]
fn work_is_done_and_counted() {
    let mut cluster = Cluster::with_images("jobs");
    let stories: [Story; 6] = [
        ("a failure is made up for", a_failure_is_made_up_for),
        ("each index runs once", each_index_runs_once),
        ("a cron job fires", a_cron_job_fires),
        ("a job that has ended goes", a_job_that_has_ended_goes),
        ("a budget holds a drain back", a_budget_holds_a_drain_back),
        ("kill -9 loses no pod", kill_9_loses_no_pod),
    ];
    // A cluster costs more than a story: one that fails does not hide the others.
    let mut failed = Vec::new();
    for (name, story) in stories {
        let story = std::panic::AssertUnwindSafe(|| story(&mut cluster));
        if std::panic::catch_unwind(story).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "failed: {failed:?}");
}

fn complete(cluster: &Cluster, job: &str) {
    let condition = "{.status.conditions[?(@.type==\"Complete\")].status}";
    eventually(&format!("job {job} is complete"), SOON, || {
        if status(cluster, job, condition) == "True" {
            return Ok(());
        }
        Err(cluster.skiff(&["get", "jobs,pods,events", "-o", "wide"]))
    });
}

fn status(cluster: &Cluster, job: &str, fields: &str) -> String {
    cluster.skiff(&["get", "job", job, "-o", &format!("jsonpath={fields}")])
}

/// The second pod finds what the first has left.
fn a_failure_is_made_up_for(cluster: &mut Cluster) {
    let folder = cluster.path("state");
    std::fs::create_dir_all(&folder).expect("a folder");
    let command = "test -e /state/tried && exit 0; touch /state/tried; exit 3";
    let manifest = job("again", "backoffLimit: 2", command).replace(
        "      containers:\n",
        &format!(
            "      volumes: [{{name: state, hostPath: {{path: {}}}}}]\n      containers:\n",
            folder.display()
        ),
    );
    let manifest =
        manifest.replace("name: c,", "name: c, volumeMounts: [{name: state, mountPath: /state}],");
    cluster.apply(&manifest);
    complete(cluster, "again");
    assert_eq!(status(cluster, "again", "{.status.succeeded} {.status.failed}"), "1 1");
    cluster.wait_described(&["job", "again"], "Job completed");
}

fn each_index_runs_once(cluster: &mut Cluster) {
    let spec = "completionMode: Indexed\n  completions: 3\n  parallelism: 2";
    cluster.apply(&job("parts", spec, "echo part=$JOB_COMPLETION_INDEX host=$(hostname)"));
    complete(cluster, "parts");
    assert_eq!(status(cluster, "parts", "{.status.completedIndexes}"), "0-2");
    let pods = cluster.skiff(&["get", "pods", "-l", "job-name=parts", "-o", "name"]);
    let mut said: Vec<String> = pods.lines().map(|pod| cluster.skiff(&["logs", pod])).collect();
    said.sort();
    assert_eq!(said, ["part=0 host=parts-0\n", "part=1 host=parts-1\n", "part=2 host=parts-2\n"]);
}

fn a_cron_job_fires(cluster: &mut Cluster) {
    let command = ["create", "cronjob", "often", "--image=skiff.local/demo-web:1"];
    cluster.skiff(&[&command[..], &["--schedule=@every 2s", "--", "true"]].concat());
    let path = "{.status.lastSuccessfulTime}";
    eventually("a job of the cron job succeeds", SOON, || {
        let time = cluster.skiff(&["get", "cronjob", "often", "-o", &format!("jsonpath={path}")]);
        if time.is_empty() { Err("none has".into()) } else { Ok(()) }
    });
    let said = cluster.skiff(&["create", "job", "by-hand", "--from=cronjob/often"]);
    assert_eq!(said, "job.batch/by-hand created\n");
    complete(cluster, "by-hand");
    cluster.skiff(&["delete", "cronjob", "often"]);
}

fn a_job_that_has_ended_goes(cluster: &mut Cluster) {
    cluster.apply(&job("brief", "ttlSecondsAfterFinished: 1", "true"));
    eventually("neither job nor pod is left", SOON, || {
        let left = cluster.skiff(&["get", "jobs,pods", "-l", "job-name=brief", "-o", "name"]);
        let job = cluster.try_skiff(&["get", "job", "brief"]);
        if left.is_empty() && !job.status.success() { Ok(()) } else { Err(left) }
    });
}

fn a_budget_holds_a_drain_back(cluster: &mut Cluster) {
    cluster.apply(
        r#"apiVersion: apps/v1
kind: Deployment
metadata: {name: guarded}
spec:
  replicas: 2
  selector: {matchLabels: {app: guarded}}
  template:
    metadata: {labels: {app: guarded}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: c, image: "skiff.local/demo-web:1"}]
"#,
    );
    let budget = ["create", "pdb", "guarded", "--selector=app=guarded", "--max-unavailable=0"];
    cluster.skiff(&budget);
    cluster.wait_field(&["pdb", "guarded"], "{.status.currentHealthy}", "2", SOON);
    let drain = ["drain", "node-1", "--pod-selector=app=guarded"];
    let said = cluster.fails(&[&drain[..], &["--timeout=6s"]].concat());
    assert!(
        said.contains("Cannot evict pod as it would violate the pod's disruption budget."),
        "{said}"
    );
    let running = |count: &str| {
        cluster.wait_field(&["deployment", "guarded"], "{.status.readyReplicas}", count, SOON);
    };
    running("2");
    cluster.skiff(&["patch", "pdb", "guarded", "-p", "{\"spec\": {\"maxUnavailable\": 2}}"]);
    let said = cluster.skiff(&drain);
    assert!(said.ends_with("node/node-1 drained\n") && said.contains(" evicted\n"), "{said}");
    running("");
    assert_eq!(cluster.skiff(&["uncordon", "node-1"]), "node/node-1 uncordoned\n");
    running("2");
    cluster.skiff(&["delete", "deployment/guarded", "pdb/guarded"]);
}

/// Twice, at moments that the test does not choose.
fn kill_9_loses_no_pod(cluster: &mut Cluster) {
    cluster.apply(&job("many", "completions: 9\n  parallelism: 3", "sleep 0.3"));
    for enough in [2, 5] {
        eventually("some pods have succeeded", SOON, || {
            let done = status(cluster, "many", "{.status.succeeded}");
            if done.parse::<u32>().is_ok_and(|done| done >= enough) { Ok(()) } else { Err(done) }
        });
        cluster.kill_server();
        cluster.start_server();
        cluster.wait_ready();
    }
    complete(cluster, "many");
    let pods = ["get", "pods", "-l", "job-name=many", "-o"];
    let phases = "jsonpath={range .items[*]}{.status.phase}{.metadata.finalizers} {end}";
    let phases = cluster.skiff(&[&pods[..], &[phases]].concat());
    let of = |phase: &str| phases.split_whitespace().filter(|pod| *pod == phase).count();
    let (succeeded, failed) = (of("Succeeded"), of("Failed"));
    assert_eq!(succeeded + failed, phases.split_whitespace().count(), "none is held: {phases}");
    let counted = status(cluster, "many", "{.status.succeeded}/{.status.failed}");
    // A pod whose start was cut off may have failed, and then another has taken its place.
    let failed = if failed > 0 { failed.to_string() } else { String::new() };
    assert_eq!((succeeded, counted), (9, format!("9/{failed}")), "each is counted once");
}
