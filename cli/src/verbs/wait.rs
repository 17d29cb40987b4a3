//! `wait --for=condition=Ready`, `--for=delete`, `--for=jsonpath={.status.phase}=Running`.

use std::time::Duration;

use clap::Args;
use futures_util::StreamExt;
use futures_util::future::select_all;
use serde_json::{Value, json};
use skiff_client::{ResourceInfo, Target, WatchEvent, WatchOptions};
use skiff_proto::FieldSelector;
use tokio::time::Instant;

use super::Selection;
use super::apply::locate_named;
use super::files::Files;
use crate::connect::{Session, explain};
use crate::duration::GoDuration;
use crate::jsonpath::Template;
use crate::manifest::text;
use crate::output::Printing;
use crate::resources::Asked;

#[derive(Debug, Args)]
pub struct Wait {
    /// TYPE NAME..., TYPE/NAME ..., or TYPE with -l or --all
    resources: Vec<String>,
    #[command(flatten)]
    files: Files,
    /// delete, condition=NAME[=VALUE], jsonpath='{PATH}'=VALUE
    #[arg(long = "for")]
    goal: String,
    /// How long at most; 0: look once; negative: a week
    #[arg(long, default_value = "30s", allow_hyphen_values = true)]
    timeout: GoDuration,
    #[arg(long)]
    all: bool,
    /// Manifests are never looked up before they are followed
    #[arg(long, hide = true)]
    local: bool,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Goal {
    Delete,
    Create,
    Condition(String, String),
    /// One of a pod's phases.
    Phase(&'static [&'static str]),
    /// A workload that has as many pods as it was told to.
    Replicas(i32),
    JsonPath(Template, Option<String>),
}

impl Goal {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        match text.split_once('=') {
            None if text == "delete" => Ok(Self::Delete),
            None if text == "create" => Ok(Self::Create),
            Some(("condition", rest)) => {
                let (name, value) = rest.split_once('=').unwrap_or((rest, "true"));
                Ok(Self::Condition(name.to_ascii_lowercase(), value.to_ascii_lowercase()))
            }
            Some(("jsonpath", rest)) => {
                let (path, value) = match rest.rsplit_once("}=") {
                    Some((path, value)) => {
                        (format!("{path}}}"), Some(value.trim_matches('"').to_owned()))
                    }
                    None => (rest.to_owned(), None),
                };
                Ok(Self::JsonPath(Template::parse(&path).map_err(anyhow::Error::msg)?, value))
            }
            _ => anyhow::bail!("unrecognized condition: {text:?}"),
        }
    }

    /// Whether an object that exists has reached the goal.
    pub fn reached(&self, object: &Value) -> bool {
        match self {
            Self::Delete => false,
            Self::Create => true,
            Self::Condition(name, value) => {
                let conditions = object["status"]["conditions"].as_array();
                let lower = |v: &Value| v.as_str().unwrap_or_default().to_ascii_lowercase();
                // A condition about an older generation says nothing about this one.
                let generation = object["metadata"]["generation"].as_i64().unwrap_or(0);
                conditions.into_iter().flatten().any(|c| {
                    let observed = c["observedGeneration"].as_i64().unwrap_or(generation);
                    lower(&c["type"]) == *name
                        && lower(&c["status"]) == *value
                        && observed >= generation
                })
            }
            Self::Phase(phases) => phases.contains(&text(object, &["status", "phase"])),
            Self::Replicas(wanted) => {
                let number = |path: &str| object.pointer(path).and_then(Value::as_i64).unwrap_or(0);
                number("/status/observedGeneration") >= number("/metadata/generation")
                    && number("/status/replicas") == i64::from(*wanted)
            }
            Self::JsonPath(template, value) => {
                let found = template.render(object);
                value.as_ref().map_or(!found.is_empty(), |value| found == *value)
            }
        }
    }
}

pub const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

