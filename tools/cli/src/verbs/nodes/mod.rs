//! What is done to nodes: `cordon`, `uncordon`, `drain`, `taint`.

pub mod drain;
pub mod taint;

use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use skiff_client::{ListOptions, Patch, Target, WriteOptions};
use skiff_proto::{Object, Selector, resource};

use crate::connect::{Session, explain, told};
use crate::out::outln;
use crate::resources::check_name;

#[derive(Debug, Args)]
pub struct Cordon {
    #[command(flatten)]
    nodes: Nodes,
    /// Show what would happen without changing anything
    #[arg(long, value_name = "client|server", num_args = 0..=1, require_equals = true, default_missing_value = "client", value_parser = ["none", "client", "server"])]
    dry_run: Option<String>,
}

// Which nodes are meant.
#[derive(Debug, Args)]
pub struct Nodes {
    /// Names of the nodes
    #[arg(value_name = "NODE")]
    names: Vec<String>,
    /// Select nodes by label instead of by name
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
}

impl Nodes {
    async fn find(&self, session: &Session) -> anyhow::Result<Vec<Arc<Object>>> {
        match (&self.selector, &*self.names) {
            (Some(_), [_, ..]) => {
                anyhow::bail!("cannot specify both a node name and a --selector option")
            }
            (None, []) => {
                anyhow::bail!("USAGE: name a node, or select some with --selector")
            }
            (Some(selector), []) => selected(session, Selector::parse(selector)?).await,
            (None, names) => {
                let mut nodes = Vec::new();
                for name in names {
                    // `node/n1` is the same as `n1`.
                    let (kind, name) = name.split_once('/').unwrap_or(("nodes", name));
                    check_kind(session, kind)?;
                    check_name(name)?;
                    let target = Target::one(&resource::NODES, "", name);
                    nodes.push(session.api.get(&target).await.map_err(explain)?);
                }
                Ok(nodes)
            }
        }
    }
}

fn check_kind(session: &Session, kind: &str) -> anyhow::Result<()> {
    if session.catalog.find(kind)?.kind != "Node" {
        anyhow::bail!("invalid resource type {kind}, only [nodes] are supported");
    }
    Ok(())
}

async fn selected(session: &Session, labels: Selector) -> anyhow::Result<Vec<Arc<Object>>> {
    let options = ListOptions { labels, ..Default::default() };
    session.list_all(&Target::all(&resource::NODES, ""), options).await
}

impl Cordon {
    pub async fn run(mut self, session: &Session, cordoned: bool) -> anyhow::Result<i32> {
        self.dry_run = self.dry_run.filter(|mode| mode != "none");
        for node in self.nodes.find(session).await? {
            cordon(session, &node, cordoned, self.dry_run.as_deref()).await?;
        }
        Ok(0)
    }
}

async fn cordon(
    session: &Session,
    node: &Object,
    cordoned: bool,
    dry_run: Option<&str>,
) -> anyhow::Result<()> {
    let tree: Value = node.parse()?;
    let word = if cordoned { "cordoned" } else { "uncordoned" };
    if (tree["spec"]["unschedulable"] == true) == cordoned {
        outln!("node/{} already {word}{}", node.name(), suffix(dry_run));
        return Ok(());
    }
    let patch = json!({"spec": {"unschedulable": cordoned.then_some(true)}});
    change(session, node, patch, dry_run).await?;
    outln!("node/{} {word}{}", node.name(), suffix(dry_run));
    Ok(())
}

async fn change(
    session: &Session,
    node: &Object,
    patch: Value,
    dry_run: Option<&str>,
) -> anyhow::Result<()> {
    if dry_run == Some("client") {
        return Ok(());
    }
    let options = WriteOptions { dry_run: dry_run.is_some(), ..WriteOptions::default() };
    let target = Target::of(&resource::NODES, node);
    let patch = Patch::Merge(Bytes::from(patch.to_string()));
    session.api.patch(&target, patch, &options).await.map(told).map(drop).map_err(explain)
}

fn suffix(dry_run: Option<&str>) -> &'static str {
    match dry_run {
        Some("server") => " (server dry run)",
        Some(_) => " (dry run)",
        None => "",
    }
}
