//! ClusterRoleBindings: whom a ClusterRole is given to everywhere.

use serde_json::Value;

use super::role_binding::{self, ROLE_REF, SUBJECT, bound};
use crate::builtin::shared::meta::{NameRule, OBJECT_META};
use crate::field_table::tables;
use crate::rules::Rules;
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CLUSTER_ROLE_BINDINGS,
    kind: "ClusterRoleBinding",
    singular: "clusterrolebinding",
    namespaced: false,
    fields: &CLUSTER_ROLE_BINDING,
    columns: &role_binding::COLUMNS,
    defaults: role_binding::defaults,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    name: NameRule::PathSegment,
    validate,
    validate_change: role_binding::validate_change,
    ..Rules::DEFAULT
};

tables! {
    /// Grants a ClusterRole to users, groups and service accounts across the whole cluster.
    static CLUSTER_ROLE_BINDING = "ClusterRoleBinding" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Users, groups and service accounts that get the role.
        2: objects("subjects", &SUBJECT),
        /// ClusterRole to grant. Immutable.
        3: object("roleRef", &ROLE_REF).required(),
    }
}

pub(crate) fn validate(binding: &Value) -> Vec<FieldError> {
    bound(binding, false, &["ClusterRole"])
}
