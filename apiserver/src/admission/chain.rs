//! Runs the plugins in order.

use serde_json::Value;
use skiff_kinds::apply;
use skiff_proto::Status;

use super::plugin::{Phase, Plugin, Reinvocation};
use super::request::AdmissionRequest;
use crate::meta;

const MANAGED_FIELDS: &str = "managedFields";

pub struct Chain {
    builtin: Vec<Box<dyn Plugin>>,
    /// Plugins that run users' logic. They see objects exactly as a client would, and what they
    /// mutate is decoded and defaulted again.
    dynamic: Vec<Box<dyn Plugin>>,
}

impl Chain {
    pub fn new(builtin: Vec<Box<dyn Plugin>>, dynamic: Vec<Box<dyn Plugin>>) -> Self {
        Self { builtin, dynamic }
    }

    /// Adds a dynamic plugin that runs after all others.
    pub fn push(&mut self, plugin: Box<dyn Plugin>) {
        self.dynamic.push(plugin);
    }

    /// True if a policy or webhook may see the request. Otherwise the caller can skip what only
    /// they need, such as the old object's `managedFields`.
    pub fn has_dynamic(&self, request: &AdmissionRequest<'_>) -> bool {
        let handles = |phase| self.dynamic.iter().any(|plugin| plugin.handles(phase, request));
        handles(Phase::Mutate) || handles(Phase::Validate)
    }

    pub async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        let mut reinvocation = Reinvocation::default();
        loop {
            for plugin in &self.builtin {
                if plugin.handles(Phase::Mutate, request) {
                    plugin.mutate(request, object, &mut reinvocation).await?;
                }
            }
            for plugin in &self.dynamic {
                if plugin.handles(Phase::Mutate, request) {
                    let before = object.clone();
                    plugin.mutate(request, object, &mut reinvocation).await?;
                    if *object != before {
                        normalize(request, object, &before)?;
                    }
                }
            }
            if !reinvocation.start_second_pass() {
                return Ok(());
            }
        }
    }

    pub async fn validate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        for plugin in self.builtin.iter().chain(&self.dynamic) {
            if plugin.handles(Phase::Validate, request) {
                plugin.validate(request, object).await?;
            }
        }
        Ok(())
    }

    /// Both phases, for a request that has nothing to do between them.
    pub async fn admit(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        self.mutate(request, object).await?;
        self.validate(request, object).await
    }
}

/// Decodes a mutated object again. Broken `managedFields` are restored, with a warning.
fn normalize(
    request: &AdmissionRequest<'_>,
    object: &mut Value,
    before: &Value,
) -> Result<(), Status> {
    let entries = &object["metadata"][MANAGED_FIELDS];
    if *entries != before["metadata"][MANAGED_FIELDS]
        && let Err(why) = apply::check_managed_fields(entries)
    {
        meta::keep(object, before, MANAGED_FIELDS);
        request.context.warn(format!(
            ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated mutating admission controller - please fix your requests: {why}"
        ));
    }
    *object = request.kind.normalize(object).map_err(|status| {
        Status::internal(format!(
            "the object is invalid after mutating admission: {}",
            status.message
        ))
    })?;
    Ok(())
}
