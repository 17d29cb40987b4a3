//! Keeps policies and bindings compiled, and selects those that apply to a request.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use serde_json::Value;
use skiff_kinds::builtin::admissionregistration::policy::compiler::Compiler;
use skiff_kinds::builtin::admissionregistration::policy::{
    MUTATING_BINDINGS, MUTATING_POLICIES, VALIDATING_BINDINGS, VALIDATING_POLICIES, find_param_kind,
};
use skiff_kinds::validation::{list, text};
use skiff_proto::{Object, Resource, Status};

use super::params::{ParamError, ParamRef};
use crate::admission::matcher::{Condition, Match, Matcher};
use crate::admission::matching::find_match;
use crate::admission::{AdmissionRequest, Cluster, Informer};

/// A broken policy must remain fixable.
const EXEMPT_RESOURCES: &[Resource] =
    &[VALIDATING_POLICIES, VALIDATING_BINDINGS, MUTATING_POLICIES, MUTATING_BINDINGS];
/// They hold only reviews, which other components need in order to serve any request.
const EXEMPT_GROUPS: &[&str] = &["authentication.k8s.io", "authorization.k8s.io"];

/// The part of a policy that differs between the two kinds.
pub trait Rules: Sized {
    fn compile(spec: &Value, compiler: &Compiler) -> Self;
}

pub struct Policy<R> {
    pub name: String,
    matcher: Matcher,
    param_kind: Option<Value>,
    pub ignores_failures: bool,
    pub conditions: Vec<Condition>,
    pub rules: R,
}

pub struct Binding {
    pub name: String,
    policy: String,
    matcher: Matcher,
    param_ref: Option<ParamRef>,
    /// Empty for a mutating policy.
    pub actions: Vec<String>,
}

/// A policy and one of its bindings that both match a request.
pub struct Invocation<R> {
    pub policy: Arc<Policy<R>>,
    pub binding: Arc<Binding>,
    pub found: Match,
    /// The policy is evaluated once for each. `None` makes `params` null.
    pub params: Result<Vec<Option<Arc<Object>>>, ParamError>,
}

/// One generation of a policy. It is compiled when a binding first needs it.
struct Stored<R> {
    object: Arc<Object>,
    compiled: OnceLock<Arc<Policy<R>>>,
}

type Policies<R> = HashMap<String, Stored<R>>;

pub struct Source<R> {
    pub cluster: Cluster,
    policies: Informer<Policies<R>>,
    /// Sorted by policy, then by name.
    bindings: Informer<Vec<Arc<Binding>>>,
}

impl<R: Rules> Source<R> {
    pub fn new(cluster: &Cluster, policies: &Resource, bindings: &Resource) -> Self {
        let (policies, bindings) = (cluster.informer(policies), cluster.informer(bindings));
        Self { cluster: cluster.clone(), policies, bindings }
    }

    /// False if no policy can apply to the request.
    pub fn may_apply(&self, request: &AdmissionRequest<'_>) -> bool {
        if self.bindings.is_empty()
            || EXEMPT_RESOURCES.contains(request.resource)
            || EXEMPT_GROUPS.contains(&&*request.resource.group)
        {
            return false;
        }
        let Some((bindings, policies)) = self.bindings.current().zip(self.policies.current())
        else {
            return true;
        };
        let mut bound = bindings.iter().filter_map(|binding| policies.get(&binding.policy));
        bound.any(|stored| stored.compiled.get().is_none_or(|p| p.matcher.may_match(request)))
    }

    /// What applies to a request, ordered by the names of the policies and then of the bindings.
    pub async fn invocations(
        &self,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<Vec<Invocation<R>>, Status> {
        let mut invocations = Vec::new();
        let bindings = self.bindings.get(|all, _| load_bindings(all)).await?;
        if bindings.is_empty() {
            return Ok(invocations);
        }
        let (cluster, policies) = (&self.cluster, self.policies.get(load_policies).await?);
        for binding in bindings.iter() {
            let Some(stored) = policies.get(&binding.policy) else { continue };
            let policy = stored.compiled.get_or_init(|| Arc::new(Policy::new(&stored.object)));
            let Some(found) = find_match(cluster, &policy.matcher, request, object).await? else {
                continue;
            };
            if find_match(cluster, &binding.matcher, request, object).await?.is_none() {
                continue;
            }
            let params = self.params(policy, binding, request).await;
            if !params.as_ref().is_ok_and(Vec::is_empty) {
                let (policy, binding) = (policy.clone(), binding.clone());
                invocations.push(Invocation { policy, binding, found, params });
            }
        }
        Ok(invocations)
    }

    async fn params(
        &self,
        policy: &Policy<R>,
        binding: &Binding,
        request: &AdmissionRequest<'_>,
    ) -> Result<Vec<Option<Arc<Object>>>, ParamError> {
        let Some(wanted) = &policy.param_kind else { return Ok(vec![None]) };
        let kind = find_param_kind(&self.cluster.catalog(), wanted);
        let kind = kind.ok_or_else(|| ParamError::unknown_kind(wanted))?;
        let Some(reference) = &binding.param_ref else { return Ok(vec![None]) };
        let params = reference.resolve(&self.cluster, &kind, request).await?;
        Ok(params.into_iter().map(Some).collect())
    }
}

impl<R: Rules> Policy<R> {
    fn new(object: &Object) -> Self {
        let spec = spec_of(object);
        let compiler = Compiler::new(&spec);
        let compile = |condition| compiler.match_condition(text(condition, "expression"));
        Self {
            name: object.name().to_owned(),
            matcher: Matcher::of_match_resources(&spec["matchConstraints"]),
            param_kind: spec.get("paramKind").cloned(),
            ignores_failures: spec["failurePolicy"] == "Ignore",
            conditions: list(&spec, "matchConditions").iter().map(compile).collect(),
            rules: R::compile(&spec, &compiler),
        }
    }
}

/// Keeps the compiled form of the policies whose spec has not changed.
fn load_policies<R>(objects: &[Arc<Object>], previous: Option<&Policies<R>>) -> Policies<R> {
    let load = |object: &Arc<Object>| {
        let is_same = |old: &&Stored<R>| {
            old.object.uid() == object.uid()
                && old.object.index.metadata.generation == object.index.metadata.generation
        };
        let old = previous.and_then(|previous| previous.get(object.name())).filter(is_same);
        let compiled = old.map(|old| old.compiled.clone()).unwrap_or_default();
        (object.name().to_owned(), Stored { object: object.clone(), compiled })
    };
    objects.iter().map(load).collect()
}

fn load_bindings(objects: &[Arc<Object>]) -> Vec<Arc<Binding>> {
    let load = |object: &Arc<Object>| {
        let spec = spec_of(object);
        let actions = list(&spec, "validationActions").iter().filter_map(Value::as_str);
        Arc::new(Binding {
            name: object.name().to_owned(),
            policy: text(&spec, "policyName").to_owned(),
            matcher: Matcher::of_match_resources(&spec["matchResources"]),
            param_ref: spec.get("paramRef").map(ParamRef::new),
            actions: actions.map(str::to_owned).collect(),
        })
    };
    let mut bindings: Vec<_> = objects.iter().map(load).collect();
    bindings.sort_by(|a, b| a.policy.cmp(&b.policy));
    bindings
}

/// The watch cache holds only objects that parse.
pub fn spec_of(object: &Object) -> Value {
    let mut object: Value = object.parse().unwrap_or_default();
    object.get_mut("spec").map(Value::take).unwrap_or_default()
}
