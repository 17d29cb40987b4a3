//! `rollout status | history | undo | restart | pause | resume` of Deployments, StatefulSets and
//! DaemonSets.

mod progress;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::{Patch, ResourceInfo, Target, WatchEvent, WatchOptions};
use skiff_inspect::workloads::{self, History};
use skiff_kit::backoff::Backoff;
use skiff_proto::{FieldSelector, Timestamp};

use super::Selection;
use super::files::Files;
use super::objects::{Chosen, outcome};
use super::writing::{Writer, Writing};
use crate::connect::{Lost, Session, explain};
use crate::describe;
use crate::duration::GoDuration;
use crate::out::{out, outln};
use crate::output::{Format, Printer, Printing};
use crate::resources::singular_name;
use crate::tabs;
use progress::progress;

const MANAGER: &str = "kubectl-rollout";
/// Between two tries to reach a server that was there before.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LAST_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug, Subcommand)]
pub enum Rollout {
    /// Show the progress of a rollout and wait until it finishes
    Status {
        #[command(flatten)]
        what: What,
        /// How long to wait. 0 or a negative value means no limit
        #[arg(long, default_value = "0s", allow_hyphen_values = true, value_name = "DURATION")]
        timeout: GoDuration,
        /// Wait until the rollout finishes. If false, print the status once
        #[arg(short = 'w', long, default_value_t = true, action = clap::ArgAction::Set, value_name = "BOOL")]
        watch: bool,
        /// Revision to wait for. 0 follows the latest revision
        #[arg(long, default_value_t = 0)]
        revision: i64,
    },
    /// List the revisions of a workload
    History {
        #[command(flatten)]
        what: What,
        /// Show the pod template of this revision
        #[arg(long, default_value_t = 0)]
        revision: i64,
        #[command(flatten)]
        printing: Printing,
    },
    /// Roll back to an earlier revision
    Undo {
        #[command(flatten)]
        what: What,
        /// Revision to roll back to. 0 means the previous one
        #[arg(long, default_value_t = 0, value_name = "REVISION")]
        to_revision: i64,
        #[command(flatten)]
        writing: Writing,
    },
    /// Replace all pods of a workload with a new rollout
    Restart {
        #[command(flatten)]
        what: What,
        #[command(flatten)]
        writing: Writing,
    },
    /// Stop rolling out changes to a Deployment
    Pause {
        #[command(flatten)]
        what: What,
        #[command(flatten)]
        writing: Writing,
    },
    /// Continue rolling out changes to a paused Deployment
    Resume {
        #[command(flatten)]
        what: What,
        #[command(flatten)]
        writing: Writing,
    },
}

#[derive(Debug, Args)]
pub struct What {
    /// Deployments, StatefulSets or DaemonSets, as TYPE NAME... or TYPE/NAME
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    /// Label selector, such as `app=web,tier!=cache` or `env in (a,b)`
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    #[command(flatten)]
    files: Files,
}

/// One workload.
pub(super) struct Workload {
    pub(super) info: ResourceInfo,
    /// A manifest may name another than the one in force.
    pub(super) namespace: String,
    pub(super) name: String,
}

impl Rollout {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        match self {
            Self::Status { what, timeout, watch, revision } => {
                let following = async {
                    for workload in what.workloads(session).await? {
                        workload.status(session, watch, revision).await?;
                    }
                    anyhow::Ok(())
                };
                match timeout.positive().filter(|limit| !limit.is_zero()) {
                    None => following.await?,
                    Some(limit) => {
                        tokio::time::timeout(limit, following).await.map_err(|_| {
                            anyhow::anyhow!("timed out waiting for the condition")
                        })??;
                    }
                }
            }
            Self::History { what, revision, printing } => {
                let printer = printing.printer()?;
                for workload in what.workloads(session).await? {
                    workload.history(session, revision, &printer).await?;
                }
            }
            Self::Undo { what, to_revision, writing } => {
                return what.change(session, &writing, Action::Undo(to_revision)).await;
            }
            Self::Restart { what, writing } => {
                return what.change(session, &writing, Action::Restart).await;
            }
            Self::Pause { what, writing } => {
                return what.change(session, &writing, Action::Pause).await;
            }
            Self::Resume { what, writing } => {
                return what.change(session, &writing, Action::Resume).await;
            }
        }
        Ok(0)
    }
}

/// The subcommands that change a workload.
#[derive(Clone, Copy)]
enum Action {
    Undo(i64),
    Restart,
    Pause,
    Resume,
}

