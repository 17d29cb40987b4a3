//! `diff`: what `apply` would change, as the server would have it.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context;
use clap::Args;
use serde_json::{Value, json};
use skiff_client::{Patch, ResourceInfo, Target, WriteOptions};
use skiff_proto::Selector;

use super::apply::{
    Prune, body, explain_for, labels, last_applied, locate, patch, prefixed, unrecorded,
    without_nulls,
};
use super::files::Files;
use super::writing::create_body;
use crate::connect::{Session, explain};
use crate::manifest::{Document, text};
use crate::out::{errln, out};
use crate::{colour, output, platform, terminal};

#[derive(Debug, Args)]
pub struct Diff {
    #[command(flatten)]
    files: Files,
    /// Show what `apply --server-side` would change
    #[arg(long)]
    server_side: bool,
    /// With --server-side, take over fields that another manager owns
    #[arg(long)]
    force_conflicts: bool,
    /// Manager name to record in metadata.managedFields
    #[arg(long, value_name = "NAME")]
    field_manager: Option<String>,
    /// Include metadata.managedFields in the output
    #[arg(long)]
    show_managed_fields: bool,
    /// Compare only the objects that match this label selector
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    #[command(flatten)]
    prune: Prune,
    /// Ignored: objects are compared one at a time
    #[arg(long, hide = true)]
    concurrency: Option<u32>,
}

/// Two folders with a file for each object, before and after.
struct Folders {
    live: PathBuf,
    merged: PathBuf,
}

impl Folders {
    fn new() -> anyhow::Result<Self> {
        let suffix = skiff_kit::tls::random_text(10)?;
        let folder = |name: &str| {
            let path = std::env::temp_dir().join(format!("{name}-{suffix}"));
            let made = platform::private_directory().create(&path);
            made.with_context(|| format!("make {}", path.display())).map(|()| path)
        };
        Ok(Self { live: folder("LIVE")?, merged: folder("MERGED")? })
    }
}

impl Drop for Folders {
    fn drop(&mut self) {
        // They are only copies.
        for dir in [&self.live, &self.merged] {
            for file in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                let _ = std::fs::remove_file(file.path());
            }
            let _ = std::fs::remove_dir(dir);
        }
    }
}

impl Diff {
    /// 1: there are differences; 2: something failed.
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        self.differences(session).await.or_else(|error| {
            errln!("{}", prefixed(&error));
            Ok(2)
        })
    }

    async fn differences(&self, session: &Session) -> anyhow::Result<i32> {
        let folders = Folders::new()?;
        let selector = Selector::parse(self.selector.as_deref().unwrap_or_default())?;
        let mut applied = Vec::new();
        for document in self.files.read("diff").await? {
            let document = document?;
            if !selector.matches(&labels(&document.object)) {
                continue;
            }
            let (info, target) = locate(session, &document, session.enforced())?;
            let live: Option<Value> = match session.api.get(&target).await {
                Ok(object) => Some(object.parse()?),
                Err(status) if status.is_not_found() => None,
                Err(status) => return Err(explain(status)),
            };
            let merged = self.merged(session, &document, &target, live.as_ref(), info).await?;
            let name = file_name(info, &target);
            let (live, merged) = masked(live, merged);
            if let Some(live) = live {
                self.write(&folders.live.join(&name), live)?;
            }
            self.write(&folders.merged.join(&name), merged)?;
            applied.push(target);
        }
        for (info, collection) in self.prune.collections(session, &applied)? {
            for object in Prune::stale(session, &collection, &applied, &selector).await? {
                let name = file_name(info, &Target::of(&info.resource, &object));
                let (_, live) = masked(None, object.parse()?);
                self.write(&folders.live.join(name), live)?;
            }
        }
        compare(&folders)
    }

    async fn merged(
        &self,
        session: &Session,
        document: &Document,
        target: &Target,
        live: Option<&Value>,
        info: &ResourceInfo,
    ) -> anyhow::Result<Value> {
        let own = if self.server_side { "kubectl" } else { "kubectl-client-side-apply" };
        let manager = self.field_manager.clone().unwrap_or_else(|| own.to_owned());
        let options =
            WriteOptions { dry_run: true, field_manager: manager, ..WriteOptions::default() };
        // What `apply` notes of itself is no difference.
        let wanted = unrecorded(&document.object, &target.namespace)?;
        let patch = match live {
            _ if self.server_side => {
                Some(Patch::Apply { json: body(&document.object), force: self.force_conflicts })
            }
            None => None,
            Some(live) => match patch(info, &last_applied(live).unwrap_or_default(), &wanted, live)
            {
                None => return Ok(live.clone()),
                patch => patch,
            },
        };
        let written = match patch {
            Some(patch) => session.api.patch(target, patch, &options).await,
            None => {
                let place = Target { name: String::new(), ..target.clone() };
                session.api.create(&place, create_body(without_nulls(wanted)), &options).await
            }
        };
        let written = written.map_err(|status| match self.server_side {
            true => explain(status),
            false => explain_for("patching", document, status),
        })?;
        Ok(written.object.parse()?)
    }

    fn write(&self, path: &Path, mut object: Value) -> anyhow::Result<()> {
        if let Some(metadata) =
            object["metadata"].as_object_mut().filter(|_| !self.show_managed_fields)
        {
            metadata.remove("managedFields");
        }
        std::fs::write(path, output::yaml(&object))
            .with_context(|| format!("write {}", path.display()))
    }
}

