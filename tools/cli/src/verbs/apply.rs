//! `apply`: makes objects match manifests, keeping what others set. What it sends is kubectl's
//! three-way patch, made by `kinds` with the tables that the server merges with.

mod last_applied;
mod prune;
mod record;
mod server_side;

use bytes::Bytes;
use clap::Args;
use futures_util::StreamExt;
use parking_lot::Mutex;
pub(crate) use prune::Prune;
pub(crate) use record::{Recording, last_applied, recorded, unrecorded};
use serde_json::{Map, Value};
use skiff_client::{DeleteOptions, Deleted, Patch, ResourceInfo, Target, WriteOptions};
use skiff_inspect::errors::is_complete_line;
use skiff_kinds::three_way;
use skiff_proto::{Selector, Status};

use super::delete::Leaving;
use super::files::Files;
use super::objects::{Found, outcome};
use super::patch::patched;
use super::together;
use super::writing::{Validation, create_body};
use crate::connect::{Session, explain, told};
use crate::manifest::{Document, LAST_APPLIED, text};
use crate::out::errln;
use crate::output::{self, Format, Printing};
use crate::program;
use crate::resources::check_name;

/// Tries while others change the object, as kubectl's.
const MAX_ATTEMPTS: usize = 5;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Apply {
    #[command(subcommand)]
    of_last: Option<last_applied::OfLast>,
    #[command(flatten)]
    files: Files,
    /// Show what would happen without changing anything
    #[arg(long, value_name = "client|server", num_args = 0..=1, require_equals = true, default_missing_value = "client", value_parser = ["none", "client", "server"])]
    dry_run: Option<String>,
    #[command(flatten)]
    printing: Printing,
    #[command(flatten)]
    validation: Validation,
    /// Merge on the server, which tracks the manager of each field
    #[arg(long)]
    server_side: bool,
    /// With --server-side, take over fields that another manager owns
    #[arg(long)]
    force_conflicts: bool,
    /// Manager name to record in metadata.managedFields
    #[arg(long, value_name = "NAME")]
    field_manager: Option<String>,
    /// Apply only the objects that match this label selector
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Delete and recreate objects that cannot be updated in place
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    leaving: Leaving,
    /// Wait until pruned objects are gone
    #[arg(long)]
    wait: bool,
    /// With --server-side, apply to a subresource: status or scale
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    subresource: String,
    /// Always true: the manifest overrides changes that others made to its fields
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = ["true"])]
    overwrite: Option<String>,
    /// Ignored: patches are computed from built-in schemas
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    openapi_patch: Option<bool>,
    #[command(flatten)]
    prune: Prune,
    /// With --prune, consider all objects instead of those that match -l
    #[arg(long)]
    all: bool,
    /// Objects that are printed as one list at the end.
    #[arg(skip)]
    shown: Mutex<Vec<Value>>,
}

/// An object as it is then, and what was done to it.
struct Applied<'a> {
    info: &'a ResourceInfo,
    object: Value,
    what: &'static str,
}

/// Where a document belongs; its own namespace must agree with `-n`.
pub fn locate<'a>(
    session: &'a Session,
    document: &Document,
    flag: Option<&str>,
) -> anyhow::Result<(&'a ResourceInfo, Target)> {
    let object = &document.object;
    let (kind, version) = (text(object, &["kind"]), text(object, &["apiVersion"]));
    let info = session.catalog.of_kind(version, kind).map_err(|e| {
        anyhow::anyhow!(
            "resource mapping not found for name: {:?} namespace: {:?} from {:?}: {e}\nensure CRDs are installed first",
            text(object, &["metadata", "name"]),
            text(object, &["metadata", "namespace"]),
            document.source
        )
    })?;
    let own = text(object, &["metadata", "namespace"]);
    if let Some(flag) = flag.filter(|flag| info.namespaced && !own.is_empty() && *flag != own) {
        anyhow::bail!(
            "the namespace from the provided object {own:?} does not match the namespace {flag:?}. You must pass '--namespace={own}' to perform this operation."
        );
    }
    let namespace = match (info.namespaced, own) {
        (false, _) => "",
        (true, "") => &session.namespace,
        (true, own) => own,
    };
    Ok((info, Target::one(&info.resource, namespace, text(object, &["metadata", "name"]))))
}

/// The same for an object that is to be there already.
pub fn locate_named<'a>(
    session: &'a Session,
    document: &Document,
    flag: Option<&str>,
) -> anyhow::Result<(&'a ResourceInfo, Target)> {
    let (info, target) = locate(session, document, flag)?;
    check_name(&target.name)?;
    Ok((info, target))
}