impl What {
    async fn workloads(&self, session: &Session) -> anyhow::Result<Vec<Workload>> {
        let (workloads, errors) = self.found(session).await?;
        errors.into_iter().next().map_or(Ok(workloads), Err)
    }

    /// The workloads, and an error for each object that is missing or of another kind.
    async fn found(
        &self,
        session: &Session,
    ) -> anyhow::Result<(Vec<Workload>, Vec<anyhow::Error>)> {
        if self.resources.is_empty() && self.files.is_empty() {
            anyhow::bail!("required resource not specified");
        }
        let selection = Selection { selector: self.selector.clone(), ..Selection::default() };
        // Without a name all of the type are meant.
        let all = selection.is_empty();
        let chosen = Chosen { files: self.files.clone(), all, selection, ..Chosen::default() };
        let (objects, mut errors) = chosen.found(session, &self.resources).await?;
        let mut workloads = Vec::new();
        for found in objects {
            let kind = found.info.kind.as_str();
            if !matches!(kind, "Deployment" | "StatefulSet" | "DaemonSet") {
                errors.push(anyhow::anyhow!("no status viewer has been implemented for {kind}"));
                continue;
            }
            let Target { namespace, name, .. } = found.target;
            workloads.push(Workload { info: found.info, namespace, name });
        }
        Ok((workloads, errors))
    }

    /// A workload that cannot be changed does not stop the others.
    async fn change(
        &self,
        session: &Session,
        writing: &Writing,
        action: Action,
    ) -> anyhow::Result<i32> {
        let writer = writing.writer(MANAGER)?;
        let (workloads, mut errors) = self.found(session).await?;
        for workload in workloads {
            errors.extend(workload.perform(session, &writer, action).await.err());
        }
        Ok(outcome(&errors))
    }
}

impl Workload {
    async fn perform(
        &self,
        session: &Session,
        writer: &Writer,
        action: Action,
    ) -> anyhow::Result<()> {
        match action {
            Action::Undo(revision) => self.undo(session, writer, revision).await,
            Action::Restart => {
                let paused = "can't restart paused deployment (run rollout resume first)";
                self.refuse(session, true, paused).await?;
                let now = Timestamp::seconds(SystemTime::now()).to_string();
                let annotations = json!({"kubectl.kubernetes.io/restartedAt": now});
                let patch =
                    json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
                self.change(session, writer, &patch, "restarted").await
            }
            Action::Pause => {
                self.must_pause("pausing")?;
                self.refuse(session, true, "is already paused").await?;
                self.change(session, writer, &json!({"spec": {"paused": true}}), "paused").await
            }
            Action::Resume => {
                self.must_pause("resuming")?;
                self.refuse(session, false, "is not paused").await?;
                self.change(session, writer, &json!({"spec": {"paused": null}}), "resumed").await
            }
        }
    }

    fn target(&self) -> Target {
        Target::one(&self.info.resource, &self.namespace, &self.name)
    }

    fn shown(&self) -> String {
        singular_name(&self.info, &self.name)
    }

    fn fails(&self, why: &str) -> anyhow::Error {
        anyhow::anyhow!("{} {:?} {why}", self.info.resource.group_resource(), self.name)
    }

    /// Only a Deployment can be paused.
    fn must_pause(&self, what: &str) -> anyhow::Result<()> {
        match self.info.kind.as_str() {
            "Deployment" => Ok(()),
            _ => Err(self.fails(&format!("{what} is not supported"))),
        }
    }

    /// An error when it is paused, or when it is not.
    async fn refuse(&self, session: &Session, paused: bool, why: &str) -> anyhow::Result<()> {
        let object = session.api.get(&self.target()).await.map_err(explain)?;
        let object: Value = object.parse()?;
        let is_paused = object["spec"]["paused"] == true;
        if self.info.kind == "Deployment" && is_paused == paused {
            return Err(self.fails(why));
        }
        Ok(())
    }

    async fn change(
        &self,
        session: &Session,
        writer: &Writer,
        patch: &Value,
        what: &str,
    ) -> anyhow::Result<()> {
        let patch = Patch::Merge(Bytes::from(patch.to_string()));
        self.patch(session, writer, patch, what).await
    }

    async fn patch(
        &self,
        session: &Session,
        writer: &Writer,
        patch: Patch,
        what: &str,
    ) -> anyhow::Result<()> {
        let target = self.target();
        let object = match writer.dry_run.is_client() {
            true => session.api.get(&target).await.map_err(explain)?.parse()?,
            false => writer.patch(session, &target, patch).await?,
        };
        writer.report(&self.info, &object, what)
    }

