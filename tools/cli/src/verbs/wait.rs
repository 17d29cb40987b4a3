//! `wait --for=condition=Ready`, `--for=delete`, `--for=jsonpath={.status.phase}=Running`.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::StreamExt;
use futures_util::future::select_all;
use serde_json::Value;
use skiff_client::{ResourceInfo, Target, WatchEvent, WatchOptions};
use skiff_kinds::json_path::Template;
use skiff_proto::{FieldSelector, Object};
use tokio::time::Instant;

use super::Selection;
use super::apply::locate_named;
use super::files::Files;
use super::objects::outcome;
use crate::connect::{Session, explain};
use crate::duration::GoDuration;
use crate::gojson;
use crate::manifest::text;
use crate::output::{Printer, Printing};
use crate::resources::Asked;

#[derive(Debug, Args)]
pub struct Wait {
    /// Objects to wait for: TYPE NAME..., TYPE/NAME..., or TYPE with -l or --all
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    #[command(flatten)]
    files: Files,
    /// What to wait for: create, delete, condition=NAME[=VALUE] or jsonpath='{PATH}'[=VALUE].
    /// Repeat the flag to wait for several in order
    #[arg(long = "for", value_name = "CONDITION", required = true)]
    goals: Vec<String>,
    /// How long to wait. 0 checks once, and a negative value means one week
    #[arg(long, default_value = "30s", allow_hyphen_values = true, value_name = "DURATION")]
    timeout: GoDuration,
    /// Select all objects of the type
    #[arg(long)]
    all: bool,
    /// Ignored: objects in manifests are not fetched before the wait starts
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
            None if text.eq_ignore_ascii_case("delete") => Ok(Self::Delete),
            None if text.eq_ignore_ascii_case("create") => Ok(Self::Create),
            Some(("condition", rest)) => {
                let (name, value) = rest.split_once('=').unwrap_or((rest, "true"));
                Ok(Self::Condition(name.to_lowercase(), value.to_lowercase()))
            }
            Some(("jsonpath", rest)) => {
                let (path, value) = split_jsonpath(rest);
                anyhow::ensure!(!path.is_empty(), "jsonpath expression cannot be empty");
                let path = Template::path(path)?;
                let value = value.map(|value| value.trim_matches(['\'', '"']));
                anyhow::ensure!(
                    value != Some(""),
                    "jsonpath wait has to have a value after equal sign, like --for=jsonpath='{{.status.readyReplicas}}'=3"
                );
                Ok(Self::JsonPath(path, value.map(str::to_owned)))
            }
            _ => anyhow::bail!("unrecognized condition: {text:?}"),
        }
    }

    /// Whether an object that exists has reached the goal.
    pub fn reached(&self, object: &Value) -> anyhow::Result<bool> {
        Ok(match self {
            Self::Delete => false,
            Self::Create => true,
            Self::Condition(name, value) => has_condition(object, name, value),
            Self::Phase(phases) => phases.contains(&text(object, &["status", "phase"])),
            Self::Replicas(wanted) => {
                let number = |path: &str| object.pointer(path).and_then(Value::as_i64).unwrap_or(0);
                number("/status/observedGeneration") >= number("/metadata/generation")
                    && number("/status/replicas") == i64::from(*wanted)
            }
            Self::JsonPath(path, value) => has_value(object, path, value.as_deref())?,
        })
    }
}

/// Splits `PATH=VALUE` at the first single `=` that is not part of a filter.
fn split_jsonpath(text: &str) -> (&str, Option<&str>) {
    let mut depth = 0_usize;
    let mut chars = text.char_indices().peekable();
    while let Some((at, c)) = chars.next() {
        match c {
            '[' => depth += 1,
            ']' => depth = depth.saturating_sub(1),
            '=' if depth == 0 && chars.next_if(|(_, next)| *next == '=').is_none() => {
                return (&text[..at], Some(&text[at + 1..]));
            }
            _ => {}
        }
    }
    (text, None)
}

/// `name` and `status` are in lower case. A condition does not count while the controller has not
/// observed the object's current generation.
fn has_condition(object: &Value, name: &str, status: &str) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    let is_named = |one: &&Value| text(one, &["type"]).to_lowercase() == name;
    let Some(condition) = conditions.find(|one| is_named(one) && one["status"].is_string()) else {
        return false;
    };
    let observed = condition["observedGeneration"].as_i64();
    let observed = observed.or_else(|| object["status"]["observedGeneration"].as_i64());
    let generations = observed.zip(object["metadata"]["generation"].as_i64());
    generations.is_none_or(|(observed, current)| observed >= current)
        && text(condition, &["status"]).to_lowercase() == status
}

/// Whether the path leads to exactly one value, which equals `expected` if that is given.
fn has_value(object: &Value, path: &Template, expected: Option<&str>) -> anyhow::Result<bool> {
    match (&path.find(object)?[..], expected) {
        ([], _) => Ok(false),
        ([_], None) => Ok(true),
        ([found], Some(_)) if found.is_object() || found.is_array() => {
            anyhow::bail!("jsonpath leads to a nested object or list which is not supported")
        }
        ([found], Some(expected)) => Ok(gojson::shown(found).trim() == expected.trim()),
        _ => anyhow::bail!("given jsonpath expression matches more than one value"),
    }
}

pub const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
const TIMED_OUT: &str = "timed out waiting for the condition";

/// An object to wait for.
struct Candidate {
    info: ResourceInfo,
    target: Target,
    /// Set if a selector found it. An object that is only named may not exist.
    listed: Option<Arc<Object>>,
}

