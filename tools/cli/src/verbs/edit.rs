//! `edit`: objects in the user's editor, until the server takes them.

use clap::Args;
use serde_json::Value;
use skiff_client::Patch;

use super::apply::{Recording, recorded};
use super::objects::{Chosen, Found};
use super::writing::{Validation, Writer, Writing, difference};
use crate::connect::{Invalid, Session};
use crate::editor::{Draft, Editing, without_comments};
use crate::manifest::{self, Document, Parsed};
use crate::out::{errln, outln};
use crate::{output, program};

const HEADER: &str = "\
# Save and close this file to submit your changes. To cancel, save it empty.
# Comment lines like these are not submitted. If the changes are invalid,
# the editor opens again and lists the errors here.
#
";

#[derive(Debug, Args)]
pub struct Edit {
    /// Objects to edit, as TYPE NAME... or TYPE/NAME
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    writing: Writing,
    /// Act on a subresource: status or scale
    #[arg(long, default_value = "", value_name = "NAME")]
    subresource: String,
    #[command(flatten)]
    editing: Editing,
    #[command(flatten)]
    recording: Recording,
    #[command(flatten)]
    validation: Validation,
    /// Print the patch that is sent to the server
    #[arg(long)]
    output_patch: bool,
}

impl Edit {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        self.chosen.refuse_local()?;
        let mut writer = self.writing.writer("kubectl-edit")?;
        writer.options.field_validation = self.validation.level()?;
        let mut found = self.chosen.find(session, &self.resources).await?;
        if found.is_empty() {
            anyhow::bail!("edit cancelled, no objects found");
        }
        for one in &mut found {
            one.object = writer.printer.shown(std::mem::take(&mut one.object));
            one.target.subresource.clone_from(&self.subresource);
        }
        let objects = found.iter().map(|one| one.object.clone()).collect();
        let original = output::yaml(&output::as_list(objects, true));
        let draft = Draft::new("yaml", &self.editing)?;
        let (mut text, mut faults) = (original.clone(), Vec::new());
        loop {
            let edited = draft.edit(&(header(&faults) + &text))?;
            let edited = without_comments(&edited);
            if edited.trim().is_empty() {
                return cancelled(draft, "saved file was empty.");
            }
            if edited == original {
                return cancelled(draft, "no changes made.");
            }
            if !faults.is_empty() && edited == text {
                errln!("A copy of your changes has been stored to {:?}", draft.path);
                anyhow::bail!("Edit cancelled, no valid changes were saved.");
            }
            faults = self.save(session, &writer, &mut found, &edited).await;
            if faults.is_empty() {
                draft.done();
                return Ok(0);
            }
            text = edited;
        }
    }

    /// What the server, or the text itself, has against it. What was taken is not sent again.
    async fn save(
        &self,
        session: &Session,
        writer: &Writer,
        found: &mut [Found],
        text: &str,
    ) -> Vec<String> {
        let mut faults = Vec::new();
        for document in manifest::parse("the edited file", text) {
            let edited = match document {
                Ok(document) => document.object,
                Err(error) => {
                    faults.push(format!("The edited file had a syntax error: {error:#}"));
                    continue;
                }
            };
            let same = |one: &&mut Found| {
                let is = |path: &[&str]| {
                    manifest::text(&one.object, path) == manifest::text(&edited, path)
                };
                is(&["kind"]) && is(&["metadata", "name"]) && is(&["metadata", "namespace"])
            };
            let Some(one) = found.iter_mut().find(same) else {
                faults.push("At least one of apiVersion, kind and name was changed".to_owned());
                continue;
            };
            if let Err(error) = self.change(session, writer, one, edited).await {
                match error.is::<Invalid>() {
                    true => errln!("error: {} is invalid", one.named()),
                    false => errln!("error: {} could not be patched: {error:#}", one.named()),
                }
                faults.push(format!("{} was not valid:\n* {error:#}", one.named()));
            }
        }
        faults
    }

    /// Sends one object, if it is another now.
    async fn change(
        &self,
        session: &Session,
        writer: &Writer,
        one: &mut Found,
        mut edited: Value,
    ) -> anyhow::Result<()> {
        if self.recording.save_config && edited != one.object {
            edited = recorded(&edited, "")?;
        }
        let sent = difference(&one.info, &one.object, &edited);
        if let Some(Patch::Strategic(patch) | Patch::Merge(patch)) =
            sent.filter(|_| self.output_patch)
        {
            outln!("Patch: {}", String::from_utf8_lossy(&patch));
        }
        let both = (&one.object, &edited);
        if let Some(object) = writer.change(session, &one.info, &one.target, both).await? {
            one.object = edited;
            writer.report(&one.info, &object, "edited")?;
        }
        Ok(())
    }
}

fn cancelled(draft: Draft, why: &str) -> anyhow::Result<i32> {
    draft.done();
    errln!("Edit cancelled, {why}");
    Ok(0)
}

fn header(faults: &[String]) -> String {
    let lines = faults.iter().flat_map(|fault| fault.lines());
    let lines: String = lines.map(|line| format!("# {line}\n")).collect();
    if lines.is_empty() { HEADER.to_owned() } else { format!("{HEADER}{lines}#\n") }
}

/// Manifests as the user has changed them, for `create --edit`.
pub fn documents(read: Vec<Parsed>, editing: &Editing) -> anyhow::Result<Vec<Parsed>> {
    let objects: Vec<Value> =
        read.into_iter().map(|document| Ok(document?.object)).collect::<anyhow::Result<_>>()?;
    let text: Vec<String> = objects.iter().map(output::yaml).collect();
    let draft = Draft::new("yaml", editing)?;
    let edited = without_comments(&draft.edit(&(HEADER.to_owned() + &text.join("---\n")))?);
    let source = draft.path.display().to_string();
    draft.done();
    let read = manifest::parse(&source, &edited);
    if read.is_empty() {
        anyhow::bail!("Edit cancelled, saved file was empty: run {} create again", program());
    }
    let named = |document: Document| Document { source: source.clone(), ..document };
    Ok(read.into_iter().map(|document| document.map(named)).collect())
}
