//! The claim for a template, and what to do for a claim whose pods may have ended. Pure.

use serde_json::{Value, json};
use skiff_proto::ObjectMeta;
use skiff_proto::device_claims::{FINALIZER, POD_CLAIM_NAME};
use skiff_proto::model::device::{ClaimConsumer, ResourceClaim};

/// The claim for the entry of this name in a pod's `resourceClaims`.
pub fn claim_from(template: &Value, pod: &ObjectMeta, entry: &str, name: &str) -> Value {
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid, "controller": true});
    let given = &template["spec"]["metadata"];
    let mut annotations = given["annotations"].clone();
    annotations[POD_CLAIM_NAME] = entry.into();
    json!({
        "apiVersion": "resource.k8s.io/v1",
        "kind": "ResourceClaim",
        "metadata": {"name": name, "labels": given["labels"], "annotations": annotations, "ownerReferences": [owner]},
        "spec": template["spec"]["spec"],
    })
}

/// The steps for one claim, in their order.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Keeps only these reservations.
    Reserve(Vec<ClaimConsumer>),
    /// Removes the allocation with all reservations.
    Deallocate,
    RemoveFinalizer,
    Delete,
}

/// The pod for which the claim was created, if any.
pub fn owner(claim: &ResourceClaim) -> Option<ClaimConsumer> {
    let owner = claim
        .metadata
        .controller()
        .filter(|owner| owner.api_version == "v1" && owner.kind == "Pod")?;
    Some(ClaimConsumer::pod(&owner.name, &owner.uid))
}

/// `has_ended` is true for a pod that is gone, or will never run a container again.
pub fn release(claim: &ResourceClaim, has_ended: impl Fn(&ClaimConsumer) -> bool) -> Vec<Step> {
    let reserved = &claim.status.reserved_for;
    let remaining: Vec<_> =
        reserved.iter().filter(|one| !one.is_pod() || !has_ended(one)).cloned().collect();
    let has_changed = remaining.len() < reserved.len();
    if !remaining.is_empty() {
        return Vec::from_iter(has_changed.then_some(Step::Reserve(remaining)));
    }
    let is_terminating = claim.metadata.deletion_timestamp.is_some();
    let is_useless = owner(claim).is_some_and(|owner| has_ended(&owner));
    // Without the finalizer, something other than the scheduler has allocated it.
    let is_protected = claim.metadata.finalizers.iter().any(|name| name == FINALIZER);
    let mut steps = Vec::new();
    if is_protected && (has_changed || is_terminating || is_useless) {
        steps.extend(claim.status.allocation.is_some().then_some(Step::Deallocate));
        steps.push(Step::RemoveFinalizer);
    } else if has_changed {
        steps.push(Step::Reserve(Vec::new()));
    }
    steps.extend((is_useless && !is_terminating).then_some(Step::Delete));
    steps
}

#[cfg(test)]
mod tests {
    use skiff_proto::Model;

    use super::Step::{Deallocate, Delete, RemoveFinalizer, Reserve};
    use super::*;

    fn steps(metadata: Value, pods: &[&str]) -> Vec<Step> {
        let consumers: Vec<_> = pods.iter().map(|pod| ClaimConsumer::pod(pod, pod)).collect();
        let claim =
            json!({"metadata": metadata, "status": {"allocation": {}, "reservedFor": consumers}});
        release(&ResourceClaim::from_value(&claim).expect("a claim"), |pod| pod.name == "ended")
    }

    #[test]
    fn a_claim_keeps_its_devices_until_its_last_pod_has_ended() {
        let protected = || json!({"finalizers": [FINALIZER]});
        assert_eq!(steps(protected(), &["runs"]), []);
        assert_eq!(
            steps(protected(), &["runs", "ended"]),
            [Reserve(vec![ClaimConsumer::pod("runs", "runs")])]
        );
        assert_eq!(steps(protected(), &["ended"]), [Deallocate, RemoveFinalizer]);
        let terminating =
            || json!({"finalizers": [FINALIZER], "deletionTimestamp": "2027-01-01T00:00:00Z"});
        assert_eq!(steps(terminating(), &["runs"]), []);
        assert_eq!(steps(terminating(), &[]), [Deallocate, RemoveFinalizer]);
    }

    #[test]
    fn an_allocation_that_the_scheduler_did_not_make_stays() {
        assert_eq!(steps(json!({}), &["ended"]), [Reserve(Vec::new())]);
    }

    #[test]
    fn a_generated_claim_is_deleted_when_its_pod_has_ended() {
        let owned_by = |pod: &str| {
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": pod, "controller": true});
            json!({"finalizers": [FINALIZER], "ownerReferences": [owner]})
        };
        assert_eq!(steps(owned_by("waits"), &[]), []);
        assert_eq!(steps(owned_by("ended"), &["ended"]), [Deallocate, RemoveFinalizer, Delete]);
        assert_eq!(steps(owned_by("ended"), &["runs"]), []);
    }
}