impl Wait {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let goals = self.goals.iter().map(|goal| Goal::parse(goal));
        let goals = goals.collect::<anyhow::Result<Vec<_>>>()?;
        let end = Instant::now() + self.timeout.positive().unwrap_or(WEEK);
        let printer = self.printing.printer()?;
        let found = match goals.contains(&Goal::Create) {
            true => self.created(session, end).await?,
            false => self.found(session).await?,
        };
        if found.is_empty() && !goals.contains(&Goal::Delete) {
            anyhow::bail!("no matching resources found");
        }
        let mut errors = Vec::new();
        for candidate in found {
            errors.extend(self.wait(session, candidate, &goals, end, &printer).await.err());
        }
        Ok(outcome(&errors))
    }

    fn checks_once(&self) -> bool {
        self.timeout == GoDuration::ZERO
    }

    /// Waits until one object has reached each goal in turn.
    async fn wait(
        &self,
        session: &Session,
        Candidate { info, target, listed }: Candidate,
        goals: &[Goal],
        end: Instant,
        printer: &Printer,
    ) -> anyhow::Result<()> {
        let mut object = match listed {
            Some(object) => object,
            None => match session.api.get(&target).await {
                Err(status) if status.is_not_found() && goals.contains(&Goal::Delete) => {
                    return Ok(());
                }
                found => found.map_err(explain)?,
            },
        };
        let about = format!("{}/{}", info.resource.plural, target.name);
        for goal in goals {
            if self.checks_once() {
                anyhow::ensure!(goal.reached(&object.parse()?)?, "condition not met for {about}");
            } else if *goal != Goal::Create {
                let Ok(last) = tokio::time::timeout_at(end, one(session, &target, goal)).await
                else {
                    anyhow::bail!("{TIMED_OUT} on {about}");
                };
                object = last?.unwrap_or(object);
            }
            printer.report(&info, &object.parse()?, "condition met")?;
        }
        Ok(())
    }

    /// Waits until every named object exists, or until the selectors match one.
    async fn created(&self, session: &Session, end: Instant) -> anyhow::Result<Vec<Candidate>> {
        let mut found = self.found(session).await?;
        while found.is_empty() && self.files.is_empty() {
            let asked = session.catalog.asked(&self.resources)?;
            anyhow::ensure!(!asked.is_empty(), "no matching resources found");
            let first = select_all(asked.iter().map(|one| Box::pin(self.appears(session, one))));
            let Ok((appeared, ..)) = tokio::time::timeout_at(end, first).await else {
                anyhow::bail!(TIMED_OUT);
            };
            appeared?;
            found = self.found(session).await?;
        }
        for Candidate { target, .. } in found.iter().filter(|one| one.listed.is_none()) {
            match session.api.get(target).await {
                Err(status) if status.is_not_found() => {
                    let created = tokio::time::timeout_at(end, one(session, target, &Goal::Create));
                    created.await.map_err(|_| anyhow::anyhow!(TIMED_OUT))??;
                }
                found => drop(found.map_err(explain)?),
            }
        }
        Ok(found)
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

    async fn found(&self, session: &Session) -> anyhow::Result<Vec<Candidate>> {
        let mut found = Vec::new();
        if !self.files.is_empty() {
            for document in self.files.selected(&self.selection.in_files(&self.resources)?).await? {
                let (info, target) = locate_named(session, &document?, session.enforced())?;
                found.push(Candidate { info: info.clone(), target, listed: None });
            }
            return Ok(found);
        }
        for asked in session.catalog.asked(&self.resources)? {
            self.selection.check_beside(&asked)?;
            let mut add =
                |target, listed| found.push(Candidate { info: asked.info.clone(), target, listed });
            if !asked.names.is_empty() {
                asked.names.iter().for_each(|name| add(session.target(&asked.info, name), None));
            } else if self.all || !self.selection.is_empty() {
                for object in session.fetch(&asked, &self.selection).await? {
                    add(Target::of(&asked.info.resource, &object), Some(object));
                }
            } else {
                anyhow::bail!("resource(s) were provided, but no name was specified");
            }
        }
        Ok(found)
    }
}

/// Follows one object until it reaches the goal. Returns its state then, unless it is deleted.
pub async fn one(
    session: &Session,
    target: &Target,
    goal: &Goal,
) -> anyhow::Result<Option<Arc<Object>>> {
    loop {
        let (object, resource_version) = session.seen(target).await?;
        match (object, goal) {
            (Some(object), _) if goal.reached(&object.parse()?)? => return Ok(Some(object)),
            (None, Goal::Delete) => return Ok(None),
            (Some(_), _) | (None, Goal::Create) => {}
            // Fails with the server's own message for a missing object.
            (None, _) => drop(session.api.get(target).await.map_err(explain)?),
        }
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
                WatchEvent::Added(o) | WatchEvent::Modified(o) if goal.reached(&o.parse()?)? => {
                    return Ok(Some(o));
                }
                WatchEvent::Deleted(_) if *goal == Goal::Delete => return Ok(None),
                _ => {}
            }
        }
    }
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
            (r#"jsonpath={.status.conditions[?(@.type!="Ready")].type}=Available"#, true),
            ("delete", false),
        ] {
            let found = Goal::parse(goal).expect(goal).reached(&pod).expect(goal);
            assert_eq!(found, reached, "{goal}");
        }
        assert!(Goal::parse("ready").is_err());
    }
}
