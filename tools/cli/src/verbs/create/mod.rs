//! `create -f`, and the short forms such as `create configmap`.

mod access;
mod quotas;
mod secrets;
mod services;
mod sources;
mod token;
mod typed;
mod workloads;

use clap::{Args, Subcommand};
use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::ResourceInfo;
use skiff_proto::Selector;

use access::{Allowed, Whom, Wider};
use sources::Sources;
use token::Token;
pub use typed::complete;

use super::apply::{Recording, explain_for, locate, prefixed};
use super::files::Files;
use super::together;
use super::writing::{Validation, Writer, Writing};
use super::{edit, raw};
use crate::connect::{Session, explain};
use crate::editor::Editing;
use crate::kustomize;
use crate::manifest::{Document, text};
use crate::out::errln;

const MANAGER: &str = "kubectl-create";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Create {
    #[command(subcommand)]
    short: Option<Short>,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    common: Common,
    /// Open the manifest in an editor before creating the objects
    #[arg(long)]
    edit: bool,
    #[command(flatten)]
    editing: Editing,
    /// Create only the objects that match this label selector
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// POST the file to this API path, such as /api/v1/namespaces/a/configmaps
    #[arg(long, value_name = "PATH")]
    raw: Option<String>,
}

#[derive(Debug, Clone, Args)]
struct Common {
    #[command(flatten)]
    writing: Writing,
    #[command(flatten)]
    recording: Recording,
    #[command(flatten)]
    validation: Validation,
}

#[derive(Debug, Subcommand)]
enum Short {
    /// Create a Namespace
    #[command(alias = "ns")]
    Namespace {
        /// Name of the new object
        name: String,
        #[command(flatten)]
        common: Common,
    },
    /// Create a ConfigMap from literal values or files
    #[command(alias = "cm")]
    Configmap {
        /// Name of the new object
        name: String,
        #[command(flatten)]
        sources: Sources,
        /// Append a hash of the content to the name
        #[arg(long)]
        append_hash: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Create a Secret
    #[command(subcommand)]
    Secret(secrets::Secret),
    /// Create a ServiceAccount
    #[command(alias = "sa")]
    Serviceaccount {
        /// Name of the new object
        name: String,
        #[command(flatten)]
        common: Common,
    },
    /// Create a Service
    #[command(subcommand, alias = "svc")]
    Service(services::Service),
    /// Create an Ingress from rules such as shop.example/cart=web:80
    #[command(alias = "ing")]
    Ingress(services::Ingress),
    /// Create a Deployment from an image
    #[command(alias = "deploy")]
    Deployment(workloads::Deployment),
    /// Create a Job from an image or from a CronJob
    Job(workloads::Job),
    /// Create a CronJob from an image and a schedule
    #[command(alias = "cj")]
    Cronjob(workloads::CronJob),
    /// Create a PodDisruptionBudget
    #[command(alias = "pdb")]
    Poddisruptionbudget(workloads::Budget),
    /// Create a ResourceQuota
    #[command(alias = "resourcequota")]
    Quota(quotas::Quota),
    /// Create a PriorityClass
    #[command(alias = "pc")]
    Priorityclass(quotas::PriorityClass),
    /// Create a Role
    Role {
        /// Name of the new object
        name: String,
        #[command(flatten)]
        allowed: Allowed,
        #[command(flatten)]
        common: Common,
    },
    /// Create a ClusterRole
    Clusterrole {
        /// Name of the new object
        name: String,
        #[command(flatten)]
        allowed: Allowed,
        #[command(flatten)]
        wider: Wider,
        #[command(flatten)]
        common: Common,
    },
    /// Grant a Role or ClusterRole in one namespace
    #[command(group = clap::ArgGroup::new("of").required(true))]
    Rolebinding {
        /// Name of the new object
        name: String,
        /// Role to grant
        #[arg(long, group = "of", value_name = "NAME")]
        role: Option<String>,
        /// ClusterRole to grant
        #[arg(long, group = "of", value_name = "NAME")]
        clusterrole: Option<String>,
        #[command(flatten)]
        whom: Whom,
        #[command(flatten)]
        common: Common,
    },
    /// Grant a ClusterRole in the whole cluster
    Clusterrolebinding {
        /// Name of the new object
        name: String,
        /// ClusterRole to grant
        #[arg(long, value_name = "NAME")]
        clusterrole: String,
        #[command(flatten)]
        whom: Whom,
        #[command(flatten)]
        common: Common,
    },
    /// Issue a token for a ServiceAccount
    Token(Token),
}

impl Create {
    /// Whether no server is needed: `--dry-run=client` of a short form.
    pub fn is_offline(&self) -> bool {
        self.short.as_ref().is_some_and(Short::is_offline)
    }

    pub fn is_binding(&self) -> bool {
        matches!(self.short, Some(Short::Rolebinding { .. } | Short::Clusterrolebinding { .. }))
    }

    /// `--raw`: only the path is needed.
    pub fn raw(&self) -> anyhow::Result<Option<raw::Request<'_>>> {
        let Some(path) = &self.raw else { return Ok(None) };
        anyhow::ensure!(!self.edit, "--raw and --edit are mutually exclusive");
        if self.selector.is_some() {
            anyhow::bail!("--raw and --selector (-l) are mutually exclusive");
        }
        raw::refuse_dry_run(self.common.writing.is_dry())?;
        let output = self.common.writing.output();
        raw::Request::with_body("POST", path, &self.files, output).map(Some)
    }