    pub(super) async fn status(
        &self,
        session: &Session,
        watch: bool,
        revision: i64,
    ) -> anyhow::Result<()> {
        let target = self.target();
        if revision > 0 {
            let history = History::of(&*session.api, &self.target()).await.map_err(explain)?;
            let latest = history.revisions.last_key_value().map_or(0, |(number, _)| *number);
            if latest != revision {
                anyhow::bail!(
                    "desired revision ({revision}) is different from the running revision ({latest})"
                );
            }
        }
        let mut said = String::new();
        let mut say = |text: String| {
            if text != said {
                outln!("{text}");
                said = text;
            }
        };
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        let mut is_known = false;
        loop {
            let seen = session.seen(&target).await;
            if is_known && seen.as_ref().is_err_and(|error| error.is::<Lost>()) {
                // As kubectl's, this goes on when a server was started anew.
                tokio::time::sleep(backoff.next()).await;
                continue;
            }
            let (object, resource_version) = seen?;
            is_known = true;
            // The server's own words for what is not there.
            let Some(object) = object else {
                session.api.get(&target).await.map_err(explain)?;
                continue;
            };
            let (text, done) = progress(&self.info.kind, &object)?;
            say(text);
            if done || !watch {
                return Ok(());
            }
            let options = WatchOptions {
                fields: FieldSelector::equal("metadata.name", &self.name),
                resource_version,
                ..Default::default()
            };
            let place = Target::all(&target.resource, &target.namespace);
            let mut events = match session.api.watch(&place, &options).await.map_err(explain) {
                Err(error) if error.is::<Lost>() => {
                    tokio::time::sleep(backoff.next()).await;
                    continue;
                }
                events => events?,
            };
            backoff.reset();
            while let Some(Ok(event)) = events.next().await {
                match event {
                    WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                        let (text, done) = progress(&self.info.kind, &object)?;
                        say(text);
                        if done {
                            return Ok(());
                        }
                    }
                    WatchEvent::Deleted(_) => anyhow::bail!("object has been deleted"),
                    WatchEvent::Bookmark { .. } => {}
                }
            }
        }
    }

    async fn history(
        &self,
        session: &Session,
        revision: i64,
        printer: &Printer,
    ) -> anyhow::Result<()> {
        let history = History::of(&*session.api, &self.target()).await.map_err(explain)?;
        if let Some(format) = &printer.format {
            // A Deployment's revisions are objects of their own.
            let info = match self.info.kind.as_str() {
                "Deployment" => session.catalog.find("replicasets.apps")?,
                _ => &self.info,
            };
            let wanted = |number: i64| revision == 0 || revision == number;
            let mut shown = history.revisions.iter().filter(|(number, _)| wanted(**number));
            return shown.try_for_each(|(_, found)| match format {
                Format::Name => printer.report(info, &found.object, ""),
                format => printer.document(format, found.object.clone()),
            });
        }
        if revision > 0 {
            let Some(found) = history.revisions.get(&revision) else {
                anyhow::bail!("unable to find the specified revision");
            };
            outln!("{} with revision #{revision}", self.shown());
            out!("{}", describe::pod_template(&found.template));
            return Ok(());
        }
        outln!("{} ", self.shown());
        if history.revisions.is_empty() {
            outln!("No rollout history found.");
            return Ok(());
        }
        let mut text = "REVISION\tCHANGE-CAUSE\n".to_owned();
        for (number, revision) in &history.revisions {
            let cause = revision.cause.as_deref().unwrap_or("<none>");
            text.push_str(&format!("{number}\t{cause}\n"));
        }
        outln!("{}", tabs::align(&text, 0, 2));
        Ok(())
    }

    async fn undo(&self, session: &Session, writer: &Writer, to: i64) -> anyhow::Result<()> {
        let history = History::of(&*session.api, &self.target()).await.map_err(explain)?;
        if history.object["spec"]["paused"] == true {
            anyhow::bail!(
                "you cannot rollback a paused deployment; resume it first with '{}' and try again",
                skiff_command::client(&self.namespace, "rollout resume").arg(self.shown())
            );
        }
        let (number, revision) = history.find(to)?;
        if revision.template == history.object["spec"]["template"] {
            outln!(
                "{} skipped rollback (current template already matches revision {number})",
                self.shown()
            );
            return Ok(());
        }
        let patch = workloads::undo(&history.object, revision).to_string();
        self.patch(session, writer, Patch::Json(Bytes::from(patch)), "rolled back").await
    }
}
