//! `delete`: by name, selector or manifest; waits until the objects are gone.

use std::sync::Arc;

use clap::Args;
use futures_util::StreamExt;
use skiff_client::{
    DeleteOptions, Deleted, Propagation, ResourceInfo, Target, WatchEvent, WatchOptions,
};
use skiff_proto::resource::NAMESPACES;
use skiff_proto::{FieldSelector, Object};

use super::Selection;
use super::apply::locate_named;
use super::files::Files;
use super::objects::outcome;
use super::writing::DryRun;
use super::{kept, raw};
use crate::connect::{Session, explain};
use crate::duration::GoDuration;
use crate::out::{errln, flush, out, outln};
use crate::resources::singular_name;

#[derive(Debug, Args)]
pub struct Delete {
    /// Objects to delete: TYPE NAME..., TYPE/NAME..., or TYPE with -l or --all
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    selection: Selection,
    /// Delete all objects of the type
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    leaving: Leaving,
    /// Delete immediately, with a grace period of 0
    #[arg(long)]
    force: bool,
    /// Same as --grace-period=1
    #[arg(long)]
    now: bool,
    /// Do not fail if an object does not exist
    #[arg(long)]
    ignore_not_found: bool,
    /// Wait until the objects are gone
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    wait: bool,
    /// Ask for confirmation before deleting
    #[arg(short = 'i', long)]
    interactive: bool,
    #[command(flatten)]
    dry_run: DryRun,
    /// Output format
    #[arg(short = 'o', long, value_parser = ["name"], value_name = "FORMAT")]
    output: Option<String>,
    /// Send a DELETE request to this API path, with -f as its body
    #[arg(long, value_name = "PATH")]
    raw: Option<String>,
}

// How objects go, whichever verb removes them.
#[derive(Debug, Clone, Args)]
pub struct Leaving {
    /// Time that a pod gets to terminate. A negative value uses the pod's own grace period
    #[arg(long, default_value_t = -1, allow_negative_numbers = true, value_name = "SECONDS")]
    pub grace_period: i64,
    /// How to delete dependent objects: background, foreground, or orphan to keep them
    #[arg(long, default_value = "background", num_args = 0..=1, require_equals = true, default_missing_value = "background", value_name = "MODE")]
    cascade: String,
    /// How long to wait for the deletion. 0 means no limit
    #[arg(long, default_value = "0s", value_name = "DURATION")]
    timeout: GoDuration,
}

impl Leaving {
    pub fn has_timeout(&self) -> bool {
        self.timeout != GoDuration::ZERO
    }

    pub fn propagation(&self) -> anyhow::Result<Propagation> {
        match self.cascade.as_str() {
            "background" | "true" => Ok(Propagation::Background),
            "foreground" => Ok(Propagation::Foreground),
            "orphan" | "false" => Ok(Propagation::Orphan),
            other => anyhow::bail!(
                "invalid cascade value ({other}). Must be \"background\", \"foreground\", or \"orphan\""
            ),
        }
    }

    /// Until `all` are gone, if that is in time.
    pub async fn wait(
        &self,
        session: &Session,
        all: &[(Target, Arc<Object>)],
    ) -> anyhow::Result<()> {
        let waiting = async {
            for (target, object) in all {
                gone(session, target, object).await?;
            }
            anyhow::Ok(())
        };
        match self.timeout.positive().filter(|limit| !limit.is_zero()) {
            None => waiting.await,
            Some(limit) => tokio::time::timeout(limit, waiting)
                .await
                .map_err(|_| anyhow::anyhow!("timed out waiting for the condition"))?,
        }
    }
}

struct Doomed {
    info: ResourceInfo,
    target: Target,
}

