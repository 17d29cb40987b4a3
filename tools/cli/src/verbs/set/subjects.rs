//! `set subject`.

use anyhow::bail;
use clap::Args;
use serde_json::{Value, json};

use super::Change;
use crate::connect::Session;
use crate::manifest::text;

const GROUP: &str = "rbac.authorization.k8s.io";

#[derive(Debug, Args)]
pub struct Subject {
    /// Bindings to change, as rolebinding/NAME or clusterrolebinding/NAME
    #[arg(value_name = "RESOURCE")]
    words: Vec<String>,
    /// User to bind. Repeatable
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// Group to bind. Repeatable
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// Service account to bind. Repeatable
    #[arg(long, value_delimiter = ',', value_name = "NAMESPACE:NAME")]
    serviceaccount: Vec<String>,
    #[command(flatten)]
    change: Change,
}

impl Subject {
    pub async fn run(mut self, session: &Session) -> anyhow::Result<i32> {
        for names in [&mut self.user, &mut self.group, &mut self.serviceaccount] {
            names.sort_unstable();
            names.dedup();
        }
        let person =
            |kind: &str, name: &String| json!({"apiGroup": GROUP, "kind": kind, "name": name});
        let mut subjects: Vec<Value> = self.user.iter().map(|name| person("User", name)).collect();
        subjects.extend(self.group.iter().map(|name| person("Group", name)));
        for account in &self.serviceaccount {
            let (namespace, name) = match account.split(':').collect::<Vec<_>>()[..] {
                ["", name] if !name.is_empty() => (session.namespace.as_str(), name),
                [namespace, name] if !name.is_empty() => (namespace, name),
                _ => bail!("serviceaccount must be <namespace>:<name>"),
            };
            subjects.push(json!({"kind": "ServiceAccount", "namespace": namespace, "name": name}));
        }
        let omits_namespace = self.serviceaccount.iter().any(|account| account.starts_with(':'));
        if subjects.is_empty() {
            bail!("you must specify at least one value of user, group or serviceaccount");
        }
        let edit = |object: &mut Value| {
            if !text(object, &["kind"]).ends_with("RoleBinding") {
                bail!("setting subjects is only supported for RoleBinding/ClusterRoleBinding");
            }
            if omits_namespace && object["kind"] == "ClusterRoleBinding" {
                bail!("serviceaccount must be <namespace>:<name>, namespace must be specified");
            }
            let mut now = object["subjects"].as_array().cloned().unwrap_or_default();
            now.extend(
                subjects.iter().filter(|new| !now.contains(new)).cloned().collect::<Vec<_>>(),
            );
            object["subjects"] = now.into();
            Ok(())
        };
        self.change.run(session, &self.words, "subjects updated", edit).await
    }
}
