//! `pods/NAME/eviction`: a delete that a PodDisruptionBudget may put off.

use serde_json::{Value, json};
use skiff_proto::model::{Pod, PodDisruptionBudget};
use skiff_proto::status::{Cause, Details, reason};
use skiff_proto::{FieldValidation, Object, Status, Timestamp, resource};

use super::decode::{Identity, decode_as};
use super::validation::{list, number, text};
use crate::builtin::shared::meta::OBJECT_META;
use crate::field_table::tables;

tables! {
    // `policy/v1`: the body of `pods/NAME/eviction`.
    /// Deletes the pod of the same name if its PodDisruptionBudget allows it.
    pub(crate) static EVICTION = "Eviction" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Options for deleting the pod.
        2: object("deleteOptions", &DELETE_OPTIONS),
    }

    /// Options for a delete request.
    pub(crate) static DELETE_OPTIONS = "DeleteOptions" {
        string("apiVersion"),
        string("kind"),
        /// Seconds that the object gets to shut down. 0 deletes it immediately.
        1: int64("gracePeriodSeconds").pointer(),
        /// UID and resourceVersion that the object must have.
        2: object("preconditions", &PRECONDITIONS),
        /// Deprecated. Use propagationPolicy.
        3: boolean("orphanDependents").pointer(),
        /// How dependents are handled: Background, Foreground or Orphan.
        4: text("propagationPolicy", "DeletionPropagation").pointer(),
        /// All validates the request without deleting anything.
        5: strings("dryRun"),
        /// Accepted for compatibility.
        boolean("ignoreStoreReadErrorWithClusterBreakingPotential").pointer(),
    }

    /// Values that an object must have, or the request fails with a conflict.
    static PRECONDITIONS = "Preconditions" {
        /// Required UID.
        1: text("uid", "UID").pointer(),
        /// Required resourceVersion.
        2: string("resourceVersion").pointer(),
    }
}

/// Evictions that were granted and whose pods the disruption controller has not seen going:
/// with more of them a budget grants none.
const MOST_DISRUPTED_PODS: usize = 2000;
const REFUSED: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

/// What the body of the request asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Eviction {
    pub grace_period_seconds: Option<i64>,
    /// Preconditions; empty: none.
    pub uid: String,
    pub resource_version: String,
    pub dry_run: bool,
}

/// What a pod's budgets have to do with its eviction.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing. `while_unchanged`: only as long as the pod is as it was seen.
    Free { while_unchanged: bool },
    /// The budget of this name has to grant it.
    Ask(String),
}

impl Eviction {
    /// `pod` is the name in the request's path.
    pub fn decode(json: &[u8], pod: &str, validation: FieldValidation) -> Result<Self, Status> {
        Self::from_body(&Self::decode_body(json, validation)?.0, pod)
    }

    /// Returns the body of the request as `policy/v1`, and the warnings.
    pub fn decode_body(
        json: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        // Clients of before 1.22 know no other version, which says the same.
        let old = json.windows(14).any(|bytes| bytes == b"policy/v1beta1");
        let version = if old { "v1beta1" } else { "v1" };
        let identity = Identity { group: "policy", version, kind: "Eviction" };
        let (mut body, warnings) = decode_as(identity, &EVICTION, json, validation)?;
        body["apiVersion"] = "policy/v1".into();
        Ok((body, warnings))
    }

    /// Validates a decoded body.
    pub fn from_body(body: &Value, pod: &str) -> Result<Self, Status> {
        let name = text(&body["metadata"], "name");
        if !name.is_empty() && name != pod {
            return Err(Status::bad_request("name in URL does not match name in Eviction object"));
        }
        let options = &body["deleteOptions"];
        let precondition = |key: &str| text(&options["preconditions"], key).to_owned();
        Ok(Self {
            grace_period_seconds: number(options, "gracePeriodSeconds"),
            uid: precondition("uid"),
            resource_version: precondition("resourceVersion"),
            dry_run: list(options, "dryRun").iter().any(|stage| stage != ""),
        })
    }
}

/// Reads the body of a delete. A field of a wrong type is an error: taken for absent, `dryRun` or a
/// precondition would no longer keep the object from going.
pub fn decode_delete_options(json: &[u8]) -> Result<Value, Status> {
    crate::size::check(json)?;
    // They come under the version of whatever is deleted.
    let mut options: Value = serde_json::from_slice(json).unwrap_or_default();
    let fields = options.as_object_mut().map(|fields| {
        fields.remove("apiVersion");
        fields.remove("kind");
        Value::from(std::mem::take(fields)).to_string()
    });
    let json = fields.as_ref().map_or(json, String::as_bytes);
    let identity = Identity { group: "", version: "v1", kind: "DeleteOptions" };
    Ok(decode_as(identity, &DELETE_OPTIONS, json, FieldValidation::Ignore)?.0)
}

