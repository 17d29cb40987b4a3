//! The plugin that calls the webhooks of MutatingWebhookConfigurations and
//! ValidatingWebhookConfigurations.

mod exemption;
mod mutating;
mod registration;
mod review;

use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use futures_util::future::join_all;
use serde_json::Value;
use skiff_cel::Bindings;
use skiff_kinds::builtin::admissionregistration::webhook::{
    MUTATING_WEBHOOK_CONFIGURATIONS, VALIDATING_WEBHOOK_CONFIGURATIONS,
};
use skiff_proto::Status;

use super::matcher::{Match, RequestAuthorizer, conditions_match, request_variable};
use super::matching::{Versioned, find_match};
use super::metrics::{self, Outcome};
use super::{AdmissionRequest, Cluster, Informer, Phase, Plugin, Reinvocation};
use crate::webhook_client::{CallError, CallLimits};
use exemption::Exemption;
use registration::Webhook;
use review::{InvalidResponse, Verdict};

/// Enough for a base64-encoded patch that replaces the largest object.
const MAX_RESPONSE_BYTES: usize = 5 << 20;

pub struct Webhooks {
    cluster: Cluster,
    mutating: Informer<Vec<Webhook>>,
    validating: Informer<Vec<Webhook>>,
}

/// A webhook that matches a request, with the objects in the version that it expects.
struct Invocation<'a> {
    webhook: &'a Webhook,
    found: Match,
    objects: Versioned<'a>,
    variable: Value,
}

/// A failure to which the `failurePolicy` applies.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("failed to call webhook: {0}")]
    Call(#[from] CallError),
    #[error(transparent)]
    Response(#[from] InvalidResponse),
}

impl Webhooks {
    pub fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone(),
            mutating: cluster.informer(&MUTATING_WEBHOOK_CONFIGURATIONS),
            validating: cluster.informer(&VALIDATING_WEBHOOK_CONFIGURATIONS),
        }
    }

    fn informer(&self, phase: Phase) -> &Informer<Vec<Webhook>> {
        match phase {
            Phase::Mutate => &self.mutating,
            Phase::Validate => &self.validating,
        }
    }

    async fn webhooks(&self, phase: Phase) -> Result<Arc<Vec<Webhook>>, Status> {
        let informer = self.informer(phase);
        informer.get(|all, before| registration::load(all, before, &self.cluster)).await
    }

    /// Returns `None` if the request is not for this webhook.
    async fn invocation<'a>(
        &self,
        phase: Phase,
        webhook: &'a Webhook,
        request: &AdmissionRequest<'a>,
        object: &'a Value,
    ) -> Result<Option<Invocation<'a>>, Status> {
        let cluster = &self.cluster;
        let Some(found) = find_match(cluster, &webhook.matcher, request, object).await? else {
            return Ok(None);
        };
        let objects = Versioned::new(cluster, &found, request, object).await?;
        let variable = request_variable(request, &found);
        let invocation = Invocation { webhook, found, objects, variable };
        let (started, operation) = (Instant::now(), request.operation.as_str());
        let holds = self.conditions_hold(&invocation, request);
        metrics::conditions(["webhook", &webhook.name, operation, step(phase)], &holds, started);
        match holds {
            Ok(true) => return Ok(Some(invocation)),
            Err(why) if !ignores_failures(webhook, request) => return Err(request.forbidden(&why)),
            Ok(false) | Err(_) => {}
        }
        // Only this metric of Kubernetes says `validate` instead of `validating`.
        let step = if phase == Phase::Mutate { "admit" } else { "validate" };
        metrics::CONDITION_EXCLUSIONS.add(["webhook", &webhook.name, operation, step], 1);
        Ok(None)
    }

    fn conditions_hold(
        &self,
        invocation: &Invocation<'_>,
        request: &AdmissionRequest<'_>,
    ) -> Result<bool, String> {
        let conditions = &invocation.webhook.conditions;
        if conditions.is_empty() {
            return Ok(true);
        }
        let authorizer = RequestAuthorizer { cluster: &self.cluster, request };
        let no_namespace = Value::Null;
        let mut bindings = Bindings::new()
            .bind("object", &invocation.objects.object)
            .bind("oldObject", &invocation.objects.old)
            .bind("request", &invocation.variable)
            .bind("namespaceObject", &no_namespace)
            .authorizer(&authorizer);
        conditions_match(conditions, &mut bindings).map_err(|error| error.message)
    }
}