impl Delete {
    /// `--raw`: only the path is needed.
    pub fn raw(&self) -> anyhow::Result<Option<raw::Request<'_>>> {
        let Some(path) = &self.raw else { return Ok(None) };
        anyhow::ensure!(!self.interactive, "--interactive can not be used with --raw");
        raw::refuse_dry_run(self.dry_run.is_dry())?;
        let output = self.output.as_deref();
        raw::Request::with("DELETE", path, &self.files, output).map(Some)
    }

    pub async fn run(self, session: &Session, namespace: Option<&str>) -> anyhow::Result<i32> {
        let options = self.options()?;
        let (mut failed, mut going) = (false, Vec::new());
        let (all, unknown) = self.doomed(session, namespace).await?;
        if all.is_empty() && unknown.is_empty() {
            outln!("No resources found");
            return Ok(0);
        }
        if self.interactive && !agreed(&all)? {
            outln!("deletion is cancelled");
            return Ok(0);
        }
        let namespaces = all.iter().map(|doomed| &doomed.target);
        let namespaces = namespaces.filter(|target| target.resource == NAMESPACES);
        let namespaces: Vec<String> = namespaces.map(|target| target.name.clone()).collect();
        if namespace.is_some()
            && !self.selection.all_namespaces
            && all.iter().any(|doomed| !doomed.info.namespaced)
        {
            errln!(
                "Warning: deleting cluster-scoped resources, not scoped to the provided namespace"
            );
        }
        for doomed in all {
            if self.dry_run.is_client() {
                self.tell(&doomed);
                continue;
            }
            // With their namespace claims go as well.
            let claims = match namespaces.contains(&doomed.target.namespace) {
                true => Vec::new(),
                false => kept::claims(session, &doomed.target).await,
            };
            match session.api.delete(&doomed.target, &options).await {
                Ok(left) => {
                    self.tell(&doomed);
                    kept::tell(&doomed.target.namespace, &claims);
                    if let Deleted::Terminating(object) = left {
                        going.push((doomed.target, object));
                    }
                }
                Err(status) if status.is_not_found() && self.ignores_missing() => {}
                Err(status) => {
                    errln!("{:#}", explain(status));
                    failed = true;
                }
            }
        }
        failed |= outcome(&unknown) != 0;
        // As with kubectl, a user who may delete objects but not read them does not wait.
        if self.wait && !options.dry_run {
            let mut readable = Vec::new();
            for (target, object) in going {
                if !session.api.get(&target).await.is_err_and(|e| matches!(e.code, 403 | 404)) {
                    readable.push((target, object));
                }
            }
            self.leaving.wait(session, &readable).await?;
        }
        Ok(i32::from(failed))
    }

    /// What a selector has found may go by itself.
    fn ignores_missing(&self) -> bool {
        self.ignore_not_found || self.selects()
    }

    fn selects(&self) -> bool {
        self.all || !self.selection.is_empty()
    }

    fn tell(&self, doomed: &Doomed) {
        let Doomed { info, target } = doomed;
        if self.output.is_some() {
            return outln!("{}", singular_name(info, &target.name));
        }
        let what =
            if self.force && self.leaving.grace_period <= 0 { "force deleted" } else { "deleted" };
        outln!("{}{}", sentence(info, target, what), self.dry_run.suffix());
    }

    fn options(&self) -> anyhow::Result<DeleteOptions> {
        let grace = match (self.force, self.now, self.leaving.grace_period) {
            (_, true, n) if n != -1 => {
                anyhow::bail!("--now and --grace-period cannot be specified together")
            }
            (true, now, n) if now || n > 0 => anyhow::bail!(
                "--force and --grace-period greater than 0 cannot be specified together"
            ),
            (true, _, _) => {
                errln!(
                    "Warning: Immediate deletion removes the object from the API at once. Its processes can keep running, for example on an unreachable node."
                );
                Some(0)
            }
            (_, true, _) => Some(1),
            // Data is lost by force alone.
            (_, _, n) if n >= 0 => Some(n.max(1)),
            _ => None,
        };
        Ok(DeleteOptions {
            grace_period_seconds: grace,
            propagation: self.leaving.propagation()?,
            dry_run: self.dry_run.is_server(),
            ..Default::default()
        })
    }

    /// What is to go, and why some documents or types name nothing: they hold up no other.
    async fn doomed(
        &self,
        session: &Session,
        namespace: Option<&str>,
    ) -> anyhow::Result<(Vec<Doomed>, Vec<anyhow::Error>)> {
        let (mut doomed, mut unknown) = (Vec::new(), Vec::new());
        if !self.files.is_empty() {
            for document in self.files.selected(&self.selection.in_files(&self.resources)?).await? {
                match document.and_then(|document| locate_named(session, &document, namespace)) {
                    Ok((info, target)) => doomed.push(Doomed { info: info.clone(), target }),
                    Err(why) => unknown.push(why),
                }
            }
            return Ok((doomed, unknown));
        }
        if self.all && !self.selection.is_empty() {
            anyhow::bail!("setting 'all' parameter but found a non empty selector. ");
        }
        if self.resources.is_empty() && self.selects() {
            anyhow::bail!("at least one resource must be specified to use a selector");
        }
        if self.resources.iter().any(|word| word.contains('/')) && self.selects() {
            anyhow::bail!(
                "selectors and the all flag cannot be used when passing resource/name arguments"
            );
        }
        for asked in session.catalog.asked(&self.resources)? {
            if self.all && !asked.names.is_empty() {
                anyhow::bail!("name cannot be provided when a selector is specified");
            }
            self.selection.check_beside(&asked)?;
            if asked.names.is_empty() && !self.selects() {
                anyhow::bail!("resource(s) were provided, but no name was specified");
            }
            if asked.names.is_empty() {
                let (objects, refused) = session.fetch_found(&asked, &self.selection).await?;
                unknown.extend(refused);
                for object in objects {
                    let target = Target::of(&asked.info.resource, &object);
                    doomed.push(Doomed { info: asked.info.clone(), target });
                }
            }
            for name in &asked.names {
                doomed.push(Doomed {
                    info: asked.info.clone(),
                    target: session.target(&asked.info, name),
                });
            }
        }
        Ok((doomed, unknown))
    }
}

