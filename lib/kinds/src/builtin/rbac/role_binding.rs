//! RoleBindings: whom a role is given to in one namespace.

use serde_json::{Value, json};
use skiff_proto::value::items;

use crate::builtin::shared::meta::{NameRule, OBJECT_META};
use crate::builtin::shared::names::{path_segment, subdomain};
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::ROLE_BINDINGS,
    kind: "RoleBinding",
    singular: "rolebinding",
    namespaced: true,
    fields: &ROLE_BINDING,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::Admin,
    ..Kind::DEFAULT
};

static RULES: Rules =
    Rules { name: NameRule::PathSegment, validate, validate_change, ..Rules::DEFAULT };

tables! {
    /// Grants a Role or ClusterRole to users, groups and service accounts within one namespace.
    static ROLE_BINDING = "RoleBinding" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Users, groups and service accounts that get the role.
        2: objects("subjects", &SUBJECT),
        /// Role in this namespace, or ClusterRole, to grant. Immutable.
        3: object("roleRef", &ROLE_REF).required(),
    }

    /// A user, group or service account in a binding.
    pub(crate) static SUBJECT = "Subject".atomic() {
        /// User, Group or ServiceAccount.
        1: string("kind").required(),
        /// Defaults to rbac.authorization.k8s.io for users and groups. Empty for service accounts.
        2: string("apiGroup"),
        /// Name of the user, group or service account.
        3: string("name").required(),
        /// Namespace of a service account. In a RoleBinding, defaults to the binding's namespace.
        4: string("namespace"),
    }

    /// Identifies the role that a binding grants.
    pub(crate) static ROLE_REF = "RoleRef".atomic() {
        /// Always rbac.authorization.k8s.io.
        1: string("apiGroup").required(),
        /// Role or ClusterRole.
        2: string("kind").required(),
        /// Name of the role.
        3: string("name").required(),
    }
}

/// The group of its kinds, and the only one that roles and users are of.
const GROUP: &str = "rbac.authorization.k8s.io";

fn validate(binding: &Value) -> Vec<FieldError> {
    bound(binding, true, &["Role", "ClusterRole"])
}

pub(crate) fn bound(binding: &Value, namespaced: bool, roles: &[&str]) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (root, role) = (Path::ROOT, &binding["roleRef"]);
    let path = root.field("roleRef");
    errors.one_of(&path.field("apiGroup"), text(role, "apiGroup"), &[GROUP]);
    errors.one_of(&path.field("kind"), text(role, "kind"), roles);
    match text(role, "name") {
        "" => errors.required(&path.field("name"), ""),
        name => errors.faults(&path.field("name"), name, path_segment(name)),
    }
    let path = root.field("subjects");
    for (at, subject) in list(binding, "subjects").iter().enumerate() {
        self::subject(&mut errors, &path.index(at), subject, namespaced);
    }
    errors.into_vec()
}

fn subject(errors: &mut Errors, path: &Path<'_>, subject: &Value, namespaced: bool) {
    let (name, group) = (text(subject, "name"), text(subject, "apiGroup"));
    if name.is_empty() {
        errors.required(&path.field("name"), "");
    }
    match text(subject, "kind") {
        "ServiceAccount" => {
            if !name.is_empty() {
                errors.faults(&path.field("name"), name, subdomain(name));
            }
            errors.one_of(&path.field("apiGroup"), group, &[""]);
            if !namespaced && text(subject, "namespace").is_empty() {
                errors.required(&path.field("namespace"), "");
            }
        }
        "User" | "Group" => errors.one_of(&path.field("apiGroup"), group, &[GROUP]),
        kind => {
            errors.not_supported(&path.field("kind"), kind, &["ServiceAccount", "User", "Group"]);
        }
    }
}

pub(crate) fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if new["roleRef"] != old["roleRef"] {
        let root = Path::ROOT;
        errors.invalid(&root.field("roleRef"), new["roleRef"].clone(), "cannot change roleRef");
    }
    errors.into_vec()
}