impl Apply {
    pub async fn run(self, session: &Session, namespace: Option<&str>) -> anyhow::Result<i32> {
        if let Some(of_last) = self.of_last {
            return of_last.run(session).await;
        }
        self.check_flags()?;
        self.check_prune()?;
        // kubectl's names, so that each takes over from the other.
        let own = if self.server_side { "kubectl" } else { "kubectl-client-side-apply" };
        let options = WriteOptions {
            dry_run: self.dry_run.as_deref() == Some("server"),
            field_validation: self.validation.level()?,
            field_manager: self.field_manager.clone().unwrap_or_else(|| own.to_owned()),
        };
        let selector = Selector::parse(self.selector.as_deref().unwrap_or_default())?;
        let (mut errors, mut applied) = (Vec::new(), Vec::new());
        let read = self.files.read_selected("apply", &selector).await?;
        let targets = read.iter().flatten().flat_map(|one| locate(session, one, namespace));
        applied.extend(targets.map(|(_, target)| target));
        let prunable = self.prune.collections(session, &applied)?;
        for group in together::groups(read) {
            let one = |document| self.document(session, document, namespace, &options);
            let mut done = together::each(group, one);
            while let Some(done) = done.next().await {
                let told = done.and_then(|Applied { info, object, what }| {
                    self.report(info, &object, &format!("{what}{}", self.suffix()))
                });
                errors.extend(told.err());
            }
        }
        self.print_shown()?;
        if errors.is_empty() {
            self.remove_unnamed(session, prunable, &applied, &selector).await?;
        }
        Ok(outcome(&errors))
    }

