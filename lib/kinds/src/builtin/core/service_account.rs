//! ServiceAccounts: who a pod is.

use serde_json::Value;

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::references::{LOCAL_OBJECT_REFERENCE, OBJECT_REFERENCE};
use crate::field_table::tables;
use crate::rules::Rules;
use crate::{DefaultRoles, Kind, columns};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::SERVICE_ACCOUNTS,
    kind: "ServiceAccount",
    singular: "serviceaccount",
    short_names: &["sa"],
    namespaced: true,
    subresources: &["token"],
    fields: &SERVICE_ACCOUNT,
    columns: &columns::NAME_AND_AGE,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { warnings, ..Rules::DEFAULT };

fn warnings(account: &Value, old: Option<&Value>) -> Vec<String> {
    const KEY: &str = "kubernetes.io/enforce-mountable-secrets";
    let has_annotation = |account: &Value| account["metadata"]["annotations"].get(KEY).is_some();
    if !has_annotation(account) || old.is_some_and(has_annotation) {
        return Vec::new();
    }
    vec![format!(
        "metadata.annotations[{KEY}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
    )]
}

tables! {
    /// An identity that pods use to authenticate to the API server.
    pub(crate) static SERVICE_ACCOUNT = "ServiceAccount" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Secrets associated with the account. The list does not restrict what its pods can mount.
        2: objects("secrets", &OBJECT_REFERENCE).keyed(&["name"]).merge("name"),
        /// Registry credentials for pods that use this account and list none of their own.
        3: objects("imagePullSecrets", &LOCAL_OBJECT_REFERENCE),
        /// Whether pods get an API token mounted. Defaults to true, and a pod can override it.
        4: boolean("automountServiceAccountToken").pointer(),
    }
}
