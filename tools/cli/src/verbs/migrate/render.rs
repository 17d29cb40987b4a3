//! The report. It shows names and paths, and never an object's data.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skiff_command::{deferred, quote};
use skiff_proto::storage::{HELD, NODE_PATH_VOLUMES};

use super::plan::{Action, Plan, Task};
use crate::table;

const VOLUMES: &str = "/var/lib/skiff/volumes";

pub fn report(plan: &Plan<'_>, show_all: bool) -> String {
    let mut counts: BTreeMap<String, [usize; 4]> = BTreeMap::new();
    let mut lines = Vec::new();
    for step in &plan.steps {
        let (column, heading) = match (step.action, step.conversion) {
            (Action::Keep, _) => (2, "Already in the target".to_owned()),
            (_, Some(conversion)) => (1, format!("Convert ({conversion})")),
            (_, None) => (0, "Copy".to_owned()),
        };
        counts.entry(step.id.resource.group_resource()).or_default()[column] += 1;
        if show_all || column == 1 || column == 0 && plan.is_rerun {
            lines.push((heading, step.id.to_string()));
        }
        let warnings = step.warnings.iter();
        lines.extend(warnings.map(|text| (format!("Warning ({text})"), step.id.to_string())));
    }
    for (id, reason) in &plan.left_out {
        counts.entry(id.resource.group_resource()).or_default()[3] += 1;
        if show_all || !reason.is_routine() {
            lines.push((format!("Leave out ({})", reason.text()), id.to_string()));
        }
    }
    let heading = "Warning (deleted in the source since it was copied, and is kept in the target)";
    lines.extend(plan.deleted.iter().map(|id| (heading.to_owned(), id.to_string())));
    let row = |(name, counts): (String, [usize; 4])| {
        [name].into_iter().chain(counts.map(|count| count.to_string())).collect()
    };
    let rows: Vec<Vec<String>> = counts.into_iter().map(row).collect();
    let table = table::layout(&["RESOURCE", "COPY", "CONVERT", "EXISTS", "LEAVE OUT"], &rows, true);
    let hint = if show_all { "" } else { " --show-all lists every counted object." };
    format!("\n{table}Nodes, Events and Leases are never copied.{hint}\n{}", sections(lines))
}

pub fn next_steps(plan: &Plan<'_>, title: &str) -> String {
    let mut lines = Vec::new();
    for step in &plan.steps {
        let (namespace, name) = (&step.id.namespace, &step.id.name);
        lines.extend(step.task.as_ref().map(|task| match task {
            Task::CopyData { claim, from, path, to, node_path } => (
                format!(
                    "Copy these volumes as root on node {to}, after stopping their pods in the source.\n\
                     Volumes that are already there are skipped. Adjust the paths if the node has another --data-dir"
                ),
                format!(
                    "# {claim}\n  {}mkdir -p -m 700 {dir} && cd {dir} && [ ! -e {name} ] &&\n    \
                     rsync -aHAXSs --numeric-ids --delete {} {name}.partial &&\n    \
                     mv -T {name}.partial {name}",
                    node_path.as_ref().map_or(String::new(), |path| format!("cd {} && ", quote(path))),
                    quote(&format!("{from}:{path}/")),
                    dir = if node_path.is_some() { NODE_PATH_VOLUMES } else { VOLUMES },
                ),
            ),
            Task::Bind { claim } => (
                "Release these volumes to their claims when the source no longer uses them, and the\n\
                 new nodes have or can reach their data"
                    .to_owned(),
                patch_command("", "pv", name, &json!({"spec": {"claimRef": {"name": claim}}})),
            ),
            Task::Release { volume } => {
                let mut patch = json!({"metadata": {"annotations": {HELD: null}}});
                let heading = if let Some(volume) = volume {
                    patch["spec"] = json!({"volumeName": volume});
                    "Release these claims, which the source has bound since they were copied, when the\n\
                     new nodes have or can reach their data"
                } else {
                    "Release these claims only if the source was stopped before this report. They have no\n\
                     volume there, and start empty"
                };
                (heading.to_owned(), patch_command(namespace, "pvc", name, &patch))
            }
            Task::Resume => (
                "Resume these when they no longer run in the source. A Job starts from the beginning"
                    .to_owned(),
                patch_command(namespace, &step.id.resource.plural, name, &json!({"spec": {"suspend": false}})),
            ),
        }));
    }
    if lines.is_empty() { String::new() } else { format!("\n{title}\n{}", sections(lines)) }
}

fn patch_command(namespace: &str, resource: &str, name: &str, patch: &Value) -> String {
    deferred(namespace, "patch").arg(resource).arg(name).flag("-p", patch).to_string()
}

/// Groups lines under their headings.
fn sections(mut lines: Vec<(String, String)>) -> String {
    lines.sort();
    let mut text = String::new();
    for section in lines.chunk_by(|a, b| a.0 == b.0) {
        text += &format!("\n{}:\n", section[0].0);
        text.extend(section.iter().map(|(_, line)| format!("  {line}\n")));
    }
    text
}
