//! `apply --server-side`: the server merges, and says whose fields are in the way.

use std::fmt::Display;
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::{Patch, Target, WriteOptions};
use skiff_kinds::apply::{MANAGER, hand_over, record};
use skiff_proto::{Object, Status};

use super::{Applied, Apply, body, locate, named};
use crate::connect::{Session, explain, told};
use crate::manifest::Document;
use crate::out::errln;

/// Tries to hand fields over while others change the object, as kubectl's.
const MAX_ATTEMPTS: usize = 10;

/// Who has the record of client-side apply on an object that is applied on the server.
const RECORD_KEEPER: &str = "kubectl-last-applied";

const NO_RECORD: &str =
    "failed to migrate kubectl.kubernetes.io/last-applied-configuration for Server-Side Apply";
const NO_MIGRATION: &str = "server rejected managed fields migration to Server-Side Apply";
const NOT_AGAIN: &str =
    "failed to re-apply configuration after performing Server-Side Apply migration";

const ADVICE: &str = "\
Another field manager owns each field listed above. Choose one remedy:
* To take ownership and overwrite the values, apply again with `--force-conflicts`.
* To leave a field to its owner, delete it from your manifest.
* To share ownership, set the field to its current value in your manifest.";

impl Apply {
    /// Whether the flags go together.
    pub(super) fn check_flags(&self) -> anyhow::Result<()> {
        if self.force_conflicts && !self.server_side {
            anyhow::bail!("--force-conflicts only works with --server-side");
        }
        if !self.subresource.is_empty() && !self.server_side {
            anyhow::bail!("--subresource can only be specified for --server-side");
        }
        if self.server_side && self.dry_run.as_deref() == Some("client") {
            anyhow::bail!(
                "--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)"
            );
        }
        if self.force && self.dry_run.as_deref() == Some("server") {
            anyhow::bail!("--dry-run=server cannot be used with --force");
        }
        if self.force && self.server_side {
            anyhow::bail!("--force cannot be used with --server-side");
        }
        Ok(())
    }

    pub(super) async fn on_server<'a>(
        &self,
        session: &'a Session,
        document: &Document,
        flag: Option<&str>,
        options: &WriteOptions,
    ) -> anyhow::Result<Applied<'a>> {
        let (info, target) = locate(session, document, flag)?;
        let target = target.subresource(&self.subresource);
        named(document)?;
        let config = body(&placed(&document.object, &target.namespace));
        let apply = async || {
            let patch = Patch::Apply { json: config.clone(), force: self.force_conflicts };
            session.api.patch(&target, patch, options).await.map(told)
        };
        let mut object = apply().await.map_err(|status| match status.is_conflict() {
            true => anyhow::anyhow!("{}\n{ADVICE}", status.message),
            false => explain(status),
        })?;
        // What fails from here on is no fault of this apply, and the next one tries it again.
        if !options.dry_run && self.subresource.is_empty() {
            match migrate(session, &target, &mut object, options).await {
                Ok(false) => {}
                Ok(true) => match apply().await {
                    Ok(again) => object = again,
                    Err(status) => errln!("{}", warning(NOT_AGAIN, status)),
                },
                Err(warning) => errln!("{warning}"),
            }
        }
        Ok(Applied { info, object: object.parse()?, what: "serverside-applied" })
    }
}

fn warning(what: &str, error: impl Display) -> anyhow::Error {
    anyhow::anyhow!(
        "Warning: {what}. The object was applied, and the next apply repeats this step. Error: {error}"
    )
}

/// The manifest with the namespace that it goes to.
fn placed(manifest: &Value, namespace: &str) -> Value {
    let mut config = manifest.clone();
    if !namespace.is_empty()
        && let Some(Value::Object(metadata)) = config.get_mut("metadata")
    {
        metadata.insert("namespace".to_owned(), namespace.into());
    }
    config
}

/// What client-side apply has written becomes this manager's, so that the next apply can take it
/// away. Its record stays, so that client-side apply may come again. Returns whether anything
/// changed hands; an error is a warning.
async fn migrate(
    session: &Session,
    target: &Target,
    applied: &mut Arc<Object>,
    options: &WriteOptions,
) -> anyhow::Result<bool> {
    let rejected = |status: Status| warning(NO_MIGRATION, status);
    let mut object: Value = applied.parse()?;
    if options.field_manager == MANAGER
        && let Some(record) = record(&object)
    {
        let keeper = WriteOptions { field_manager: RECORD_KEEPER.to_owned(), ..options.clone() };
        let patch = Patch::Apply { json: body(&record), force: false };
        let kept = session.api.patch(target, patch, &keeper).await;
        *applied = kept.map(told).map_err(|status| warning(NO_RECORD, status))?;
        object = applied.parse()?;
    }
    for _ in 0..MAX_ATTEMPTS {
        let Some(entries) = hand_over(&object, &options.field_manager) else { return Ok(false) };
        let patch = json!([
            {"op": "replace", "path": "/metadata/managedFields", "value": entries},
            {"op": "replace", "path": "/metadata/resourceVersion",
             "value": object["metadata"]["resourceVersion"]},
        ]);
        match session.api.patch(target, Patch::Json(body(&patch)), options).await {
            Ok(_) => return Ok(true),
            Err(status) if status.is_conflict() => {
                object = session.api.get(target).await.map_err(rejected)?.parse()?;
            }
            Err(status) => return Err(rejected(status)),
        }
    }
    Err(rejected(Status::modified(&target.resource, &target.name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_is_sent_with_its_namespace() {
        let manifest = json!({"metadata": {"name": "a"}, "data": {}});
        let there = json!({"metadata": {"name": "a", "namespace": "n"}, "data": {}});
        assert_eq!(placed(&manifest, "n"), there);
        assert_eq!(placed(&manifest, ""), manifest);
    }
}
