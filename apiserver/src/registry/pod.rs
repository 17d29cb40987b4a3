//! What only pods have: binding to a node, and eviction.

use std::sync::Arc;
use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_client::DeleteOptions;
use skiff_kinds::binding::Binding;
use skiff_kinds::eviction::{self, Eviction, Verdict};
use skiff_proto::model::PodDisruptionBudget;
use skiff_proto::resource::POD_DISRUPTION_BUDGETS;
use skiff_proto::{Object, Status, Timestamp};

use super::Registry;
use super::guaranteed_update::{Next, Reads};
use super::request::WriteRequest;
use super::tokens::answer;
use crate::admission::{AdmissionRequest, ObjectKind, Operation};
use crate::meta;
use crate::storage::ObjectRef;
use crate::storage::fence::Fence;

/// Tries with the pod as it is by then.
const MAX_EVICTIONS: usize = 20;

impl Registry {
    /// `pods/NAME/binding`: assigns the pod to a node, and returns the pod.
    pub(super) async fn bind(
        &self,
        request: WriteRequest<'_>,
        json: &[u8],
    ) -> Result<Arc<Object>, Status> {
        let admission = request.admission(Operation::Create, ObjectKind::Binding);
        let decoded = Binding::decode_body(json, request.options.field_validation)?;
        let body = self.mutate_body(&admission, decoded).await?;
        self.bind_pod(request.target, admission, &body, request.options.dry_run).await
    }

    /// Validates a Binding that has passed mutating admission, and writes it to the pod.
    pub(super) async fn bind_pod(
        &self,
        pod: ObjectRef<'_>,
        admission: AdmissionRequest<'_>,
        body: &Value,
        dry_run: bool,
    ) -> Result<Arc<Object>, Status> {
        let binding = Binding::from_body(body)?;
        let fence = admission.context.fence();
        let mut update = self.begin_update(pod, dry_run, Reads::All, fence).await?;
        loop {
            let pod = &update.current().value;
            let admission = AdmissionRequest { parent: Some(pod), ..admission };
            let admitted = self.admission.chain.validate(&admission, body).await;
            let plan = admitted.and_then(|()| {
                binding.check_version(&update.current().entry.object)?;
                let mut pod = update.take_current();
                binding.apply(&mut pod, Timestamp::seconds(SystemTime::now()))?;
                Ok(Next::PutInPlace(pod))
            });
            if let Some(changed) = update.commit(plan).await? {
                return Ok(changed.object);
            }
        }
    }

    /// Runs the mutating phase on the decoded body of a create that stores no object of its own.
    pub(super) async fn mutate_body(
        &self,
        admission: &AdmissionRequest<'_>,
        (mut body, warnings): (Value, Vec<String>),
    ) -> Result<Value, Status> {
        admission.context.warn_all(warnings);
        for (key, value) in [("name", admission.name), ("namespace", admission.namespace)] {
            if !value.is_empty() && meta::text(&body, key).is_empty() {
                meta::set(&mut body, key, value);
            }
        }
        self.admission.chain.mutate(admission, &mut body).await?;
        Ok(body)
    }

    /// `pods/NAME/eviction`: deletes the pod if its PodDisruptionBudget allows it. Admission sees
    /// the creation of an Eviction, and no delete.
    pub(super) async fn evict(
        &self,
        request: WriteRequest<'_>,
        json: &[u8],
    ) -> Result<Arc<Object>, Status> {
        let WriteRequest { target, options, .. } = request;
        let fence = request.context.fence();
        let admission = request.admission(Operation::Create, ObjectKind::Eviction);
        let decoded = Eviction::decode_body(json, options.field_validation)?;
        let body = self.mutate_body(&admission, decoded).await?;
        let wanted = Eviction::from_body(&body, target.name)?;
        let mut delete = DeleteOptions {
            grace_period_seconds: wanted.grace_period_seconds,
            uid: wanted.uid.clone(),
            resource_version: wanted.resource_version,
            dry_run: options.dry_run || wanted.dry_run,
            ..DeleteOptions::default()
        };
        // What the caller has seen counts. Else it is a pod without grant that must not change
        // before it goes: one that became ready is another matter.
        let fixed = !delete.resource_version.is_empty();
        let mut granted = false;
        for _ in 0..MAX_EVICTIONS {
            let pod = self.storage.read(target).await?;
            // Before the budget, so that a rejected eviction does not use it up.
            let parent = pod.parse()?;
            let admission = AdmissionRequest { parent: Some(&parent), ..admission };
            self.admission.chain.validate(&admission, &body).await?;
            if wanted.uid.is_empty() {
                // A pod that replaces this one has not been admitted.
                pod.object.uid().clone_into(&mut delete.uid);
            }
            let verdict = eviction::verdict(&pod.object, &self.budgets(target.namespace).await?)?;
            if let Verdict::Ask(budget) = &verdict
                && !granted
            {
                self.disrupt(target, budget, delete.dry_run, fence).await?;
                granted = true;
            }
            let guarded = verdict == Verdict::Free { while_unchanged: true } && !fixed;
            if !fixed {
                let version = if guarded { pod.object.resource_version() } else { "" };
                delete.resource_version = version.to_owned();
            }
            let now = Timestamp::seconds(SystemTime::now());
            let mark = |pod: &mut Value| eviction::mark(pod, now);
            let origin = Some((request.context, request.subresource));
            let deleted = self.delete_object(target, None, &delete, None, origin, &mark);
            match deleted.await {
                Err(status) if guarded && status.is_conflict() => {}
                other => return other.and_then(|_| done()),
            }
        }
        Err(Status::modified(target.kind.resource(), target.name))
    }

    async fn budgets(&self, namespace: &str) -> Result<Vec<PodDisruptionBudget>, Status> {
        let cache = self.storage.hub().cache(&self.storage.kind(&POD_DISRUPTION_BUDGETS)?).await?;
        self.storage.hub().fresh().await?;
        let mut found = Vec::new();
        cache.visit(namespace, |entry| found.push(entry.object.clone()));
        found.iter().map(|budget| budget.parse().map_err(Status::internal)).collect()
    }

    /// Takes one disruption off the budget, for this pod.
    async fn disrupt(
        &self,
        pod: ObjectRef<'_>,
        budget: &str,
        dry_run: bool,
        fence: Option<&Fence>,
    ) -> Result<(), Status> {
        let kind = self.storage.kind(&POD_DISRUPTION_BUDGETS)?;
        let target = ObjectRef { kind: &kind, namespace: pod.namespace, name: budget };
        let changed = self.change_fenced(target, dry_run, fence, |seen| {
            let mut budget = seen.value.clone();
            eviction::grant(&mut budget, pod.name, Timestamp::seconds(SystemTime::now()))?;
            Ok(Next::Put(budget))
        });
        changed.await.map(drop)
    }
}

/// Upstream answers with a Status, not with the pod.
fn done() -> Result<Arc<Object>, Status> {
    answer(&json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Success"}))
}
