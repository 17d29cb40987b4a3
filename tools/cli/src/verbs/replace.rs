//! `replace`: objects as the manifests have them, whole.

use bytes::Bytes;
use clap::Args;
use serde_json::json;
use skiff_client::{DeleteOptions, Deleted, Target};

use super::apply::{Recording, explain_for, locate_named, prefixed};
use super::delete::{Leaving, sentence};
use super::files::Files;
use super::raw;
use super::writing::{Validation, Writer, Writing};
use crate::connect::{Session, explain, told};
use crate::manifest::{Document, text};
use crate::out::{errln, outln};
use crate::resources::singular_name;

#[derive(Debug, Args)]
pub struct Replace {
    #[command(flatten)]
    files: Files,
    /// Delete the objects and create them again
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    leaving: Leaving,
    /// Ignored: --force always waits for the deletion
    #[arg(long, hide = true)]
    wait: bool,
    #[command(flatten)]
    recording: Recording,
    #[command(flatten)]
    validation: Validation,
    /// PUT the file to this API path, such as /api/v1/namespaces/a/configmaps/b
    #[arg(long, value_name = "PATH")]
    raw: Option<String>,
    /// Act on a subresource: status or scale
    #[arg(long, default_value = "", value_name = "NAME")]
    subresource: String,
    #[command(flatten)]
    writing: Writing,
}

impl Replace {
    /// `--raw`: only the path is needed.
    pub fn raw(&self) -> anyhow::Result<Option<raw::Request<'_>>> {
        let Some(path) = &self.raw else { return Ok(None) };
        raw::refuse_dry_run(self.writing.is_dry())?;
        raw::Request::with_body("PUT", path, &self.files, self.writing.output()).map(Some)
    }

    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let mut writer = self.writing.writer("kubectl-replace")?;
        writer.options.field_validation = self.validation.level()?;
        let mut failed = false;
        let documents = self.files.read("replace").await?;
        if self.force {
            anyhow::ensure!(
                !self.writing.is_dry(),
                "--dry-run can not be used when --force is set"
            );
            self.remove(session, &documents).await?;
        } else {
            let grace = self.leaving.grace_period;
            anyhow::ensure!(grace < 0, "--grace-period must have --force specified");
            anyhow::ensure!(!self.leaving.has_timeout(), "--timeout must have --force specified");
        }
        for document in documents {
            let done = match document {
                Ok(document) => self.one(session, &writer, document).await,
                Err(error) => Err(error),
            };
            if let Err(error) = done {
                errln!("{}", prefixed(&error));
                failed = true;
            }
        }
        Ok(i32::from(failed))
    }

    async fn remove(
        &self,
        session: &Session,
        documents: &[crate::manifest::Parsed],
    ) -> anyhow::Result<()> {
        let mut going = Vec::new();
        let grace = self.leaving.grace_period;
        let options = DeleteOptions {
            // This force does not cut a pod's end short: the old one is gone before the new one runs.
            grace_period_seconds: (grace >= 0).then_some(grace.max(1)),
            propagation: self.leaving.propagation()?,
            ..DeleteOptions::default()
        };
        // Before anything goes: after a fault here nothing would be made again.
        let place = |document| locate_named(session, document, session.enforced());
        let all: Vec<_> = documents.iter().flatten().map(place).collect::<anyhow::Result<_>>()?;
        for (info, target) in all {
            match session.api.delete(&target, &options).await {
                Ok(left) => {
                    match self.writing.output() {
                        Some("name") => outln!("{}", singular_name(info, &target.name)),
                        _ => outln!("{}", sentence(info, &target, "deleted")),
                    }
                    if let Deleted::Terminating(object) = left {
                        going.push((target, object));
                    }
                }
                Err(status) if status.is_not_found() => {}
                Err(status) => return Err(explain(status)),
            }
        }
        self.leaving.wait(session, &going).await
    }

    async fn one(
        &self,
        session: &Session,
        writer: &Writer,
        mut document: Document,
    ) -> anyhow::Result<()> {
        let (info, target) = locate_named(session, &document, session.enforced())?;
        if info.namespaced {
            document.object["metadata"]["namespace"] = json!(target.namespace);
        }
        document.object = self.recording.of(document.object)?;
        if self.force {
            let made = writer.create(session, &target, document.object.clone()).await;
            let made = made.map_err(|status| explain_for("creating", &document, status))?;
            return writer.report(info, &made, "replaced");
        }
        if writer.dry_run.is_client() {
            return writer.report(info, &document.object, "replaced");
        }
        if text(&document.object, &["metadata", "resourceVersion"]).is_empty() {
            // What is there now is what is replaced.
            let live = session.api.get(&target).await;
            let live = live.map_err(|status| explain_for("replacing", &document, status))?;
            document.object["metadata"]["resourceVersion"] = json!(live.resource_version());
        }
        let target = Target { subresource: self.subresource.clone(), ..target };
        let json = Bytes::from(document.object.to_string());
        let updated = session.api.update(&target, json, &writer.options).await;
        let updated = updated.map_err(|status| explain_for("replacing", &document, status))?;
        writer.report(info, &told(updated).parse()?, "replaced")
    }
}
