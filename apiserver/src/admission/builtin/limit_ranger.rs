//! Upstream's plugin LimitRanger: containers that do not say what they take get what the namespace
//! has for them, and none may have less or more than it allows. Claims are measured, too.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde_json::{Value, json};
use skiff_proto::model::{LimitRange, LimitRangeItem, PodSpec};
use skiff_proto::quota::{Amounts, peak};
use skiff_proto::resource::{LIMIT_RANGES, PERSISTENT_VOLUME_CLAIMS, PODS};
use skiff_proto::{Model, Quantity, Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::{AdmissionRequest, Operation};

/// On a pod: what was filled in.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

pub struct LimitRanger;

impl BuiltinPlugin for LimitRanger {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        let claim = request.is_for(&PERSISTENT_VOLUME_CLAIMS)
            && request.subresource.is_empty()
            && request.operation != Operation::Delete;
        let resize = request.is_for(&PODS) && request.subresource == "resize";
        request.creates(&PODS) || phase == Phase::Validate && (claim || resize)
    }

    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[LIMIT_RANGES];
        READS
    }

    fn needs_fresh_cache(&self, request: &AdmissionRequest<'_>, _: &Value) -> bool {
        request.is_for(&PODS)
    }

    fn mutate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        ranges(env, request).iter().for_each(|range| fill_in(object, range));
        Ok(())
    }

    fn validate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        for range in ranges(env, request) {
            let faults = if request.is_for(&PODS) {
                let spec = PodSpec::from_value(&object["spec"]).map_err(Status::internal)?;
                pod_faults(&spec, &range)
            } else {
                claim_faults(object, &range)
            };
            match faults.as_slice() {
                [] => {}
                [one] => return Err(request.forbidden(one)),
                many => return Err(request.forbidden(&format!("[{}]", many.join(", ")))),
            }
        }
        Ok(())
    }
}

pub(super) fn ranges(env: &Env, request: &AdmissionRequest<'_>) -> Vec<LimitRange> {
    let mut ranges = Vec::new();
    if let Some(cache) = env.cache(&LIMIT_RANGES) {
        cache.visit(request.namespace, |entry| ranges.extend(entry.object.parse().ok()));
    }
    ranges
}

/// Gives containers the requests and limits that they lack, and notes it on the pod.
fn fill_in(pod: &mut Value, range: &LimitRange) {
    let (mut requests, mut limits) = (Amounts::new(), Amounts::new());
    for item in range.spec.limits.iter().filter(|item| item.type_ == "Container") {
        requests.extend(item.default_request.clone());
        limits.extend(item.default.clone());
    }
    let mut notes = Vec::new();
    for (list, told) in [("containers", "container"), ("initContainers", "init container")] {
        let containers = pod["spec"].get_mut(list).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let name = container["name"].as_str().unwrap_or("").to_owned();
            for (kind, defaults) in [("request", &requests), ("limit", &limits)] {
                let set = complete(container, &format!("{kind}s"), defaults);
                if !set.is_empty() {
                    notes.push(format!("{} {kind} for {told} {name}", set.join(", ")));
                }
            }
        }
    }
    if !notes.is_empty() {
        let note = format!("LimitRanger plugin set: {}", notes.join("; "));
        pod["metadata"]["annotations"][ANNOTATION] = note.into();
    }
}

/// The names of what was added.
fn complete(container: &mut Value, field: &str, defaults: &Amounts) -> Vec<String> {
    let mut set = Vec::new();
    for (name, amount) in defaults {
        let known =
            container["resources"].get(field).is_some_and(|known| known.get(name).is_some());
        if !known {
            container["resources"][field][name] = json!(amount);
            set.push(name.clone());
        }
    }
    set
}

fn pod_faults(spec: &PodSpec, range: &LimitRange) -> Vec<String> {
    let mut faults = Vec::new();
    for item in &range.spec.limits {
        match item.type_.as_str() {
            "Container" => {
                for container in spec.containers.iter().chain(&spec.init_containers) {
                    let resources = &container.resources;
                    measure(item, &resources.requests, &resources.limits, &mut faults);
                }
            }
            "Pod" => {
                let requests = peak(spec, |resources| &resources.requests);
                let limits = peak(spec, |resources| &resources.limits);
                measure(item, &requests, &limits, &mut faults);
            }
            _ => {}
        }
    }
    faults
}

fn measure(item: &LimitRangeItem, requests: &Amounts, limits: &Amounts, faults: &mut Vec<String>) {
    let of = &item.type_;
    for (name, least) in &item.min {
        let told = format!("minimum {name} usage per {of} is {least}");
        match (requests.get(name), limits.get(name)) {
            (None, _) => faults.push(format!("{told}.  No request is specified")),
            (Some(request), _) if request < least => {
                faults.push(format!("{told}, but request is {request}"));
            }
            (_, Some(limit)) if limit < least => {
                faults.push(format!("{told}, but limit is {limit}"));
            }
            _ => {}
        }
    }
    for (name, most) in &item.max {
        let told = format!("maximum {name} usage per {of} is {most}");
        match (requests.get(name), limits.get(name)) {
            (_, None) => faults.push(format!("{told}.  No limit is specified")),
            (_, Some(limit)) if limit > most => {
                faults.push(format!("{told}, but limit is {limit}"));
            }
            (Some(request), _) if request > most => {
                faults.push(format!("{told}, but request is {request}"));
            }
            _ => {}
        }
    }
    for (name, most) in &item.max_limit_request_ratio {
        let told = format!("{name} max limit to request ratio per {of} is {most}, but");
        let set = |list: &Amounts| list.get(name).filter(|amount| !amount.is_zero()).cloned();
        match (set(requests), set(limits)) {
            (None, _) => faults.push(format!("{told} no request is specified or request is 0")),
            (_, None) => faults.push(format!("{told} no limit is specified or limit is 0")),
            (Some(request), Some(limit)) => {
                let ratio = limit.nanos() as f64 / request.nanos() as f64;
                if ratio > most.nanos() as f64 / 1e9 {
                    faults.push(format!("{told} provided ratio is {ratio:.6}"));
                }
            }
        }
    }
}

