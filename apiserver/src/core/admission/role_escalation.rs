//! Nobody gives away what they do not have: whoever writes a role, or binds one, must be allowed
//! all that it allows, or must hold the verbs `escalate` or `bind` for it. Texts are upstream's.

use serde_json::Value;
use skiff_proto::model::{PolicyRule, Role, RoleBinding};
use skiff_proto::resource::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES};
use skiff_proto::{Model, Resource, Status};

use super::{Asked, Operation, Plugin};
use crate::authn::MASTERS;
use crate::authz::{Attributes, Request};
use crate::core::Core;
use crate::storage::key;

pub struct Escalation;

impl Plugin for Escalation {
    fn validate(&self, core: &Core, asked: &Asked<'_>, object: &Value) -> Result<(), Status> {
        if asked.operation == Operation::Delete || asked.by.in_group(MASTERS) {
            return Ok(());
        }
        if [&ROLES, &CLUSTER_ROLES].into_iter().any(|kind| asked.is_about(kind)) {
            return role(core, asked, object);
        }
        if [&ROLE_BINDINGS, &CLUSTER_ROLE_BINDINGS].into_iter().any(|kind| asked.is_about(kind)) {
            return binding(core, asked, object);
        }
        Ok(())
    }
}

/// Whether `keys` say what they did before.
fn same(asked: &Asked<'_>, object: &Value, keys: &[&str]) -> bool {
    asked.old.is_some_and(|old| keys.iter().all(|key| old.get(*key) == object.get(*key)))
}

fn role(core: &Core, asked: &Asked<'_>, object: &Value) -> Result<(), Status> {
    // By its labels other roles gather what it allows.
    let labels = |object: &Value| object.pointer("/metadata/labels").cloned();
    let as_before = same(asked, object, &["rules", "aggregationRule"])
        && asked.old.map(labels) == Some(labels(object));
    if as_before || may(core, asked, "escalate", asked.target.kind.resource(), asked.target.name) {
        return Ok(());
    }
    let role = Role::from_value(object).map_err(Status::internal)?;
    let gathered = asked.old.is_some_and(|old| old.get("aggregationRule").is_some());
    if role.aggregation_rule.is_some() || gathered {
        // It may gather anything.
        let all = |urls: &[&str], rest: &[&str]| PolicyRule {
            verbs: vec!["*".into()],
            api_groups: rest.iter().map(|all| (*all).to_owned()).collect(),
            resources: rest.iter().map(|all| (*all).to_owned()).collect(),
            non_resource_urls: urls.iter().map(|all| (*all).to_owned()).collect(),
            ..PolicyRule::default()
        };
        let everything = [all(&[], &["*"]), all(&["*"], &[])];
        if core.rbac.escalation(asked.by, "", &everything).is_some() {
            let why = "must have cluster-admin privileges to use the aggregationRule";
            return Err(asked.forbidden(why));
        }
    }
    held(core, asked, &role.rules)
}

fn binding(core: &Core, asked: &Asked<'_>, object: &Value) -> Result<(), Status> {
    if same(asked, object, &["roleRef", "subjects"]) {
        return Ok(());
    }
    let binding = RoleBinding::from_value(object).map_err(Status::internal)?;
    let name = binding.role_ref.name;
    let (resource, path) = match binding.role_ref.kind.as_str() {
        "Role" => (ROLES, key::path(asked.target.namespace, &name)),
        _ => (CLUSTER_ROLES, name.clone()),
    };
    if may(core, asked, "bind", &resource, &name) {
        return Ok(());
    }
    let rules = core.rbac.read().rules_in(&path);
    match rules {
        Ok(rules) => held(core, asked, &rules),
        Err(_) => Err(Status::not_found(&resource, &name)),
    }
}

fn may(core: &Core, asked: &Asked<'_>, verb: &str, resource: &Resource, name: &str) -> bool {
    let namespace = asked.target.namespace;
    let attributes = Attributes { namespace, name, ..Attributes::of(verb, resource) };
    core.authorizers.decide(asked.by, &Request::Resource(attributes)).allows()
}

fn held(core: &Core, asked: &Asked<'_>, rules: &[PolicyRule]) -> Result<(), Status> {
    match core.rbac.escalation(asked.by, asked.target.namespace, rules) {
        None => Ok(()),
        Some(why) => Err(asked.forbidden(&why)),
    }
}
