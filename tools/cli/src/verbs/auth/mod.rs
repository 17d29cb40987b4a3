//! `auth can-i` and `auth whoami`: what the cluster thinks of who asks; `auth reconcile`.

mod reconcile;

use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use skiff_client::{Target, WriteOptions};
use skiff_proto::Resource;

use crate::connect::{Session, explain, told};
use crate::out::{out, outln};
use crate::output::{Printer, Printing};
use crate::{rules, table};

#[derive(Debug, Subcommand)]
pub enum Auth {
    /// Check whether you are allowed to perform an action
    #[command(name = "can-i")]
    CanI(CanI),
    /// Create RBAC objects from manifests, or add their missing rules and subjects
    Reconcile(reconcile::Reconcile),
    /// Show the user and groups that you are authenticated as
    Whoami {
        #[command(flatten)]
        printing: Printing,
    },
}

#[derive(Debug, Args)]
pub struct CanI {
    /// A verb followed by TYPE, TYPE/NAME or a URL path, such as `list pods` or `get /metrics`
    #[arg(value_name = "ACTION")]
    words: Vec<String>,
    /// Subresource to check, such as log, scale or exec
    #[arg(long, default_value = "", value_name = "NAME")]
    subresource: String,
    /// List everything that you are allowed to do in the namespace
    #[arg(long, conflicts_with = "words")]
    list: bool,
    /// Check the action across all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Print nothing, and report the result in the exit code
    #[arg(short, long)]
    quiet: bool,
    /// With --list, do not print the header line
    #[arg(long)]
    no_headers: bool,
}

impl Auth {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        match self {
            Self::CanI(asked) if asked.list => rules(session, !asked.no_headers).await,
            Self::CanI(asked) => asked.run(session).await,
            Self::Reconcile(verb) => verb.run(session).await,
            Self::Whoami { printing } => whoami(session, &printing.printer()?).await,
        }
    }
}

async fn ask(
    session: &Session,
    group: &'static str,
    kind: &str,
    spec: Value,
) -> anyhow::Result<Value> {
    let api_version = format!("{group}/v1");
    let mut question = json!({"apiVersion": api_version, "kind": kind});
    if !spec.is_null() {
        question["spec"] = spec;
    }
    let plural = format!("{}s", kind.to_lowercase());
    let resource = Resource { plural: plural.into(), ..Resource::new(group, "v1", "") };
    let json = Bytes::from(question.to_string());
    let options = WriteOptions::default();
    let answered = session.api.create(&Target::all(&resource, ""), json, &options).await;
    let answer: Value = told(answered.map_err(explain)?).parse()?;
    Ok(answer["status"].clone())
}

const AUTHORIZATION: &str = "authorization.k8s.io";

impl CanI {
    async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let [verb, what] = self.words.as_slice() else {
            anyhow::bail!(
                "you must specify two arguments: verb resource or verb resource/resourceName"
            );
        };
        let spec = if what.starts_with('/') {
            json!({"nonResourceAttributes": {"verb": verb, "path": what}})
        } else {
            let (kind, name) = what.split_once('/').unwrap_or((what, ""));
            // A resource that is not served can be asked for as well.
            let found = session.catalog.find(kind).ok();
            let (plural, group) = kind.split_once('.').unwrap_or((kind, ""));
            let (plural, group) = found
                .map_or((plural, group), |info| (&*info.resource.plural, &*info.resource.group));
            let namespaced = found.is_none_or(|info| info.namespaced) && !self.all_namespaces;
            json!({"resourceAttributes": {
                "verb": verb, "group": group, "resource": plural, "name": name,
                "subresource": self.subresource,
                "namespace": if namespaced { session.namespace.as_str() } else { "" },
            }})
        };
        let status = ask(session, AUTHORIZATION, "SelfSubjectAccessReview", spec).await?;
        let allowed = status["allowed"] == true;
        if !self.quiet {
            match status["reason"].as_str().unwrap_or("") {
                _ if allowed => outln!("yes"),
                "" => outln!("no"),
                why => outln!("no - {why}"),
            }
        }
        Ok(i32::from(!allowed))
    }
}

async fn rules(session: &Session, headers: bool) -> anyhow::Result<i32> {
    let spec = json!({"namespace": session.namespace});
    let status = ask(session, AUTHORIZATION, "SelfSubjectRulesReview", spec).await?;
    out!("{}", rule_table(&status, headers));
    Ok(0)
}

/// One line for each thing, as kubectl has it.
fn rule_table(status: &Value, headers: bool) -> String {
    let list = |key: &str| status[key].as_array().cloned().unwrap_or_default();
    let all = [list("resourceRules"), list("nonResourceRules")].concat();
    table::layout(&rules::HEADER, &rules::rows(&Value::Array(all)), headers)
}

/// Whether the server says that the user may not do this to an object.
pub async fn is_denied(session: &Session, verb: &str, target: &Target) -> bool {
    let Target { resource, namespace, name, subresource } = target;
    let spec = json!({"resourceAttributes": {"verb": verb, "group": resource.group,
        "resource": resource.plural, "subresource": subresource, "namespace": namespace, "name": name}});
    let status = ask(session, AUTHORIZATION, "SelfSubjectAccessReview", spec).await;
    status.is_ok_and(|status| status["allowed"] != true)
}

async fn whoami(session: &Session, printer: &Printer) -> anyhow::Result<i32> {
    let status = ask(session, "authentication.k8s.io", "SelfSubjectReview", Value::Null).await?;
    if let Some(format) = &printer.format {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview",
            "metadata": {"creationTimestamp": null}, "status": status});
        return printer.document(format, review).map(|()| 0);
    }
    let user = &status["userInfo"];
    let shown = |value: &Value| match value {
        Value::Array(list) => {
            let list: Vec<&str> = list.iter().filter_map(Value::as_str).collect();
            format!("[{}]", list.join(" "))
        }
        value => value.as_str().unwrap_or("").to_owned(),
    };
    let mut rows = Vec::new();
    for (title, key) in [("Username", "username"), ("UID", "uid"), ("Groups", "groups")] {
        let value = shown(&user[key]);
        if !value.is_empty() {
            rows.push(vec![title.to_owned(), value]);
        }
    }
    for (key, value) in user["extra"].as_object().into_iter().flatten() {
        rows.push(vec![format!("Extra: {key}"), shown(value)]);
    }
    out!("{}", table::layout(&["ATTRIBUTE", "VALUE"], &rows, true));
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_resource_has_a_line() {
        let status = json!({
            "resourceRules": [{"verbs": ["get", "list"], "apiGroups": ["", "apps"],
                               "resources": ["pods"], "resourceNames": ["web"]}],
            "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz"]}],
        });
        assert_eq!(
            rule_table(&status, true),
            "Resources   Non-Resource URLs   Resource Names   Verbs\n\
             pods        []                  [web]            [get list]\n\
             pods.apps   []                  [web]            [get list]\n\
             \x20           [/healthz]          []               [get]\n"
        );
        let all = json!({
            "resourceRules": [{"verbs": ["create"], "apiGroups": [""], "resources": ["pods"]},
                              {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        });
        let lines =
            ["*.*    []    []    [*]", "       [*]   []    [*]", "pods   []    []    [create]"];
        assert_eq!(rule_table(&all, false).lines().collect::<Vec<_>>(), lines);
    }
}