#[async_trait]
impl Plugin for Webhooks {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        let may_match = |all: Arc<Vec<Webhook>>| all.iter().any(|w| w.matcher.may_match(request));
        self.informer(phase).current().is_none_or(may_match)
            && Exemption::of(request) != Exemption::NotSent
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        let webhooks = self.webhooks(Phase::Mutate).await?;
        mutating::run(self, &webhooks, request, object, reinvocation).await
    }

    /// Calls all webhooks at once. If several reject the request, the first one's error is returned.
    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let webhooks = self.webhooks(Phase::Validate).await?;
        let mut invocations = Vec::new();
        for webhook in webhooks.iter() {
            invocations.extend(self.invocation(Phase::Validate, webhook, request, object).await?);
        }
        let mut calls = Vec::new();
        for invocation in &invocations {
            calls.push(async move {
                let started = Instant::now();
                let result = invocation.call(Phase::Validate, request).await;
                invocation.observe(Phase::Validate, request, started, &result, false);
                result
            });
        }
        let mut result = Ok(());
        for (index, outcome) in join_all(calls).await.into_iter().enumerate() {
            result = result.and(match outcome {
                Ok(verdict) => verdict.map(drop),
                Err(failure) => {
                    let key = format!("validating.webhook.admission.k8s.io/round_0_index_{index}");
                    apply_failure_policy(invocations[index].webhook, request, &failure, &key)
                }
            });
        }
        result
    }
}

impl Invocation<'_> {
    /// Sends the review, and records the response's warnings and audit annotations.
    async fn call(&self, phase: Phase, request: &AdmissionRequest<'_>) -> Result<Verdict, Failure> {
        let webhook = self.webhook;
        let uid = uuid::Uuid::new_v4().to_string();
        let body = review::request(webhook.version, &uid, &self.variable, &self.objects);
        let timeout = Exemption::of(request).limit_timeout(webhook.timeout);
        let limits = CallLimits { timeout, max_response_bytes: MAX_RESPONSE_BYTES };
        let review: review::AdmissionReview = webhook.client.post(body.into(), limits).await?;
        let response = review.response(webhook.version, &uid, phase)?;
        response.record(&webhook.name, request.context);
        Ok(response.verdict(&webhook.name, phase)?)
    }

    fn observe(
        &self,
        phase: Phase,
        request: &AdmissionRequest<'_>,
        started: Instant,
        result: &Result<Verdict, Failure>,
        has_invalid_patch: bool,
    ) {
        let code = match result {
            Err(Failure::Call(CallError::Status { code, .. })) => code.as_u16(),
            _ => 503,
        };
        let outcome = match result {
            Ok(Ok(_)) if !has_invalid_patch => Outcome::Allowed,
            Ok(Ok(_)) if Exemption::of(request) != Exemption::FailsOpen => Outcome::InvalidPatch,
            Ok(Err(denial)) => Outcome::Denied(denial.code),
            _ if ignores_failures(self.webhook, request) => Outcome::FailedOpen(code),
            _ => Outcome::Failed(code),
        };
        let labels = [&self.webhook.name, request.operation.as_str(), step(phase)];
        metrics::webhook(labels, outcome, started);
    }
}

/// The label `type` of the metrics.
fn step(phase: Phase) -> &'static str {
    if phase == Phase::Mutate { "admit" } else { "validating" }
}

fn ignores_failures(webhook: &Webhook, request: &AdmissionRequest<'_>) -> bool {
    webhook.ignores_failures || Exemption::of(request) == Exemption::FailsOpen
}

/// Rejects the request, or records that it was admitted without the webhook.
fn apply_failure_policy(
    webhook: &Webhook,
    request: &AdmissionRequest<'_>,
    failure: &dyn std::fmt::Display,
    annotation: &str,
) -> Result<(), Status> {
    let name = &webhook.name;
    if !ignores_failures(webhook, request) {
        return Err(Status::internal(format!("failed calling webhook {name:?}: {failure}")));
    }
    let path = [&request.resource.plural, request.namespace, request.name, request.subresource];
    let object = Vec::from_iter(path.into_iter().filter(|part| !part.is_empty())).join("/");
    let error = failure.to_string();
    tracing::warn!(webhook = name, %object, error, "ignoring a failed webhook call");
    request.context.annotate(&format!("failed-open.{annotation}"), || name.clone());
    Ok(())
}