    async fn document<'a>(
        &self,
        session: &'a Session,
        document: Document,
        flag: Option<&str>,
        options: &WriteOptions,
    ) -> anyhow::Result<Applied<'a>> {
        let document = &document;
        if self.server_side {
            return self.on_server(session, document, flag, options).await;
        }
        let (info, target) = locate(session, document, flag)?;
        named(document)?;
        let wanted = recorded(&document.object, &target.namespace)?;
        let mut attempt = 0;
        loop {
            attempt += 1;
            let done = match live(session, &target).await? {
                Some(live) if self.is_client() => Ok(preview((info, &target), &wanted, live)?),
                None if self.is_client() => Ok((without_nulls(wanted.clone()), "created")),
                None => {
                    let made =
                        create(session, &target, without_nulls(wanted.clone()), options).await;
                    made.map(|made| (made, "created")).map_err(|status| ("creating", status))
                }
                Some(live) => {
                    let changed = change(session, (info, &target), &wanted, live, options).await;
                    changed.map_err(|status| ("patching", status))
                }
            };
            match done {
                Ok((object, what)) => return Ok(Applied { info, object, what }),
                // Somebody was quicker: what is there now decides.
                Err((_, status)) if status.is_conflict() && attempt < MAX_ATTEMPTS => {}
                Err(("patching", status))
                    if self.force && (status.is_conflict() || status.code == 422) =>
                {
                    let object = self.anew(session, document, &target, &wanted, options).await?;
                    return Ok(Applied { info, object, what: "configured" });
                }
                Err((doing, status)) => return Err(explain_for(doing, document, status)),
            }
        }
    }

    fn is_client(&self) -> bool {
        self.dry_run.as_deref() == Some("client")
    }

    fn delete_options(&self) -> anyhow::Result<DeleteOptions> {
        let grace = self.leaving.grace_period;
        Ok(DeleteOptions {
            dry_run: self.dry_run.as_deref() == Some("server"),
            grace_period_seconds: (grace >= 0).then_some(grace),
            propagation: self.leaving.propagation()?,
            ..DeleteOptions::default()
        })
    }

    /// `--force`. If the server refuses the new object, the old one is put back.
    async fn anew(
        &self,
        session: &Session,
        document: &Document,
        target: &Target,
        wanted: &Value,
        options: &WriteOptions,
    ) -> anyhow::Result<Value> {
        let old = live(session, target).await?;
        self.remove(session, target).await?;
        let refused = match create(session, target, wanted.clone(), options).await {
            Ok(made) => return Ok(made),
            Err(status) => explain_for("creating", document, status),
        };
        let Some(old) = old else { return Err(refused) };
        match create(session, target, old, options).await {
            Ok(_) => Err(refused),
            Err(status) => anyhow::bail!(
                "{refused}\nadditionally, an error occurred attempting to restore the original object: {status}"
            ),
        }
    }

    /// Until it is gone, so that it can be made again.
    async fn remove(&self, session: &Session, target: &Target) -> anyhow::Result<()> {
        match session.api.delete(target, &self.delete_options()?).await {
            Ok(Deleted::Terminating(object)) => {
                self.leaving.wait(session, &[(target.clone(), object)]).await
            }
            Err(status) if !status.is_not_found() => Err(explain(status)),
            _ => Ok(()),
        }
    }

    fn check_prune(&self) -> anyhow::Result<()> {
        if self.all && self.selector.is_some() {
            anyhow::bail!("cannot set --all and --selector at the same time");
        }
        if self.prune.is_asked() && self.force {
            anyhow::bail!("--force cannot be used with --prune");
        }
        if self.prune.is_asked() && self.server_side {
            anyhow::bail!(
                "--prune is in alpha and doesn't currently work on objects created by server-side apply"
            );
        }
        if self.prune.is_asked() && !self.all && self.selector.is_none() {
            anyhow::bail!(
                "all resources selected for prune without explicitly passing --all. Use -l to limit pruning to objects with certain labels, or --all to confirm"
            );
        }
        Ok(())
    }

    /// `--prune`
    async fn remove_unnamed(
        &self,
        session: &Session,
        collections: Vec<(&ResourceInfo, Target)>,
        applied: &[Target],
        selector: &Selector,
    ) -> anyhow::Result<()> {
        let options = self.delete_options()?;
        let printer = self.printing.printer()?;
        let mut going = Vec::new();
        for (info, collection) in collections {
            for object in Prune::stale(session, &collection, applied, selector).await? {
                let target = Target::of(&info.resource, &object);
                if !self.is_client() {
                    match session.api.delete(&target, &options).await {
                        Ok(Deleted::Terminating(left)) if !options.dry_run => {
                            going.push((target, left));
                        }
                        // The garbage collector removes the dependents of a pruned owner.
                        Err(status) if !status.is_not_found() => return Err(explain(status)),
                        _ => {}
                    }
                }
                printer.report(info, &object.parse()?, &format!("pruned{}", self.suffix()))?;
            }
        }
        if self.wait { self.leaving.wait(session, &going).await } else { Ok(()) }
    }

    fn suffix(&self) -> &'static str {
        match self.dry_run.as_deref() {
            Some("client") => " (dry run)",
            Some("server") => " (server dry run)",
            _ => "",
        }
    }

    /// Documents wait until all are there.
    fn report(&self, info: &ResourceInfo, object: &Value, what: &str) -> anyhow::Result<()> {
        let printer = self.printing.printer()?;
        match printer.format {
            None | Some(Format::Name | Format::Wide) => printer.report(info, object, what),
            Some(_) => {
                let mut shown = self.shown.lock();
                shown.push(printer.shown(object.clone()));
                Ok(())
            }
        }
    }

    fn print_shown(&self) -> anyhow::Result<()> {
        let shown = std::mem::take(&mut *self.shown.lock());
        let printer = self.printing.printer()?;
        match &printer.format {
            Some(format) if !shown.is_empty() => {
                printer.document(format, output::as_list(shown, true))
            }
            _ => Ok(()),
        }
    }
}

async fn create(
    session: &Session,
    target: &Target,
    wanted: Value,
    options: &WriteOptions,
) -> Result<Value, Status> {
    let place = Target { name: String::new(), ..target.clone() };
    let made = session.api.create(&place, create_body(wanted), options).await?;
    told(made).parse().map_err(Status::internal)
}

