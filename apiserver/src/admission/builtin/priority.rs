//! Upstream's plugin Priority: a pod has the priority of its class, and there is one class for pods
//! that name none. The classes that every cluster has cannot be deleted.

use serde_json::{Map, Value, json};
use skiff_client::scan;
use skiff_kinds::SYSTEM_PRIORITIES;
use skiff_proto::model::PriorityClass;
use skiff_proto::resource::{PODS, PRIORITY_CLASSES};
use skiff_proto::{Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::{AdmissionRequest, Operation};

/// What a class says that does not say otherwise.
const PREEMPTS: &str = "PreemptLowerPriority";

pub struct Priorities;

impl BuiltinPlugin for Priorities {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        match phase {
            Phase::Mutate => {
                request.is_for(&PODS)
                    && request.subresource.is_empty()
                    && request.operation != Operation::Delete
            }
            Phase::Validate => request.is_for(&PRIORITY_CLASSES),
        }
    }

    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[PRIORITY_CLASSES];
        READS
    }

    fn needs_fresh_cache(&self, request: &AdmissionRequest<'_>, object: &Value) -> bool {
        // The class of those that name none may have just been made.
        let new_pod = request.is_for(&PODS) && request.operation == Operation::Create;
        new_pod || request.is_for(&PRIORITY_CLASSES) && object["globalDefault"] == true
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
        match (request.operation, request.old) {
            (Operation::Create, _) => {
                let named = spec.get("priorityClassName").and_then(Value::as_str);
                let classes = classes(env, named.unwrap_or_default());
                prioritise(spec, &classes).map_err(|why| request.forbidden(&why))
            }
            (Operation::Update, Some(old)) => {
                // Whoever writes a pod without them means no change.
                for key in ["priority", "preemptionPolicy"] {
                    if let Some(known) = old["spec"].get(key) {
                        spec.entry(key).or_insert_with(|| known.clone());
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn validate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let name = request.name;
        if request.operation == Operation::Delete {
            let own = SYSTEM_PRIORITIES.iter().any(|(known, _)| *known == name);
            let why = "this is a system priority class and cannot be deleted";
            return if own { Err(request.forbidden(why)) } else { Ok(()) };
        }
        let defaults = classes(env, "");
        let other = defaults.iter().find(|class| class.metadata.name != name);
        match other.filter(|_| object["globalDefault"] == true) {
            None => Ok(()),
            Some(other) => Err(request.forbidden(&format!(
                "PriorityClass {} is already marked as default. Only one default can exist",
                other.metadata.name
            ))),
        }
    }
}

/// The class of this name, or without one those that are the default. No other is read: this is
/// asked for each new pod.
fn classes(env: &Env, name: &str) -> Vec<PriorityClass> {
    let mut classes = Vec::new();
    if let Some(cache) = env.cache(&PRIORITY_CLASSES) {
        cache.visit("", |entry| {
            let is_meant = match name {
                "" => scan::member(&entry.object.json.bytes(), "globalDefault") == Some(b"true"),
                name => entry.name() == name,
            };
            classes.extend(is_meant.then(|| entry.object.parse().ok()).flatten());
        });
    }
    classes
}

fn prioritise(spec: &mut Map<String, Value>, classes: &[PriorityClass]) -> Result<(), String> {
    let named = spec.get("priorityClassName").and_then(Value::as_str).unwrap_or("").to_owned();
    let class = match named.as_str() {
        // Of several the mildest: they were made at the same moment.
        "" => classes.iter().filter(|class| class.global_default).min_by_key(|class| class.value),
        name => classes.iter().find(|class| class.metadata.name == name),
    };
    let system = SYSTEM_PRIORITIES.iter().find(|(name, _)| *name == named);
    let (priority, policy) = match (class, system) {
        (Some(class), _) => {
            let policy = class.preemption_policy.as_deref().unwrap_or(PREEMPTS);
            (i64::from(class.value), policy)
        }
        // They always count, also while their objects are missing.
        (None, Some((_, priority))) => (*priority, PREEMPTS),
        (None, None) if named.is_empty() => (0, PREEMPTS),
        (None, None) => return Err(format!("no PriorityClass with name {named} was found")),
    };
    if let Some(given) = spec.get("priority").and_then(Value::as_i64)
        && given != priority
    {
        return Err(format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller computed {priority} from the given PriorityClass name"
        ));
    }
    if let Some(given) = spec.get("preemptionPolicy").and_then(Value::as_str)
        && given != policy
    {
        return Err(format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
        ));
    }
    if let Some(class) = class {
        spec.insert("priorityClassName".to_owned(), json!(class.metadata.name));
    }
    spec.insert("priority".to_owned(), json!(priority));
    spec.insert("preemptionPolicy".to_owned(), json!(policy));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(name: &str, value: i32, default: bool, policy: &str) -> PriorityClass {
        let class = json!({"metadata": {"name": name}, "value": value, "globalDefault": default,
                           "preemptionPolicy": policy});
        serde_json::from_value(class).expect("a class")
    }

    fn given(spec: Value, classes: &[PriorityClass]) -> Result<Value, String> {
        let mut spec = spec.as_object().expect("an object").clone();
        prioritise(&mut spec, classes).map(|()| Value::Object(spec))
    }

    #[test]
    fn a_pod_has_what_its_class_says() {
        let classes = [class("high", 1000, false, "Never"), class("usual", 10, true, PREEMPTS)];
        let high =
            json!({"priorityClassName": "high", "priority": 1000, "preemptionPolicy": "Never"});
        assert_eq!(given(json!({"priorityClassName": "high"}), &classes), Ok(high.clone()));
        assert_eq!(given(high.clone(), &classes), Ok(high), "request again, nothing changes");
        let usual =
            json!({"priorityClassName": "usual", "priority": 10, "preemptionPolicy": PREEMPTS});
        assert_eq!(given(json!({}), &classes), Ok(usual));
        assert_eq!(given(json!({}), &[]), Ok(json!({"priority": 0, "preemptionPolicy": PREEMPTS})));
        let critical = given(json!({"priorityClassName": "system-node-critical"}), &[]);
        assert_eq!(critical.expect("known")["priority"], 2_000_001_000);
    }

    #[test]
    fn unknown_classes_and_own_numbers_are_refused() {
        let classes = [class("high", 1000, false, "Never")];
        let refused = |spec| given(spec, &classes).expect_err("refused");
        assert_eq!(
            refused(json!({"priorityClassName": "vip"})),
            "no PriorityClass with name vip was found"
        );
        assert!(refused(json!({"priority": 7})).starts_with("the integer value of priority (7)"));
        let policy = json!({"priorityClassName": "high", "preemptionPolicy": PREEMPTS});
        assert!(refused(policy).ends_with("computed Never from the given PriorityClass name"));
    }
}
