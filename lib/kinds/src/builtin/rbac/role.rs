//! Roles: what may be done in one namespace.

use serde_json::Value;

use crate::builtin::shared::meta::{NameRule, OBJECT_META};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list};
use crate::{DefaultRoles, FieldError, Kind, columns};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::ROLES,
    kind: "Role",
    singular: "role",
    namespaced: true,
    fields: &ROLE,
    columns: &columns::NAME_AND_CREATED_AT,
    rules: &RULES,
    default_roles: DefaultRoles::Admin,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { name: NameRule::PathSegment, validate, ..Rules::DEFAULT };

tables! {
    /// A set of permissions within one namespace. A RoleBinding grants it.
    static ROLE = "Role" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Allowed operations. Rules are additive, and there are no deny rules.
        2: objects("rules", &POLICY_RULE).always(),
    }

    /// Allows verbs either on API resources or on non-resource URLs.
    pub(crate) static POLICY_RULE = "PolicyRule" {
        /// Allowed verbs, such as get, list, watch, create, update, patch and delete. "*" allows
        /// all.
        1: strings("verbs").required(),
        /// API groups of the resources. "" is the core group, and "*" matches all.
        2: strings("apiGroups"),
        /// Plural resource names, such as pods, or subresources, such as pods/log. "*" matches all.
        3: strings("resources"),
        /// Restricts the rule to objects with these names. Empty allows any name.
        4: strings("resourceNames"),
        /// URL paths, such as /healthz. A trailing * matches any suffix. Effective only through a
        /// ClusterRoleBinding.
        5: strings("nonResourceURLs"),
    }
}

pub(crate) fn validate(role: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    rules(&mut errors, role, true);
    errors.into_vec()
}

pub(crate) fn rules(errors: &mut Errors, role: &Value, namespaced: bool) {
    let root = Path::ROOT;
    let path = root.field("rules");
    for (at, rule) in list(role, "rules").iter().enumerate() {
        policy_rule(errors, &path.index(at), rule, namespaced);
    }
}

fn policy_rule(errors: &mut Errors, path: &Path<'_>, rule: &Value, namespaced: bool) {
    let has = |field| !list(rule, field).is_empty();
    if !has("verbs") {
        errors.required(&path.field("verbs"), "verbs must contain at least one value");
    }
    if has("nonResourceURLs") {
        let (path, urls) = (path.field("nonResourceURLs"), &rule["nonResourceURLs"]);
        if namespaced {
            let why = "namespaced rules cannot apply to non-resource URLs";
            errors.invalid(&path, urls.clone(), why);
        }
        if has("apiGroups") || has("resources") || has("resourceNames") {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            errors.invalid(&path, urls.clone(), why);
        }
        return;
    }
    for (field, why) in [
        ("apiGroups", "resource rules must supply at least one api group"),
        ("resources", "resource rules must supply at least one resource"),
    ] {
        if !has(field) {
            errors.required(&path.field(field), why);
        }
    }
}
