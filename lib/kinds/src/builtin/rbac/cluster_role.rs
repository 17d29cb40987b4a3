//! ClusterRoles: what may be done everywhere, or in a namespace where a RoleBinding gives it.

use serde_json::Value;

use super::role::{POLICY_RULE, rules};
use crate::builtin::shared::meta::{NameRule, OBJECT_META};
use crate::builtin::shared::selector;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list};
use crate::{DefaultRoles, FieldError, Kind, columns};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CLUSTER_ROLES,
    kind: "ClusterRole",
    singular: "clusterrole",
    namespaced: false,
    fields: &CLUSTER_ROLE,
    columns: &columns::NAME_AND_CREATED_AT,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { name: NameRule::PathSegment, validate, ..Rules::DEFAULT };

tables! {
    /// A set of permissions that a ClusterRoleBinding grants cluster-wide, or a RoleBinding in one
    /// namespace.
    static CLUSTER_ROLE = "ClusterRole" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Allowed operations. Rules are additive, and there are no deny rules.
        2: objects("rules", &POLICY_RULE).always(),
        /// Builds rules from other ClusterRoles. If it is set, a controller overwrites rules.
        3: object("aggregationRule", &AGGREGATION_RULE),
    }

    /// Selects ClusterRoles whose rules are combined.
    static AGGREGATION_RULE = "AggregationRule" {
        /// A ClusterRole is included if it matches any of these selectors.
        1: objects("clusterRoleSelectors", &LABEL_SELECTOR),
    }
}

pub(crate) fn validate(role: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    rules(&mut errors, role, false);
    if let Some(aggregation) = role.get("aggregationRule") {
        let root = Path::ROOT;
        let path = root.field("aggregationRule");
        let path = path.field("clusterRoleSelectors");
        let selectors = list(aggregation, "clusterRoleSelectors");
        if selectors.is_empty() {
            let why = "at least one clusterRoleSelector required if aggregationRule is non-nil";
            errors.required(&path, why);
        }
        for (at, selector) in selectors.iter().enumerate() {
            selector::validate(&mut errors, &path.index(at), selector);
            if selector::compile(selector).is_none() {
                errors.invalid(&path.index(at), Value::Null, "invalid label selector.");
            }
        }
    }
    errors.into_vec()
}
