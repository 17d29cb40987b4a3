//! Upstream's plugin RuntimeClass: a pod pays for what its runtime needs beside the containers, and
//! goes where the runtime is.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use skiff_proto::model::{RuntimeClass, Toleration};
use skiff_proto::resource::{PODS, RUNTIME_CLASSES};
use skiff_proto::{Quantity, Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;

pub struct Runtimes;

impl BuiltinPlugin for Runtimes {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Mutate && request.creates(&PODS)
    }

    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[RUNTIME_CLASSES];
        READS
    }

    fn needs_fresh_cache(&self, _: &AdmissionRequest<'_>, _: &Value) -> bool {
        true
    }

    fn mutate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else {
            return Ok(());
        };
        let name = spec.get("runtimeClassName").and_then(Value::as_str).unwrap_or("");
        let class: Option<RuntimeClass> = match name {
            "" => None,
            name => {
                let found = env.look(&RUNTIME_CLASSES, "", name);
                let missing = || format!("pod rejected: RuntimeClass {name:?} not found");
                let found = found.ok_or_else(|| request.forbidden(&missing()))?;
                Some(found.object.parse().map_err(Status::internal)?)
            }
        };
        apply(spec, class.as_ref()).map_err(|why| request.forbidden(&why))
    }
}

fn apply(spec: &mut Map<String, Value>, class: Option<&RuntimeClass>) -> Result<(), String> {
    let given: BTreeMap<String, Quantity> = spec
        .get("overhead")
        .and_then(|o| serde_json::from_value(o.clone()).ok())
        .unwrap_or_default();
    let overhead = class.and_then(|class| class.overhead.as_ref()).map(|of| &of.pod_fixed);
    match overhead {
        None if !given.is_empty() => {
            return Err("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead".to_owned());
        }
        Some(fixed) if !given.is_empty() && given != *fixed => {
            return Err(
                "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"
                    .to_owned(),
            );
        }
        Some(fixed) => drop(spec.insert("overhead".to_owned(), json!(fixed))),
        None => {}
    }
    let Some(scheduling) = class.and_then(|class| class.scheduling.as_ref()) else {
        return Ok(());
    };
    if !scheduling.node_selector.is_empty() {
        let selector = spec.entry("nodeSelector").or_insert_with(|| json!({}));
        let Some(selector) = selector.as_object_mut() else { return Ok(()) };
        for (key, value) in &scheduling.node_selector {
            match selector.get(key).and_then(Value::as_str) {
                Some(own) if own != value => {
                    return Err(format!(
                        "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {own}"
                    ));
                }
                _ => drop(selector.insert(key.clone(), json!(value))),
            }
        }
    }
    if !scheduling.tolerations.is_empty() {
        let own: Vec<Toleration> = spec
            .get("tolerations")
            .and_then(|own| serde_json::from_value(own.clone()).ok())
            .unwrap_or_default();
        let all: Vec<Toleration> = own.into_iter().chain(scheduling.tolerations.clone()).collect();
        spec.insert("tolerations".to_owned(), json!(merged(&all)));
    }
    Ok(())
}

/// Without those that others include; of equal ones the first stays.
fn merged(all: &[Toleration]) -> Vec<&Toleration> {
    let mut kept: Vec<&Toleration> = Vec::new();
    for (at, one) in all.iter().enumerate() {
        let by_kept = kept.iter().any(|other| includes(other, one));
        let by_later = all[at + 1..].iter().any(|other| other != one && includes(other, one));
        if !by_kept && !by_later {
            kept.push(one);
        }
    }
    kept
}

fn includes(wide: &Toleration, one: &Toleration) -> bool {
    if wide == one {
        return true;
    }
    let exists = wide.operator == "Exists";
    let any_key = wide.key.is_empty() && exists;
    let key = wide.key == one.key || any_key;
    let effect = wide.effect == one.effect || wide.effect.is_empty();
    let time = match (wide.toleration_seconds, one.toleration_seconds) {
        (Some(wide), Some(one)) => one <= wide,
        (Some(_), None) => false,
        (None, _) => true,
    };
    let value = exists || wide.operator == one.operator && wide.value == one.value;
    key && effect && time && value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(json: Value) -> RuntimeClass {
        serde_json::from_value(json).expect("a class")
    }

    fn applied(spec: Value, class: &RuntimeClass) -> Result<Value, String> {
        let mut spec = spec.as_object().expect("an object").clone();
        apply(&mut spec, Some(class)).map(|()| Value::Object(spec))
    }

    #[test]
    fn a_pod_gets_overhead_and_place_of_its_runtime() {
        let class = class(json!({"handler": "kata", "overhead": {"podFixed": {"cpu": "250m"}},
            "scheduling": {"nodeSelector": {"runtime": "kata"},
                           "tolerations": [{"key": "kata", "operator": "Exists"}]}}));
        let spec = json!({"nodeSelector": {"disk": "ssd"},
            "tolerations": [{"key": "kata", "operator": "Equal", "value": "1", "effect": "NoSchedule"},
                            {"key": "other", "operator": "Exists"}]});
        let expected = json!({"overhead": {"cpu": "250m"},
            "nodeSelector": {"disk": "ssd", "runtime": "kata"},
            "tolerations": [{"key": "other", "operator": "Exists"}, {"key": "kata", "operator": "Exists"}]});
        assert_eq!(applied(spec, &class), Ok(expected.clone()));
        assert_eq!(
            applied(expected.clone(), &class),
            Ok(expected),
            "request again, nothing changes"
        );
        let conflict = applied(json!({"nodeSelector": {"runtime": "runc"}}), &class);
        assert_eq!(
            conflict,
            Err("conflict: runtimeClass.scheduling.nodeSelector[runtime] = kata; pod.spec.nodeSelector[runtime] = runc".into())
        );
        let other = applied(json!({"overhead": {"cpu": "1"}}), &class);
        assert!(other.is_err_and(|why| why.contains("doesn't match")));
    }

    #[test]
    fn overhead_is_the_runtimes_to_say() {
        let plain = class(json!({"handler": "runc"}));
        assert_eq!(applied(json!({}), &plain), Ok(json!({})));
        assert!(applied(json!({"overhead": {"cpu": "1"}}), &plain).is_err());
        let mut spec = Map::from_iter([("overhead".to_owned(), json!({"cpu": "1"}))]);
        assert!(apply(&mut spec, None).is_err());
    }
}
