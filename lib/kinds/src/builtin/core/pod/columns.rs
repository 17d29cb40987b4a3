//! What `get` shows of a pod.

use std::time::SystemTime;

use serde_json::Value;
use skiff_proto::model::is_terminal_phase;
use skiff_proto::value::items;

use crate::columns::{Column, Columns, age, count, has_condition, name, or, since};
use crate::validation::text;

pub(crate) static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Ready", "How many of the containers are ready for traffic."),
        Column::text("Status", "The aggregate status of the containers in this pod."),
        Column::text("Restarts", "How often containers were restarted, and when the last one was."),
        Column::AGE,
        Column::text("IP", "The address of the pod.").wide(),
        Column::text("Node", "Node that the pod is assigned to.").wide(),
        Column::text("Nominated Node", "Node where pods are preempted for this one.").wide(),
        Column::text("Readiness Gates", "How many readiness gates are True.").wide(),
    ],
    cells: |pod, now| {
        let seen = Seen::of(pod);
        let none_or = |value: &Value, key| or(text(value, key), "<none>").into();
        vec![
            name(pod),
            format!("{}/{}", seen.ready, seen.total).into(),
            status(pod).into(),
            seen.restarts(now).into(),
            age(pod, now),
            none_or(&pod["status"], "podIP"),
            none_or(&pod["spec"], "nodeName"),
            none_or(&pod["status"], "nominatedNodeName"),
            readiness_gates(pod).into(),
        ]
    },
};

/// `Running`, `CrashLoopBackOff`, `Init:0/2`, `Terminating`, ...
pub(crate) fn status(pod: &Value) -> String {
    let (status, phase) = (&pod["status"], text(&pod["status"], "phase"));
    let over = is_terminal_phase(phase);
    match (text(&pod["metadata"], "deletionTimestamp"), text(status, "reason")) {
        ("", _) => Seen::of(pod).reason,
        (_, "NodeLost") => "Unknown".to_owned(),
        (_, _) if over => Seen::of(pod).reason,
        (_, _) => "Terminating".to_owned(),
    }
}

/// What the containers' statuses come to.
struct Seen<'a> {
    ready: usize,
    total: usize,
    restarts: i64,
    /// When the last one that was started again had ended.
    last_end: &'a str,
    reason: String,
}

impl<'a> Seen<'a> {
    fn of(pod: &'a Value) -> Self {
        let (spec, status) = (&pod["spec"], &pod["status"]);
        let sidecars = items(&spec["initContainers"]).iter().filter(|c| is_sidecar(c)).count();
        let gated = |c: &Value| c["type"] == "PodScheduled" && c["reason"] == "SchedulingGated";
        let reason = match text(status, "reason") {
            _ if items(&status["conditions"]).iter().any(gated) => "SchedulingGated",
            "" => text(status, "phase"),
            reason => reason,
        };
        let total = items(&spec["containers"]).len() + sidecars;
        let reason = reason.to_owned();
        let mut seen = Self { ready: 0, total, restarts: 0, last_end: "", reason };
        let waits = seen.init_containers(pod);
        if let Some(waits) = &waits {
            seen.reason.clone_from(waits);
        }
        if waits.is_none() || has_condition(pod, "Initialized") {
            seen.containers(pod);
        }
        seen
    }

    /// What the pod waits for before its containers start.
    fn init_containers(&mut self, pod: &'a Value) -> Option<String> {
        let specs = &pod["spec"]["initContainers"];
        for (at, status) in items(&pod["status"]["initContainerStatuses"]).iter().enumerate() {
            self.count_restarts(status);
            let (waiting, terminated) =
                (&status["state"]["waiting"], &status["state"]["terminated"]);
            let sidecar = items(specs).iter().any(|c| c["name"] == status["name"] && is_sidecar(c));
            if terminated.is_object() && count(&terminated["exitCode"]) == 0 {
                continue;
            }
            if sidecar && status["started"] == true {
                self.ready += usize::from(status["ready"] == true);
                continue;
            }
            return Some(match text(waiting, "reason") {
                _ if terminated.is_object() => format!("Init:{}", ended(terminated)),
                "" | "PodInitializing" => format!("Init:{at}/{}", items(specs).len()),
                reason => format!("Init:{reason}"),
            });
        }
        None
    }

    /// Restarts of init containers count no more, but for sidecars, once these run.
    fn containers(&mut self, pod: &'a Value) {
        (self.restarts, self.last_end) = (0, "");
        let sidecar = |name: &Value| {
            items(&pod["spec"]["initContainers"])
                .iter()
                .any(|c| c["name"] == *name && is_sidecar(c))
        };
        for status in items(&pod["status"]["initContainerStatuses"]) {
            if sidecar(&status["name"]) {
                self.count_restarts(status);
            }
        }
        let (mut running, mut error) = (false, None);
        for status in items(&pod["status"]["containerStatuses"]).iter().rev() {
            self.count_restarts(status);
            let state = &status["state"];
            let waiting = text(&state["waiting"], "reason");
            if !waiting.is_empty() {
                self.reason = waiting.to_owned();
            } else if state["terminated"].is_object() {
                self.reason = ended(&state["terminated"]);
                if count(&state["terminated"]["exitCode"]) != 0 {
                    error = Some(self.reason.clone());
                }
            } else if status["ready"] == true && state["running"].is_object() {
                running = true;
                self.ready += 1;
            }
        }
        if self.reason == "Completed" {
            match error {
                _ if running && has_condition(pod, "Ready") => self.reason = "Running".into(),
                Some(error) => self.reason = error,
                None if running => self.reason = "NotReady".into(),
                None => {}
            }
        }
    }

    fn count_restarts(&mut self, status: &'a Value) {
        self.restarts = self.restarts.saturating_add(count(&status["restartCount"]));
        // Times of one length, all of them UTC, are ordered as texts are.
        let end = text(&status["lastState"]["terminated"], "finishedAt");
        self.last_end = self.last_end.max(end);
    }

    /// `2 (60s ago)`
    fn restarts(&self, now: SystemTime) -> String {
        match (self.restarts, self.last_end) {
            (0, _) | (_, "") => self.restarts.to_string(),
            (restarts, end) => format!("{restarts} ({} ago)", since(end, now)),
        }
    }
}

fn is_sidecar(container: &Value) -> bool {
    container["restartPolicy"] == "Always"
}

fn ended(terminated: &Value) -> String {
    match (text(terminated, "reason"), count(&terminated["signal"])) {
        ("", 0) => format!("ExitCode:{}", count(&terminated["exitCode"])),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

/// `1/2`
fn readiness_gates(pod: &Value) -> String {
    let gates = || items(&pod["spec"]["readinessGates"]).iter();
    let open = gates().filter(|gate| has_condition(pod, text(gate, "conditionType"))).count();
    match gates().count() {
        0 => "<none>".to_owned(),
        all => format!("{open}/{all}"),
    }
}
