//! `set image | env | resources | selector | serviceaccount | subject`: one part of objects.

mod env;
mod image;
mod resolve;
mod resources;
mod subjects;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use skiff_proto::Selector;
use skiff_proto::selector::Requirement;

use super::objects::{self, Chosen, pod_spec};
use super::writing::Writing;
use crate::connect::Session;
use crate::manifest::text;

const MANAGER: &str = "kubectl-set";

#[derive(Debug, Subcommand)]
pub enum Set {
    /// Change container images
    Image {
        /// TYPE/NAME, then CONTAINER=IMAGE for each container. `*=IMAGE` changes all containers
        #[arg(value_name = "ARG")]
        words: Vec<String>,
        #[command(flatten)]
        change: Box<Change>,
    },
    /// Set, remove or list environment variables
    Env(Box<env::Env>),
    /// Change the resource requests and limits of containers
    Resources(Box<resources::Resources>),
    /// Change the selector of a Service
    Selector {
        /// TYPE/NAME, then the labels, such as `app=web,tier=front`
        #[arg(value_name = "ARG")]
        words: Vec<String>,
        /// Make the change only if the object has this resourceVersion
        #[arg(long, default_value = "", hide_default_value = true, value_name = "VERSION")]
        resource_version: String,
        #[command(flatten)]
        change: Box<Change>,
    },
    /// Change the ServiceAccount of a workload
    #[command(alias = "sa")]
    Serviceaccount {
        /// TYPE/NAME, then the name of the ServiceAccount
        #[arg(value_name = "ARG")]
        words: Vec<String>,
        #[command(flatten)]
        change: Box<Change>,
    },
    /// Add users, groups or service accounts to a role binding
    Subject(Box<subjects::Subject>),
}

#[derive(Debug, Args)]
pub struct Change {
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    writing: Writing,
}

const SELECTOR: &str = "selector updated";
const SERVICE_ACCOUNT: &str = "serviceaccount updated";

impl Change {
    /// Changes each object, and says so of those that are others then.
    async fn run(
        &self,
        session: &Session,
        resources: &[String],
        what: &str,
        mut edit: impl FnMut(&mut Value) -> anyhow::Result<()>,
    ) -> anyhow::Result<i32> {
        let writer = self.writing.writer(MANAGER)?;
        let (all, mut errors) = self.chosen.found(session, resources).await?;
        for found in all {
            let mut after = found.object.clone();
            if let Err(why) = edit(&mut after) {
                errors.push(why);
                continue;
            }
            let changed = match self.chosen.local {
                true => Ok(Some(after)),
                false => {
                    let both = (&found.object, &after);
                    writer.change(session, &found.info, &found.target, both).await
                }
            };
            match changed {
                Ok(Some(object)) => writer.report(&found.info, &object, what)?,
                // kubectl reports these two even if nothing changed.
                Ok(None) if matches!(what, SELECTOR | SERVICE_ACCOUNT) => {
                    writer.report(&found.info, &found.object, what)?;
                }
                Ok(None) => {}
                Err(error) => errors.push(error),
            }
        }
        Ok(objects::outcome(&errors))
    }
}

impl Set {
    pub fn is_subject(&self) -> bool {
        matches!(self, Self::Subject(_))
    }

    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        match self {
            Self::Image { words, change } => image::run(session, &words, &change).await,
            Self::Env(env) => env.run(session).await,
            Self::Resources(resources) => resources.run(session).await,
            Self::Subject(subject) => subject.run(session).await,
            Self::Selector { words, resource_version, change } => {
                let (resources, labels) = objects::split(&words, "selector")?;
                let [labels] = labels.as_slice() else {
                    anyhow::bail!("one selector is required");
                };
                let labels = service_selector(labels)?;
                let edit = |object: &mut Value| {
                    if object["kind"] != "Service" {
                        anyhow::bail!("setting a selector is only supported for Services");
                    }
                    object["spec"]["selector"] = labels.clone();
                    if !resource_version.is_empty() {
                        object["metadata"]["resourceVersion"] = json!(resource_version);
                    }
                    Ok(())
                };
                change.run(session, &resources, SELECTOR, edit).await
            }
            Self::Serviceaccount { mut words, change } => {
                let named =
                    words.pop().filter(|_| !words.is_empty() || !change.chosen.files.is_empty());
                let Some(account) = named else { anyhow::bail!("serviceaccount is required") };
                let edit = |object: &mut Value| {
                    spec(object)?["serviceAccountName"] = json!(account);
                    Ok(())
                };
                change.run(session, &words, SERVICE_ACCOUNT, edit).await
            }
        }
    }
}

fn spec(object: &mut Value) -> anyhow::Result<&mut Value> {
    let kind = text(object, &["kind"]).to_lowercase();
    let name = format!("{kind}s/{}", text(object, &["metadata", "name"]));
    pod_spec(object).ok_or_else(|| anyhow::anyhow!("{name} does not have a pod template"))
}

/// The containers of an object whose names fit a pattern such as `web*`, with those that begin
/// before them.
fn containers<'a>(object: &'a mut Value, pattern: &str) -> anyhow::Result<Vec<&'a mut Value>> {
    let Value::Object(spec) = spec(object)? else { return Ok(Vec::new()) };
    let lists =
        spec.iter_mut().filter(|(key, _)| matches!(key.as_str(), "containers" | "initContainers"));
    let all = lists.filter_map(|(_, list)| list.as_array_mut()).flatten();
    Ok(all.filter(|one| fits(one["name"].as_str().unwrap_or_default(), pattern)).collect())
}

fn fits(name: &str, pattern: &str) -> bool {
    match pattern.split_once('*') {
        None => name == pattern,
        Some((start, rest)) => {
            let tail = name.strip_prefix(start);
            tail.is_some_and(|tail| {
                (0..=tail.len()).any(|at| tail.get(at..).is_some_and(|tail| fits(tail, rest)))
            })
        }
    }
}

/// A Service's selector can only test labels for equality.
fn service_selector(text: &str) -> anyhow::Result<Value> {
    let pair = |requirement| match requirement {
        Requirement::In(key, values) if values.len() == 1 => Ok((key, values.concat())),
        _ => anyhow::bail!("invalid selector {text:?}: a Service supports only KEY=VALUE"),
    };
    Selector::parse(text)?.requirements.into_iter().map(pair).collect()
}

/// `a=b,c=d`
pub fn pairs(text: &str) -> anyhow::Result<Value> {
    let mut pairs = json!({});
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let Some((key, value)) = pair.split_once('=').filter(|(key, _)| !key.is_empty()) else {
            anyhow::bail!("unexpected label spec: {pair}");
        };
        pairs[key] = json!(value);
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests;
