//! Short pods run continuously while shims, containerd and skiff are killed at random.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use skiff_e2e::cluster::Cluster;
use skiff_e2e::reboot::{mounts_under, processes_of};
use skiff_e2e::{TIMEOUT, eventually};

const PODS: usize = 50;
/// With shorter intervals, containerd would spend most of the time in its restart backoff.
const FAULT_INTERVAL: Duration = Duration::from_secs(5);

fn pod(number: usize) -> String {
    let containers = [0, 1].map(|index| {
        let (seconds, code) = ((number + index) % 7, (number + index) % 100);
        let script = format!("seq 100; sleep {seconds}; seq 101 200; exit {code}");
        json!({"name": format!("c{index}"), "image": "skiff.local/demo-web:1", "command": ["sh", "-c", script, format!("pod-{number}")]})
    });
    let spec = json!({"restartPolicy": "Never", "containers": containers});
    let metadata = json!({"name": format!("pod-{number}")});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn check(cluster: &Cluster, pod: &Value) {
    let [name, uid] = ["name", "uid"].map(|field| text(&pod["metadata"][field]));
    let number: usize = name["pod-".len()..].parse().expect("a number");
    for index in [0, 1] {
        let code = &pod["status"]["containerStatuses"][index]["state"]["terminated"]["exitCode"];
        assert_eq!(*code, (number + index) % 100, "{name}: {:#}", pod["status"]);
        let path = cluster.path(&format!("pods/default_{name}_{uid}/c{index}/0.log"));
        eventually(&format!("the log of {name}"), TIMEOUT, || {
            let log = std::fs::read_to_string(&path).unwrap_or_default();
            let lines = log.lines().map(|line| line.rsplit(' ').next()?.parse::<u32>().ok());
            if lines.eq((1..=200).map(Some)) { Ok(()) } else { Err(log) }
        });
    }
}

fn read(pid: i32, file: &str) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

/// The name of a pod that has a running container, and the PID of its shim.
fn find_shim(cluster: &Cluster) -> Option<(String, i32)> {
    processes_of(cluster.dir.path()).into_iter().find_map(|pid| {
        let name = read(pid, "cmdline").strip_prefix("sh\0")?.split('\0').nth(2)?.to_owned();
        let parent = read(pid, "stat").split(' ').nth(3)?.parse().ok()?;
        read(parent, "comm").starts_with("containerd-shim").then_some((name, parent))
    })
}

fn find_containerd(cluster: &Cluster) -> Option<i32> {
    processes_of(cluster.dir.path()).into_iter().find(|pid| read(*pid, "comm") == "containerd\n")
}

fn churn(duration: Duration) {
    let mut cluster = Cluster::with_images("churn");
    let (begin, mut last_fault) = (Instant::now(), Instant::now());
    let (mut created, mut victims, mut kills) = (0, BTreeSet::new(), [0; 3]);
    let end = |pid| kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok();
    loop {
        let list: Value =
            serde_json::from_str(&cluster.skiff(&["get", "pods", "-o=json"])).expect("JSON");
        let pods = list["items"].as_array().expect("a list");
        let mut finished = Vec::new();
        for pod in pods.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) {
            if matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed") {
                let name = text(&pod["metadata"]["name"]);
                finished.push(name);
                if !victims.contains(name) {
                    check(&cluster, pod);
                }
            }
        }
        if !finished.is_empty() {
            cluster.skiff(&[&["delete", "pods", "--wait=false"], &finished[..]].concat());
        }
        if begin.elapsed() > duration {
            match pods.first() {
                Some(pod) => assert!(begin.elapsed() < duration + TIMEOUT, "stuck: {pod:#}"),
                None => break,
            }
        } else if let missing @ 1.. = PODS + finished.len() - pods.len().min(PODS) {
            cluster.apply(&Vec::from_iter((created..created + missing).map(pod)).join("\n---\n"));
            created += missing;
        }
        let random = RandomState::new().hash_one(created);
        std::thread::sleep(Duration::from_millis(random % 2000));
        if begin.elapsed() < duration && last_fault.elapsed() > FAULT_INTERVAL {
            let target = random as usize % 3;
            kills[target] += u32::from(match target {
                0 => find_shim(&cluster).is_some_and(|(pod, pid)| victims.insert(pod) && end(pid)),
                1 => find_containerd(&cluster).is_some_and(end),
                _ => {
                    cluster.kill_server();
                    cluster.start_server();
                    cluster.wait_ready();
                    true
                }
            });
            last_fault = Instant::now();
            eprintln!(
                "{:.0?}: {created} pods; kills of shims, containerd, skiff: {kills:?}",
                begin.elapsed()
            );
        }
    }
    assert!(created > 2 * PODS && !kills.contains(&0), "{created} pods, {kills:?}");
    eventually("the pods' processes and mounts to go", TIMEOUT, || {
        let mut pids = processes_of(cluster.dir.path());
        pids.retain(|pid| {
            *pid != cluster.server_pid() as i32 && read(*pid, "comm") != "containerd\n"
        });
        let mut left = mounts_under(cluster.dir.path());
        left.extend(pids.into_iter().map(|pid| read(pid, "cmdline")));
        if left.is_empty() { Ok(()) } else { Err(format!("{left:#?}")) }
    });
}

mod release_check {
    #[test]
    #[ignore = "takes ten minutes: run ./dev test --release-checks"]
    fn other_pods_keep_their_exit_codes_and_logs() {
        let seconds = std::env::var("SKIFF_CHURN_SECONDS").map_or(Ok(600), |text| text.parse());
        super::churn(std::time::Duration::from_secs(seconds.expect("a number")));
    }
}