fn file_name(info: &ResourceInfo, target: &Target) -> String {
    let version = info.resource.api_version().replace('/', ".");
    let name = format!("{version}.{}.{}.{}", info.kind, target.namespace, target.name);
    platform::escape_file_name(name)
}

/// Secrets stay untold; whether they differ does not.
fn masked(mut live: Option<Value>, mut merged: Value) -> (Option<Value>, Value) {
    if text(&merged, &["kind"]) != "Secret" {
        return (live, merged);
    }
    let data = |object: &Value| object["data"].as_object().cloned().unwrap_or_default();
    let (before, after) = (live.as_ref().map(data).unwrap_or_default(), data(&merged));
    let mask = |object: &mut Value, others: &serde_json::Map<String, Value>, which: &str| {
        for (key, value) in object["data"].as_object_mut().into_iter().flatten() {
            let changed = others.get(key).is_some_and(|other| other != value);
            *value = json!(if changed { format!("*** ({which})") } else { "***".to_owned() });
        }
    };
    if let Some(live) = &mut live {
        mask(live, &after, "before");
    }
    mask(&mut merged, &before, "after");
    (live, merged)
}

fn compare(folders: &Folders) -> anyhow::Result<i32> {
    let own = std::env::var("KUBECTL_EXTERNAL_DIFF").ok().filter(|program| !program.is_empty());
    // A program that the user chose gets the terminal, and has its own colours.
    let coloured = own.is_none() && terminal::has_own_colours();
    let words = own.unwrap_or_else(|| "diff -u -N".to_owned());
    let mut words = words.split_whitespace();
    let program = words.next().unwrap_or("diff");
    let mut command = platform::command(program);
    command.args(words).args([&folders.live, &folders.merged]);
    if coloured {
        command.stdout(Stdio::piped());
    }
    let done = command.spawn().and_then(|child| child.wait_with_output());
    let done = done.with_context(|| format!("failed to run {program:?}{}", platform::DIFF_HINT))?;
    out!("{}", colour::differences(&String::from_utf8_lossy(&done.stdout)));
    let status = done.status;
    match status.code() {
        Some(code @ (0 | 1)) => Ok(code),
        code => {
            errln!("error: {program:?} ended with {status}");
            Ok(code.unwrap_or(2).max(2))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_stay_untold() {
        let secret = |a: &str| json!({"kind": "Secret", "data": {"a": a, "b": "same"}});
        let (live, merged) = masked(Some(secret("1")), secret("2"));
        assert_eq!(live.expect("there")["data"], json!({"a": "*** (before)", "b": "***"}));
        assert_eq!(merged["data"], json!({"a": "*** (after)", "b": "***"}));
    }
}
