//! Which objects a verb is about: by name, by selector, or by the manifests that name them.

use clap::Args;
use serde_json::Value;
use skiff_client::{ResourceInfo, Target};
use skiff_proto::Selector;

use super::apply::{labels, locate_named, prefixed};
use super::files::Files;
use super::{Selection, tree};
use crate::connect::{Invalid, Session, explain};
use crate::manifest::{Parsed, text};
use crate::out::errln;

#[derive(Debug, Clone, Default, Args)]
pub struct Chosen {
    #[command(flatten)]
    pub files: Files,
    /// Select all objects of the type
    #[arg(long)]
    pub all: bool,
    #[command(flatten)]
    pub selection: Selection,
    /// Change the objects in the manifests without contacting the server
    #[arg(long, hide = true)]
    pub local: bool,
}

/// One object, as it is on the server.
#[derive(Debug, Clone)]
pub struct Found {
    pub info: ResourceInfo,
    pub target: Target,
    pub object: Value,
}

impl Found {
    /// `deployments.apps "web"`, as messages have it.
    pub fn named(&self) -> String {
        format!("{} {:?}", self.info.resource.group_resource(), self.target.name)
    }
}

impl Chosen {
    /// The objects; one that is missing is an error. `words`: TYPE NAME..., or TYPE/NAME ...
    pub async fn find(&self, session: &Session, words: &[String]) -> anyhow::Result<Vec<Found>> {
        let (found, missing) = self.found(session, words).await?;
        missing.into_iter().next().map_or(Ok(found), Err)
    }

    /// What is there, and what the server says of each name that it does not have: one that is
    /// missing holds up no other.
    pub async fn found(
        &self,
        session: &Session,
        words: &[String],
    ) -> anyhow::Result<(Vec<Found>, Vec<anyhow::Error>)> {
        if !self.files.is_empty() {
            return self.in_files(session, &self.selection.in_files(words)?).await;
        }
        if self.local {
            anyhow::bail!("you must specify resources by --filename when --local is set");
        }
        if self.all && !self.selection.is_empty() {
            anyhow::bail!("cannot set --all and --selector at the same time");
        }
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for asked in session.catalog.asked(words)? {
            if asked.names.is_empty() && !self.all && self.selection.is_empty() {
                anyhow::bail!("resource(s) were provided, but no name was specified");
            }
            let (objects, lost) = session.fetch_found(&asked, &self.selection).await?;
            missing.extend(lost);
            for object in objects {
                let target = Target::of(&asked.info.resource, &object);
                found.push(Found { info: asked.info.clone(), target, object: tree(&object)? });
            }
        }
        Ok((found, missing))
    }

    /// For verbs that always write to the server.
    pub fn refuse_local(&self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.local, "unknown flag: --local");
        Ok(())
    }

    /// The labels that count are those that the objects have now.
    async fn in_files(
        &self,
        session: &Session,
        selector: &Selector,
    ) -> anyhow::Result<(Vec<Found>, Vec<anyhow::Error>)> {
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for document in self.files.all().await? {
            match self.in_document(session, document).await {
                Ok(one) if selector.matches(&labels(&one.object)) => found.push(one),
                Ok(_) => {}
                Err(why) => missing.push(why),
            }
        }
        Ok((found, missing))
    }

    async fn in_document(&self, session: &Session, document: Parsed) -> anyhow::Result<Found> {
        let document = document?;
        let (info, target) = locate_named(session, &document, session.enforced())?;
        let object = match self.local {
            true => document.object,
            false => session.api.get(&target).await.map_err(explain)?.parse()?,
        };
        Ok(Found { info: info.clone(), target, object })
    }
}

/// Arguments such as `deployment web A=b C-`: objects first, changes behind them.
pub fn split(words: &[String], what: &str) -> anyhow::Result<(Vec<String>, Vec<String>)> {
    let is_change = |word: &String| {
        word.find('=').is_some_and(|at| at > 0) || word.ends_with('-') && word != "-"
    };
    let first = words.iter().position(is_change).unwrap_or(words.len());
    let (objects, changes) = words.split_at(first);
    match changes.iter().find(|word| !is_change(word)) {
        Some(word) => {
            anyhow::bail!("all resources must be specified before {what} changes: {word}")
        }
        None => Ok((objects.to_vec(), changes.to_vec())),
    }
}

/// Tells what went wrong with some objects; the exit code says whether anything did.
pub fn outcome(errors: &[anyhow::Error]) -> i32 {
    for error in errors {
        match error.downcast_ref() {
            Some(Invalid(status)) if errors.len() > 1 => {
                errln!("Error from server (Invalid): {status}");
            }
            _ => errln!("{}", prefixed(error)),
        }
    }
    i32::from(!errors.is_empty())
}

/// The pod template of a workload, or the pod itself: where its containers are.
pub fn pod_spec(object: &mut Value) -> Option<&mut Value> {
    let path = match text(object, &["kind"]) {
        "Pod" => "/spec",
        "CronJob" => "/spec/jobTemplate/spec/template/spec",
        _ => "/spec/template/spec",
    };
    object.pointer_mut(path).filter(|spec| spec.is_object())
}