/// Of `budgets`, those of the pod's namespace, the ones that select it count.
pub fn verdict(object: &Object, budgets: &[PodDisruptionBudget]) -> Result<Verdict, Status> {
    let pod: Pod = object.parse().map_err(Status::internal)?;
    let status = &pod.status;
    if status.has_ended() || object.is_terminating() {
        return Ok(Verdict::Free { while_unchanged: false });
    }
    if status.phase == "Pending" {
        return Ok(Verdict::Free { while_unchanged: true });
    }
    let selects = |budget: &&PodDisruptionBudget| {
        let selector = budget.spec.selector.as_ref().and_then(|selector| selector.compile().ok());
        selector.is_some_and(|selector| selector.matches(object.labels()))
    };
    let mut selecting = budgets.iter().filter(selects);
    let Some(budget) = selecting.next() else {
        return Ok(Verdict::Free { while_unchanged: false });
    };
    if selecting.next().is_some() {
        let why = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        return Err(Status::new(reason::INTERNAL_ERROR, why));
    }
    let is_ready = status.is_ready();
    let healthy = budget.status.current_healthy >= budget.status.desired_healthy
        && budget.status.desired_healthy > 0;
    let always = budget.spec.unhealthy_pod_eviction_policy == "AlwaysAllow";
    if !is_ready && (always || healthy) {
        return Ok(Verdict::Free { while_unchanged: true });
    }
    Ok(Verdict::Ask(budget.metadata.name.clone()))
}

/// Takes one disruption off a budget for this pod, or says why it has none.
pub fn grant(budget: &mut Value, pod: &str, now: Timestamp) -> Result<(), Status> {
    let name = text(&budget["metadata"], "name").to_owned();
    let status = &budget["status"];
    let generation = number(&budget["metadata"], "generation").unwrap_or(0);
    if number(status, "observedGeneration").unwrap_or(0) < generation {
        return Err(not_processed(&name));
    }
    let forbidden =
        |why: &str| Err(Status::forbidden(&resource::POD_DISRUPTION_BUDGETS, &name, why));
    let allowed = number(status, "disruptionsAllowed").unwrap_or(0);
    if allowed < 0 {
        return forbidden("pdb disruptions allowed is negative");
    }
    let disrupted = status.get("disruptedPods").and_then(Value::as_object).map_or(0, |d| d.len());
    if disrupted > MOST_DISRUPTED_PODS {
        return forbidden(
            "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
        );
    }
    if allowed == 0 {
        return Err(too_many_requests(&why_none(&name, status), 0));
    }
    budget["status"]["disruptionsAllowed"] = json!(allowed - 1);
    budget["status"]["disruptedPods"][pod] = json!(now);
    Ok(())
}

fn why_none(name: &str, status: &Value) -> String {
    let conditions = list(status, "conditions");
    if let Some(failed) = conditions.iter().find(|c| text(c, "reason") == "SyncFailed") {
        return format!(
            "The disruption budget {name} does not allow evicting pods currently because it failed sync: {}",
            text(failed, "message")
        );
    }
    let of = |key: &str| number(status, key).unwrap_or(0);
    let (needed, healthy) = (of("desiredHealthy"), of("currentHealthy"));
    format!("The disruption budget {name} needs {needed} healthy pods and has {healthy} currently")
}

/// The controller has not seen the budget as it is: soon it will have.
pub fn not_processed(budget: &str) -> Status {
    let why = format!("The disruption budget {budget} is still being processed by the server.");
    too_many_requests(&why, 10)
}

fn too_many_requests(why: &str, retry_after_seconds: i32) -> Status {
    let cause =
        Cause { reason: "DisruptionBudget".into(), message: why.into(), field: String::new() };
    let details = Details { causes: vec![cause], retry_after_seconds, ..Details::default() };
    let mut status = Status::new(reason::TOO_MANY_REQUESTS, REFUSED);
    status.details = Some(Box::new(details));
    status
}

