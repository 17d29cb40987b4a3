//! `taint nodes NODE KEY=VALUE:EFFECT`, and `KEY:EFFECT-` or `KEY-` to remove.

use std::sync::Arc;

use clap::Args;
use serde_json::{Value, json};
use skiff_client::{Patch, Target};
use skiff_proto::{Object, Selector, resource};

use super::{Nodes, check_kind, selected};
use crate::connect::{Session, explain, told};
use crate::verbs::apply::body;
use crate::verbs::objects::outcome;
use crate::verbs::writing::{Writer, Writing};

/// How often a node is read again when its kubelet or a controller writes it meanwhile.
const MAX_ATTEMPTS: usize = 10;
const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

#[derive(Debug, Args)]
pub struct Taint {
    /// `nodes NAME...`, then KEY=VALUE:EFFECT to add a taint or KEY:EFFECT- to remove it
    #[arg(value_name = "ARG")]
    words: Vec<String>,
    /// Select nodes by label instead of by name
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Select all nodes
    #[arg(long)]
    all: bool,
    /// Allow changing the value of an existing taint
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    writing: Writing,
    #[arg(long, hide = true)]
    validate: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Change {
    Set {
        key: String,
        value: String,
        effect: String,
    },
    /// An empty effect is any.
    Remove {
        key: String,
        effect: String,
    },
}

impl Taint {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let Some((kind, rest)) = self.words.split_first() else {
            anyhow::bail!("one or more resources must be specified as <resource> <name>");
        };
        check_kind(session, kind.split('/').next().unwrap_or(kind))?;
        let (changes, mut names): (Vec<String>, Vec<String>) =
            rest.iter().cloned().partition(|word| word.contains([':', '=']) || word.ends_with('-'));
        names.extend(kind.contains('/').then(|| kind.clone()));
        let changes = parse_all(&changes)?;
        if changes.is_empty() {
            anyhow::bail!("at least one taint update is required");
        }
        let writer = self.writing.writer("kubectl-taint")?;
        let info = session.catalog.find("nodes")?;
        let nodes = match (self.all, self.selector, &*names) {
            (true, Some(_), _) => {
                anyhow::bail!("setting 'all' parameter with a non empty selector is prohibited")
            }
            (true, None, []) => selected(session, Selector::default()).await?,
            (true, None, _) => anyhow::bail!("cannot specify both a node name and --all"),
            (false, None, []) => anyhow::bail!(
                "at least one resource name must be specified since 'all' parameter is not set"
            ),
            (false, selector, _) => Nodes { names, selector }.find(session).await?,
        };
        let sets = changes.iter().any(|change| matches!(change, Change::Set { .. }));
        let removes = changes.iter().any(|change| matches!(change, Change::Remove { .. }));
        let word = match (self.overwrite, sets, removes) {
            (true, ..) | (_, true, true) => "modified",
            (_, true, false) => "tainted",
            _ => "untainted",
        };
        let mut errors = Vec::new();
        for node in nodes {
            match update(session, &writer, node, &changes, self.overwrite).await {
                Ok(object) => writer.report(info, &object, word)?,
                Err(error) => errors.push(error),
            }
        }
        Ok(outcome(&errors))
    }
}

/// Returns the node with the changes made.
async fn update(
    session: &Session,
    writer: &Writer,
    mut node: Arc<Object>,
    changes: &[Change],
    overwrite: bool,
) -> anyhow::Result<Value> {
    let target = Target::of(&resource::NODES, &node);
    let mut attempt = 0;
    loop {
        attempt += 1;
        let mut tree: Value = node.parse()?;
        let old = tree["spec"]["taints"].as_array().cloned().unwrap_or_default();
        let new = apply(node.name(), old, changes, overwrite)?;
        // Taints that the controllers set in between must not be lost.
        let patch = json!({"metadata": {"resourceVersion": node.resource_version()},
                           "spec": {"taints": new}});
        if writer.dry_run.is_client() {
            json_patch::merge(&mut tree, &patch);
            return Ok(tree);
        }
        match session.api.patch(&target, Patch::Merge(body(&patch)), &writer.options).await {
            Err(status) if status.is_conflict() && attempt < MAX_ATTEMPTS => {
                node = session.api.get(&target).await.map_err(explain)?;
            }
            written => return Ok(written.map(told).map_err(explain)?.parse()?),
        }
    }
}

