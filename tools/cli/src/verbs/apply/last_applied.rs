//! `apply view-last-applied`, `edit-last-applied` and `set-last-applied`: the manifest that an
//! object keeps for the next apply.

use clap::Subcommand;
use serde_json::{Value, json};
use skiff_client::Patch;

use super::{body, last_applied, locate, recorded};
use crate::connect::{Session, explain};
use crate::editor::{Draft, Editing, without_comments};
use crate::manifest::{self, LAST_APPLIED};
use crate::out::{errln, out, outln};
use crate::verbs::files::Files;
use crate::verbs::objects::{Chosen, Found};
use crate::verbs::writing::{Validation, Writer, Writing};
use crate::{gojson, output};

#[derive(Debug, Subcommand)]
pub enum OfLast {
    /// Print the last-applied-configuration annotation of objects
    #[command(name = "view-last-applied")]
    View {
        /// Objects, as TYPE NAME or TYPE/NAME
        #[arg(value_name = "RESOURCE")]
        words: Vec<String>,
        #[command(flatten)]
        chosen: Box<Chosen>,
        /// Output format
        #[arg(short = 'o', long, default_value = "yaml", value_parser = ["yaml", "json"], value_name = "FORMAT")]
        output: String,
    },
    /// Edit the last-applied-configuration annotation without changing the rest of the object
    #[command(name = "edit-last-applied")]
    Edit {
        /// Objects, as TYPE NAME or TYPE/NAME
        #[arg(value_name = "RESOURCE")]
        words: Vec<String>,
        #[command(flatten)]
        chosen: Box<Chosen>,
        #[command(flatten)]
        writing: Box<Writing>,
        #[command(flatten)]
        editing: Editing,
        #[command(flatten)]
        validation: Validation,
    },
    /// Set the last-applied-configuration annotation from a manifest
    #[command(name = "set-last-applied")]
    Set {
        #[command(flatten)]
        files: Box<Files>,
        /// Add the annotation if the object does not have it
        #[arg(long)]
        create_annotation: bool,
        #[command(flatten)]
        writing: Box<Writing>,
    },
}

impl OfLast {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        match self {
            Self::View { words, chosen, output } => {
                for found in chosen.find(session, &words).await? {
                    let Some(last) = last_applied(&found.object) else {
                        anyhow::bail!(
                            "no last-applied-configuration annotation found on resource: {}",
                            found.target.name
                        );
                    };
                    match output.as_str() {
                        "json" => {
                            outln!("{}", gojson::escaped(&serde_json::to_string_pretty(&last)?))
                        }
                        _ => out!("{}", output::yaml(&last)),
                    }
                }
            }
            Self::Edit { words, chosen, writing, editing, validation } => {
                chosen.refuse_local()?;
                let mut writer = writing.writer("kubectl-client-side-apply")?;
                writer.options.field_validation = validation.level()?;
                for found in chosen.find(session, &words).await? {
                    edit(session, &writer, &found, &editing).await?;
                }
            }
            Self::Set { files, create_annotation, writing } => {
                let writer = writing.writer("kubectl-client-side-apply")?;
                for document in files.read("set-last-applied").await? {
                    let document = document?;
                    let (info, target) = locate(session, &document, session.enforced())?;
                    let live: Value = session.api.get(&target).await.map_err(explain)?.parse()?;
                    if last_applied(&live).is_none() && !create_annotation {
                        anyhow::bail!(
                            "no last-applied-configuration annotation found on resource: {}, to create the annotation, run the command with --create-annotation",
                            target.name
                        );
                    }
                    let wanted = recorded(&document.object, &target.namespace)?;
                    let note = &wanted["metadata"]["annotations"][LAST_APPLIED];
                    let patch = json!({"metadata": {"annotations": {LAST_APPLIED: note}}});
                    let object = match writer.dry_run.is_client() {
                        true => live,
                        false => writer.patch(session, &target, Patch::Merge(body(&patch))).await?,
                    };
                    writer.report(info, &object, "configured")?;
                }
            }
        }
        Ok(0)
    }
}

async fn edit(
    session: &Session,
    writer: &Writer,
    found: &Found,
    editing: &Editing,
) -> anyhow::Result<()> {
    let name = &found.target.name;
    let Some(last) = last_applied(&found.object) else {
        anyhow::bail!("no last-applied-configuration annotation found on resource: {name}");
    };
    let draft = Draft::new("yaml", editing)?;
    let text = output::yaml(&last);
    let edited = without_comments(&draft.edit(&text)?);
    if edited == text || edited.trim().is_empty() {
        draft.done();
        errln!("Edit cancelled, no changes made.");
        return Ok(());
    }
    // A text that cannot be read stays where it is.
    let path = draft.path.display().to_string();
    let edited = manifest::value(&edited)
        .map_err(|why| anyhow::anyhow!("the edited file {path} had a syntax error: {why}"))?;
    let wanted = recorded(&edited, &found.target.namespace)?;
    let note = &wanted["metadata"]["annotations"][LAST_APPLIED];
    let patch = json!({"metadata": {"annotations": {LAST_APPLIED: note}}});
    let object = match writer.dry_run.is_client() {
        true => found.object.clone(),
        false => writer.patch(session, &found.target, Patch::Merge(body(&patch))).await?,
    };
    draft.done();
    writer.report(&found.info, &object, "edited")
}
