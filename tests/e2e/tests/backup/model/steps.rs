//! What one sequence does to its claim. Most commands may fail: the checks judge what they leave.

use std::time::Duration;

use serde_json::json;

use super::lab::Lab;
use super::{Outcome, Sequence, Version, World};

const PLACE: &str = "--dir $PWD/backups";
/// Longer than a command takes on an idle host.
const MAX_KILL_DELAY_MILLIS: u64 = 900;

pub fn take_one(lab: &Lab, sequence: &mut Sequence) {
    let namespace = sequence.namespace.clone();
    let node = sequence.random.pick(&lab.nodes).clone();
    let backups = Vec::from_iter(sequence.backups.keys().cloned());
    let backup = (!backups.is_empty()).then(|| sequence.random.pick(&backups).clone());
    let trash = Vec::from_iter(sequence.data.copies.iter().filter_map(|copy| copy.trash_id()));
    let entry = (!trash.is_empty()).then(|| sequence.random.pick(&trash).to_string());
    let data = &sequence.data;

    let mut choices: Vec<(&'static str, String)> = Vec::new();
    // The pods of a claim without data wait.
    if data.visible.is_some() || !(data.has_claim || data.is_reserved) {
        choices.extend(vec![("write", String::new()); 3]);
    }
    if data.has_claim {
        choices.push(("delete", format!("skiff -n {namespace} delete pvc/data")));
        choices.push(("delete", format!("skiff delete namespace {namespace}")));
        choices.push(("move", format!("skiff volume move {namespace}/data --to {node}")));
    } else if sequence.last_write > 0 {
        let undo = format!("undo=$(skiff -n {namespace} history pvc/data --undo); eval \"$undo\"");
        choices.push(("undo", undo));
    }
    if data.is_lost {
        let restore = format!("skiff backup restore --lost-claims -n {namespace} {PLACE}");
        choices.extend(vec![("restore lost", restore); 2]);
    }
    if let Some(entry) = entry {
        choices.push((
            "undelete",
            format!("{}; skiff volume undelete {entry}", ensure_namespace(&namespace)),
        ));
    }
    if let Some(backup) = backup {
        let restore = format!("skiff backup restore {backup} {PLACE}");
        let flag = sequence.random.pick(&["", "--newest", "--overwrite"]);
        choices.push(("restore namespace", format!("{restore} -n {namespace} {flag}")));
        let claim = format!("{}; {restore} --claim {namespace}/data", ensure_namespace(&namespace));
        choices.push(("restore claim", claim));
    }

    let (name, script) = sequence.random.pick(&choices).clone();
    let mut outcome = Outcome { name, ..Outcome::default() };
    outcome.deletes_claim = name == "delete";
    outcome.chooses_copy = !matches!(name, "write" | "delete" | "move");
    outcome.was_killed = !matches!(name, "write" | "delete") && sequence.random.below(6) == 0;
    if name == "write" {
        sequence.last_write += 1;
        outcome.overwritten = run_pod(lab, sequence, &node, Some(sequence.last_write));
        let expected = sequence.data.visible;
        assert!(
            sequence.may_have_changed || outcome.overwritten == expected,
            "{}",
            sequence.story()
        );
    } else if outcome.was_killed {
        let delay = Duration::from_millis(sequence.random.below(MAX_KILL_DELAY_MILLIS));
        outcome.output = lab.interrupt(&script, delay);
    } else {
        outcome.output = lab.try_sh(&script).unwrap_or_else(|output| output);
    }
    let killed = if outcome.was_killed { " (killed)" } else { "" };
    sequence.log.push(format!("{name}{killed}: {script}\n{}", outcome.output));
    sequence.last = outcome;
}

fn ensure_namespace(name: &str) -> String {
    format!("skiff create namespace {name} >/dev/null 2>&1 || true")
}

/// Returns the version that a pod finds, and writes another. A new claim is created on `node`.
fn run_pod(lab: &Lab, sequence: &Sequence, node: &str, write: Option<Version>) -> Option<Version> {
    let namespace = &sequence.namespace;
    let mut script = "cd /data; cat version >/dev/termination-log".to_owned();
    if let Some(version) = write {
        // A node leaves a trash alone that is too small to matter.
        script += &format!(
            "; dd if=/dev/urandom of=rows bs=32k count=1 && echo {namespace} {version} >version"
        );
    }
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Ki"}}}});
    let preferred = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "user"}, "spec": {
        "restartPolicy": "Never",
        "hostNetwork": true,
        "automountServiceAccountToken": false,
        "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution":
            [{"weight": 100, "preference": {"matchExpressions": [preferred]}}]}},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        "containers": [{"name": "c", "image": "skiff.local/demo-web:1", "command": ["sh", "-c", script],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}});
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    let space = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
    let output = lab.try_sh(&format!(
        "echo '{space}{account}{claim}' | skiff -n {namespace} create -f - >/dev/null 2>&1 || true
         echo '{pod}' | skiff -n {namespace} create -f - >/dev/null
         skiff -n {namespace} wait pod/user --for 'jsonpath={{.status.phase}}=Succeeded' --timeout 3m \
             -o 'jsonpath={{..terminated.message}}' || {{ skiff -n {namespace} why pod/user; exit 1; }}
         skiff -n {namespace} delete pod/user >/dev/null"
    ));
    let output = output.unwrap_or_else(|output| panic!("{output}\n{}", sequence.story()));
    let found = output.split_once(' ')?;
    assert_eq!(found.0, namespace, "the pod has another claim's data");
    Some(found.1.trim().parse().expect("a version"))
}

/// Does what a user would do with the first line of `skiff volume copies`.
pub fn recover(lab: &Lab, world: &World, sequence: &mut Sequence) {
    let Some(newest) = sequence.newest(world) else { return };
    let namespace = sequence.namespace.clone();
    if sequence.data.is_lost {
        lab.sh(&format!("skiff backup restore --lost-claims -n {namespace} {PLACE}"));
    }
    let listed = lab.items(&format!("skiff volume copies {namespace}/data")).expect("lists");
    let copy = &listed[0]["copies"][0];
    if copy["kind"] != "Live" {
        let id = copy["id"].as_str().expect("an ID");
        let command = if copy["kind"] == "Backup" {
            format!("backup restore {id} --claim {namespace}/data {PLACE}")
        } else {
            format!("volume undelete {id}")
        };
        let done = lab.try_sh(&format!("{}; skiff {command}", ensure_namespace(&namespace)));
        sequence.log.push(format!("recover: {command}\n{done:?}"));
        assert!(done.is_ok(), "{}", sequence.story());
    }
    assert_eq!(run_pod(lab, sequence, "none", None), Some(newest), "{}", sequence.story());
}