impl Wait {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let goal = Goal::parse(&self.goal)?;
        let end = Instant::now() + self.timeout.positive().unwrap_or(WEEK);
        let printer = self.printing.printer()?;
        let mut found = self.found(session).await?;
        let may_come = goal == Goal::Create && self.files.is_empty();
        while found.is_empty() && may_come && self.timeout != GoDuration::ZERO {
            let asked = session.catalog.asked(&self.resources)?;
            anyhow::ensure!(!asked.is_empty(), "no matching resources found");
            let first = select_all(asked.iter().map(|one| Box::pin(self.appears(session, one))));
            match tokio::time::timeout_at(end, first).await {
                Ok((appeared, ..)) => appeared?,
                Err(_) => anyhow::bail!("timed out waiting for the condition"),
            }
            found = self.found(session).await?;
        }
        if found.is_empty() && goal != Goal::Delete {
            anyhow::bail!("no matching resources found");
        }
        for (info, target) in found {
            // What was never there is no news.
            if goal == Goal::Delete && session.seen(&target).await?.0.is_none() {
                continue;
            }
            let once = self.timeout == GoDuration::ZERO;
            let reached = match once {
                true => look(session, &target, &goal).await?.is_none(),
                false => match tokio::time::timeout_at(end, one(session, &target, &goal)).await {
                    Ok(done) => done.map(|()| true)?,
                    Err(_) => false,
                },
            };
            if !reached {
                let about = format!("{}/{}", info.resource.plural, target.name);
                match once {
                    true => anyhow::bail!("condition not met for {about}"),
                    false => anyhow::bail!("timed out waiting for the condition on {about}"),
                }
            }
            let object = match session.api.get(&target).await {
                Ok(object) if printer.format.is_some() => object.parse()?,
                _ => json!({"metadata": {"name": target.name}}),
            };
            printer.report(&info, &object, "condition met")?;
        }
        Ok(0)
    }

    /// Ends when there may be an object that the selectors choose.
    async fn appears(&self, session: &Session, asked: &Asked) -> anyhow::Result<()> {
        let namespace = session.namespace_of(&asked.info, self.selection.all_namespaces);
        let place = Target::all(&asked.info.resource, namespace);
        let chosen = self.selection.options()?;
        let (objects, resource_version) = session.listed(&place, chosen.clone()).await?;
        if objects.is_empty() {
            let (labels, fields) = (chosen.labels, chosen.fields);
            let options = WatchOptions { labels, fields, resource_version, ..Default::default() };
            session.api.watch(&place, &options).await.map_err(explain)?.next().await;
        }
        Ok(())
    }

    async fn found(&self, session: &Session) -> anyhow::Result<Vec<(ResourceInfo, Target)>> {
        let mut found = Vec::new();
        if !self.files.is_empty() {
            for document in self.files.selected(&self.selection.in_files(&self.resources)?).await? {
                let (info, target) = locate_named(session, &document?, session.enforced())?;
                found.push((info.clone(), target));
            }
            return Ok(found);
        }
        for asked in session.catalog.asked(&self.resources)? {
            let targets = self.targets(session, &asked).await?;
            found.extend(targets.into_iter().map(|target| (asked.info.clone(), target)));
        }
        Ok(found)
    }

    async fn targets(&self, session: &Session, asked: &Asked) -> anyhow::Result<Vec<Target>> {
        self.selection.check_beside(asked)?;
        if !asked.names.is_empty() {
            let target = |name: &String| session.target(&asked.info, name);
            return Ok(asked.names.iter().map(target).collect());
        }
        if !self.all && self.selection.is_empty() {
            anyhow::bail!("resource(s) were provided, but no name was specified");
        }
        let objects = session.fetch(asked, &self.selection).await?;
        Ok(objects.iter().map(|o| Target::of(&asked.info.resource, o)).collect())
    }
}

/// `None`: the goal is reached; else the version to follow the object from.
async fn look(session: &Session, target: &Target, goal: &Goal) -> anyhow::Result<Option<String>> {
    let (object, version) = session.seen(target).await?;
    match (object, goal) {
        (Some(object), _) if goal.reached(&object.parse()?) => Ok(None),
        (None, Goal::Delete) => Ok(None),
        (Some(_), _) | (None, Goal::Create) => Ok(Some(version)),
        // The server's own words for what is not there.
        (None, _) => session.api.get(target).await.map(|_| Some(version)).map_err(explain),
    }
}

/// Follows one object until it reaches the goal.
pub async fn one(session: &Session, target: &Target, goal: &Goal) -> anyhow::Result<()> {
    while let Some(resource_version) = look(session, target, goal).await? {
        let options = WatchOptions {
            fields: FieldSelector::equal("metadata.name", &target.name),
            resource_version,
            ..Default::default()
        };
        let place = Target::all(&target.resource, &target.namespace);
        let mut events = session.api.watch(&place, &options).await.map_err(explain)?;
        // A watch that breaks begins again with what is there by then.
        while let Some(Ok(event)) = events.next().await {
            match event {
                WatchEvent::Added(o) | WatchEvent::Modified(o) if goal.reached(&o.parse()?) => {
                    return Ok(());
                }
                WatchEvent::Deleted(_) if *goal == Goal::Delete => return Ok(()),
                _ => {}
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn goals_as_kubectl_reads_them() {
        let pod = json!({"metadata": {"generation": 2}, "status": {"phase": "Running", "conditions": [
            {"type": "Ready", "status": "True"},
            {"type": "Available", "status": "True", "observedGeneration": 1}]}});
        for (goal, reached) in [
            ("condition=Ready", true),
            ("condition=ready=false", false),
            ("condition=Available", false),
            ("jsonpath={.status.phase}=Running", true),
            ("jsonpath={.status.phase}=Failed", false),
            ("jsonpath={.status.podIP}", false),
            ("delete", false),
        ] {
            assert_eq!(Goal::parse(goal).expect(goal).reached(&pod), reached, "{goal}");
        }
        assert!(Goal::parse("ready").is_err());
    }
}
