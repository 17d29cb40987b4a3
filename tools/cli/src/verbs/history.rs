//! `history`: who changed which object, and how pods ended.

use std::time::SystemTime;

use anyhow::Context;
use clap::{Args, ValueEnum};
use serde_json::json;
use skiff_client::Target;
use skiff_inspect::change::{self, age_seconds};
use skiff_inspect::copies::Restore;
use skiff_inspect::fields::ago;
use skiff_inspect::history::{Entry, of_object, timeline};
use skiff_inspect::{snapshot, undo};
use skiff_proto::Timestamp;
use skiff_proto::model::{ALL_NAMESPACES, Change};
use skiff_proto::resource::NAMESPACES;

use crate::connect::{Session, explain, warn};
use crate::duration::GoDuration;
use crate::out::{errln, out, outln};
use crate::{Global, table};

#[derive(Debug, Args)]
pub struct History {
    /// Show only this TYPE/NAME or TYPE. A workload includes its ended pods
    #[arg(num_args = 1..=2, value_name = "OBJECT")]
    object: Vec<String>,
    /// Show only changes newer than this, such as 10m or 2h
    #[arg(long, value_name = "DURATION")]
    since: Option<GoDuration>,
    /// Show the whole cluster, including cluster-scoped objects
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Print the shell command that undoes the object's latest change, without running it
    #[arg(long, requires = "object", conflicts_with_all = ["all_namespaces", "output"])]
    undo: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT")]
    output: Format,
}

#[derive(Debug, Clone, Copy, Default, ValueEnum)]
enum Format {
    #[default]
    Text,
    Json,
}

/// The changes to an object. Those of a Namespace include its contents.
pub async fn read(session: &Session, object: Target) -> anyhow::Result<Vec<Change>> {
    let history = snapshot::history(&*session.api, object).await.map_err(explain)?;
    let history = history.context("this server keeps no history: it needs skiff 0.1.3 or later")?;
    if history.retention_seconds == 0 {
        warn("the server records no changes, because its --history-retention is 0");
    }
    Ok(history.changes)
}

impl History {
    pub async fn run(self, session: &Session, global: &Global) -> anyhow::Result<i32> {
        let (mut changes, now) = (self.changes(session).await?, SystemTime::now());
        if let Some(since) = self.since {
            let limit = since.positive().context("--since must not be negative")?;
            changes.retain(|change| age_seconds(change, now) <= limit.as_secs());
        }
        match self.output {
            _ if self.undo => {
                let latest = changes.iter().rfind(|change| change.verb != Change::END);
                let latest = latest.context("no change to this object is recorded")?;
                let summary = change::summary(latest).replace(char::is_control, " ");
                let restore = Restore { is_local: global.local.is_some() };
                let command = undo::command(&*session.api, latest, restore).await;
                outln!(
                    "{}",
                    command.with_context(|| format!("{summary}, which cannot be undone"))?
                );
                if latest.kind == "CustomResourceDefinition" && latest.verb == Change::DELETE {
                    warn("the objects of this type were deleted too, and only a backup has them");
                }
            }
            Format::Json => outln!("{:#}", json!({"changes": changes})),
            Format::Text if changes.is_empty() => errln!("No changes found that you may read."),
            Format::Text => out!("{}", text(&timeline(&changes), self.all_namespaces, now)),
        }
        Ok(0)
    }

    async fn changes(&self, session: &Session) -> anyhow::Result<Vec<Change>> {
        let namespace = |name: &str| Target::one(&NAMESPACES, "", name);
        let here = namespace(if self.all_namespaces { ALL_NAMESPACES } else { &session.namespace });
        if self.object.is_empty() {
            return read(session, here).await;
        }
        let asked = session.catalog.asked(&self.object)?;
        let [one] = &asked[..] else {
            anyhow::bail!("specify one object or type, such as configmap/settings")
        };
        let (resource, kind) = (one.info.resource.group_resource(), &one.info.kind);
        let Some(name) = one.names.first() else {
            anyhow::ensure!(!self.undo, "--undo needs one object, such as configmap/settings");
            let scope = if one.info.namespaced { here } else { namespace(ALL_NAMESPACES) };
            let mut all = read(session, scope).await?;
            all.retain(|change| change.resource == resource);
            return Ok(all);
        };
        anyhow::ensure!(
            !self.all_namespaces,
            "a resource cannot be retrieved by name across all namespaces"
        );
        // This request also reports that the user may not read the object.
        let mut own = read(session, session.target(&one.info, name)).await?;
        if self.undo {
            own.retain(|change| change.resource == resource);
        } else if matches!(&*one.info.resource.group, "apps" | "batch") {
            let all = read(session, here).await?;
            own = of_object(&all, &resource, kind, name).into_iter().cloned().collect();
        }
        Ok(own)
    }
}

fn text(entries: &[Entry], with_namespace: bool, now: SystemTime) -> String {
    let now = Timestamp::seconds(now).unix();
    let row = |Entry { time, actor, action, object, .. }: &Entry| {
        let cells = [
            object.namespace.clone(),
            Timestamp::from_unix(*time).map(|time| time.to_string()).unwrap_or_default(),
            ago((now - time).try_into().unwrap_or(0)),
            actor.clone(),
            action.clone(),
            format!("{}/{}", object.kind.to_lowercase(), object.name),
        ];
        cells
            .iter()
            .skip((!with_namespace).into())
            .map(|cell| cell.replace(char::is_control, " "))
            .collect()
    };
    let header =
        &["NAMESPACE", "TIME", "AGE", "BY", "ACTION", "OBJECT"][(!with_namespace).into()..];
    let table = table::layout(header, &Vec::from_iter(entries.iter().map(row)), true);
    let details = std::iter::once(&[][..]).chain(entries.iter().map(|entry| &entry.details[..]));
    let mut text = String::new();
    for (row, details) in table.lines().zip(details) {
        text += &format!("{row}\n");
        text.extend(
            details.iter().map(|line| format!("    {}\n", line.replace(char::is_control, " "))),
        );
    }
    text
}