/// Whether somebody at the terminal says yes.
fn agreed(all: &[Doomed]) -> anyhow::Result<bool> {
    outln!("This command deletes {} resource(s):", all.len());
    all.iter().for_each(|one| outln!("{}", singular_name(&one.info, &one.target.name)));
    out!("Continue? (y/N): ");
    flush();
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(answer.trim().eq_ignore_ascii_case("y"))
}

/// `pod "web" deleted from shop namespace`
pub fn sentence(info: &ResourceInfo, target: &Target, what: &str) -> String {
    let place = match target.namespace.as_str() {
        "" => String::new(),
        namespace => format!(" from {namespace} namespace"),
    };
    format!("{} {:?} {what}{place}", qualified(info), target.name)
}

/// `pod`, `deployment.apps`.
fn qualified(info: &ResourceInfo) -> String {
    singular_name(info, "").trim_end_matches('/').to_owned()
}

/// Waits for the removal of this very object, not of a later one with its name.
pub async fn gone(session: &Session, target: &Target, object: &Object) -> anyhow::Result<()> {
    let place = Target::all(&target.resource, object.namespace());
    loop {
        let (now, resource_version) = session.seen(target).await?;
        if now.is_none_or(|now| now.uid() != object.uid()) {
            return Ok(());
        }
        let options = WatchOptions {
            fields: FieldSelector::equal("metadata.name", object.name()),
            resource_version,
            ..Default::default()
        };
        let mut events = session.api.watch(&place, &options).await.map_err(explain)?;
        while let Some(Ok(event)) = events.next().await {
            if let WatchEvent::Deleted(last) = event
                && last.uid() == object.uid()
            {
                return Ok(());
            }
        }
        // The watch broke: what is there now decides.
    }
}
