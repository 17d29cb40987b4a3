//! A recorded change as text, and the command that undoes it. Pure.

use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_command::{Command, deferred};
use skiff_kit::text::differing_lines;
use skiff_proto::model::{Change, EndedPod, FieldChange};
use skiff_proto::recreate;

const MAX_VALUE_CHARS: usize = 160;
const MAX_SHORT_UNDO_BYTES: usize = 400;

pub fn age_seconds(change: &Change, now: SystemTime) -> u64 {
    change.time.map_or(0, |time| time.elapsed_at(now).as_secs())
}

/// The user, or the built-in component in plain words.
pub fn actor(change: &Change) -> String {
    let user = &*change.user;
    match (
        user.strip_prefix("system:node:"),
        user.strip_prefix("system:serviceaccount:kube-system:"),
    ) {
        (Some(node), _) => format!("node {node}"),
        (_, Some(name))
            if name.ends_with("-controller")
                || name.ends_with("-collector")
                || name.ends_with("-autoscaler") =>
        {
            format!("the {name}")
        }
        _ if user == "system:kube-scheduler" => "the scheduler".to_owned(),
        _ if user == "system:kube-controller-manager" => "a controller".to_owned(),
        _ if user == "system:skiff:manifests" => "the manifests directory".to_owned(),
        _ => user.to_owned(),
    }
}

pub fn past_tense(change: &Change) -> &str {
    match &*change.verb {
        Change::CREATE => "created",
        Change::UPDATE => "changed",
        Change::DELETE => "deleted",
        Change::EVICT => "evicted",
        Change::END => "removed",
        other => other,
    }
}

/// `alice changed ConfigMap settings`
pub fn summary(change: &Change) -> String {
    match &*change.verb {
        Change::OMITTED => {
            format!("{} made {} more changes than could be recorded", actor(change), change.omitted)
        }
        _ => format!("{} {} {} {}", actor(change), past_tense(change), change.kind, change.name),
    }
}

/// One line for each field, or for how a pod ended.
pub fn details(change: &Change) -> Vec<String> {
    let more = change.omitted > 0 && change.verb != Change::OMITTED;
    let more = more.then(|| format!("and {} more fields", change.omitted));
    change
        .fields
        .iter()
        .map(field)
        .chain(more)
        .chain(change.ended.iter().flat_map(ending))
        .collect()
}

fn field(FieldChange { path, op, old, new, .. }: &FieldChange) -> String {
    let show = |value: &Value| match value.to_string() {
        text if text.chars().count() > MAX_VALUE_CHARS => {
            text.chars().take(MAX_VALUE_CHARS).chain("...".chars()).collect()
        }
        text => text,
    };
    match (old, new) {
        (Some(Value::String(old)), Some(Value::String(new))) => {
            let (old, new) = differing_lines(old, new);
            format!("{path}: {} -> {}", show(&old.into()), show(&new.into()))
        }
        (Some(old), Some(new)) => format!("{path}: {} -> {}", show(old), show(new)),
        (None, Some(new)) => format!("{path}: added {}", show(new)),
        (Some(old), None) => format!("{path}: removed {}", show(old)),
        (None, None) if op == "add" => format!("{path}: added"),
        (None, None) if op == "remove" => format!("{path}: removed"),
        (None, None) => format!("{path}: changed"),
    }
}

fn ending(pod: &EndedPod) -> Vec<String> {
    let cause = (!pod.reason.is_empty()).then(|| format!("{}: {}", pod.reason, pod.message));
    let containers =
        pod.containers.iter().filter(|of| !of.init || of.exit_code != Some(0)).map(|of| {
            let end = of.exit_code.map_or("did not finish a run".to_owned(), |code| {
                format!("exited with code {code}")
            });
            let reason =
                if of.reason.is_empty() { String::new() } else { format!(" ({})", of.reason) };
            let restarts = if of.restarts == 0 {
                String::new()
            } else {
                format!(", restart count {}", of.restarts)
            };
            format!("container {} {end}{reason} on node {}{restarts}", of.name, pod.node)
        });
    cause.into_iter().chain(containers).collect()
}

