//! The plan in a small model of a cluster, with the scheduler's real filters.

mod scale_down;
mod scale_up;

use std::time::UNIX_EPOCH;

use serde_json::{Value, json};
use skiff_proto::Timestamp;

use super::*;
use crate::testing::object;

const MINUTE: u64 = 60;
/// The wall clock when a test starts. Objects without a creation time are a day older.
const START: i64 = 1_800_000_000;
const ANNOTATION: &str = "cluster-autoscaler.kubernetes.io";

struct World {
    settings: Settings,
    planner: Planner,
    /// By name, which is also the UID.
    objects: BTreeMap<String, Value>,
    /// What the command prints for each group.
    templates: BTreeMap<String, Value>,
    /// Prefixes of the actions that fail, and of the calls that never end.
    failing: Vec<&'static str>,
    hanging: Vec<&'static str>,
    seconds: u64,
    clock_step: i64,
    events: Vec<String>,
    problem: Option<String>,
    again: Option<Duration>,
}

fn time(seconds: i64) -> Value {
    json!(Timestamp::from_unix(START + seconds))
}

/// A ready node with 1 GiB of memory for each core.
fn node(name: &str, group: &str, cores: u32) -> Value {
    json!({"kind": "Node",
        "metadata": {"name": name, "labels": {"skiff.dev/node-group": group, "kubernetes.io/hostname": name}},
        "status": {"conditions": [{"type": "Ready", "status": "True"}],
            "allocatable": {"cpu": cores.to_string(), "memory": format!("{cores}Gi"), "pods": "110"}}})
}