    pub async fn run(self, session: &Session, namespace: Option<&str>) -> anyhow::Result<i32> {
        let (documents, common) = match self.short {
            Some(Short::Token(token)) => return token.run(session).await,
            Some(short) => {
                let (mut object, common) = short.object(session).await?;
                complete(&mut object);
                (vec![Ok(Document { source: String::new(), object })], common)
            }
            None => {
                let selector = Selector::parse(self.selector.as_deref().unwrap_or_default())?;
                let mut read = self.files.read_selected("create", &selector).await?;
                if self.edit {
                    read = edit::documents(read, &self.editing)?;
                }
                (read, self.common)
            }
        };
        let mut writer = common.writing.writer(MANAGER)?;
        writer.options.field_validation = common.validation.level()?;
        let mut failed = false;
        for group in together::groups(documents) {
            let one = |document| one(session, document, namespace, &common, &writer);
            let mut made = together::each(group, one);
            while let Some(made) = made.next().await {
                let done = made.and_then(|(info, made)| writer.report(info, &made, "created"));
                if let Err(error) = done {
                    errln!("{}", prefixed(&error));
                    failed = true;
                }
            }
        }
        Ok(i32::from(failed))
    }
}

async fn one<'a>(
    session: &'a Session,
    mut document: Document,
    flag: Option<&str>,
    common: &Common,
    writer: &Writer,
) -> anyhow::Result<(&'a ResourceInfo, Value)> {
    let (info, target) = locate(session, &document, flag)?;
    let from_file = !document.source.is_empty();
    if info.namespaced && (flag.is_some() || from_file) {
        document.object["metadata"]["namespace"] = json!(target.namespace);
    }
    document.object = common.recording.of(document.object)?;
    let explained = |status| match from_file {
        // Of the command line's own words.
        false => explain_short(&document.object, status),
        true => explain_for("creating", &document, status),
    };
    let made = writer.create(session, &target, document.object.clone()).await;
    Ok((info, made.map_err(explained)?))
}

/// As kubectl has it for its short forms.
fn explain_short(object: &Value, status: skiff_proto::Status) -> anyhow::Error {
    let kind = text(object, &["kind"]).to_lowercase();
    let what = match kind.as_str() {
        _ if status.code == 503 => return explain(status),
        "namespace" | "role" | "clusterrole" => return explain(status),
        "poddisruptionbudget" => "poddisruptionbudgets:".to_owned(),
        "resourcequota" => "quota:".to_owned(),
        "secret" => kind,
        "service" => format!("{} service:", text(object, &["spec", "type"])),
        _ => format!("{kind}:"),
    };
    anyhow::anyhow!("failed to create {what} {}", status.message)
}

impl Short {
    fn is_offline(&self) -> bool {
        // What names other objects has to look them up.
        let common = match self {
            Self::Namespace { common, .. }
            | Self::Configmap { common, .. }
            | Self::Serviceaccount { common, .. }
            | Self::Rolebinding { common, .. }
            | Self::Clusterrolebinding { common, .. } => common,
            Self::Secret(secret) => secret.common(),
            Self::Service(service) => service.common(),
            Self::Ingress(ingress) => ingress.common(),
            Self::Deployment(deployment) => deployment.common(),
            Self::Cronjob(cron_job) => cron_job.common(),
            Self::Job(job) if !job.is_copy() => job.common(),
            Self::Poddisruptionbudget(budget) => budget.common(),
            Self::Quota(quota) => quota.common(),
            Self::Priorityclass(class) => class.common(),
            _ => return false,
        };
        common.writing.is_client()
    }

    async fn object(self, session: &Session) -> anyhow::Result<(Value, Common)> {
        Ok(match self {
            Self::Deployment(deployment) => deployment.object()?,
            Self::Service(service) => service.object()?,
            Self::Ingress(ingress) => ingress.object()?,
            Self::Secret(secret) => secret.object()?,
            Self::Job(job) => job.object(session).await?,
            Self::Cronjob(cron_job) => cron_job.object(),
            Self::Poddisruptionbudget(budget) => budget.object()?,
            Self::Quota(quota) => quota.object()?,
            Self::Priorityclass(class) => class.object(),
            Self::Token(_) => anyhow::bail!("a token is not an API object"),
            Self::Role { name, allowed, common } => {
                (access::role(&session.catalog, &name, &allowed)?, common)
            }
            Self::Clusterrole { name, allowed, wider, common } => {
                (access::cluster_role(&session.catalog, &name, &allowed, &wider)?, common)
            }
            Self::Rolebinding { name, role, clusterrole, whom, common } => {
                let role = match (&role, &clusterrole) {
                    (Some(role), _) => ("Role", role.as_str()),
                    (None, role) => ("ClusterRole", role.as_deref().unwrap_or_default()),
                };
                (access::binding("RoleBinding", &name, role, &whom)?, common)
            }
            Self::Clusterrolebinding { name, clusterrole, whom, common } => {
                let role = ("ClusterRole", clusterrole.as_str());
                (access::binding("ClusterRoleBinding", &name, role, &whom)?, common)
            }
            Self::Namespace { name, common } => (core("Namespace", &name), common),
            Self::Serviceaccount { name, common } => (core("ServiceAccount", &name), common),
            Self::Configmap { name, sources, append_hash, common } => {
                let mut object = core("ConfigMap", &name);
                let data = sources.data(&format!("ConfigMap {name:?}"))?;
                let (data, bytes) = sources::texts_and_bytes(data);
                for (key, map) in [("data", data), ("binaryData", bytes)] {
                    if !map.is_empty() {
                        object[key] = Value::Object(map);
                    }
                }
                if append_hash {
                    let hash = kustomize::suffix(&name, &object);
                    object["metadata"]["name"] = json!(format!("{name}-{hash}"));
                }
                (object, common)
            }
        })
    }
}

fn core(kind: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}})
}

#[cfg(test)]
mod tests;