fn claim_faults(claim: &Value, range: &LimitRange) -> Vec<String> {
    let requests = &claim["spec"]["resources"]["requests"];
    let requests: BTreeMap<String, Quantity> =
        serde_json::from_value(requests.clone()).unwrap_or_default();
    let mut faults = Vec::new();
    let items = range.spec.limits.iter().filter(|item| item.type_ == "PersistentVolumeClaim");
    for item in items {
        for (told, bounds, wrong) in
            [("minimum", &item.min, Ordering::Less), ("maximum", &item.max, Ordering::Greater)]
        {
            for (name, bound) in bounds {
                let told = format!("{told} {name} usage per PersistentVolumeClaim is {bound}");
                match requests.get(name) {
                    None => faults.push(format!("{told}.  No request is specified")),
                    Some(request) if request.cmp(bound) == wrong => {
                        faults.push(format!("{told}, but request is {request}"));
                    }
                    Some(_) => {}
                }
            }
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(limits: Value) -> LimitRange {
        serde_json::from_value(json!({"spec": {"limits": limits}})).expect("a limit range")
    }

    fn container(requests: Value, limits: Value) -> Value {
        json!({"name": "c", "resources": {"requests": requests, "limits": limits}})
    }

    fn faults(containers: Value, limits: Value) -> String {
        let spec = serde_json::from_value(json!({"containers": containers})).expect("a spec");
        pod_faults(&spec, &range(limits)).join("|")
    }

    #[test]
    fn containers_get_what_they_do_not_say() {
        let range =
            range(json!([{"type": "Container", "default": {"cpu": "500m", "memory": "1Gi"},
                                  "defaultRequest": {"cpu": "100m"}}]));
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {
            "initContainers": [{"name": "i", "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "1", "memory": "2Gi"}}}],
            "containers": [{"name": "a"}, {"name": "b", "resources": {"limits": {"cpu": "2"}}}]}});
        fill_in(&mut pod, &range);
        let once = pod.clone();
        fill_in(&mut pod, &range);
        assert_eq!(pod, once, "request again, nothing changes");
        assert_eq!(
            pod["spec"]["containers"][0]["resources"],
            json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m", "memory": "1Gi"}})
        );
        assert_eq!(pod["spec"]["containers"][1]["resources"]["limits"]["cpu"], "2");
        assert_eq!(
            pod["metadata"]["annotations"][ANNOTATION],
            "LimitRanger plugin set: cpu request for container a; cpu, memory limit for container a; cpu request for container b; memory limit for container b"
        );
    }

    #[test]
    fn upstreams_words_for_too_little_and_too_much() {
        let one = |requests: Value, limits: Value| json!([container(requests, limits)]);
        for (containers, item, expected) in [
            (
                one(json!({"cpu": "1"}), json!({"cpu": "1"})),
                json!({"max": {"cpu": "1"}, "min": {"cpu": "1"}}),
                "",
            ),
            (
                one(json!({}), json!({})),
                json!({"min": {"cpu": "100m"}, "max": {"memory": "1Gi"}}),
                "minimum cpu usage per Container is 100m.  No request is specified|maximum memory usage per Container is 1Gi.  No limit is specified",
            ),
            (
                one(json!({"cpu": "50m"}), json!({"memory": "2Gi"})),
                json!({"min": {"cpu": "100m"}, "max": {"memory": "1Gi"}}),
                "minimum cpu usage per Container is 100m, but request is 50m|maximum memory usage per Container is 1Gi, but limit is 2Gi",
            ),
            (
                one(json!({"cpu": "100m"}), json!({"cpu": "1"})),
                json!({"maxLimitRequestRatio": {"cpu": "4"}}),
                "cpu max limit to request ratio per Container is 4, but provided ratio is 10.000000",
            ),
            (
                one(json!({}), json!({"cpu": "1"})),
                json!({"maxLimitRequestRatio": {"cpu": "4"}}),
                "cpu max limit to request ratio per Container is 4, but no request is specified or request is 0",
            ),
        ] {
            let mut item = item.clone();
            item["type"] = "Container".into();
            assert_eq!(faults(containers, json!([item])), expected);
        }
        let two = json!([
            container(json!({}), json!({"cpu": "1"})),
            container(json!({}), json!({"cpu": "1"}))
        ]);
        assert_eq!(
            faults(two, json!([{"type": "Pod", "max": {"cpu": "1500m"}}])),
            "maximum cpu usage per Pod is 1500m, but limit is 2"
        );
        let claim = json!({"spec": {"resources": {"requests": {"storage": "5Gi"}}}});
        let range = range(
            json!([{"type": "PersistentVolumeClaim", "max": {"storage": "2Gi"}, "min": {"storage": "1Gi"}}]),
        );
        assert_eq!(
            claim_faults(&claim, &range),
            ["maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 5Gi"]
        );
    }
}
