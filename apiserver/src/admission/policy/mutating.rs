//! Applies the mutations of MutatingAdmissionPolicies.

use std::borrow::Cow;
use std::collections::HashSet;
use std::time::Instant;

use async_trait::async_trait;
use serde_json::Value;
use skiff_cel::{Budget, RUNTIME_BUDGET};
use skiff_kinds::KindRef;
use skiff_kinds::apply::mutation::{MutationError, merge_configuration};
use skiff_kinds::builtin::admissionregistration::policy::compiler::Compiler;
use skiff_kinds::builtin::admissionregistration::policy::{MUTATING_BINDINGS, MUTATING_POLICIES};
use skiff_kinds::validation::{list, text};
use skiff_proto::object::ObjectKey;
use skiff_proto::status::{Cause, reason};
use skiff_proto::{FieldValidation, Status};

use super::inputs::{Expression, ExpressionError, Inputs, evaluate, namespace_object};
use super::source::{Binding, Invocation, Policy, Rules, Source};
use crate::admission::matching::to_requested_version;
use crate::admission::metrics::ErrorType;
use crate::admission::{
    AdmissionRequest, Cluster, ObjectKind, Operation, Phase, Plugin, Reinvocation, metrics,
};
use crate::json_patches::{self, PatchError};

const MAX_REPORTED_ERRORS: usize = 20;

enum Mutation {
    ApplyConfiguration(Expression),
    JsonPatch(Expression),
}

struct Mutations {
    mutations: Vec<Mutation>,
    is_reinvoked: bool,
}

impl Rules for Mutations {
    fn compile(spec: &Value, compiler: &Compiler) -> Self {
        let compile = |mutation: &Value| match mutation.get("jsonPatch") {
            Some(patch) => Mutation::JsonPatch(compiler.json_patch(text(patch, "expression"))),
            None => {
                let source = text(&mutation["applyConfiguration"], "expression");
                Mutation::ApplyConfiguration(compiler.apply_configuration(source))
            }
        };
        Self {
            mutations: list(spec, "mutations").iter().map(compile).collect(),
            is_reinvoked: spec["reinvocationPolicy"] == "IfNeeded",
        }
    }
}

/// The policy's `failurePolicy` applies to these.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Expression(#[from] ExpressionError),
    #[error("error applying patch: {0}")]
    Merge(#[from] MutationError),
    #[error("JSON Patch: {0}")]
    InvalidPatch(#[from] serde_json::Error),
    #[error("JSON Patch: {0}")]
    Patch(PatchError),
}

impl Failure {
    fn kind(&self) -> ErrorType {
        match self {
            Self::Expression(error) => error.kind(),
            Self::Merge(_) | Self::InvalidPatch(_) | Self::Patch(_) => ErrorType::Invalid,
        }
    }
}

impl Mutation {
    /// The changed object, not yet decoded. `None` if a `test` operation skipped the patch.
    fn apply(&self, inputs: &Inputs<'_>, kind: ObjectKind<'_>) -> Result<Option<Value>, Failure> {
        let (Self::ApplyConfiguration(expression) | Self::JsonPatch(expression)) = self;
        let patch = evaluate(expression, &mut inputs.bindings(), &mut Budget::new(RUNTIME_BUDGET))?;
        let mut object = Value::clone(&inputs.objects.object);
        if matches!(self, Self::ApplyConfiguration(_)) {
            let kind = if let ObjectKind::Resource(kind) = kind { Some(kind) } else { None };
            merge_configuration(kind, &mut object, patch)?;
            return Ok(Some(object));
        }
        let operations: Vec<json_patch::PatchOperation> = serde_json::from_value(patch)?;
        match json_patches::apply(&mut object, &operations) {
            Ok(()) => Ok(Some(object)),
            Err(error) if error.is_failed_test() => Ok(None),
            Err(error) => Err(Failure::Patch(error)),
        }
    }
}

/// Checks a mutated object and applies its defaults. Unknown fields of a custom object are pruned.
/// As in Kubernetes, `failurePolicy: Ignore` does not cover these errors.
fn decode(kind: ObjectKind<'_>, object: &Value) -> Result<Value, Status> {
    let internal = |message: String| {
        let mut status = Status::internal(&message);
        status.details.get_or_insert_default().causes.push(Cause { message, ..Cause::default() });
        status
    };
    let ObjectKind::Resource(KindRef::Builtin(kind)) = kind else {
        return kind.normalize(object).map_err(|status| internal(status.message));
    };
    let json = serde_json::to_vec(object).map_err(Status::internal)?;
    let decoded = kind.decode(&json, FieldValidation::Warn);
    let (mut object, unknown) = decoded.map_err(|status| internal(status.message))?;
    if !unknown.is_empty() {
        return Err(internal(format!("strict decoding error: {}", unknown.join(", "))));
    }
    kind.apply_defaults(&mut object);
    Ok(object)
}

/// The errors that reject a request. The first one gives the message and the reason.
struct Rejection<'a> {
    request: &'a AdmissionRequest<'a>,
    status: Option<Status>,
}

