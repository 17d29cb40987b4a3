//! ServiceAccounts: who a pod is.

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

static RULES: Rules = Rules { ..Rules::DEFAULT };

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
