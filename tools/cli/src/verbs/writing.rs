//! What verbs that write have in common: trying without doing, who writes, and how the outcome is
//! printed.

use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use serde_json::{Map, Value};
use skiff_client::{FieldValidation, Patch, ResourceInfo, Target, WriteOptions};
use skiff_proto::{Object, Status};

use super::apply::{body, patch};
use crate::connect::{Session, explain, told};
use crate::output::{Printer, Printing};

#[derive(Debug, Clone, Default, Args)]
pub struct Writing {
    #[command(flatten)]
    dry_run: DryRun,
    #[command(flatten)]
    printing: Printing,
    /// Manager name to record in metadata.managedFields
    #[arg(long, value_name = "NAME", hide = true)]
    field_manager: Option<String>,
}

#[derive(Debug, Clone, Default, Args)]
pub struct DryRun {
    /// Show what would happen without changing anything. With `server`, the API server also
    /// validates the request
    #[arg(long = "dry-run", value_name = "client|server", num_args = 0..=1, require_equals = true, default_missing_value = "client", value_parser = ["none", "client", "server"])]
    mode: Option<String>,
}

impl DryRun {
    /// Nobody is asked.
    pub fn is_client(&self) -> bool {
        self.mode.as_deref() == Some("client")
    }

    pub fn is_server(&self) -> bool {
        self.mode.as_deref() == Some("server")
    }

    pub fn is_dry(&self) -> bool {
        self.is_client() || self.is_server()
    }

    pub fn suffix(&self) -> &'static str {
        match self.mode.as_deref() {
            Some("client") => " (dry run)",
            Some("server") => " (server dry run)",
            _ => "",
        }
    }
}

impl Writing {
    /// `manager` is who writes if nobody says: kubectl's name, such as `kubectl-set`.
    pub fn writer(&self, manager: &str) -> anyhow::Result<Writer> {
        let manager = self.field_manager.as_deref().unwrap_or(manager);
        let options = WriteOptions {
            dry_run: self.dry_run.is_server(),
            field_manager: manager.to_owned(),
            // As with kubectl, only verbs with `--validate` are strict.
            field_validation: FieldValidation::Warn,
        };
        Ok(Writer { printer: self.printing.printer()?, options, dry_run: self.dry_run.clone() })
    }

    pub fn is_client(&self) -> bool {
        self.dry_run.is_client()
    }

    /// `-o`
    pub fn output(&self) -> Option<&str> {
        self.printing.output.as_deref()
    }

    pub fn is_dry(&self) -> bool {
        self.dry_run.is_dry()
    }
}

#[derive(Debug, Clone, Args)]
pub struct Validation {
    /// How to treat unknown or duplicate fields: strict, warn or ignore
    #[arg(long = "validate", value_name = "LEVEL", default_value = "strict", num_args = 0..=1, require_equals = true, default_missing_value = "strict", hide = true)]
    level: String,
}

impl Validation {
    pub fn level(&self) -> anyhow::Result<FieldValidation> {
        match self.level.as_str() {
            "strict" | "true" => Ok(FieldValidation::Strict),
            "warn" => Ok(FieldValidation::Warn),
            "ignore" | "false" => Ok(FieldValidation::Ignore),
            other => anyhow::bail!(
                "invalid - validate option {other:?}; must be one of: strict (or true), warn, ignore (or false)"
            ),
        }
    }
}

/// Writes, or only shows what would be written.
#[derive(Debug)]
pub struct Writer {
    pub printer: Printer,
    pub options: WriteOptions,
    pub dry_run: DryRun,
}

impl Writer {
    /// `deployment.apps/web WHAT`, or the object as `-o` says.
    pub fn report(&self, info: &ResourceInfo, object: &Value, what: &str) -> anyhow::Result<()> {
        self.printer.report(info, object, &format!("{what}{}", self.dry_run.suffix()))
    }

    /// The object as the server made it, or as it was given.
    pub async fn create(
        &self,
        session: &Session,
        target: &Target,
        object: Value,
    ) -> Result<Value, Status> {
        if self.dry_run.is_client() {
            return Ok(object);
        }
        let place = Target { name: String::new(), ..target.clone() };
        let made = session.api.create(&place, create_body(object), &self.options).await?;
        parsed(&told(made))
    }

    /// Makes `before` what `after` is, by the smallest patch; `None`: it is so already.
    pub async fn change(
        &self,
        session: &Session,
        info: &ResourceInfo,
        target: &Target,
        (before, after): (&Value, &Value),
    ) -> anyhow::Result<Option<Value>> {
        match difference(info, before, after) {
            None => Ok(None),
            Some(_) if self.dry_run.is_client() => Ok(Some(after.clone())),
            Some(patch) => self.patch(session, target, patch).await.map(Some),
        }
    }

    pub async fn patch(
        &self,
        session: &Session,
        target: &Target,
        patch: Patch,
    ) -> anyhow::Result<Value> {
        let patched = session.api.patch(target, patch, &self.options).await;
        parsed(&patched.map(told).map_err(explain)?).map_err(explain)
    }
}

/// The patch that turns `before` into `after`, or `None` if they are equal.
pub fn difference(info: &ResourceInfo, before: &Value, after: &Value) -> Option<Patch> {
    match patch(info, before, after, before)? {
        // Apply reads null as "absent", which would delete the null fields of a custom object.
        Patch::Merge(_) => merge_patch(before, after).map(|patch| Patch::Merge(body(&patch))),
        strategic => Some(strategic),
    }
}

fn merge_patch(before: &Value, after: &Value) -> Option<Value> {
    let (Value::Object(old), Value::Object(new)) = (before, after) else {
        return (before != after).then(|| after.clone());
    };
    let removed =
        old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null));
    let changed = new
        .iter()
        .filter_map(|(key, value)| Some((key.clone(), merge_patch(&before[key], value)?)));
    let patch: Map<String, Value> = removed.chain(changed).collect();
    (!patch.is_empty()).then(|| patch.into())
}

/// The body of a create request. An exported manifest has a resourceVersion, which servers reject.
pub fn create_body(mut object: Value) -> Bytes {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    Bytes::from(object.to_string())
}

fn parsed(object: &Arc<Object>) -> Result<Value, Status> {
    object.parse().map_err(Status::internal)
}