/// Rejects arguments that contradict each other.
fn parse_all(words: &[String]) -> anyhow::Result<Vec<Change>> {
    let changes = words.iter().map(|text| parse(text)).collect::<anyhow::Result<Vec<_>>>()?;
    for (at, change) in changes.iter().enumerate() {
        let Change::Set { key, effect, .. } = change else { continue };
        let overlaps = |(other_at, other): (usize, &Change)| {
            let (Change::Set { key: k, effect: e, .. } | Change::Remove { key: k, effect: e }) =
                other;
            other_at != at && k == key && (e.is_empty() || e == effect)
        };
        if changes.iter().enumerate().any(overlaps) {
            anyhow::bail!("the taint {key}:{effect} is changed more than once in the same command");
        }
    }
    Ok(changes)
}

fn parse(text: &str) -> anyhow::Result<Change> {
    let (body, removes) = text.strip_suffix('-').map_or((text, false), |body| (body, true));
    let (pair, effect) = body.split_once(':').unwrap_or((body, ""));
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    if key.is_empty() || !(removes && body == key || EFFECTS.contains(&effect)) {
        anyhow::bail!(
            "invalid taint spec: {text}: expected KEY=VALUE:EFFECT with an effect of {}",
            EFFECTS.join(", ")
        );
    }
    let (key, effect) = (key.to_owned(), effect.to_owned());
    Ok(match removes {
        true => Change::Remove { key, effect },
        false => Change::Set { key, value: value.to_owned(), effect },
    })
}

fn apply(
    node: &str,
    mut taints: Vec<Value>,
    changes: &[Change],
    overwrite: bool,
) -> anyhow::Result<Vec<Value>> {
    let mut added = Vec::new();
    for change in changes {
        let (Change::Set { key, effect, .. } | Change::Remove { key, effect }) = change;
        let same = |taint: &Value| {
            taint["key"] == **key && (effect.is_empty() || taint["effect"] == **effect)
        };
        let before = taints.len();
        taints.retain(|taint| !same(taint));
        let found = taints.len() < before;
        match change {
            Change::Remove { .. } if !found => {
                let effect = if effect.is_empty() { String::new() } else { format!(":{effect}") };
                anyhow::bail!("taint \"{key}{effect}\" not found");
            }
            Change::Remove { .. } => {}
            Change::Set { .. } if found && !overwrite => anyhow::bail!(
                "node {node} already has {key} taint(s) with same effect(s) and --overwrite is false"
            ),
            Change::Set { value, .. } => {
                let mut taint = json!({"key": key, "effect": effect});
                if !value.is_empty() {
                    taint["value"] = json!(value);
                }
                added.push(taint);
            }
        }
    }
    Ok([added, taints].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(old: Value, words: &str, overwrite: bool) -> Result<Value, String> {
        let changes: anyhow::Result<Vec<_>> = words.split(' ').map(parse).collect();
        let old = old.as_array().cloned().expect("a list");
        let new = changes.and_then(|changes| apply("n1", old, &changes, overwrite));
        new.map(Value::from).map_err(|error| error.to_string())
    }

    #[test]
    fn taints_come_change_and_go() {
        let gpu = json!([{"key": "gpu", "value": "a", "effect": "NoSchedule"}]);
        let both = changed(gpu.clone(), "gpu:NoExecute", false).expect("another effect");
        assert_eq!(both[0], json!({"key": "gpu", "effect": "NoExecute"}));
        assert_eq!(changed(both, "gpu-", false), Ok(json!([])));
        assert_eq!(
            changed(gpu.clone(), "gpu=b:NoSchedule", true).expect("changed")[0]["value"],
            "b"
        );
        for (words, why) in [
            (
                "gpu=b:NoSchedule",
                "node n1 already has gpu taint(s) with same effect(s) and --overwrite is false",
            ),
            ("disk:NoSchedule-", "taint \"disk:NoSchedule\" not found"),
            (
                "gpu=b:Never",
                "invalid taint spec: gpu=b:Never: expected KEY=VALUE:EFFECT with an effect of NoSchedule, PreferNoSchedule, NoExecute",
            ),
        ] {
            assert_eq!(changed(gpu.clone(), words, false), Err(why.into()));
        }
    }
}