/// In a manifest, null means that a field is absent, also when the object is first created.
pub(crate) fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
            fields.map(|(key, value)| (key, without_nulls(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        scalar => scalar,
    }
}

/// What `change` would return, computed without the server.
fn preview(
    (info, target): (&ResourceInfo, &Target),
    wanted: &Value,
    live: Value,
) -> anyhow::Result<(Value, &'static str)> {
    let Some(patch) = patch(info, &last_applied(&live).unwrap_or_default(), wanted, &live) else {
        return Ok((live, "unchanged"));
    };
    let found = Found { info: info.clone(), target: target.clone(), object: live };
    Ok((patched(&found, &patch)?, "configured"))
}

/// The object as it is then, and whether it is another now.
async fn change(
    session: &Session,
    (info, target): (&ResourceInfo, &Target),
    wanted: &Value,
    live: Value,
    options: &WriteOptions,
) -> Result<(Value, &'static str), Status> {
    let last = last_applied(&live);
    if last.is_none() {
        warn_of_no_record(info, &target.name);
    }
    let is_terminating = live["metadata"]["deletionTimestamp"].is_string();
    if is_terminating {
        errln!(
            "Warning: Detected changes to resource {} which is currently being deleted.",
            target.name
        );
    }
    let Some(patch) = patch(info, &last.unwrap_or_default(), wanted, &live) else {
        return Ok((live, "unchanged"));
    };
    let patched = session.api.patch(target, patch, options).await?;
    let after: Value = told(patched).parse().map_err(Status::internal)?;
    // A patch that removes the last finalizer deletes the object, and may return its old state.
    let what =
        if !is_terminating && is_unchanged(&live, &after) { "unchanged" } else { "configured" };
    Ok((after, what))
}

pub(crate) fn labels(object: &Value) -> skiff_proto::selector::Labels {
    let labels = object["metadata"]["labels"].as_object().into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    labels.map(|(key, value)| (key.clone(), text(value))).collect()
}

fn named(document: &Document) -> anyhow::Result<()> {
    let field = |key: &str| text(&document.object, &["metadata", key]);
    match (field("name"), field("generateName")) {
        ("", "") => anyhow::bail!(
            "error when retrieving current configuration of {:?}: resource name may not be empty",
            document.source
        ),
        ("", prefix) => {
            anyhow::bail!("from {prefix}: cannot use generate name with apply")
        }
        _ => Ok(()),
    }
}

async fn live(session: &Session, target: &Target) -> anyhow::Result<Option<Value>> {
    match session.api.get(target).await {
        Ok(object) => Ok(Some(object.parse()?)),
        Err(status) if status.is_not_found() => Ok(None),
        Err(status) => Err(explain(status)),
    }
}

/// What makes `live` what is wanted; `None`: it is so already. Kinds that this build does not
/// know merge as plain JSON.
pub fn patch(info: &ResourceInfo, last: &Value, wanted: &Value, live: &Value) -> Option<Patch> {
    let resource = &info.resource;
    let known = skiff_kinds::find(&resource.group, &resource.version, &resource.plural);
    let patch = match known {
        Some(kind) => kind.three_way(last, wanted, live),
        None => three_way::json_merge(last, wanted, live),
    };
    let empty = patch.as_object().is_none_or(Map::is_empty);
    let body = body(&patch);
    match (empty, known) {
        (true, _) => None,
        (false, Some(_)) => Some(Patch::Strategic(body)),
        (false, None) => Some(Patch::Merge(body)),
    }
}

fn warn_of_no_record(info: &ResourceInfo, name: &str) {
    let program = program();
    errln!(
        "Warning: resource {}/{name} is missing the {LAST_APPLIED} annotation, so {program} apply cannot detect fields that you removed from the manifest. It adds the annotation now. To avoid this warning, create objects with {program} apply or {program} create --save-config.",
        info.resource.plural
    );
}

/// Whether two readings differ by no more than what controllers write all the time.
pub(crate) fn is_unchanged(before: &Value, after: &Value) -> bool {
    let settled = |object: &Value| {
        let mut object = object.clone();
        if let Some(fields) = object.as_object_mut() {
            fields.remove("status");
            if let Some(meta) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
                meta.remove("resourceVersion");
            }
        }
        object
    };
    settled(before) == settled(after)
}

pub fn body(value: &Value) -> Bytes {
    Bytes::from(value.to_string())
}

/// The server's failure, with what was done and the file the object came from. kubectl's order:
/// the server's reason, then the file, then the server's words.
pub fn explain_for(
    doing: &str,
    document: &Document,
    mut status: skiff_proto::Status,
) -> anyhow::Error {
    // Nothing of this came from a server that was not reached.
    if status.code == 503 {
        return explain(status);
    }
    status.message = format!("error when {doing} {:?}: {}", document.source, status.message);
    explain(status)
}

/// An error with its causes, each once: some quote their cause themselves.
pub fn whole(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.ends_with(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
    }
    text
}

/// `error: ...`, unless kubectl prints this type of error without the prefix.
pub fn prefixed(error: &anyhow::Error) -> String {
    let text = skiff_kit::redact::urls(&whole(error));
    if is_complete_line(error) { text } else { format!("error: {text}") }
}

#[cfg(test)]
mod tests;
