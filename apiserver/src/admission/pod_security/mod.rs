//! Pod Security admission: a namespace's labels choose which Pod Security Standard its pods must
//! meet. `policy` reads the labels, `checks` evaluates a pod, and `review` decides what follows.

mod baseline;
mod checks;
mod policy;
mod restricted;
mod review;

use std::time::{Duration, Instant};

use async_trait::async_trait;
use serde_json::Value;
use skiff_proto::resource::{NAMESPACES, PODS};
use skiff_proto::{Resource, Status};

use super::{AdmissionRequest, Cluster, Operation, Phase, Plugin};
use policy::Policy;

/// The time for checking existing pods against a stricter level.
const EXISTING_PODS_TIMEOUT: Duration = Duration::from_secs(1);

pub struct PodSecurity(pub Cluster);

/// The JSON pointer of a workload's pod template.
fn template_pointer(resource: &Resource) -> Option<&'static str> {
    match (&*resource.group, &*resource.plural) {
        ("", "podtemplates") => Some("/template"),
        ("", "replicationcontrollers")
        | ("apps", "daemonsets" | "deployments" | "replicasets" | "statefulsets")
        | ("batch", "jobs") => Some("/spec/template"),
        ("batch", "cronjobs") => Some("/spec/jobTemplate/spec/template"),
        _ => None,
    }
}

#[async_trait]
impl Plugin for PodSecurity {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        if phase != Phase::Validate
            || !matches!(request.operation, Operation::Create | Operation::Update)
        {
            return false;
        }
        if request.is_for(&PODS) {
            // A subresource that is not listed here is checked.
            return !matches!(request.subresource, "status" | "binding" | "eviction");
        }
        request.subresource.is_empty()
            && (request.is_for(&NAMESPACES) || template_pointer(request.resource).is_some())
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        if request.is_for(&NAMESPACES) {
            // Boxed, so that its large future does not add to every pod's.
            return Box::pin(self.validate_namespace(request, object)).await;
        }
        if let Some(pointer) = template_pointer(request.resource) {
            if let Some(template) = object.pointer(pointer)
                && let Some(policy) = self.policy(request.namespace).await?
            {
                review::template(request.context, &policy, template);
            }
            return Ok(());
        }
        if request.old.is_some_and(|old| !review::runs_new_code(object, old)) {
            return Ok(());
        }
        let policy = self.policy(request.namespace).await?;
        let policy = policy.ok_or_else(|| Status::not_found(&NAMESPACES, request.namespace))?;
        match review::pod(request.context, &policy, object) {
            Some(why) => Err(request.forbidden(&why)),
            None => Ok(()),
        }
    }
}

impl PodSecurity {
    /// `None` if the namespace does not exist.
    async fn policy(&self, namespace: &str) -> Result<Option<Policy>, Status> {
        Ok(self.0.namespace(namespace).await?.map(|namespace| {
            let labels = &namespace.index.metadata.labels;
            Policy::from_labels(|key| labels.get(key).map(String::as_str))
        }))
    }

    async fn validate_namespace(
        &self,
        request: &AdmissionRequest<'_>,
        namespace: &Value,
    ) -> Result<(), Status> {
        let policy_of = |namespace: &Value| {
            Policy::from_labels(|key| namespace["metadata"]["labels"][key].as_str())
        };
        let (new, old) = (policy_of(namespace), request.old.map(policy_of));
        // Invalid labels that are already stored do not block other changes.
        if !new.errors.is_empty() && old.as_ref().is_none_or(|old| old.errors != new.errors) {
            return Err(self.0.kind(&NAMESPACES)?.invalid(request.name, &new.errors));
        }
        if !old.is_some_and(|old| new.tightens(&old)) {
            return Ok(());
        }
        let pods = self.0.list(&self.0.kind(&PODS)?, request.name).await?;
        let (name, deadline) = (request.name.to_owned(), Instant::now() + EXISTING_PODS_TIMEOUT);
        let check =
            move || review::existing_pods(&name, new.enforce, &pods, || Instant::now() > deadline);
        request
            .context
            .warn_all(tokio::task::spawn_blocking(check).await.map_err(Status::internal)?);
        Ok(())
    }
}