/// Tells in the pod why it goes, for those who count its failure.
pub fn mark(pod: &mut Value, now: Timestamp) {
    let condition = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "reason": "EvictionByEvictionAPI",
        "message": "Eviction API: evicting",
        "lastTransitionTime": now,
    });
    let conditions = &mut pod["status"]["conditions"];
    match conditions.as_array_mut() {
        Some(conditions) => {
            conditions.retain(|c| c["type"] != "DisruptionTarget");
            conditions.push(condition);
        }
        None => *conditions = json!([condition]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        Timestamp::parse("2024-05-01T10:00:00Z").expect("a time")
    }

    fn pod(phase: &str, ready: bool) -> Object {
        let ready = if ready { "True" } else { "False" };
        let json = json!({"metadata": {"name": "web-1", "labels": {"app": "web"}}, "status": {
            "phase": phase, "conditions": [{"type": "Ready", "status": ready}]}});
        Object::from_json(json.to_string().into_bytes().into()).expect("a pod")
    }

    fn budget(spec: Value, status: Value) -> PodDisruptionBudget {
        let json = json!({"metadata": {"name": "web"}, "spec": spec, "status": status});
        serde_json::from_value(json).expect("a budget")
    }

    #[test]
    fn who_needs_no_grant() {
        let free = |while_unchanged| Verdict::Free { while_unchanged };
        let ask = || Verdict::Ask("web".into());
        let web = json!({"selector": {"matchLabels": {"app": "web"}}});
        let always = json!({"selector": {}, "unhealthyPodEvictionPolicy": "AlwaysAllow"});
        let met = json!({"currentHealthy": 2, "desiredHealthy": 2});
        let missed = json!({"currentHealthy": 1, "desiredHealthy": 2});
        for (pod, budget, expected) in [
            (pod("Running", true), budget(web.clone(), met.clone()), ask()),
            (pod("Running", false), budget(web.clone(), met), free(true)),
            (pod("Running", false), budget(web.clone(), missed.clone()), ask()),
            (pod("Running", false), budget(always, missed.clone()), free(true)),
            (pod("Running", true), budget(json!({}), missed.clone()), free(false)),
            (pod("Pending", false), budget(web.clone(), missed.clone()), free(true)),
            (pod("Failed", false), budget(web.clone(), missed.clone()), free(false)),
        ] {
            assert_eq!(verdict(&pod, std::slice::from_ref(&budget)), Ok(expected), "{budget:?}");
        }
        let two = [budget(web.clone(), missed.clone()), budget(web, missed)];
        assert_eq!(verdict(&pod("Running", true), &two).expect_err("two budgets").code, 500);
    }

    #[test]
    fn a_budget_grants_what_it_has() {
        let mut budget = json!({"metadata": {"name": "web", "generation": 2}, "status": {
            "observedGeneration": 2, "disruptionsAllowed": 1, "desiredHealthy": 2, "currentHealthy": 3}});
        grant(&mut budget, "web-1", now()).expect("one is allowed");
        assert_eq!(budget["status"]["disruptionsAllowed"], 0);
        assert_eq!(budget["status"]["disruptedPods"], json!({"web-1": "2024-05-01T10:00:00Z"}));
        let refused = grant(&mut budget, "web-2", now()).expect_err("no more");
        assert_eq!((refused.code, &*refused.message), (429, REFUSED));
        let cause = &refused.details.expect("details").causes[0];
        assert_eq!(cause.reason, "DisruptionBudget");
        assert_eq!(
            cause.message,
            "The disruption budget web needs 2 healthy pods and has 3 currently"
        );
        budget["metadata"]["generation"] = json!(3);
        let refused = grant(&mut budget, "web-2", now()).expect_err("not seen yet");
        assert_eq!(refused.details.expect("details").retry_after_seconds, 10);
    }

    #[test]
    fn reads_what_clients_of_any_age_send() {
        let read = |body: Value| {
            Eviction::decode(body.to_string().as_bytes(), "web-1", FieldValidation::Strict)
        };
        assert_eq!(read(json!({})), Ok(Eviction::default()));
        let full = json!({"apiVersion": "policy/v1beta1", "kind": "Eviction",
            "metadata": {"name": "web-1", "namespace": "shop"},
            "deleteOptions": {"gracePeriodSeconds": 0, "preconditions": {"uid": "u"}, "dryRun": ["All"]}});
        let expected = Eviction {
            grace_period_seconds: Some(0),
            uid: "u".into(),
            dry_run: true,
            ..Eviction::default()
        };
        assert_eq!(read(full), Ok(expected));
        assert_eq!(read(json!({"metadata": {"name": "web-2"}})).expect_err("another").code, 400);
    }
}