/// Whoever leaves the group out means the only one there is.
pub(crate) fn defaults(binding: &mut Value) {
    let fill = |object: &mut Value| {
        if text(object, "apiGroup").is_empty()
            && let Some(object) = object.as_object_mut()
        {
            object.insert("apiGroup".to_owned(), json!(GROUP));
        }
    };
    if let Some(binding) = binding.as_object_mut() {
        fill(binding.entry("roleRef").or_insert_with(|| json!({"kind": "", "name": ""})));
    }
    let subjects = binding.get_mut("subjects").and_then(Value::as_array_mut);
    let people = |subject: &&mut Value| matches!(text(subject, "kind"), "User" | "Group");
    subjects.into_iter().flatten().filter(people).for_each(fill);
}

pub(crate) static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Role", "Role that the binding grants."),
        Column::AGE,
        Column::text("Users", "Users in the binding").wide(),
        Column::text("Groups", "Groups in the binding").wide(),
        Column::text("ServiceAccounts", "ServiceAccounts in the binding").wide(),
    ],
    cells: |o, now| {
        let role = &o["roleRef"];
        vec![
            name(o),
            format!("{}/{}", text(role, "kind"), text(role, "name")).into(),
            age(o, now),
            subjects(o, "User").into(),
            subjects(o, "Group").into(),
            subjects(o, "ServiceAccount").into(),
        ]
    },
};

/// `alice, bob`; a service account with its namespace.
fn subjects(binding: &Value, kind: &str) -> String {
    let named = items(&binding["subjects"]).iter().filter(|subject| subject["kind"] == kind);
    let names = named.map(|subject| match text(subject, "namespace") {
        namespace if kind == "ServiceAccount" => format!("{namespace}/{}", text(subject, "name")),
        _ => text(subject, "name").to_owned(),
    });
    names.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::rbac::{cluster_role, cluster_role_binding, role};

    fn shown(errors: Vec<FieldError>) -> Vec<String> {
        errors.into_iter().map(|e| format!("{}: {}", e.field, e.message)).collect()
    }

    #[test]
    fn a_rule_is_about_resources_or_about_paths() {
        let bad = json!({"rules": [
            {"verbs": [], "apiGroups": [""], "resources": ["pods"]},
            {"verbs": ["get"]},
            {"verbs": ["get"], "nonResourceURLs": ["/x"], "resources": ["pods"]},
        ]});
        assert_eq!(
            shown(role::validate(&bad)),
            [
                "rules[0].verbs: Required value: verbs must contain at least one value",
                "rules[1].apiGroups: Required value: resource rules must supply at least one api group",
                "rules[1].resources: Required value: resource rules must supply at least one resource",
                r#"rules[2].nonResourceURLs: Invalid value: ["/x"]: namespaced rules cannot apply to non-resource URLs"#,
                r#"rules[2].nonResourceURLs: Invalid value: ["/x"]: rules cannot apply to both regular resources and non-resource URLs"#,
            ]
        );
        assert_eq!(shown(cluster_role::validate(&json!({"aggregationRule": {}}))).len(), 1);
    }

    #[test]
    fn a_binding_names_a_role_and_people() {
        let mut binding = json!({
            "roleRef": {"kind": "ClusterRole", "name": "view"},
            "subjects": [
                {"kind": "User", "name": "jane"},
                {"kind": "ServiceAccount", "name": "bot"},
                {"kind": "Robot", "name": "r"},
            ],
        });
        defaults(&mut binding);
        let odd = r#"subjects[2].kind: Unsupported value: "Robot": supported values: "ServiceAccount", "User", "Group""#;
        assert_eq!(shown(validate(&binding)), [odd]);
        let lost = "subjects[1].namespace: Required value";
        assert_eq!(shown(cluster_role_binding::validate(&binding)), [lost, odd]);
        let mut other = binding.clone();
        other["roleRef"]["name"] = json!("edit");
        assert_eq!(validate_change(&binding, &binding), []);
        assert!(shown(validate_change(&other, &binding))[0].ends_with("cannot change roleRef"));
    }
}
