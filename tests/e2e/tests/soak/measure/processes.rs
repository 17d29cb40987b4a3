//! Processes, with their memory, threads and descriptors.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::soak::judge::{EXACT, Limit, Sample};
use crate::soak::lab::Lab;
use crate::soak::node::{Node, Process, Program, Role};
use crate::soak::plan::Plan;

pub const MEMORY: &str = "KiB of memory";
pub const PEAK_THREADS: &str = "peak threads";

/// Pools keep a few idle threads and connections. A batch repeats each operation more often.
const POOLED: Limit = Limit::Baseline { slack: 4 };
/// Go keeps as many threads as it has ever needed at once.
const GO_THREADS: Limit = Limit::Plateau { slack: 10 };
/// The threads that work in progress may add to an agent.
const BUSY_THREADS: u64 = 32;
const PEAK_PAUSE: Duration = Duration::from_millis(200);

pub fn count(sample: &mut Sample, lab: &Lab, node: &Node, plan: &Plan) -> Result<(), String> {
    let processes = node.processes();
    for process in &processes {
        let item = format!("{} {}", process.pid, process.command);
        sample.add_item(&format!("{}: processes", node.name), EXACT, &item);
        for zombie in zombie_children(process.pid) {
            sample.add_item(&format!("{}: zombies", node.name), EXACT, &zombie);
        }
        let (program, threads, memory_slack_kib) = match process.program {
            // A server's store and caches also follow the load.
            Program::Skiff if node.role != Role::Agent => {
                ("skiff", POOLED, 2 * plan.memory_slack_kib)
            }
            Program::Skiff => ("skiff", POOLED, plan.memory_slack_kib),
            // Go lets its heap grow to twice the live data.
            Program::Containerd => ("containerd", GO_THREADS, 3 * plan.memory_slack_kib),
            Program::Shim => ("shims", POOLED, plan.memory_slack_kib / 16),
            Program::Other => continue,
        };
        let owner = format!("{}: {program}", node.name);
        let status = read(process.pid, "status");
        sample.add(&format!("{owner} threads"), threads, field(&status, "Threads:")?);
        if lab.is_steady(node) {
            let limit = Limit::Plateau { slack: memory_slack_kib };
            sample.add(&format!("{owner} {MEMORY}"), limit, field(&status, "RssAnon:")?);
        }
        count_descriptors(sample, lab, node, process, &owner);
    }
    let has_containerd = processes.iter().any(|process| process.program == Program::Containerd);
    if node.runs_pods() && !has_containerd {
        return Err(format!("{} has no containerd", node.name));
    }
    Ok(())
}

fn count_descriptors(sample: &mut Sample, lab: &Lab, node: &Node, process: &Process, owner: &str) {
    let entries = std::fs::read_dir(format!("/proc/{}/fd", process.pid));
    for entry in entries.into_iter().flatten().flatten() {
        let Ok(target) = std::fs::read_link(entry.path()) else { continue };
        // The store's files are counted by their size.
        if target.starts_with(node.path("data/store")) && target.exists() {
            continue;
        }
        let target = target.display().to_string();
        if target == "anon_inode:inotify" {
            let info = read(process.pid, &format!("fdinfo/{}", entry.file_name().display()));
            let watches = info.lines().filter(|line| line.starts_with("inotify")).count();
            sample.add(&format!("{owner} inotify watches"), EXACT, watches as u64);
        }
        if !target.starts_with("socket:") {
            sample.add_item(&format!("{owner} descriptors"), POOLED, &target);
        } else if process.program == Program::Skiff && node.role != Role::Agent {
            // Clients move between the servers, and each pair of members connects on demand.
            let limit = Limit::Baseline { slack: 4 + 8 * lab.spare_servers.len() as u64 };
            sample.add("servers: sockets", limit, 1);
        } else {
            sample.add(&format!("{owner} sockets"), POOLED, 1);
        }
    }
}

fn zombie_children(pid: i32) -> Vec<String> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let children: String = threads
        .filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok())
        .collect();
    let zombie = |child: &str| {
        let stat = read(child.parse().ok()?, "stat");
        Some(format!("{})", stat.split_once(") Z ")?.0))
    };
    children.split_whitespace().filter_map(zombie).collect()
}

fn read(pid: i32, file: &str) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

fn field(status: &str, name: &str) -> Result<u64, String> {
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    value.and_then(|value| value.parse().ok()).ok_or(format!("a process has no {name}"))
}

/// Follows the number of a node's threads, because a burst is over before the next sample.
pub struct ThreadPeak {
    name: String,
    limit: Limit,
    stop: Sender<()>,
    watcher: JoinHandle<u64>,
}

impl ThreadPeak {
    pub fn watch(node: &Node, baseline: &Sample) -> Self {
        let pid = node.pid().expect("a running node");
        let (stop, stopped) = mpsc::channel();
        let watcher = std::thread::spawn(move || {
            let mut peak = 0;
            while stopped.recv_timeout(PEAK_PAUSE) == Err(RecvTimeoutError::Timeout) {
                peak = peak.max(field(&read(pid, "status"), "Threads:").unwrap_or_default());
            }
            peak
        });
        let resting = baseline.value(&format!("{}: skiff threads", node.name));
        let name = format!("{}: skiff {PEAK_THREADS}", node.name);
        Self { name, limit: Limit::Bound(resting + BUSY_THREADS), stop, watcher }
    }

    pub fn finish(self) -> Sample {
        drop(self.stop);
        let mut sample = Sample::default();
        sample.add(&self.name, self.limit, self.watcher.join().expect("the watcher ends"));
        sample
    }
}