/// JSON that a terminal shows as it is.
pub(crate) fn printable(value: &Value) -> String {
    let escape = |c: char| match c.is_control() || c == '`' {
        true => format!("\\u{:04x}", u32::from(c)),
        false => c.to_string(),
    };
    value.to_string().chars().map(escape).collect()
}

fn command(change: &Change, verb: &'static str) -> Command {
    deferred(&change.namespace, verb).arg(format!("{}/{}", change.resource, change.name))
}

/// Why a change cannot be undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoUndo {
    #[error("the values of a Secret are never recorded")]
    Secret,
    #[error(
        "its old content was not recorded, because it was too large or belongs to a controller"
    )]
    NotRecorded,
    #[error("the history lacks the objects and the data that were deleted with it")]
    Namespace,
    /// `crate::undo` looks for that data.
    #[error("the claim would not get its data back")]
    ClaimData,
}

/// The command that creates a deleted object from `manifest`.
pub(crate) fn create(change: &Change, manifest: &Value) -> Command {
    let print = Command::new("printf").words("%s").arg(printable(manifest));
    print.pipe(deferred(&change.namespace, "create -f -"))
}

/// The patch tests each field first, so it fails if the field has changed again.
pub fn undo(change: &Change) -> Result<Command, NoUndo> {
    let reason = if change.resource == "secrets" { NoUndo::Secret } else { NoUndo::NotRecorded };
    if change.name.contains(|c: char| c.is_control() || c == '`') {
        return Err(NoUndo::NotRecorded);
    } else if change.resource == "namespaces" && change.verb == Change::DELETE {
        return Err(NoUndo::Namespace);
    } else if let Some(recorded) = &change.manifest {
        if change.resource == "persistentvolumeclaims" && recorded["spec"]["volumeName"].is_string()
        {
            return Err(NoUndo::ClaimData);
        }
        return Ok(create(change, &recreate::manifest(&change.resource, recorded.clone())));
    } else if change.verb == Change::CREATE {
        return Ok(command(change, "delete"));
    } else if change.fields.is_empty()
        || change.omitted > 0
        || change.fields.iter().any(|field| field.partial)
    {
        return Err(reason);
    }
    let operations =
        change.fields.iter().flat_map(|FieldChange { pointer, op, old, new, .. }| {
            let test =
                (op != "remove").then(|| json!({"op": "test", "path": pointer, "value": new}));
            test.into_iter().chain([match &**op {
                "add" => json!({"op": "remove", "path": pointer}),
                "remove" => json!({"op": "add", "path": pointer, "value": old}),
                _ => json!({"op": "replace", "path": pointer, "value": old}),
            }])
        });
    Ok(command(change, "patch").words("--type=json").flag("-p", printable(&operations.collect())))
}

/// The command, or one that prints it if it is long. Empty if there is none.
pub fn short_undo(change: &Change) -> String {
    match undo(change).map(|command| command.to_string()) {
        Ok(command) if command.len() <= MAX_SHORT_UNDO_BYTES => command,
        Ok(_) | Err(NoUndo::ClaimData) => {
            command(change, "history").words("--undo").pipe(Command::new("sh")).to_string()
        }
        Err(_) => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_text_stays_text_in_the_undo_command() {
        let text = "it's $(a) `b` \\n\n\u{9b}\u{1b}[2J";
        let change = Change { manifest: Some(json!({"data": text})), ..Change::default() };
        let command = undo(&change).expect("a command").to_string();
        assert!(!command.contains(char::is_control));
        let script = format!("skiff() {{ cat; }}; {command}");
        let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("runs");
        assert_eq!(serde_json::from_slice::<Value>(&output.stdout).ok(), change.manifest);
    }

    #[test]
    fn a_change_without_all_of_its_old_values_has_no_undo() {
        let field = FieldChange { partial: true, ..FieldChange::default() };
        let change =
            Change { resource: "secrets".into(), fields: vec![field], ..Change::default() };
        assert_eq!(undo(&change), Err(NoUndo::Secret));
        let cut = Change { fields: vec![FieldChange::default()], omitted: 1, ..Change::default() };
        assert_eq!(undo(&cut), Err(NoUndo::NotRecorded));
    }
}