impl Rejection<'_> {
    fn add(
        &mut self,
        policy: &Policy<Mutations>,
        binding: Option<&Binding>,
        why: &str,
        reason: &str,
    ) {
        if policy.ignores_failures {
            return;
        }
        let name = &policy.name;
        let message = match binding.map(|binding| &binding.name) {
            Some(binding) => {
                format!("policy '{name}' with binding '{binding}' denied request: {why}")
            }
            None => format!("policy {name:?} denied request: {why}"),
        };
        let status = self.status.get_or_insert_with(|| Status {
            message: message.clone(),
            reason: reason.to_owned(),
            ..self.request.forbidden("")
        });
        let causes = &mut status.details.get_or_insert_default().causes;
        if causes.len() < MAX_REPORTED_ERRORS {
            causes.push(Cause { message, ..Cause::default() });
        }
    }
}

/// The bindings and params that the first pass invoked with `reinvocationPolicy: IfNeeded`.
#[derive(Default)]
struct Reinvocable(HashSet<(String, Option<ObjectKey>)>);

/// One pass over the policies that match a request.
struct Pass<'a> {
    cluster: &'a Cluster,
    namespace: Value,
    is_second: bool,
    reinvocable: Reinvocable,
    rejection: Rejection<'a>,
}

impl Pass<'_> {
    /// Returns the object if the policy changed it.
    async fn invoke(
        &mut self,
        invocation: Invocation<Mutations>,
        object: &Value,
    ) -> Result<Option<Value>, Status> {
        let Invocation { policy, binding, found, params } = invocation;
        let (cluster, request) = (self.cluster, self.rejection.request);
        let params = match params {
            Ok(params) => params,
            Err(error) => {
                let binding = error.is_of_binding().then_some(&*binding);
                self.rejection.add(&policy, binding, &error.to_string(), reason::FORBIDDEN.0);
                return Ok(None);
            }
        };
        let mut fail =
            |why: &str| self.rejection.add(&policy, Some(&binding), why, reason::INVALID.0);
        let mut inputs = match Inputs::new(cluster, request, &found, object, &self.namespace).await
        {
            Ok(inputs) => inputs,
            Err(why) => {
                fail(&why);
                return Ok(None);
            }
        };
        let (kind, mut is_changed) = (found.kind(request), false);
        for param in params {
            let id = (binding.name.clone(), param.as_ref().map(|param| param.key()));
            if self.is_second && !self.reinvocable.0.contains(&id) {
                continue;
            }
            inputs.set_params(param.as_deref())?;
            if inputs.meet(&policy.name, &policy.conditions).map_err(|error| fail(&error.message))
                != Ok(true)
            {
                continue;
            }
            if policy.rules.is_reinvoked {
                self.reinvocable.0.insert(id);
            }
            for mutation in &policy.rules.mutations {
                let started = Instant::now();
                let result = mutation.apply(&inputs, kind);
                let error = result.as_ref().err().map(Failure::kind);
                metrics::mutation(error, &policy.name, &binding.name, started.elapsed());
                match result {
                    Ok(Some(mutated)) if mutated != *inputs.objects.object => {
                        inputs.objects.object = Cow::Owned(decode(kind, &mutated)?);
                        is_changed = true;
                    }
                    Ok(_) => {}
                    Err(failure) => fail(&failure.to_string()),
                }
                // Each mutation has a budget, but their number has no limit.
                tokio::task::yield_now().await;
            }
        }
        if !is_changed {
            return Ok(None);
        }
        let mutated = inputs.objects.object.into_owned();
        to_requested_version(cluster, &found, request, mutated).await.map(Some)
    }
}

pub struct MutatingPolicies(Source<Mutations>);

impl MutatingPolicies {
    pub fn new(cluster: &Cluster) -> Self {
        Self(Source::new(cluster, &MUTATING_POLICIES, &MUTATING_BINDINGS))
    }
}

#[async_trait]
impl Plugin for MutatingPolicies {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Mutate
            && request.operation != Operation::Delete
            && self.0.may_apply(request)
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        let reinvocable: Reinvocable = reinvocation.take_state();
        let is_second = reinvocation.is_second_pass();
        if is_second && reinvocable.0.is_empty() {
            return Ok(());
        }
        let invocations = self.0.invocations(request, object).await?;
        if invocations.is_empty() {
            return Ok(());
        }
        let cluster = &self.0.cluster;
        let namespace = namespace_object(cluster, request).await?;
        let rejection = Rejection { request, status: None };
        let mut pass = Pass { cluster, namespace, is_second, reinvocable, rejection };
        for invocation in invocations {
            if let Some(mutated) = pass.invoke(invocation, object).await? {
                *object = mutated;
                reinvocation.request();
            }
        }
        reinvocation.put_state(pass.reinvocable);
        pass.rejection.status.map_or(Ok(()), Err)
    }
}
