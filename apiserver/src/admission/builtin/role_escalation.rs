//! Nobody gives away what they do not have: whoever writes a role, or binds one, must be allowed
//! all that it allows, or must hold the verbs `escalate` or `bind` for it. Texts are upstream's.

use serde_json::Value;
use skiff_proto::model::{PolicyRule, Role, RoleBinding};
use skiff_proto::resource::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES};
use skiff_proto::{Model, Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::{AdmissionRequest, Operation};
use crate::authn::MASTERS;
use crate::authz::{Attributes, Request};
use crate::storage::key;

pub struct Escalation;

impl BuiltinPlugin for Escalation {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        let resources = [&ROLES, &CLUSTER_ROLES, &ROLE_BINDINGS, &CLUSTER_ROLE_BINDINGS];
        phase == Phase::Validate
            && request.operation != Operation::Delete
            && resources.contains(&request.resource)
            && !request.user().in_group(MASTERS)
    }

    fn validate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        if [&ROLES, &CLUSTER_ROLES].into_iter().any(|kind| request.is_for(kind)) {
            return role(env, request, object);
        }
        binding(env, request, object)
    }
}

/// Whether `keys` say what they did before.
fn same(request: &AdmissionRequest<'_>, object: &Value, keys: &[&str]) -> bool {
    request.old.is_some_and(|old| keys.iter().all(|key| old.get(*key) == object.get(*key)))
}

fn role(env: &Env, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
    // By its labels other roles gather what it allows.
    let labels = |object: &Value| object.pointer("/metadata/labels").cloned();
    let as_before = same(request, object, &["rules", "aggregationRule"])
        && request.old.map(labels) == Some(labels(object));
    if as_before || may(env, request, "escalate", request.resource, request.name) {
        return Ok(());
    }
    let role = Role::from_value(object).map_err(Status::internal)?;
    let gathered = request.old.is_some_and(|old| old.get("aggregationRule").is_some());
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
        if env.rbac.escalation(request.user(), "", &everything).is_some() {
            let why = "must have cluster-admin privileges to use the aggregationRule";
            return Err(request.forbidden(why));
        }
    }
    held(env, request, &role.rules)
}

fn binding(env: &Env, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
    if same(request, object, &["roleRef", "subjects"]) {
        return Ok(());
    }
    let binding = RoleBinding::from_value(object).map_err(Status::internal)?;
    let name = binding.role_ref.name;
    let (resource, path) = match binding.role_ref.kind.as_str() {
        "Role" => (ROLES, key::path(request.namespace, &name)),
        _ => (CLUSTER_ROLES, name.clone()),
    };
    if may(env, request, "bind", &resource, &name) {
        return Ok(());
    }
    let rules = env.rbac.read().rules_in(&path);
    match rules {
        Ok(rules) => held(env, request, &rules),
        Err(_) => Err(Status::not_found(&resource, &name)),
    }
}

fn may(
    env: &Env,
    request: &AdmissionRequest<'_>,
    verb: &str,
    resource: &Resource,
    name: &str,
) -> bool {
    let namespace = request.namespace;
    let attributes = Attributes { namespace, name, ..Attributes::of(verb, resource) };
    env.cluster.authorize(request.user(), &Request::Resource(attributes)).allows()
}

fn held(env: &Env, request: &AdmissionRequest<'_>, rules: &[PolicyRule]) -> Result<(), Status> {
    match env.rbac.escalation(request.user(), request.namespace, rules) {
        None => Ok(()),
        Some(why) => Err(request.forbidden(&why)),
    }
}