/// A pod of a ReplicaSet. It is unschedulable if `node` is empty.
fn pod(name: &str, node: &str, cpu: &str) -> Value {
    let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    json!({"kind": "Pod",
        "metadata": {"name": name, "namespace": "shop", "labels": {"app": "web"},
            "ownerReferences": [{"kind": "ReplicaSet", "uid": "web", "controller": true}]},
        "spec": {"nodeName": node, "containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]},
        "status": {"conditions": if node.is_empty() { json!([condition]) } else { json!([]) }}})
}

/// Sets the field at a path such as `spec.containers.0.ports`.
fn with(mut object: Value, path: &str, value: impl Into<Value>) -> Value {
    let field = path.split('.').fold(&mut object, |at, key| match key.parse::<usize>() {
        Ok(index) => &mut at[index],
        Err(_) => &mut at[key],
    });
    *field = value.into();
    object
}

fn annotated(mut object: Value, name: &str, value: &str) -> Value {
    object["metadata"]["annotations"][format!("{ANNOTATION}/{name}")] = value.into();
    object
}

fn owned_by(pod: Value, kind: &str) -> Value {
    with(pod, "metadata.ownerReferences", json!([{"kind": kind, "uid": kind, "controller": true}]))
}

fn tainted(node: Value, key: &str) -> Value {
    with(node, "spec.taints", json!([{"key": key, "effect": "NoSchedule"}]))
}

fn not_ready(node: Value) -> Value {
    with(tainted(node, "node.kubernetes.io/not-ready"), "status.conditions.0.status", "False")
}

fn dead(node: Value) -> Value {
    with(tainted(node, "node.kubernetes.io/unreachable"), "status.conditions.0.status", "Unknown")
}

impl World {
    /// The command's template for each group has four cores.
    fn new(groups: &[&str], objects: impl IntoIterator<Item = Value>) -> Self {
        let groups = groups.iter().map(|group| group.parse().expect("a group")).collect();
        let settings = Settings { groups, ..Settings::default() };
        let templates = settings.groups.iter().map(|g| (g.name.clone(), node("t", &g.name, 4)));
        let mut world = Self {
            planner: Planner::new(settings.clone(), skiff_scheduler::simulate),
            templates: templates.collect(),
            settings,
            objects: BTreeMap::new(),
            failing: Vec::new(),
            hanging: Vec::new(),
            seconds: 0,
            clock_step: 0,
            events: Vec::new(),
            problem: None,
            again: None,
        };
        objects.into_iter().for_each(|object| world.put(object));
        world
    }

    fn put(&mut self, mut object: Value) {
        let (metadata, day_ago) = (&mut object["metadata"], time(-86_400));
        metadata["uid"] = metadata["name"].clone();
        metadata.as_object_mut().expect("metadata").entry("creationTimestamp").or_insert(day_ago);
        self.objects.insert(metadata["name"].as_str().expect("a name").to_owned(), object);
    }

    fn edit(&mut self, name: &str, edit: impl FnOnce(Value) -> Value) {
        let edited = edit(self.objects[name].clone());
        self.put(edited);
    }

    fn change_leader(&mut self) {
        self.planner = Planner::new(self.settings.clone(), skiff_scheduler::simulate);
    }

    /// Plans every ten seconds. `expected` has the actions, each after the time since the start.
    /// It leaves out templates, Events and the ConfigMap.
    #[track_caller]
    fn run(&mut self, seconds: u64, expected: &[&str]) {
        let (end, mut log) = (self.seconds + seconds, Vec::new());
        while self.seconds < end {
            while self.step(&mut log) {}
            self.seconds += 10;
        }
        log.dedup_by(|next, first| {
            next.split_once(' ').map(|n| n.1) == first.split_once(' ').map(|f| f.1)
                && next.contains("evict")
        });
        assert_eq!(log, expected, "{:#?}", self.events);
    }

    /// True if a command has ended, which triggers the next plan.
    fn step(&mut self, log: &mut Vec<String>) -> bool {
        let objects: Vec<_> = self.objects.values().map(object).collect();
        let wall =
            UNIX_EPOCH + Duration::from_secs((START + self.clock_step) as u64 + self.seconds);
        let plan = self.planner.plan(&objects, Duration::from_secs(self.seconds), wall);
        (self.problem, self.again) = (plan.problem, plan.again);
        let mut has_ended = false;
        for action in plan.actions {
            has_ended |= self.execute(action, log);
        }
        has_ended
    }

    fn execute(&mut self, action: Action, log: &mut Vec<String>) -> bool {
        let text = match &action {
            Action::Run { group, command: Command::Grow(size) } => format!("grow {group} {size}"),
            Action::Run { command: Command::Remove(node), .. } => format!("remove {}", node.name()),
            Action::Run { group, command: Command::Template } => format!("template {group}"),
            Action::Taint(node) => format!("taint {}", node.name()),
            Action::Untaint(node) => format!("untaint {}", node.name()),
            Action::Evict(pod) => format!("evict {}", pod.name()),
            Action::DeleteNode(node) => format!("delete {}", node.name()),
            _ => String::new(),
        };
        if !text.is_empty() && !text.starts_with("template") {
            log.push(format!("{}:{:02} {text}", self.seconds / 60, self.seconds % 60));
        }
        let fails = self.failing.iter().any(|prefix| text.starts_with(prefix));
        match action {
            Action::Run { .. } if self.hanging.iter().any(|prefix| text.starts_with(prefix)) => {}
            Action::Run { group, command } => {
                let template = serde_json::from_value(self.templates[&group].clone());
                let node = template.ok().filter(|_| matches!(command, Command::Template));
                let outcome = if fails { Err("no quota".to_owned()) } else { Ok(node) };
                for event in self.planner.finish(&group, outcome, Duration::from_secs(self.seconds))
                {
                    self.execute(event, log);
                }
                return true;
            }
            _ if fails => {}
            Action::SaveRequests(sizes) => {
                self.put(
                    json!({"kind": "ConfigMap", "metadata": {"name": REQUESTS.1}, "data": sizes}),
                );
            }
            Action::Taint(node) => self.edit(node.name(), |node| tainted(node, DRAINING)),
            Action::Untaint(node) => self.edit(node.name(), |n| with(n, "spec.taints", json!([]))),
            Action::Evict(pod) => self.edit(pod.name(), |pod| terminating(pod, 30)),
            Action::DeleteNode(node) => drop(self.objects.remove(node.name())),
            Action::Event { about, reason, message }
            | Action::Warning { about, reason, message } => {
                self.events.push(format!("{} {reason}: {message}", about.name));
            }
        }
        false
    }

    #[track_caller]
    fn has_event(&self, text: &str) {
        assert!(self.events.iter().any(|event| event.contains(text)), "{text}: {:#?}", self.events);
    }

    #[track_caller]
    fn has_problem(&self, text: &str) {
        assert!(self.problem.as_ref().is_some_and(|p| p.contains(text)), "{:?}", self.problem);
    }
}

/// No kubelet ends such a pod. A test removes it, or lets it get stuck.
fn terminating(pod: Value, grace_seconds: u64) -> Value {
    let pod = with(pod, "metadata.deletionTimestamp", time(0));
    with(pod, "metadata.deletionGracePeriodSeconds", grace_seconds)
}
